//! Optimistic concurrency control: decides whether a transaction commits, and at which timestamp
//! (R2, R11 to R13, R18 to R20, R24 to R26).
//!
//! ```text
//! request ──> decide ──> Commit{commit, lsn} ──> append the record at lsn ──quorum──> wait (R3) ──> "committed"
//!                │                               (the next decision waits for none of this)
//!                └─> Known{commit, lsn}: a repeated request; wait for the same lsn
//! ```
//! This is a transaction in one range. A transaction across ranges is decided by the owner of one
//! of them, its home, after the others have voted. `home` collects the votes, `participant` votes
//! and applies outcomes, `attempts` answers questions about outcomes, and `close` closes the range
//! (R12, R13, R19). `additions` and `voted_additions` keep counters free of conflicts (R26).
//!
//! [`Adjudication`] is the whole state of one owner in one epoch. It assigns the lsns of its
//! stream. The caller must append each record that it returns, in lsn order and without gaps.
//!
//! Caveat: nothing here is durable. An answer that names an lsn may be sent only after that lsn is
//! committed in this epoch. If another owner takes over first, the outcome is *unknown*.

mod additions;
mod attempts;
mod close;
mod decide;
mod hand_over;
mod home;
mod participant;
mod prepares;
mod refusal;
mod voted_additions;
mod votes;

use std::collections::BTreeSet;
use std::time::Duration;

use meridian_types::mutation::{Rule, is_broken};
use meridian_types::{Epoch, Interval, Lsn, Position, RangeId, StreamId, Timestamp, TxnId};

pub use additions::Additions;
pub use attempts::{AttemptAnswer, OutcomeAnswer};
pub use close::RaiseAnswer;
pub use decide::{CommitExtras, CommitRequest, Decision, EarlierCheck};
pub use hand_over::{HandedOver, HandedVote};
pub use home::{HomeRequest, HomeStep};
pub use participant::{AttemptEnd, OpenPrepare, PrepareRequest, PrepareTerms, Vote};
pub use refusal::Refusal;
pub use voted_additions::VotedAdditions;

use additions::AddedValues;
use attempts::BarredAttempts;
use close::RaisedFloors;
use prepares::Prepares;
use voted_additions::WantedKeys;
use votes::PendingCommits;

use crate::closing::{Dependencies, OwnCommits};
use crate::conflict::RecentWrites;
use crate::outcomes::{Commits, Outcomes};

/// The limits of one owner. `max_clock_error` must be the same in all nodes of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct AdjudicationLimits {
    /// Bytes of recent writes to remember. With more of them, older transactions can still commit.
    pub recent_writes_bytes: usize,
    /// Outcomes to remember, about 40 bytes each. They should cover
    /// [`meridian_types::limits::OUTCOME_RETENTION`]: as this memory fills, commits are refused
    /// ([`crate::outcomes::Outcomes::has_room`]).
    pub outcomes: usize,
    /// The limit on checked key ranges per transaction.
    pub checked_reads: usize,
    /// R20: the widest clock bound in the cluster.
    pub max_clock_error: Duration,
    /// The newest commits of this owner to remember for closed timestamps.
    pub recent_commits: usize,
    /// The limit on open attempts across ranges: this many as participant and as many again as
    /// home. It also bounds the votes that arrive before their attempt. Twice as many ended
    /// attempts are remembered.
    pub open_attempts: usize,
    /// Bytes of the keys and read ranges of open attempts: this many as participant and as many
    /// again as home.
    pub open_bytes: usize,
    /// Barred attempts to remember, about 150 bytes each. When there are more, the oldest is
    /// evicted and `window_low` rises above its start.
    pub barred_attempts: usize,
}

impl Default for AdjudicationLimits {
    fn default() -> Self {
        Self {
            recent_writes_bytes: 128 << 20,
            outcomes: 28_000_000,
            checked_reads: meridian_types::limits::MAX_TXN_READS,
            max_clock_error: Duration::from_millis(500),
            recent_commits: 65_536,
            open_attempts: 10_000,
            open_bytes: 64 << 20,
            barred_attempts: 262_144,
        }
    }
}

/// What a new owner has recovered when its `Opened` record is committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Opening {
    /// The range.
    pub range: RangeId,
    /// Its stream.
    pub stream: StreamId,
    /// The owner's epoch.
    pub epoch: Epoch,
    /// R18: [`crate::takeover::RecoveredLog::floor`] of the adopted log.
    pub floor: Timestamp,
    /// The `lease_end` of its own `Opened` record.
    pub lease_end: Timestamp,
    /// The lsn of its `Opened` record.
    pub opened: Lsn,
    /// The highest commit timestamp that was trimmed from the log; zero if the log was read from
    /// its first entry.
    pub outcome_low: Timestamp,
}

