//! The decisions of Meridian's protocol as pure functions and state machines: no I/O, no runtime,
//! no clock, no randomness.
//!
//! Callers pass in requests and the time, and get back what to do. The services around this crate
//! move bytes, wait and retry. What may be answered, committed, cut or forgotten is decided here
//! and only here. Rules (R…) and invariants (I…) are defined in `docs/protocol.md`.
//!
//! | module | decides | used by |
//! |---|---|---|
//! | [`quorum`] | which replicas are a quorum, and which log entries are committed | journal, adjudicator |
//! | [`fencing`] | which fences and appends a journal node accepts | journal |
//! | [`divergence`] | whether a log holds commits that the cluster has lost | journal |
//! | [`replication`] | what an owner sends to each journal node | adjudicator |
//! | [`reconfiguration`] | when a stream changes its voters | adjudicator |
//! | [`takeover`] | whether an owner is gone, which log to adopt, where time resumes | adjudicator |
//! | [`conflict`] | which recent writes conflict with a transaction | adjudicator |
//! | [`outcomes`] | whether a recent transaction committed | adjudicator |
//! | [`adjudication`] | whether and when a transaction commits | adjudicator |
//! | [`locks`] | which requests for locks and which commits wait | adjudicator |
//! | [`closing`] | up to which timestamp a range is complete, and when a subscriber may rely on it | adjudicator, journal, storage |
//! | [`lease`], [`lead`], [`idle_lead`] | when to renew a lease, how far ahead to commit and to close | adjudicator |
//! | [`visibility`] | what a read returns, what retention drops | storage |
//! | [`deletions`] | what deletions of key ranges hide, and for how long they are needed | storage |
//! | [`clock_rules`] | which timestamps to refuse | all |
//! | [`events`] | nothing: it lists the events that services log for the simulation's checks | all |
//!
//! Invariant: this crate cannot use tokio, tonic, rand or a clock, because its manifest does not
//! list them.
#![forbid(unsafe_code)]

pub mod adjudication;
pub mod clock_rules;
pub mod closing;
pub mod conflict;
pub mod deletions;
pub mod divergence;
mod epoch_runs;
pub mod events;
pub mod fencing;
pub mod idle_lead;
mod key_segments;
pub mod lead;
pub mod lease;
pub mod locks;
pub mod outcomes;
pub mod quorum;
pub mod reconfiguration;
pub mod replication;
mod sorted;
pub mod takeover;
pub mod visibility;

pub use epoch_runs::{EpochRuns, LogGap};
pub use key_segments::KeySegments;
