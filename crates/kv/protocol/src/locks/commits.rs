//! R24: the locks that hold up a commit.
//!
//! | the commit | is held up by | unless its own session holds the key |
//! |---|---|---|
//! | writes or deletes a key | every mode but `ACCESS SHARE` and `FOR KEY SHARE`; additions pass `ROW SHARE` and the mode that they share | in a mode from `SHARE` to `ACCESS EXCLUSIVE`, or for update; a key of SQL also in `SHARE UPDATE EXCLUSIVE` |
//! | checks a single key, as every writer of a table does | the modes from `SHARE` to `ACCESS EXCLUSIVE` | in a mode that holds up writes |
//! | is [cautious](LockerId::CAUTIOUS_SCOPE), and writes a key | every mode, and a grace period | |

use meridian_types::{Key, KeyRange, LOCK_YIELDS_AFTER, LockMode, LockerId, is_table_key};

use super::turns::is_turn;
use super::{LockTable, Reach, is_version_key};
use crate::conflict::is_one_key;

/// What a commit touches in one range.
#[derive(Clone, Copy, Debug, Default)]
pub struct CommitKeys<'a> {
    /// The locker of the commit, if it has one.
    pub locker: Option<LockerId>,
    /// It has waited for as long as a lock takes to yield, so only firm locks hold it up. A commit
    /// is not queued, and would be starved by a series of brief holders.
    pub has_waited: bool,
    /// The keys that it writes.
    pub written: &'a [Key],
    /// Those of them that have an addition, sorted.
    pub added: &'a [Key],
    /// The ranges that it deletes.
    pub deleted: &'a [KeyRange],
    /// What it checks.
    pub reads: &'a [KeyRange],
}

impl LockTable {
    /// A key on which another session's lock holds up the commit. All such locks that are not firm
    /// begin to yield.
    pub fn locked_key(&mut self, commit: &CommitKeys<'_>) -> Option<Key> {
        let locked = self
            .first_locked_key(commit)
            .or_else(|| self.first_doubtful_key(commit));
        if let Some(grace) = self.grace.as_mut().filter(|_| locked.is_none()) {
            grace.note_commit(commit);
        }
        locked
    }

    /// R29: whether another session is about to publish a layer behind one of these watched fences.
    /// A grant is answered only after that, because the layer may change the locked rows.
    pub fn awaits_layer(&self, locker: LockerId, watched: &[KeyRange]) -> bool {
        let fences = watched
            .iter()
            .filter(|range| is_one_key(range) && is_table_key(&range.start.0));
        fences
            .filter_map(|fence| self.holders.get(&fence.start))
            .flat_map(|holders| holders.of(|mode| mode == LockMode::AccessExclusive))
            .any(|(_, hold)| hold.locker.session != locker.session)
    }

    fn first_locked_key(&mut self, commit: &CommitKeys<'_>) -> Option<Key> {
        if self.holders.is_empty() && self.packed.is_empty() {
            return None;
        }
        let in_range = |range: &KeyRange| self.holders.range::<[u8], _>(range.bounds());
        let deleted = commit.deleted.iter().flat_map(in_range);
        let mut deleted: Vec<Key> = deleted.map(|(key, _)| key.clone()).collect();
        for range in commit.deleted {
            deleted.extend(self.packed_in(range));
        }
        let mut locked = None;
        for key in commit.written.iter().chain(&deleted) {
            // The key's own owner votes too, and knows all locks but the weak ones.
            let is_mirrored = self.is_mirrored(key);
            // Holders of ForAddition would wait for each other if their commits had lost the hint,
            // as those across ranges do.
            let adds = commit.added.binary_search(key).is_ok()
                || self.has_mode(commit, key, |mode| mode == LockMode::ForAddition);
            let excludes = |mode: LockMode| {
                mode.excludes_writes()
                    && (!is_mirrored || Reach::of(key.as_ref(), mode) == Reach::Any)
                    && !(adds && matches!(mode, LockMode::ForAddition | LockMode::RowShare))
            };
            // An online change writes the version of a table beside its writers.
            let permits = |mode: LockMode| {
                mode.permits_writes() || mode == LockMode::ShareUpdateExclusive && is_table_key(&key.0)
            };
            if !self.has_mode(commit, key, permits) && self.meets(commit, key, excludes) {
                locked.get_or_insert(key);
            }
        }
        for KeyRange { start: key, .. } in commit.reads.iter().filter(|read| is_one_key(read)) {
            if !self.has_mode(commit, key, LockMode::excludes_writes)
                && self.meets(commit, key, LockMode::excludes_checks)
            {
                locked.get_or_insert(key);
            }
        }
        locked.cloned()
    }

    /// A key that a cautious commit writes, and on which a request for a lock might have to wait.
    fn first_doubtful_key(&mut self, commit: &CommitKeys<'_>) -> Option<Key> {
        if commit.locker?.scope != LockerId::CAUTIOUS_SCOPE {
            return None;
        }
        let is_doubtful = |key: &&Key| {
            let is_mirrored = self.is_mirrored(key);
            let counts = |mode| !is_mirrored || Reach::of(key.as_ref(), mode) == Reach::Any;
            (!is_mirrored || is_version_key(key.as_ref()))
                && (self.grace.is_some() || self.meets(commit, key, counts))
        };
        commit.written.iter().find(is_doubtful).cloned()
    }

    /// Whether the session of the commit holds the key in such a mode.
    fn has_mode(&self, commit: &CommitKeys<'_>, key: &Key, is_wanted: impl Fn(LockMode) -> bool) -> bool {
        commit.locker.is_some_and(|locker| {
            let holders = self.holders.get(key);
            holders.is_some_and(|holders| holders.modes_of(locker.session).any(&is_wanted))
                || !self.packed.is_empty()
                    && self
                        .packed_on(key)
                        .any(|(own, mode)| own.session == locker.session && is_wanted(mode))
        })
    }

    /// Whether another session holds the key in such a mode, and that lock has not yielded.
    fn meets(&mut self, commit: &CommitKeys<'_>, key: &Key, is_wanted: impl Fn(LockMode) -> bool) -> bool {
        let locker = commit.locker.unwrap_or_default();
        if !self.packed.is_empty()
            && self
                .packed_on(key)
                .any(|(other, mode)| other.session != locker.session && is_wanted(mode))
        {
            return true;
        }
        // By then every lock that is not firm has yielded.
        let at = match commit.has_waited {
            true => self.now.saturating_add(LOCK_YIELDS_AFTER),
            false => self.now,
        };
        let Some(holders) = self.holders.get_mut(key) else {
            return false;
        };
        let others = holders.of_mut(&is_wanted);
        let others = others.filter(|hold| !is_turn(hold.locker) && hold.locker.session != locker.session);
        let until = others.map(|hold| hold.meet(self.now)).max();
        self.log_yielded(locker, key, at, is_wanted);
        until.is_some_and(|until| until > at)
    }
}
