//! A journal node: it stores replicas of streams in one write-ahead log, fences old owners, and
//! feeds committed entries to storage nodes.
//!
//! ```text
//! owner ── Append ──> journal::append: ReplicaLog decides ──> queue ──> writer: one write, one fdatasync
//!       <── reply ── journal::complete <──────────────────────────────────┘
//!                        └── committed ──> service::feed: entries, then the closed timestamps that depend on them ──> storage
//! ```
//! | module | what |
//! |---|---|
//! | [`disk`] | identifies the disk: registered once, and never silently empty |
//! | [`files`] | file operations, behind a trait |
//! | [`wal`] | segments and their indexes, records, the sync mark, recovery |
//! | `stream` | one stream: the pure `ReplicaLog`, and where its entries are stored |
//! | `journal` | the state of the node: all streams, and decisions that wait for a sync |
//! | `writer` | writes and syncs the log, on a thread or in a task |
//! | `trim_policy`, `trimmer` | decide which part of the log is no longer needed, and remove it |
//! | `divergence`, [`kept`], `side_file` | find commits that the cluster has lost, and keep them in files beside the log |
//! | `service` | the RPCs |
//!
//! Invariant: the journal never reads the payload of a commit, and knows only the ids of
//! transactions.
//!
//! Limitations: the index takes 32 bytes of memory for each entry that is not trimmed. The
//! committed lsn is not synced: after a restart, the node learns it from the owner's next
//! append, from the newest lease, from the file `COMMITTED` or from a storage node's checkpoint.
#![forbid(unsafe_code)]

mod config;
mod directory;
pub mod disk;
mod divergence;
mod error;
mod journal;
pub mod kept;
mod service;
mod side_file;
mod start;
mod stream;
mod trim_policy;
mod trimmer;
pub mod wal;
mod writer;

pub use config::{Config, Writer};
pub use disk::DiskIdentity;
pub use error::{StartError, WriteError};
pub use journal::slots::SqlNodes;
pub use meridian_files as files;
pub use meridian_files::{Files, RealFiles};
pub use start::start;

/// The name of the service in status and errors.
pub const ROLE: &str = "journal";
