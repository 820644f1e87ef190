//! Clients of a server over a store in memory.
#![allow(clippy::unwrap_used)]

mod blocks;
mod chunks;
mod commits;
mod concurrent_ddl;
mod copy;
mod databases;
mod defaults;
mod dialects;
mod drivers;
mod dsql;
mod explain;
mod exported_snapshots;
mod large_commits;
mod large_values;
mod limits;
mod locks;
mod lookups;
mod migrations;
mod nodes;
mod ordered_sequences;
mod orphans;
mod progress;
mod round_trips;
mod row_locks;
mod sequences;
mod server;
mod session_state;
mod sessions;
mod shortcuts;
mod system_keys;
mod time_zones;
mod two_nodes;
mod waits;
mod without_locks;
