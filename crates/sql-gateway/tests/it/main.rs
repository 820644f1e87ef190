//! Clients of a server over a store in memory.
#![allow(clippy::unwrap_used)]

mod blocks;
mod commits;
mod databases;
mod dialects;
mod drivers;
mod dsql;
mod explain;
mod limits;
mod locks;
mod migrations;
mod orphans;
mod row_locks;
mod server;
mod sessions;
mod shortcuts;
mod two_nodes;
