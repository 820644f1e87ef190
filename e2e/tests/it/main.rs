//! End-to-end tests with real processes on loopback. They are one test binary, so that the servers
//! are built once.
#![allow(clippy::unwrap_used, clippy::print_stdout)]

mod anomalies;
mod archive;
mod bank;
mod closing;
mod copies;
mod deleted_ranges;
mod descriptors;
mod failover;
mod growing;
mod import;
mod joining;
mod journal_loss;
mod large_transactions;
mod lifetimes;
mod locks;
mod lost_commits;
mod lost_locks;
mod membership;
mod metrics;
mod neighbours;
mod older_journal;
mod outages;
mod placement;
mod ranges;
mod region_drain;
mod region_loss;
mod released;
mod rolling;
mod scaling;
mod security;
mod sql_peers;
mod takeover;
mod verify;
mod voters;
