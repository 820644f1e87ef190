//! Locks on keys: their modes, requests and results.
//!
//! Commits check for conflicts as they would without locks, so a lost lock never causes a wrong
//! commit (R23). The holder of a promised lock also learns of the loss (R23a).

use std::time::Duration;

use crate::{Key, KeyRange, Timestamp};

/// The modes of PostgreSQL. A key is locked either in the modes of tables or in those of rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum LockMode {
    /// `ACCESS SHARE`
    AccessShare,
    /// `ROW SHARE`
    RowShare,
    /// `ROW EXCLUSIVE`
    RowExclusive,
    /// `SHARE UPDATE EXCLUSIVE`
    ShareUpdateExclusive,
    /// `SHARE`
    Share,
    /// `SHARE ROW EXCLUSIVE`
    ShareRowExclusive,
    /// `EXCLUSIVE`
    Exclusive,
    /// `ACCESS EXCLUSIVE`
    AccessExclusive,
    /// `FOR KEY SHARE`
    ForKeyShare,
    /// `FOR SHARE`
    ForShare,
    /// Like `FOR NO KEY UPDATE`, but shared among [additions](crate::Addition), which commute.
    ForAddition,
    /// `FOR NO KEY UPDATE`
    ForNoKeyUpdate,
    /// `FOR UPDATE`
    ForUpdate,
}

impl LockMode {
    /// All modes, in the order of their numbers in messages, which begin at 1.
    pub const ALL: [Self; 13] = [
        Self::AccessShare,
        Self::RowShare,
        Self::RowExclusive,
        Self::ShareUpdateExclusive,
        Self::Share,
        Self::ShareRowExclusive,
        Self::Exclusive,
        Self::AccessExclusive,
        Self::ForKeyShare,
        Self::ForShare,
        Self::ForAddition,
        Self::ForNoKeyUpdate,
        Self::ForUpdate,
    ];

    /// Whether two sessions cannot hold these modes on one key. The relation is symmetric.
    pub fn conflicts_with(self, other: Self) -> bool {
        use LockMode::*;
        let (weaker, stronger) = (self.min(other), self.max(other));
        match weaker {
            AccessShare => matches!(stronger, AccessExclusive | ForUpdate),
            RowShare => matches!(stronger, Exclusive | AccessExclusive | ForUpdate),
            RowExclusive => stronger >= Share,
            Share => stronger > Share,
            ForKeyShare => stronger == ForUpdate,
            ForShare | ForAddition => stronger != weaker,
            ShareUpdateExclusive | ShareRowExclusive | Exclusive | AccessExclusive => true,
            ForNoKeyUpdate | ForUpdate => true,
        }
    }

    /// Whether it keeps others from committing a write of the key.
    pub fn excludes_writes(self) -> bool {
        !matches!(self, Self::AccessShare | Self::ForKeyShare)
    }

    /// Whether it keeps others from committing with a check of exactly this key. Every writer of a
    /// table checks the key on which the table is locked.
    pub fn excludes_checks(self) -> bool {
        (Self::Share..=Self::AccessExclusive).contains(&self)
    }

    /// Whether its holder may commit a write of the key, whatever locks others have on it.
    pub fn permits_writes(self) -> bool {
        self.excludes_checks() || self >= Self::ForNoKeyUpdate
    }

    /// Its number in messages.
    pub fn to_wire(self) -> i32 {
        self as i32 + 1
    }

    /// The mode with this number in messages.
    pub fn from_wire(number: i32) -> Option<Self> {
        Self::ALL.into_iter().find(|mode| mode.to_wire() == number)
    }
}

/// Names the holder of locks. Locks of one session never conflict with each other.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LockerId {
    /// A random number, not 0.
    pub session: u64,
    /// Tells apart the locks of a session that end at different times, such as those of two
    /// transactions.
    pub scope: u64,
}

impl LockerId {
    /// A SQL engine names this scope in a *cautious* commit, which stands in for locks on the keys
    /// that it writes: every mode of another session holds it up (R24).
    pub const CAUTIOUS_SCOPE: u64 = u64::from_be_bytes(*b"cautious");

    const BYSTANDER_SCOPES: u64 = u64::from_be_bytes(*b"waits\0\0\0");
    const BULK_SCOPES: u64 = u64::from_be_bytes(*b"packs\0\0\0");
    const NUMBERS: u64 = 0xff_ffff;
    const LASTING_SCOPES: u64 = u64::from_be_bytes(*b"own\0\0\0\0\0");
    const LASTING_NUMBERS: u64 = 0xff_ffff_ffff;

    /// A *bystander* takes no lock and holds up nobody. Its request is done when the firm locks
    /// that conflicted with it on arrival have ended (R23c). It needs cluster version 13, and a new
    /// `number` for each wait.
    pub fn bystander(session: u64, number: u64) -> Self {
        let scope = Self::BYSTANDER_SCOPES | (number & Self::NUMBERS);
        Self { session, scope }
    }

    /// Whether it is a [bystander](Self::bystander).
    pub fn is_bystander(self) -> bool {
        self.scope & !Self::NUMBERS == Self::BYSTANDER_SCOPES
    }

