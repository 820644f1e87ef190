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
pub use meridian_types::Closure;
pub use owner::{Dependencies, OwnCommits};
