//! Closed timestamps: up to where a range is complete, and when a subscriber may rely on it (R5,
//! R13, R14).
//!
//! ```text
//! owner: OwnCommits, Dependencies ──> Closure{x, after} ──message──> journal node: FeedGate
//!   ── when all of `after` was sent ──> storage node: ClosedMap ── closed >= s ──> read at s
//! ```
//! A closed timestamp is a message, not a log record: its safety rests on the durable lease (R18).
//! [`crate::adjudication::Adjudication::close`] creates them.

mod gate;
mod in_flight;
mod owner;

pub use gate::{ClosedMap, FeedGate};
pub use in_flight::KeysInFlight;
pub use owner::{Dependencies, OwnCommits};

use meridian_types::{Epoch, Lsn, RangeId, StreamId, Timestamp};

/// R13: a closed timestamp, the owner's promise that no transaction which writes the range ever
/// gets `commit <= x`, except those recorded at or before the positions in `after`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Closure {
    /// The range.
    pub range: RangeId,
    /// The owner's epoch, for display and to drop old messages. A closed timestamp stays true under
    /// later owners.
    pub epoch: Epoch,
    /// Complete up to and including this timestamp.
    pub x: Timestamp,
    /// What a subscriber must have applied before it may rely on this closed timestamp. At most one
    /// lsn per stream, ordered by stream.
    pub after: Vec<(StreamId, Lsn)>,
}