/// The state of one range's owner in one epoch.
///
/// Invariants: `floor` is at least every commit timestamp handed out, every closed timestamp and
/// `window_low` at the opening, and never decreases; lsns are handed out without gaps.
#[derive(Clone, Debug, Hash)]
pub struct Adjudication {
    opening: Opening,
    limits: AdjudicationLimits,
    floor: Timestamp,
    /// The highest `lease_end` that is durable.
    lease_end: Timestamp,
    last_lsn: Lsn,
    recent: RecentWrites,
    added: AddedValues,
    wanted: WantedKeys,
    outcomes: Outcomes,
    own_commits: OwnCommits,
    dependencies: Dependencies,
    prepares: Prepares,
    pending_commits: PendingCommits,
    barred: BarredAttempts,
    /// The streams that may be the home of an attempt that this owner votes on.
    known_homes: BTreeSet<StreamId>,
    raised_floors: RaisedFloors,
    closed: Timestamp,
    stopped: bool,
    /// The stream is sealed: other streams order its keys now.
    sealed: bool,
}

impl Adjudication {
    /// The state of a new owner whose `Opened` record is committed. Before the first decision, add
    /// the outcomes in the log with [`Self::recover_commits`] and [`Self::recover_bar`].
    pub fn open(mut opening: Opening, limits: AdjudicationLimits) -> Self {
        // The floor lies above trimmed commits too; no lease needs to reach that far.
        opening.floor = opening.floor.max(opening.outcome_low);
        let window_low = match is_broken(Rule::TakeoverWindow) {
            true => Timestamp::ZERO,
            false => opening.floor,
        };
        Self {
            opening,
            limits,
            floor: opening.floor,
            lease_end: opening.lease_end,
            last_lsn: opening.opened,
            recent: RecentWrites::new(limits.recent_writes_bytes, window_low),
            added: AddedValues::default(),
            wanted: WantedKeys::default(),
            outcomes: Outcomes::new(limits.outcomes, opening.outcome_low),
            own_commits: OwnCommits::new(opening.floor, opening.opened, limits.recent_commits),
            dependencies: Dependencies::default(),
            prepares: Prepares::default(),
            pending_commits: PendingCommits::default(),
            barred: BarredAttempts::default(),
            known_homes: BTreeSet::new(),
            raised_floors: RaisedFloors::default(),
            closed: Timestamp::ZERO,
            stopped: false,
            sealed: false,
        }
    }

    /// Adds the transactions whose records are in the adopted log.
    pub fn recover_commits(&mut self, commits: Commits) {
        self.outcomes.recover(commits);
    }

    /// Adds a `Barred` record of the adopted log. Call it in lsn order.
    pub fn recover_bar(&mut self, txn: TxnId, lsn: Lsn) {
        // The record does not say when it was written. Counting from the opening keeps the bar for
        // longer than needed. The floor would be too early: in a range that was idle it lies far in
        // the past.
        let opened_at = self.opening.floor.max(self.opening.lease_end);
        self.outcomes.bar(txn, lsn, opened_at);
    }

    /// Bars a transaction that was barred in a stream which ordered these keys before. Clients may
    /// have been told that it aborted. Call it before the outcomes of the adopted log are added.
    pub fn inherit_bar(&mut self, txn: TxnId) {
        if !is_broken(Rule::InheritedBars) {
            // The range map holds this bar durably, and every node that asks this stream knows that
            // map.
            self.recover_bar(txn, Lsn(0));
        }
    }

    /// Copies an inherited bar to this stream's own log, so that no successor needs the range map
    /// for it: append the `Barred` record at the returned lsn. `None` if the bar was forgotten
    /// meanwhile.
    pub fn move_bar_to_own_log(&mut self, txn: TxnId) -> Option<Lsn> {
        let lsn = self.last_lsn.next();
        self.outcomes.move_bar(txn, lsn).then(|| self.take_lsn())
    }

    /// The range.
    pub fn range(&self) -> RangeId {
        self.opening.range
    }

    /// The stream.
    pub fn stream(&self) -> StreamId {
        self.opening.stream
    }

    /// The owner's epoch.
    pub fn epoch(&self) -> Epoch {
        self.opening.epoch
    }

