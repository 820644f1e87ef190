//! Adjudicators with journal nodes in memory, in one process and under simulated time.
#![allow(clippy::unwrap_used)]

mod chaos;
mod clocks;
mod closures;
mod cluster;
mod conflicts;
mod cross_additions;
mod cross_chaos;
mod cross_range;
mod disks;
mod fake_journal;
mod handovers;
mod journal_faults;
mod late_readers;
mod leases;
mod locks;
mod map;
mod moves;
mod older_disks;
mod outcomes;
mod real_journal;
mod takeovers;
mod trimming;
mod turns;
