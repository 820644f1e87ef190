//! Certificates and encrypted connections.
//!
//! | module | purpose |
//! |---|---|
//! | [`issue`] | creates certificate authorities, and certificates for nodes and users |
//! | `pem` | reads certificates and keys as people save them |
//! | `reloaded` | rebuilds a value after the files behind it have changed |
//! | [`node`] | the connections of a node: accepts clients and nodes, and calls other nodes |
//! | [`client`] | the connections of a client |
//! | [`postgres`] | connections to a PostgreSQL server |
//! | `negotiated` | what a handshake has agreed on |
//! | [`peer`] | tells a node from a user by the certificate |
//!
//! All cryptography is that of rustls and ring.
#![forbid(unsafe_code)]

mod certificate;
pub mod client;
mod error;
pub mod issue;
mod negotiated;
pub mod node;
pub mod peer;
mod pem;
pub mod postgres;
mod reloaded;

use std::sync::Arc;

use rustls::crypto::CryptoProvider;

pub use client::{ClientFiles, ClientTls};
pub use error::Error;
pub use negotiated::Negotiated;
pub use node::{NodeFiles, NodeTls};
pub use peer::Peer;

/// The first byte that a TLS client sends. HTTP/2 without TLS begins with `PRI`, HTTP/1 with a
/// letter, too.
pub const TLS_FIRST_BYTE: u8 = 0x16;

/// gRPC runs over HTTP/2.
const HTTP2: &[u8] = b"h2";
const HTTP1: &[u8] = b"http/1.1";
/// libpq 17 and later insist on it when a connection begins with TLS. Others name no protocol.
const POSTGRES: &[u8] = b"postgresql";

/// The algorithms of all TLS connections.
#[expect(
    deprecated,
    reason = "ring lacks post-quantum key exchange, but aws-lc-rs would be a second library beside it"
)]
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}
