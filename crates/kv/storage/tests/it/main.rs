//! Tests of a whole storage node with a fake journal and fake owners.
#![allow(clippy::unwrap_used)]

mod advice;
mod broken_store;
mod catching_up;
mod checkpoints;
mod groups;
mod increments;
mod journal;
mod local_owners;
mod other_journals;
mod owner;
mod peer;
mod pins;
mod programs;
mod ranges;
mod reads;
mod replicas;
mod retention;
mod row_lookups;
mod running;
mod scans;
mod world;
