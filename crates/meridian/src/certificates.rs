//! `meridian cert`: creates a certificate authority (CA), and certificates for nodes and users.
//!
//! ```text
//! certs/ca.crt      the authority: every machine and client needs it
//! certs/ca.key      signs further certificates: keep it on one machine
//! certs/NODE.crt    a node's certificate, and NODE.key
//! certs/users/NAME.crt
//! ```

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use meridian_tls::issue::{Authority, Issued, Validity, hosts_of};

use crate::config::NodeSection;
use crate::error::Error;
use crate::files::{PRIVATE_FILE, PUBLIC_FILE, write_as};
use crate::init::{Report, create_dir};
use crate::security::host;

const DAY: Duration = Duration::from_secs(24 * 60 * 60);
/// How long an authority is valid. Replacing it takes more than replacing a certificate.
pub const AUTHORITY_DAYS: u32 = 3_650;
/// How long certificates of nodes and users are valid.
pub const CERTIFICATE_DAYS: u32 = 365;
/// Node certificates are also valid for these, so that clients on the same machine need no names.
const LOCAL_HOSTS: [&str; 2] = ["localhost", "127.0.0.1"];

/// The directory with the certificates of a cluster.
#[derive(Clone, Debug)]
pub struct Certificates {
    /// The directory.
    pub dir: PathBuf,
    /// The current time.
    pub now: SystemTime,
}

impl Certificates {
    fn path(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }

    fn validity(&self, days: u32) -> Validity {
        Validity {
            now: self.now,
            lasts: DAY * days,
        }
    }

    /// Whether the directory contains an authority.
    pub(crate) fn has_authority(&self) -> bool {
        self.path("ca.crt").exists()
    }

    /// Whether certificates can be signed here.
    pub(crate) fn can_sign(&self) -> bool {
        self.path("ca.key").exists()
    }

    /// Whether the node has a certificate.
    pub(crate) fn has_node(&self, name: &str) -> bool {
        self.path(&format!("{name}.crt")).exists()
    }

    /// Whether the user has a certificate.
    pub(crate) fn has_user(&self, name: &str) -> bool {
        self.path("users").join(format!("{name}.crt")).exists()
    }

    /// Creates an authority. Refuses to replace one.
    pub fn create_authority(&self, days: u32) -> Result<Report, Error> {
        let (certificate, key) = (self.path("ca.crt"), self.path("ca.key"));
        if let Some(existing) = [&certificate, &key].into_iter().find(|path| path.exists()) {
            return Err(Error::Usage(format!(
                "{} exists already. A new authority makes all certificates of the old one invalid: to replace it, use another --dir, and put the certificates of \
                 both into ca.crt until every node and user has a new one",
                existing.display()
            )));
        }
        create_dir(&self.dir)?;
        let (_, issued) = Authority::create("Meridian", self.validity(days)).map_err(unusable)?;
        write(&certificate, &key, &issued)?;
        Ok(vec![format!(
            "authority created: {}. Keep {} on this machine only: it can create any certificate",
            certificate.display(),
            key.display()
        )])
    }

    /// Creates or renews the certificate of a node. `hosts`: further names and addresses at which
    /// it is reached. Those of its last certificate stay.
    pub fn create_node(&self, node: &NodeSection, hosts: &[String], days: u32) -> Result<Report, Error> {
        self.create_node_for(node, &[hosts, &self.hosts_of(&node.name)?].concat(), days)
    }

    /// The names and addresses in the certificate of a node, if it has one here.
    pub fn hosts_of(&self, name: &str) -> Result<Vec<String>, Error> {
        if !self.has_node(name) {
            return Ok(Vec::new());
        }
        hosts_of(&self.path(&format!("{name}.crt"))).map_err(|error| {
            Error::Usage(format!(
                "{error}. To replace it without its names, add --forget-hosts"
            ))
        })
    }

    /// Like [`Self::create_node`], without the names and addresses of its last certificate.
    pub fn create_node_for(&self, node: &NodeSection, hosts: &[String], days: u32) -> Result<Report, Error> {
        let own = host(&node.address).trim_start_matches('[').trim_end_matches(']');
        let mut all = vec![own.to_owned()];
        all.extend(hosts.iter().cloned());
        self.create_server(&node.name, all, days)
    }

    /// Creates or renews the certificate of a server that is reached at these hosts, and from its
    /// own machine.
    pub(crate) fn create_server(
        &self,
        name: &str,
        mut hosts: Vec<String>,
        days: u32,
    ) -> Result<Report, Error> {
        hosts.extend(LOCAL_HOSTS.map(str::to_owned));
        hosts.sort();
        hosts.dedup();
        let authority = self.authority()?;
        let issued = authority
            .node(name, &hosts, self.validity(days))
            .map_err(unusable)?;
        let certificate = self.path(&format!("{name}.crt"));
        write(&certificate, &self.path(&format!("{name}.key")), &issued)?;
        let created = format!("{name}: {}, for {}", certificate.display(), hosts.join(", "));
        Ok([created]
            .into_iter()
            .chain(self.early_end(&authority, days))
            .collect())
    }

    /// Creates or renews the certificate of a user.
    pub fn create_user(&self, name: &str, days: u32) -> Result<Report, Error> {
        if name.is_empty() || name.contains('/') || name.starts_with('.') {
            return Err(Error::Usage(format!(
                "{name:?} cannot be the name of a file, so its certificate has to be created by another program"
            )));
        }
        let authority = self.authority()?;
        let issued = authority.user(name, self.validity(days)).map_err(unusable)?;
        let dir = self.path("users");
        create_dir(&dir)?;
        let certificate = dir.join(format!("{name}.crt"));
        write(&certificate, &dir.join(format!("{name}.key")), &issued)?;
        let created = format!("user {name}: {}", certificate.display());
        Ok([created]
            .into_iter()
            .chain(self.early_end(&authority, days))
            .collect())
    }

    /// A warning if the authority ends before a certificate for so many days does.
    fn early_end(&self, authority: &Authority, days: u32) -> Option<String> {
        let end = match authority.expires()?.duration_since(self.now) {
            Ok(left) if left >= DAY * days => return None,
            Ok(left) => format!("expires in {} days", left.as_secs() / DAY.as_secs()),
            Err(_) => "has expired".to_owned(),
        };
        Some(format!(
            "warning: the authority {end}, and psql refuses its certificates from then on: replace it as docs/security.md describes"
        ))
    }

    fn authority(&self) -> Result<Authority, Error> {
        let (certificate, key) = (self.path("ca.crt"), self.path("ca.key"));
        if !key.exists() {
            return Err(Error::Usage(format!(
                "{} is missing: run this on the machine that has it, or create an authority with `meridian cert ca`",
                key.display()
            )));
        }
        Authority::load(&certificate, &key).map_err(unusable)
    }
}

/// Writes the key first. Until the certificate is there too, running nodes use the previous pair.
fn write(certificate: &Path, key: &Path, issued: &Issued) -> Result<(), Error> {
    write_as(key, &issued.key, PRIVATE_FILE)?;
    write_as(certificate, &issued.certificate, PUBLIC_FILE)
}

fn unusable(error: meridian_tls::Error) -> Error {
    Error::Usage(error.to_string())
}
