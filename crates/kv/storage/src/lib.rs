//! A storage node: it applies the journal's entries as versions of keys (MVCC), and answers reads
//! at a timestamp. It runs one replica for each of its shards; most modules see only one.
//!
//! | module | does |
//! |---|---|
//! | `supervisor`, `disks`, `replica` | start, stop and delete replicas, as the range map says |
//! | `node`, `status` | what the replicas of a node share, and their sum |
//! | `usage` | estimates the size and the load of a replica, and where to split it |
//! | `checkpoint` | writes the versions to a file, verifies it, and reports it to the journal |
//! | `restore` | fills the store from a checkpoint, for example where the journal was trimmed |
//! | `history` | checks that the journal contains what the store has applied |
//! | `readiness` | decides when the node can answer reads as of its start |
//! | `applier`, `intake` | follow the journal's feed, check it (R14, I3, I6) and apply it |
//! | [`store`] | keeps the versions, in fjall, in sled or in memory |
//! | `feeds` | keeps a feed open to the nearest node of each journal group |
//! | `reads` | answers reads: waits for closed timestamps (R5), evaluates (R6), waits for the clock (R4) |
//! | `closure_requests` | asks owners to close ranges for waiting reads (R15) |
//! | `local_owners` | closes a range without a wait, if its owner is in this process |
//! | `retention` | removes versions that no read can see any more |
//!
//! Invariants: the store is not part of durability. It can lose everything and is then restored
//! from a checkpoint and the journal. The node knows nothing of adjudicators except `CloseThrough`.
//!
//! docs/storage.md explains what is on disk.
#![forbid(unsafe_code)]

mod applier;
mod checkpoint;
mod closure_requests;
mod config;
mod disk_check;
mod disks;
mod ended_streams;
mod error;
mod feeds;
mod history;
mod intake;
mod local_owners;
mod node;
mod pins;
mod readiness;
mod reads;
mod replica;
mod restore;
mod retention;
mod service;
mod shared;
mod sources;
mod space;
mod status;
pub mod store;
mod supervisor;
#[cfg(test)]
mod test_node;
mod usage;
mod wanted_closures;

pub use checkpoint::{InitialCheckpoint, read_kept};
pub use config::{Config, DiskSpace, Origin, Peer, Writer};
pub use disks::{Disks, OpenError, ReplicaDisk};
pub use error::{FeedFault, StoreError};
pub use reads::TakeTurns;
pub use service::{start, start_on};
pub use store::Engine;
