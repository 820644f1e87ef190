//! Tests the query processor with fake storage nodes and adjudicators that can misbehave.
//! Everything runs in one process over the generated clients and servers.
#![allow(missing_docs, clippy::unwrap_used)]

mod adjudicator;
mod atomics;
mod carried_writes;
mod cluster;
mod commits;
mod deferred;
mod limits;
mod local_sessions;
mod locks;
mod old_snapshots;
mod programs;
mod range_changes;
mod ranges;
mod reads;
mod reaper;
mod refreshes;
mod scans;
mod session_client;
mod sessions;
mod shards;
mod transactions;
mod world;
