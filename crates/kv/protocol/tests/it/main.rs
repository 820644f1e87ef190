//! Golden scripts, random models and a formal model of the protocol's decisions.
//!
//! A random test prints its seed when it fails. `MERIDIAN_SEED=<n>` runs only that seed, and
//! `MERIDIAN_SEEDS=<n>` runs that many.

mod across_ranges;
mod additions;
mod adjudication_model;
mod broken_rules;
mod conflict;
mod formal_model;
mod golden;
mod in_flight;
mod journal;
mod locks;
mod properties;
mod ranges_model;
mod replica_log;
mod rng;
mod takeover;