    /// A *bulk locker* holds the row locks of a SQL engine's large statements. They are firm, take
    /// a few bytes each, and are renewed and released as a whole (R23d). If one is promised, all
    /// are. It needs cluster version 14, and must not lock a table's control keys.
    pub fn bulk(session: u64, number: u64) -> Self {
        let scope = Self::BULK_SCOPES | (number & Self::NUMBERS);
        Self { session, scope }
    }

    /// Whether it is a [bulk locker](Self::bulk).
    pub fn is_bulk(self) -> bool {
        self.scope & !Self::NUMBERS == Self::BULK_SCOPES
    }

    /// A *lasting locker* may hold its locks for days, so its renewals let the cluster rest (R23e).
    /// Older nodes take it for an ordinary locker.
    pub fn lasting(session: u64, number: u64) -> Self {
        let scope = Self::LASTING_SCOPES | (number & Self::LASTING_NUMBERS);
        Self { session, scope }
    }

    /// Its number, if it is a [lasting locker](Self::lasting).
    pub fn lasting_number(self) -> Option<u64> {
        let is_lasting = self.scope & !Self::LASTING_NUMBERS == Self::LASTING_SCOPES;
        is_lasting.then_some(self.scope & Self::LASTING_NUMBERS)
    }
}

/// A lock on one key.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Lock {
    /// The key, which need not exist.
    pub key: Key,
    /// The mode.
    pub mode: LockMode,
}

/// What a request does about locks that others hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LockWait {
    /// Takes the locks in their order, and keeps the earlier ones while it waits.
    Patiently,
    /// The same, but a lock that is not firm yields after [`LOCK_YIELDS_AFTER`]: both hold it then.
    Briefly,
    /// Like [`Self::Briefly`], but takes all locks of a range atomically, and holds none of them
    /// while it waits.
    Together,
    /// Takes the free ones, in their order.
    Never {
        /// Stops after so many.
        wanted: usize,
        /// Also skips the keys that were written after this snapshot.
        unchanged_since: Option<Timestamp>,
    },
}

/// For how long a lock that is not firm holds up others that wait briefly, counted from when the
/// first of them met it.
pub const LOCK_YIELDS_AFTER: Duration = Duration::from_secs(1);
/// Locks and queue entries end when their locker has been silent for so long.
pub const LOCK_LEASE: Duration = Duration::from_secs(6);
/// For how long a holder may rely on a grant or a confirmation, counted from its request. An owner
/// that lacks its predecessor's locks grants no firm ones for this time (R23a).
pub const LOCK_CERTAIN_FOR: Duration = Duration::from_secs(2);

/// A request for locks. Asking for a lock that the locker holds changes nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockRequest {
    /// The locks.
    pub locks: Vec<Lock>,
    /// Further keys whose writes count for [`Grant::newest`].
    pub watched: Vec<KeyRange>,
    /// How it waits.
    pub wait: LockWait,
    /// The locks never yield.
    pub is_firm: bool,
}

/// The result of a [`LockRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LockOutcome {
    /// The request is done.
    Granted(Grant),
    /// It was chosen as the victim of a deadlock. The locks that it has got stay.
    Deadlock {
        /// The sessions of the cycle. Each waits for the next, and the last for the first.
        cycle: Vec<u64>,
    },
    /// The cluster version has no locks.
    Unsupported,
}

/// What a request has got.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Grant {
    /// For [`LockWait::Never`]: the positions of the locks that it holds now. Others hold all.
    pub taken: Vec<usize>,
    /// No commit that was decided before the grant wrote one of the locked or watched keys after
    /// this. A snapshot that is older may be outdated.
    pub newest: Timestamp,
    /// The same for the keys that were skipped only because of `unchanged_since`; zero if none.
    pub newest_skipped: Timestamp,
}

impl Grant {
    /// As [`Self::newest_skipped`] of a bulk locker: a range is running out of memory for packed
    /// locks, so their holder should lock tables instead of further rows (R23d).
    pub const CROWDED: Timestamp = Timestamp(u64::MAX);
}

/// A lock that is held or waited for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockEntry {
    /// The lock.
    pub lock: Lock,
    /// Its holder or waiter.
    pub locker: LockerId,
    /// `None` if it is held.
    pub waiting: Option<LockWaiting>,
}

/// A wait for a lock.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LockWaiting {
    /// How long it has lasted.
    pub waited: Duration,
    /// The sessions that hold a conflicting lock, or wait for one ahead in the queue.
    pub blocked_by: Vec<u64>,
    /// Those of them whose locks will not yield: the edges of the waits-for graph.
    pub waits_for: Vec<u64>,
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The tables 13.2 and 13.3 of PostgreSQL's manual.
    #[test]
    fn modes_conflict_as_in_postgresql() {
        let matrix = |modes: &[LockMode]| -> Vec<String> {
            let sign = |a: &LockMode, b: &LockMode| if a.conflicts_with(*b) { 'X' } else { '.' };
            let line = |a| modes.iter().map(|b| sign(a, b)).collect();
            modes.iter().map(line).collect()
        };
        let tables = [
            ".......X", "......XX", "....XXXX", "...XXXXX", "..XX.XXX", "..XXXXXX", ".XXXXXXX", "XXXXXXXX",
        ];
        assert_eq!(matrix(&LockMode::ALL[..8]), tables);
        let rows = ["....X", "..XXX", ".X.XX", ".XXXX", "XXXXX"];
        assert_eq!(matrix(&LockMode::ALL[8..]), rows);
    }
}
