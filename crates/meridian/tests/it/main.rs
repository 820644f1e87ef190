//! Tests of the server: creating clusters, the command line, the embedded cluster.
#![allow(clippy::unwrap_used)]

mod balancer;
mod certificates;
#[cfg(target_os = "linux")]
mod clocks;
mod command;
mod console;
mod contention;
mod embedded;
mod init;
mod leases;
mod members;
#[cfg(target_os = "linux")]
mod memory;
mod new_identity;
mod overview;
mod pins;
mod placement;
mod postgres;
mod process;
mod pushdown;
mod ranges;
mod regions;
mod resends;
#[cfg(target_os = "linux")]
mod robustness;
mod shards;
mod slots;
#[cfg(target_os = "linux")]
mod sql_memory;
mod sql_node;
mod stale_reads;
mod watches;
