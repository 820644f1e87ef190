//! The commits among the outcomes. In ten busy minutes there are millions of them.

use std::collections::{HashMap, VecDeque};
use std::hash::{Hash, Hasher};
use std::time::Duration;

use meridian_types::limits::OUTCOME_RETENTION;
use meridian_types::{Lsn, Timestamp, TxnId};

use crate::sorted::sorted;

/// The capacity of the first generation, about.
const SMALLEST: usize = 256;
/// The largest generation holds this part of the limit. Up to one generation more than needed is
/// remembered.
const LARGEST_PART: usize = 8;

/// An id that lies further ahead of the clock than this is taken for random bytes.
const MAX_ID_LEAD: Duration = Duration::from_secs(60);

/// Whether a sealed stream with this [`Commits::newest_id`] cannot have committed the transaction
/// within [`OUTCOME_RETENTION`] before `now` (R22). It compares ids with each other, so it holds
/// however wrong the clock of their client is.
pub fn excludes(newest_id: Timestamp, txn: TxnId, now: Timestamp) -> bool {
    txn.made_at()
        .is_some_and(|made_at| newest_id < made_at && made_at <= now.saturating_add(MAX_ID_LEAD))
}

/// Commits that were forgotten.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ForgottenCommits {
    /// Their number.
    pub count: usize,
    /// The timestamp of the last one.
    pub last: Timestamp,
    /// The lsn of its record.
    pub last_lsn: Lsn,
}

/// Commits by transaction, added in the order of their timestamps.
///
/// They are stored in generations: tables that are filled one after another, each up to twice as
/// large as the one before, and forgotten as a whole. So no decision waits while a table is copied
/// to a larger one or searched for old entries.
///
/// Invariant: every commit of a generation is later than those of the generations before it.
#[derive(Clone, Debug, Default, Hash)]
pub struct Commits {
    generations: VecDeque<Generation>,
    len: usize,
    largest: usize,
    newest_id: Timestamp,
}

/// `time` divided by `count`; all of it if `count` is zero.
pub(super) fn divided(time: Duration, count: usize) -> Duration {
    time / u32::try_from(count.max(1)).unwrap_or(u32::MAX)
}

#[derive(Clone, Debug)]
struct Generation {
    by_txn: HashMap<TxnId, (Timestamp, Lsn)>,
    /// Most ids begin with their time, so a new one is not looked up in old generations.
    highest_txn: Option<TxnId>,
    newest: Timestamp,
    newest_lsn: Lsn,
}

impl Hash for Generation {
    fn hash<H: Hasher>(&self, state: &mut H) {
        let Self {
            by_txn,
            highest_txn,
            newest,
            newest_lsn,
        } = self;
        (sorted(by_txn), highest_txn, newest, newest_lsn).hash(state);
    }
}

impl Commits {
    /// No commits yet. `limit` is about their maximum number.
    pub fn new(limit: usize) -> Self {
        Self {
            generations: VecDeque::new(),
            len: 0,
            largest: (limit / LARGEST_PART).max(SMALLEST),
            newest_id: Timestamp::ZERO,
        }
    }

    /// The latest creation time in the ids of all commits, except those that lay far ahead of their
    /// commit. See [`excludes`].
    pub fn newest_id(&self) -> Timestamp {
        self.newest_id
    }

    /// The number of commits.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether there are no commits.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The time that each further commit must take from `now` on, so that `room`, and what is
    /// forgotten meanwhile, lasts for all of them. It looks at one generation after another,
    /// because the first may be small and the next may go only much later.
    pub fn share(&self, mut room: usize, now: Timestamp) -> Duration {
        let mut slowest = Duration::ZERO;
        for generation in &self.generations {
            let until = generation.newest.saturating_add(OUTCOME_RETENTION).since(now);
            slowest = slowest.max(divided(until, room));
            room += generation.by_txn.len();
        }
        slowest
    }

    /// The timestamp of the transaction's commit, and the lsn of its record.
    pub fn get(&self, txn: TxnId) -> Option<(Timestamp, Lsn)> {
        // Repeated requests come soon, so look at the newest generation first.
        let newest_first = self.generations.iter().rev();
        newest_first
            .filter(|generation| Some(txn) <= generation.highest_txn)
            .filter_map(|generation| generation.by_txn.get(&txn))
            .next()
            .copied()
    }

    /// Adds a commit that is not there yet.
    pub fn push(&mut self, txn: TxnId, commit: Timestamp, lsn: Lsn) {
        if let Some(made_at) = txn.made_at()
            && made_at <= commit.saturating_add(OUTCOME_RETENTION + MAX_ID_LEAD)
        {
            self.newest_id = self.newest_id.max(made_at);
        }
        let full = |generation: &mut Generation| generation.by_txn.len() == generation.by_txn.capacity();
        if self.generations.back_mut().is_none_or(full) {
            self.begin_generation(commit);
        }
        if let Some(generation) = self.generations.back_mut() {
            generation.newest = generation.newest.max(commit);
            generation.newest_lsn = lsn;
            generation.highest_txn = generation.highest_txn.max(Some(txn));
            generation.by_txn.insert(txn, (commit, lsn));
            self.len += 1;
        }
    }

    fn begin_generation(&mut self, at: Timestamp) {
        let before = self.generations.back();
        let wanted = before.map_or(SMALLEST, |generation| generation.by_txn.capacity() * 2);
        self.generations.push_back(Generation {
            by_txn: HashMap::with_capacity(wanted.min(self.largest)),
            highest_txn: None,
            newest: at,
            newest_lsn: Lsn(0),
        });
    }

    /// Forgets generations whose commits are all older than `cutoff`.
    pub fn forget_before(&mut self, cutoff: Timestamp) -> ForgottenCommits {
        let mut forgotten = ForgottenCommits::default();
        while let Some(oldest) = self.generations.front()
            && oldest.newest < cutoff
        {
            forgotten = ForgottenCommits {
                count: forgotten.count + oldest.by_txn.len(),
                last: oldest.newest,
                last_lsn: oldest.newest_lsn,
            };
            self.generations.pop_front();
        }
        self.len -= forgotten.count;
        forgotten
    }
}
