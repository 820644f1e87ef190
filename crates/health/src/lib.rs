//! What the status of a cluster means. Everything here is a pure function of that status, so
//! `kv-cli` and the web console agree.
//!
//! | module | purpose |
//! |---|---|
//! | `doctor` | finds problems, and advises what to do |
//! | `status`, `ranges`, `journal_groups` | combine what the nodes report |
#![forbid(unsafe_code)]

pub mod doctor;
pub mod journal_groups;
pub mod ranges;
pub mod status;
pub mod text;
