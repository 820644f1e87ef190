//! What a commit carries besides writes and reads: its locker (R24), checks from earlier snapshots
//! (R25) and additions (R26).

use std::sync::Arc;

use bytes::Bytes;
use meridian_rpc::KvError;
use meridian_rpc::disk::SpaceHint;
use meridian_rpc::error::{KvResult, check_limit};
use meridian_rpc::internal::EarlierCheck;
use meridian_rpc::v1::{Addition, CommitRequest, Locker};
use meridian_types::{ClusterVersion, KeyRange, KnownKeys, RangeMap, Timestamp, limits};
use prost::Message;
use tokio::sync::Semaphore;

use crate::client::Client;
use crate::counters::Counters;
use crate::earlier::EarlierChecks;
use crate::plan::{Plan, RangePart};
use crate::txn::Txn;

/// Most bytes of a commit. The rest of a message is for other requests of its batch.
const MAX_COMMIT_BYTES: usize = limits::MAX_MESSAGE_BYTES - (3 << 19);
/// The most that a commit with additions across ranges may write. Its values may travel in votes.
const MAX_ADDING_BYTES: usize = 256 << 10;
/// The most that a key or range takes in a message besides its bytes.
const FIELD_OVERHEAD: usize = 10;

/// How a transaction commits.
#[derive(Debug, Default)]
pub(crate) struct CommitOptions {
    /// After a conflict, the owner may hold its refusal back until the transaction's turn.
    pub(crate) waits_for_turn: bool,
    /// Measure it, even if the transaction is not traced.
    pub(super) is_traced: bool,
    /// The permits of its session for commits that wait.
    pub(super) session_waits: Option<Arc<Semaphore>>,
    /// Boxed, because most commits have none of it.
    extras: Option<Box<Extras>>,
}

#[derive(Debug, Default)]
struct Extras {
    locker: Option<Locker>,
    fails_if_locked: bool,
    ignores_locks: bool,
    earlier: Option<Box<EarlierChecks>>,
    additions: Vec<Addition>,
    addition_reads: Vec<Bytes>,
    may_add_across: bool,
    /// One of its counters is contended, so ranges take part only to check `addition_reads`.
    is_contended: bool,
}

impl CommitOptions {
    pub(crate) fn new(request: CommitRequest, waits_for_turn: bool) -> Self {
        let has_hints = !(request.additions.is_empty() && request.addition_reads.is_empty());
        let has_extras =
            request.locker.is_some() || request.fails_if_locked || request.ignores_locks || has_hints;
        let extras = Extras {
            locker: request.locker,
            fails_if_locked: request.fails_if_locked,
            ignores_locks: request.ignores_locks,
            earlier: None,
            additions: request.additions,
            addition_reads: request.addition_reads,
            may_add_across: false,
            is_contended: false,
        };
        Self {
            waits_for_turn,
            is_traced: request.trace,
            session_waits: None,
            extras: has_extras.then(|| Box::new(extras)),
        }
    }

    /// Lets the commit wait for locks only if the session of this client has room.
    pub(crate) fn of(self, client: &Client) -> Self {
        Self {
            session_waits: client.session_waits.clone(),
            ..self
        }
    }

    pub(crate) fn locker(&self) -> Option<Locker> {
        self.extras.as_ref()?.locker
    }

    /// Whether the commit ends at a lock of another session, instead of waiting for it.
    pub(super) fn fails_if_locked(&self) -> bool {
        self.extras.as_ref().is_some_and(|extras| extras.fails_if_locked)
    }

    /// Whether no lock holds the commit up.
    pub(super) fn ignores_locks(&self) -> bool {
        self.extras.as_ref().is_some_and(|extras| extras.ignores_locks)
    }

    /// What an SQL engine has said about the space that the commit takes.
    pub(super) fn take_space_hint(&mut self, txn: &Txn) -> SpaceHint {
        let Some(extras) = self.extras.as_mut().filter(|_| txn.options.changes_tables) else {
            return SpaceHint::default();
        };
        let sent = extras
            .addition_reads
            .last()
            .and_then(|key| SpaceHint::from_key(key));
        if sent.is_some() {
            extras.addition_reads.pop();
        }
        sent.unwrap_or(SpaceHint {
            // Only a fold ignores locks without a hint. It deletes a layer that is committed.
            is_deletion: extras.ignores_locks,
            deferred_bytes: 0,
        })
    }

    /// Checks what the client has asked for, and adds what the transaction has collected.
    pub(super) fn complete(
        &mut self,
        txn: &Txn,
        earlier: Option<Box<EarlierChecks>>,
        atomics: Vec<Addition>,
    ) -> KvResult<()> {
        if self.extras.is_none() && earlier.is_none() && atomics.is_empty() {
            return Ok(());
        }
        let extras = self.extras.get_or_insert_default();
        // A conflict on one of `addition_reads` would reveal a write of any key.
        let has_hints = !(extras.additions.is_empty() && extras.addition_reads.is_empty());
        if has_hints && !txn.options.changes_tables {
            return Err(KvError::invalid(
                "only SQL engines send additions and their reads with a commit; use the operation Atomic",
            ));
        }
        if extras.ignores_locks && !txn.options.changes_tables {
            return Err(KvError::invalid(
                "only the commits of SQL engines may ignore locks",
            ));
        }
        if extras.locker.is_some_and(|locker| locker.session == 0) {
            return Err(KvError::invalid("the session of a locker must not be 0"));
        }
        extras.earlier = earlier;
        extras.additions.extend(atomics);
        Ok(())
    }

