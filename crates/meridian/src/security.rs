//! The encryption and access control of a node, as the configuration describes them.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use meridian_access::{Access, Audit};
use meridian_clock::SharedClock;
use meridian_rpc::Encryption;
use meridian_tls::{NodeFiles, NodeTls};
use meridian_types::{Key, NodeName};

use crate::config::{File, NodeSection, TlsMode, TlsSection};
use crate::error::Error;
use crate::init::create_dir;
use crate::status::TlsStatus;

/// The encryption and access control of a node.
#[derive(Clone)]
pub struct Security {
    /// Its certificates.
    pub tls: Arc<NodeTls>,
    /// Its access control.
    pub access: Access,
    /// Whether everyone must use TLS.
    pub mode: TlsMode,
}

impl Security {
    /// Reads the certificates of the node and opens its audit log. `None` without `[cluster.tls]`.
    pub fn open(file: &File, node: &NodeSection, clock: &SharedClock) -> Result<Option<Self>, Error> {
        let Some(section) = &file.cluster.tls else {
            if file.cluster.restored.is_some() {
                tracing::warn!(
                    "this restored cluster has no TLS and no users, whatever the archived one had: everyone who reaches it can read and change everything; `meridian init --secure` turns them on"
                );
            }
            return Ok(None);
        };
        let tls = node_tls(file, section, &node.name)?;
        let audit = match &file.cluster.audit {
            None => Audit::default(),
            Some(audit) => {
                if let Some(dir) = &audit.dir {
                    create_dir(dir)?;
                }
                let path = audit
                    .dir
                    .as_ref()
                    .map(|dir| dir.join(format!("{}.jsonl", node.name)));
                let prefixes = audit
                    .prefixes
                    .iter()
                    .filter_map(|prefix| Key::from_escaped(prefix));
                open_audit(path, prefixes.collect(), node.node_name(), clock)?
            }
        };
        let is_required = section.mode == TlsMode::Required;
        Ok(Some(Self {
            tls: Arc::new(tls),
            access: Access::new(node.node_name(), is_required, clock.clone(), audit),
            mode: section.mode,
        }))
    }

    /// What the node's status says about TLS.
    pub fn status(&self) -> TlsStatus {
        TlsStatus {
            mode: self.mode,
            tls: self.tls.clone(),
        }
    }

    /// How the node calls others.
    pub fn encryption(&self) -> Encryption {
        Encryption::Node {
            tls: self.tls.clone(),
            is_required: self.mode == TlsMode::Required,
        }
    }
}

/// Opens an audit log; without a path on standard output.
pub(crate) fn open_audit(
    path: Option<PathBuf>,
    prefixes: Vec<Key>,
    node: NodeName,
    clock: &SharedClock,
) -> Result<Audit, Error> {
    Audit::open(path.as_deref(), prefixes, node, clock.clone()).map_err(|source| Error::Io {
        what: "open the audit log",
        path: path.unwrap_or_default(),
        source,
    })
}

/// The certificates of a node.
pub(crate) fn node_tls(file: &File, section: &TlsSection, node: &str) -> Result<NodeTls, Error> {
    let authorities = section.dir.join("ca.crt");
    let files = NodeFiles {
        certificate: section.dir.join(format!("{node}.crt")),
        key: section.dir.join(format!("{node}.key")),
        user_authorities: section.user_ca.clone().unwrap_or_else(|| authorities.clone()),
        node_authorities: authorities,
        hosts: file
            .nodes
            .iter()
            .map(|node| host(&node.address).to_owned())
            .chain(file.cluster.certificate_name())
            .collect(),
    };
    NodeTls::new(files).map_err(|error| {
        Error::Usage(format!(
            "{node} cannot use TLS: {error}. `meridian cert node {node}` creates its certificate, `meridian cert ca` an authority"
        ))
    })
}

/// How the node calls a router to join.
pub(crate) fn encryption(file: &File, node: &str) -> Result<Option<Encryption>, Error> {
    let encryption = |section: &TlsSection| {
        Ok(Encryption::Node {
            tls: Arc::new(node_tls(file, section, node)?),
            is_required: section.mode == TlsMode::Required,
        })
    };
    file.cluster.tls.as_ref().map(encryption).transpose()
}

/// Refuses to let a node join whose certificate only some of the others might accept: their files
/// do not name its host.
pub(crate) fn check_may_join(file: &File, node: &str) -> Result<(), Error> {
    let (Some(section), Some(name)) = (&file.cluster.tls, file.cluster.certificate_name()) else {
        return Ok(());
    };
    let path = section.dir.join(format!("{node}.crt"));
    if meridian_tls::issue::hosts_of(&path).is_ok_and(|hosts| hosts.contains(&name)) {
        return Ok(());
    }
    Err(Error::Usage(format!(
        "{node} cannot join: {} is not valid for {name}. `meridian cert node {node} --join` creates one that is",
        path.display()
    )))
}

/// The host of `host:port`.
pub(crate) fn host(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}

/// Whether only processes of the same machine can reach the address.
pub(crate) fn is_loopback(address: &str) -> bool {
    let host = host(address).trim_start_matches('[').trim_end_matches(']');
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
}

/// Warns that everyone who reaches the node has full access.
pub(crate) fn warn_if_open(config: &Path, node: &NodeSection, listen: &str, mode: Option<TlsMode>) {
    if is_loopback(listen) {
        return;
    }
    match mode {
        Some(TlsMode::Required) => {}
        Some(TlsMode::Optional) => tracing::warn!(
            node = %node.name, address = listen,
            "clients without TLS can still read and change everything: when all use TLS, set mode = \"required\" in [cluster.tls] of {}",
            config.display()
        ),
        None => tracing::warn!(
            node = %node.name, address = listen,
            "everyone who reaches this address can read and change everything: turn on TLS with `meridian init --secure --config {}`, or keep the network private",
            config.display()
        ),
    }
}
