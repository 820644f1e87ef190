//! Wakes the feeds and watches that a change concerns.
//!
//! Every node of the cluster follows the range map here. Waking all of these feeds for each commit
//! would cost more than its append does.

use tokio::sync::Notify;
use tokio::sync::futures::Notified;

/// A kind of change. A subscriber that needs one kind needs all later ones too.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Change {
    /// A closed timestamp has arrived.
    Closed,
    /// Entries of a stream are committed.
    Committed,
    /// Entries of the meta stream are committed, or the log was trimmed.
    Meta,
}

/// The waiting subscribers, by the first kind of change that they need.
#[derive(Default)]
pub struct Progress([Notify; 3]);

impl Progress {
    /// Ends at the next change of this kind or a later one, also if that precedes its first poll.
    pub fn next(&self, needed: Change) -> Notified<'_> {
        self.0[needed as usize].notified()
    }

    /// Wakes the subscribers that need this change.
    pub fn note(&self, change: Change) {
        self.0[..=change as usize].iter().for_each(Notify::notify_waiters);
    }
}
