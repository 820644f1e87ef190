//! TLS and users for the other processes that use an embedded cluster.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::SystemTime;

use meridian_access::{ADMINISTRATOR, Access};
use meridian_clock::SharedClock;
use meridian_tls::{NodeFiles, NodeTls};

use super::Options;
use crate::certificates::{AUTHORITY_DAYS, CERTIFICATE_DAYS, Certificates};
use crate::error::Error;
use crate::security::open_audit;

/// The name of the only server certificate.
const SERVER: &str = "server";
const AUDIT_FILE: &str = "audit.jsonl";

/// What the listeners of a secured cluster use. All nodes share it, because they share a process.
pub(super) struct Security {
    pub(super) dir: PathBuf,
    pub(super) tls: Arc<NodeTls>,
    pub(super) access: Access,
}

impl Security {
    /// Until the users are read, every caller is refused as unavailable. That is also what callers
    /// get if it takes longer than `timeout`.
    pub(super) async fn wait_for_users(&self, timeout: std::time::Duration) {
        let mut changes = self.access.changes();
        if self.access.catalogue().is_err() {
            let _ = tokio::time::timeout(timeout, changes.changed()).await;
        }
    }
}

/// Creates the certificates at the first start, and renews the server's at each start.
pub(super) fn open(
    options: &Options,
    console: Option<SocketAddr>,
    clock: &SharedClock,
) -> Result<Security, Error> {
    let certificates = Certificates {
        dir: options.data_dir.join("certs"),
        now: SystemTime::now(),
    };
    let Certificates { dir, .. } = &certificates;
    if !certificates.has_authority() {
        certificates.create_authority(AUTHORITY_DAYS)?;
    }
    let addresses = options.listen.into_iter().chain(options.postgres).chain(console);
    let mut hosts: Vec<String> = addresses.map(|address| address.ip().to_string()).collect();
    hosts.dedup();
    certificates.create_server(SERVER, hosts, CERTIFICATE_DAYS)?;
    if !certificates.has_user(ADMINISTRATOR) {
        certificates.create_user(ADMINISTRATOR, CERTIFICATE_DAYS)?;
    }
    let authorities = dir.join("ca.crt");
    let files = NodeFiles {
        certificate: dir.join(format!("{SERVER}.crt")),
        key: dir.join(format!("{SERVER}.key")),
        node_authorities: authorities.clone(),
        user_authorities: authorities,
        // No other process is a node.
        hosts: Vec::new(),
    };
    let tls = NodeTls::new(files).map_err(|error| Error::Usage(error.to_string()))?;
    let path = options.data_dir.join(AUDIT_FILE);
    let audit = open_audit(Some(path), Vec::new(), SERVER.into(), clock)?;
    Ok(Security {
        dir: dir.clone(),
        tls: Arc::new(tls),
        access: Access::new(SERVER.into(), true, clock.clone(), audit),
    })
}