    /// Every later commit timestamp is above this.
    pub fn floor(&self) -> Timestamp {
        self.floor
    }

    /// Starts below this are refused.
    pub fn window_low(&self) -> Timestamp {
        self.recent.window_low()
    }

    /// See [`Outcomes::outcome_low`].
    pub fn outcome_low(&self) -> Timestamp {
        self.outcomes.outcome_low()
    }

    /// The highest durable `lease_end`.
    pub fn lease_end(&self) -> Timestamp {
        self.lease_end
    }

    /// The last lsn that was assigned.
    pub fn last_lsn(&self) -> Lsn {
        self.last_lsn
    }

    /// The recent writes.
    pub fn recent(&self) -> &RecentWrites {
        &self.recent
    }

    /// The outcomes, for metrics.
    pub fn outcomes(&self) -> &Outcomes {
        &self.outcomes
    }

    /// Assigns the lsn of a record that is not a transaction's, such as a `Lease`.
    pub fn take_lsn(&mut self) -> Lsn {
        self.last_lsn = self.last_lsn.next();
        self.last_lsn
    }

    /// A `Lease` record with this `lease_end` is committed: the owner may rely on it from now on.
    pub fn on_lease_durable(&mut self, lease_end: Timestamp) {
        self.lease_end = self.lease_end.max(lease_end);
    }

    /// Whether the owner may decide now: it was not stopped, and its lease has not run out.
    pub fn is_deciding(&self, now: Interval) -> bool {
        !self.stopped && now.latest < self.lease_end
    }

    /// Stops the owner for good, because a higher epoch exists.
    pub fn stop(&mut self) {
        self.stopped = true;
    }

    /// Ends the epoch for a planned move. Append a `Released` record with the returned floor at the
    /// returned lsn. Afterwards the owner decides, closes and bars nothing.
    pub fn release(&mut self) -> (Timestamp, Lsn) {
        self.stopped = true;
        // This floor is for a successor without the handover state. It does not know the open
        // votes, and it must refuse every start that was refused here as too old. A successor with
        // the state continues from `self.floor`.
        let promised = self.prepares.highest_promise();
        let floor = match is_broken(Rule::ReleaseFloor) {
            true => Timestamp(1),
            false => self.floor.max(self.recent.window_low()).max(promised),
        };
        (floor, self.take_lsn())
    }

    /// Continues in a new epoch of the same owner, which fenced again because some replicas had
    /// promised a higher epoch. Its new `Opened` record is committed at `opened`. It keeps its
    /// memory if no other owner opened in between and nothing was lost: `adopted`, the end of the
    /// adopted log, must be the last record that it appended. Otherwise this returns `false` and
    /// changes nothing, and the owner has to open like any other.
    ///
    /// Attempts that waited for votes are dropped: they name the old epoch, and the log does not
    /// hold them.
    #[must_use]
    pub fn reopen(&mut self, epoch: Epoch, adopted: Position, opened: Lsn, lease_end: Timestamp) -> bool {
        let own_last = Position {
            epoch: self.epoch(),
            lsn: self.last_lsn,
        };
        if self.stopped || adopted != own_last || epoch <= self.epoch() || opened != own_last.lsn.next() {
            return false;
        }
        self.drop_homes();
        self.barred = BarredAttempts::default();
        self.opening.epoch = epoch;
        self.last_lsn = opened;
        self.on_lease_durable(lease_end);
        true
    }

    /// Marks the stream as sealed, because the adopted log holds a `Sealed` record. The owner still
    /// answers for its transactions, but commits and closes nothing. It refuses late requests for
    /// good: only a new attempt with another home can commit.
    pub fn seal_stream(&mut self) {
        self.sealed = true;
    }

    /// Whether other streams order the keys now.
    pub fn is_sealed(&self) -> bool {
        self.sealed
    }

    /// Promises that no further record of this stream commits at or below `y`.
    pub fn raise_floor(&mut self, y: Timestamp) {
        self.floor = self.floor.max(y);
    }

    /// Refuses starts below this from now on.
    pub fn raise_window_low(&mut self, to: Timestamp) {
        self.recent.raise_window_low(to);
    }

    /// Makes closed timestamps wait for an entry of another stream: the record of a home, or an
    /// answer to R19.
    pub fn note_dependency(&mut self, stream: StreamId, lsn: Lsn) {
        self.dependencies.note(stream, lsn);
    }
}

#[cfg(test)]
mod tests;
