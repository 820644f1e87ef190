//! What the status of a cluster means. Everything here is a pure function of that status, so
//! `kv-cli` and the web console agree.
//!
//! | module | purpose |
//! |---|---|
//! | `doctor` | finds problems, and advises what to do |
//! | `survivability` | says which failures the cluster would survive |
//! | `round_trips` | the distances between regions |
//! | `overview` | all of it as JSON |
//! | `status`, `ranges`, `journal_groups` | combine what the nodes report |
#![forbid(unsafe_code)]

pub mod doctor;
pub mod journal_groups;
mod overview;
pub mod ranges;
pub mod round_trips;
#[cfg(test)]
mod sample;
pub mod status;
pub mod survivability;
pub mod text;

pub use overview::overview;
