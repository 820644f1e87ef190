//! The phases of an owner, from its `Opened` record to its last one.
//!
//! ```text
//! Opening ──Opened committed──> Serving ──a replica refuses or lost its disk──> Refencing ─┐
//!                                 │  ^──────── Reopening <──fenced again, log unchanged─────┘
//!                              Releasing ──last record committed──> the end
//! ```
//! This part knows which phase comes next and when; the owner fences and appends.

mod handover;
mod inherited_bars;
mod journal_move;
mod lease_keeper;
mod placement;

use std::time::Duration;

use meridian_types::{Lsn, Position, Timestamp};
use tokio::time::Instant;

pub(super) use handover::{Goal, Handover, Transfer};
pub(super) use inherited_bars::InheritedBars;
pub(super) use journal_move::JournalMove;
pub(super) use lease_keeper::LeaseKeeper;
pub(super) use placement::Placement;

use crate::takeover::FencePlan;

/// How long an owner that not all journal nodes accept waits before it considers to fence again.
/// The pause backs off exponentially while that gains nothing. Also how long records in flight may
/// delay the fence.
const REFENCE_PAUSE: Duration = Duration::from_millis(250);
const LONGEST_REFENCE_PAUSE: Duration = Duration::from_secs(5);

/// What the owner is doing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// Its `Opened` record is not committed yet: it serves nothing.
    Opening,
    /// It decides.
    Serving,
    /// It fences again and decides nothing new.
    Refencing,
    /// It has fenced again. The `Opened` record of the new epoch, after the log's end `adopted`, is
    /// not committed yet.
    Reopening { adopted: Position },
    /// It hands the range over. `released`: where its last record is.
    Releasing { released: Option<Lsn> },
}

/// What to do about journal nodes that do not accept the owner.
pub(super) enum Fencing {
    /// Find out whether another fence would help.
    Consider,
    /// Fence.
    Begin(FencePlan),
}

/// The last record of an owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LastRecord {
    /// Another node continues the stream.
    Released,
    /// Other streams order the keys from now on.
    Sealed,
}

/// The phase of one owner, and what leads to the next one.
pub(super) struct Lifecycle {
    phase: Phase,
    last_record: LastRecord,
    /// The stream's end, if its log holds a `Sealed` record: it orders nothing any more.
    sealed: Option<(Timestamp, Lsn)>,
    /// When to consider to fence again, or to begin the planned fence.
    fence_at: Option<Instant>,
    /// A fence that has not begun: it waits until everything in flight is committed, or for a short
    /// time.
    plan: Option<FencePlan>,
    fence_pause: Duration,
    is_deposed: bool,
}

impl Lifecycle {
    /// An owner whose `Opened` record is in flight.
    pub(super) fn new(sealed: Option<(Timestamp, Lsn)>) -> Self {
        Self {
            phase: Phase::Opening,
            last_record: LastRecord::Released,
            sealed,
            fence_at: None,
            plan: None,
            fence_pause: REFENCE_PAUSE,
            is_deposed: false,
        }
    }

    pub(super) fn phase(&self) -> Phase {
        self.phase
    }

    pub(super) fn is_serving(&self) -> bool {
        self.phase == Phase::Serving
    }

    /// Where the stream ended, if it did.
    pub(super) fn sealed(&self) -> Option<(Timestamp, Lsn)> {
        self.sealed
    }

    /// Another owner exists, or this one cannot go on.
    pub(super) fn depose(&mut self) {
        self.is_deposed = true;
    }

    pub(super) fn is_deposed(&self) -> bool {
        self.is_deposed
    }

    /// The `Opened` record is committed.
    pub(super) fn on_opened(&mut self) {
        self.phase = Phase::Serving;
        self.fence_at = None;
    }

    /// Not all journal nodes accept the owner. Returns whether that is news.
    pub(super) fn on_not_accepted(&mut self) -> bool {
        let is_new = self.fence_at.is_none();
        if is_new {
            self.fence_at = Some(Instant::now() + self.fence_pause);
        }
        is_new
    }

    /// Fencing again would gain nothing now. `jitter`: the part of the next pause to wait.
    pub(super) fn postpone_fence(&mut self, jitter: f64) {
        self.fence_pause = (self.fence_pause * 2).min(LONGEST_REFENCE_PAUSE);
        self.fence_at = Some(Instant::now() + self.fence_pause.mul_f64(jitter));
    }

    /// Another fence is worth it: it begins as soon as everything in flight is committed, or after
    /// a pause.
    pub(super) fn plan_fence(&mut self, plan: FencePlan) {
        if self.is_serving() {
            self.phase = Phase::Refencing;
            self.plan = Some(plan);
            self.fence_at = Some(Instant::now() + REFENCE_PAUSE);
        }
    }

    /// When the next step towards another fence is due.
    pub(super) fn fence_due(&self) -> Option<Instant> {
        let may_fence = matches!(self.phase, Phase::Serving | Phase::Refencing);
        self.fence_at.filter(|_| may_fence)
    }

    /// The next step towards another fence, if it is due. `is_settled`: nothing is in flight.
    pub(super) fn next_fencing(&mut self, at: Instant, is_settled: bool) -> Option<Fencing> {
        let is_due = self.fence_at.is_some_and(|due| at >= due);
        match self.phase {
            Phase::Serving if is_due => {
                self.fence_at = None;
                Some(Fencing::Consider)
            }
            Phase::Refencing if is_due || is_settled => {
                let plan = self.plan.take()?;
                self.fence_at = None;
                Some(Fencing::Begin(plan))
            }
            _ => None,
        }
    }

    /// The fence was won; the log ended at `adopted`.
    pub(super) fn reopen(&mut self, adopted: Position) {
        self.phase = Phase::Reopening { adopted };
    }

    /// The owner decides nothing more and will write this record.
    pub(super) fn begin_release(&mut self, last_record: LastRecord) {
        self.phase = Phase::Releasing { released: None };
        self.last_record = last_record;
    }

    /// The last record to write.
    pub(super) fn last_record(&self) -> LastRecord {
        self.last_record
    }

    /// The last record was appended at `lsn`.
    pub(super) fn on_last_record(&mut self, floor: Timestamp, lsn: Lsn) {
        if self.last_record == LastRecord::Sealed {
            self.sealed = Some((floor, lsn));
        }
        self.phase = Phase::Releasing { released: Some(lsn) };
    }

    /// Serves again, unless the last record is written already. Returns whether it does.
    pub(super) fn cancel_release(&mut self) -> bool {
        let can_cancel = self.phase == Phase::Releasing { released: None };
        if can_cancel {
            self.phase = Phase::Serving;
            self.last_record = LastRecord::Released;
        }
        can_cancel
    }
}
