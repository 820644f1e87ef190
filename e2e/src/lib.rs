//! Runs a cluster of real processes on loopback for tests: the built binaries, real sockets, real
//! files, and SIGKILL.
#![forbid(unsafe_code)]

mod binaries;
mod cluster;
mod layout;
pub mod ledger;
pub mod load;
mod owners;
pub mod pgbench;
mod ports;
pub mod region_loss;
mod tap;

// A dependency only for its features: see Cargo.toml.
use ahash as _;
pub use binaries::{kv_cli, meridian};
pub use cluster::{Cluster, Replicas, alone};
pub use kv_bench::system::{Block, Firewall};
pub use layout::{Layout, RegionLayout, preferred};
pub use owners::{key_in, owners, owning_nodes, until_owned};
pub use tap::Tap;
