//! Sessions on two nodes that wait for each other's locks.

mod advisory;
mod builds;
mod compatible;
mod deadlocks;
mod default_mode;
mod exclusion;
mod far_owners;
mod groups;
mod hot_rows;
mod lost;
mod merges;
mod migrations;
mod publications;
mod read_committed;
mod release;
mod removers;
mod renames;
mod rights;
mod routines;
mod rows;
mod schema_locks;
pub mod script;
mod tables;
mod tokens;
mod triggers;
mod unlocked;
mod views;
