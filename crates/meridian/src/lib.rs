//! The `meridian` server, as a process and as a library.
//!
//! A program needs only this crate, whether it [embeds](embedded) a cluster or connects to one.
//! [`client`] is the whole client library. Calls fail with [`ClientError`], and starting a cluster
//! fails with [`Error`].
//!
//! ```no_run
//! use meridian::{Client, ClientError, KeyRange, Row, ScanOptions};
//!
//! async fn accounts() -> Result<Vec<Row>, ClientError> {
//!     let client = Client::connect(["127.0.0.1:7400"]).await?;
//!     client.scan(KeyRange::prefix("account/".into()), ScanOptions::default()).await
//! }
//! ```
//!
//! - [`certificates`]: creates certificates for nodes and users.
//! - [`config`]: the cluster's configuration file and the checks on it.
//! - [`init`]: creates a cluster, once.
//! - [`voters`]: keeps the journal nodes that a cluster was created with.
//! - [`new_identity`]: gives a copy of a cluster its own identity.
//! - [`restore`]: creates a cluster from an [`archive`].
//! - [`node`]: starts and stops the services of one node, in any process.
//! - [`join`], [`members`]: how a node becomes a member of a running cluster, and ceases to be one.
//! - [`statefulset`]: makes the pods of Kubernetes members.
//! - [`simulated`]: what a simulation gives a node in place of its machine.
//! - [`security`]: the encryption and access control of a node.
//! - [`serve`]: runs one node as a process, with health checks, reflection and a clean shutdown.
//! - [`memory`]: divides the memory of a process among its services.
//! - [`shutdown`]: ends the process after a timeout, even if a service hangs.
//! - [`probe`]: asks a running node whether it is ready.
//! - [`embedded`]: runs a whole cluster in one process, durable under one directory.
//!
//! This crate connects the services; it does not interpret the messages that they exchange.
#![forbid(unsafe_code)]

pub mod certificates;
mod cluster_version;
pub mod config;
mod console;
mod disk;
pub mod embedded;
pub mod error;
mod files;
mod front;
pub mod health;
pub mod init;
pub mod join;
mod links;
mod lock;
pub mod logging;
mod lost_map;
mod map_refresh;
mod mark;
pub mod members;
pub mod memory;
pub mod metrics;
pub mod new_identity;
pub mod node;
pub mod probe;
mod reflection;
pub mod restore;
pub mod security;
pub mod serve;
mod services;
pub mod shutdown;
pub mod simulated;
pub mod statefulset;
pub mod status;
mod version_gate;
pub mod voters;

pub use bytes::Bytes;
pub use error::Error;
pub use meridian_archive as archive;
pub use meridian_client as client;
pub use meridian_client::{
    Client, CommitToken, Committed, Error as ClientError, Execute, Executed, Expiry, FencedLock, Isolation,
    Key, KeyRange, KvError, LeaseId, Outcome, Row, ScanOptions, Timestamp, Transaction, Txn, TxnOptions,
    Watch, WatchEvent, WatchOptions,
};

/// Compiles the examples of the README.
#[cfg(doctest)]
#[doc = include_str!("../../../README.md")]
struct Readme;
