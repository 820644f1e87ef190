//! What an owner remembers about commits across ranges.
//!
//! At the home of an attempt: [`PendingCommits`], which wait for votes. In the other ranges:
//! [`OpenVotes`], which wait for the outcome. The adjudication decides; these parts keep what the
//! decision needs later, and say when something is due. Requests with additions may first wait in
//! [`ParkedCommits`].

mod deadlines;
mod named_maps;
mod open_votes;
mod parked_commits;
mod pending_commits;
mod round_trip;

pub(super) use named_maps::{NamedMaps, other_streams};
pub(super) use open_votes::{OpenVotes, OutcomeQuestion};
pub(super) use parked_commits::{ParkedCommit, ParkedCommits};
pub(super) use pending_commits::{PendingCommit, PendingCommits};
