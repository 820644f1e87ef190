//! Tells by the certificate of the other end whether it is a node or a user.
//!
//! A node's certificate is signed by the authority of the nodes **and** is valid for the address of
//! a node in the configuration. Certificates of users are valid for no address. So one authority
//! can sign both, and the certificates of an existing authority need no special names.

use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;

use rustls::client::verify_server_name;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::server::danger::ClientCertVerifier;

use crate::certificate;

/// The other end of an encrypted connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Peer {
    /// A node of this cluster.
    Node,
    /// The user that the certificate names.
    User(Arc<str>),
    /// It has shown no certificate, or one that names nobody.
    Anonymous,
}

/// Whom the limits on connections count before a certificate or a password names anyone: the
/// address, or for IPv6 the network, because a single client often has all of its addresses.
pub fn source(address: IpAddr) -> IpAddr {
    // A dual-stack socket shows all IPv4 clients in one network of IPv6.
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() & (u128::MAX << 64)).into(),
        address @ IpAddr::V4(_) => address,
    }
}

/// What makes a certificate that of a node.
pub(crate) struct Nodes {
    pub(crate) signed_by: Arc<dyn ClientCertVerifier>,
    pub(crate) hosts: Arc<[ServerName<'static>]>,
}

impl Nodes {
    /// The owner of this chain, which the handshake has verified already.
    pub(crate) fn peer(&self, chain: Option<&[CertificateDer<'_>]>) -> Peer {
        let Some((own, intermediates)) = chain.and_then(<[_]>::split_first) else {
            return Peer::Anonymous;
        };
        let is_signed = || {
            let now = UnixTime::now();
            self.signed_by.verify_client_cert(own, intermediates, now).is_ok()
        };
        if self.is_for_a_node(own) && is_signed() {
            return Peer::Node;
        }
        certificate::common_name(own).map_or(Peer::Anonymous, |name| Peer::User(name.into()))
    }

    fn is_for_a_node(&self, certificate: &CertificateDer<'_>) -> bool {
        let Ok(parsed) = ParsedCertificate::try_from(certificate) else {
            return false;
        };
        self.hosts
            .iter()
            .any(|host| verify_server_name(&parsed, host).is_ok())
    }
}
