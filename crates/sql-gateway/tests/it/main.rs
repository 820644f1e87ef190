//! Clients of a server over a store in memory.
#![allow(clippy::unwrap_used)]

mod blocks;
mod commits;
mod copy;
mod databases;
mod dialects;
mod drivers;
mod dsql;
mod explain;
mod limits;
mod locks;
mod migrations;
mod nodes;
mod orphans;
mod row_locks;
mod sequences;
mod server;
mod session_state;
mod sessions;
mod shortcuts;
mod time_zones;
mod two_nodes;