    /// Makes the commit fit into a message. Additions are only hints, so they are dropped first.
    pub(super) fn fit(&mut self, write_set: &Bytes, reads: &[KeyRange]) -> KvResult<()> {
        let Some(extras) = &mut self.extras else {
            return Ok(());
        };
        let bounds = |range: &KeyRange| range.start.0.len() + range.end.as_ref().map_or(0, |end| end.0.len());
        let reads: usize = reads.iter().map(|range| bounds(range) + FIELD_OVERHEAD).sum();
        let earlier = extras.earlier.as_ref().map_or(0, |earlier| earlier.held_bytes());
        let needed = write_set.len() + reads + earlier;
        let additions = extras.additions.iter().map(Message::encoded_len);
        let hints = additions.chain(extras.addition_reads.iter().map(Bytes::len));
        if needed + hints.map(|bytes| bytes + FIELD_OVERHEAD).sum::<usize>() > MAX_COMMIT_BYTES {
            extras.additions.clear();
        }
        extras.may_add_across = !extras.additions.is_empty()
            && write_set.len() <= MAX_ADDING_BYTES
            && extras.addition_reads.len() <= limits::MAX_TXN_READS;
        check_limit(
            "bytes written and checked by the transaction",
            needed,
            MAX_COMMIT_BYTES,
        )
    }

    /// Frees the checks if none is from before `start`: the reads and writes then cover them all.
    /// After the commit, their memory would have left the processor's caches.
    pub(super) fn drop_covered_checks(&mut self, start: Timestamp) {
        if let Some(extras) = &mut self.extras {
            extras.earlier = extras.earlier.take().filter(|earlier| earlier.has_before(start));
        }
    }

    /// The checks in one range from snapshots before `start`.
    pub(super) fn earlier(&self, keys: &KnownKeys<'_>, start: Timestamp) -> Vec<EarlierCheck> {
        let earlier = self.extras.as_ref().and_then(|extras| extras.earlier.as_ref());
        earlier.map_or_else(Vec::new, |earlier| earlier.within(keys, start))
    }

    /// Decides, for all attempts, which ranges may check the other reads of additions.
    pub(super) fn limit_addition_reads(&mut self, is_refreshed: bool, counters: &Counters) {
        if let Some(extras) = &mut self.extras
            && !extras.addition_reads.is_empty()
        {
            // They count from the first snapshot, which participants do not learn.
            extras.may_add_across &= !is_refreshed;
            let mut added = extras.additions.iter();
            extras.is_contended = added.any(|addition| counters.is_contended(&addition.key));
        }
    }

    /// Lets the ranges of the plan repeat the additions, unless votes would become large.
    pub(super) fn plan_additions(&self, plan: &mut Plan, map: &RangeMap, uses_mirrors: bool) {
        if let Some(extras) = &self.extras
            && extras.may_add_across
            && map.cluster_version >= ClusterVersion::HARMLESS_SPLITS
        {
            match extras.is_contended {
                true => plan.add_additions(map, &extras.addition_reads, uses_mirrors),
                false => plan.add_free_additions(map, &extras.addition_reads, uses_mirrors),
            }
        }
    }

    /// All additions.
    pub(super) fn additions(&self) -> &[Addition] {
        self.extras.as_ref().map_or(&[], |extras| &extras.additions)
    }

    /// The additions to the keys of this part's range.
    pub(super) fn additions_in(&self, part: &RangePart) -> Vec<Addition> {
        let all = self.additions().iter();
        all.filter(|addition| part.keys.contains(&addition.key))
            .cloned()
            .collect()
    }

    /// The additions and their reads, for a commit that touches only the range `home`, if its plan
    /// has none. None if that range could not check all of these reads.
    pub(super) fn additions_alone(&self, home: &KnownKeys<'_>) -> (Vec<Addition>, Vec<Bytes>) {
        let is_usable = |extras: &&Extras| {
            !extras.additions.is_empty() && extras.addition_reads.iter().all(|key| home.contains(key))
        };
        let usable = self.extras.as_deref().filter(is_usable);
        usable.map_or_else(Default::default, |extras| {
            (extras.additions.clone(), extras.addition_reads.clone())
        })
    }
}

#[cfg(test)]
mod tests {
    use meridian_types::Key;

    use super::*;

    #[test]
    fn no_participant_checks_the_other_reads_of_a_refreshed_transaction() {
        let mut map = RangeMap::divided([Key::from("m")], |_| Vec::new());
        map.cluster_version = ClusterVersion::HARMLESS_SPLITS;
        let adds_across = |is_refreshed, addition_reads| {
            let request = CommitRequest {
                additions: vec![Addition::default()],
                addition_reads,
                ..CommitRequest::default()
            };
            let mut options = CommitOptions::new(request, false);
            options.fit(&Bytes::new(), &[]).unwrap();
            options.limit_addition_reads(is_refreshed, &Counters::default());
            let mut plan = Plan::new(&map, &["a", "z"].map(Key::from), &[], &[], true).unwrap();
            options.plan_additions(&mut plan, &map, true);
            plan.has_additions
        };
        assert!(adds_across(false, vec!["y".into()]));
        assert!(!adds_across(true, vec!["y".into()]));
        assert!(adds_across(true, Vec::new()));
    }
}
