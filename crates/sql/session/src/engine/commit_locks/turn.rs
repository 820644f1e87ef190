//! Takes a table together with its [turns](keys::change_turn), which order the changes that its
//! lock admits at once, but that cannot be merged.
//!
//! A request never waits for one of the two while it holds the other. The holder of the turn may go
//! on to write the table, and a writer may go on to create an index, so either order could
//! deadlock.

use meridian_sql_executor::{HeldLocks, Waiting, lock_on};
use meridian_sql_ir::catalog::{Object, Table, keys};
use meridian_sql_types::{Oid, SqlResult};
use meridian_types::{Grant, KeyRange, Lock, LockMode, LockWait, Timestamp};

use crate::engine::transaction::TransactionState;

impl TransactionState {
    /// The transactions that only add or rebuild indexes of a table share its turn. One that leaves
    /// the table as it is, like ALTER DOMAIN, needs none.
    pub(super) fn turn_mode(&self, table: Oid) -> Option<LockMode> {
        match &self.versions_for_turns(table) {
            Some((old, new)) if old.is_relabelled_as(new) => None,
            Some((old, new)) if old.is_extended_by(new) => Some(LockMode::ForKeyShare),
            _ => Some(LockMode::ForUpdate),
        }
    }

    /// The committed table and its own, without what its renames may have rewritten.
    fn versions_for_turns(&self, table: Oid) -> Option<(Table, Table)> {
        let (old, new) = self.before.table(table).zip(self.catalog.table(table))?;
        Some((old.without_definitions(), new.without_definitions()))
    }

    /// The committed object, if the changes of its parts take turns. Outside READ COMMITTED, only
    /// tables and views are locked.
    pub(super) fn with_turns(&self, oid: Oid) -> Option<&Object> {
        let object: &Object = self.before.object(oid)?;
        let is_shared = !self.before.is_temporary_schema(object.schema());
        (is_shared && (self.is_read_committed() || object.lock_id().is_some())).then_some(object)
    }

    /// The turn for a part of an object. A new part needs none: it has another OID in each run of
    /// its statement, and nobody else knows it.
    pub(super) fn part_turn(&self, oid: Oid, part: Oid) -> Option<Lock> {
        let object = self.with_turns(oid)?;
        let storage = object.lock_id().unwrap_or(oid.0);
        let is_committed = object.numbers().contains(&part.0);
        is_committed.then(|| lock_on(keys::part_turn(storage, part), LockMode::ForUpdate))
    }

    /// The turn for a part without an OID.
    pub(super) fn row_turn(&self, oid: Oid, row: &str, mode: LockMode) -> Option<Lock> {
        self.with_turns(oid)
            .map(|_| lock_on(keys::row_turn(oid, row), mode))
    }

    /// The turns for the indexes of a table that it has altered or dropped, and for new names.
    pub(super) fn index_turns(&self, table: Oid) -> Vec<Lock> {
        let Some((old, new)) = &self.versions_for_turns(table) else {
            return Vec::new();
        };
        let mut turns = Vec::new();
        for index in &old.indexes {
            let kept = new.indexes.iter().find(|kept| kept.oid == index.oid);
            if kept.is_none_or(|kept| index.with_entries_of(kept) != *kept) {
                turns.extend(self.part_turn(table, index.oid));
            }
            // A rebuild commutes with the labels of its index, so it has a turn of its own.
            let mut added = old.added_indexes(new);
            if added.any(|added| added.oid == index.oid || added.replaces == Some(index.id)) {
                turns.push(keys::index_reservation(old.storage, index.id));
            }
        }
        for index in &new.indexes {
            if old.indexes.iter().all(|known| known.name != index.name) {
                turns.push(lock_on(
                    keys::name_turn(old.storage, &index.name),
                    LockMode::ForUpdate,
                ));
            }
        }
        turns
    }

    /// [`take_for_change`], which also reserves the ids of its new indexes. If one is taken, it
    /// reserves a later one, with which the statement must run again. It does not wait for a
    /// generated name either.
    pub(super) async fn take_with_index_ids(
        &self,
        mut locks: Vec<Lock>,
        watched: Vec<KeyRange>,
        waiting: Waiting,
        is_concurrent: bool,
    ) -> SqlResult<Option<Grant>> {
        let held = &self.scope.held;
        let mut ids = self.ids_under_shared_turns(&locks);
        let reservation = |(storage, id): &(u32, u32)| keys::index_reservation(*storage, *id);
        let mut tried: Vec<Lock> = ids.iter().map(reservation).collect();
        let names = self.split_off_generated_names(&mut locks, &ids);
        tried.extend(names.iter().flat_map(|(_, _, own)| own.clone()));
        let grant = take_for_change(held, locks, &tried, watched.clone(), waiting, is_concurrent).await?;
        for (table, name, own) in names {
            if grant.is_some() && !own.iter().all(|lock| held.has(lock)) {
                // This grant is not the one that the caller compares, so it runs again in any case.
                let newest = take_free(held, &own, &watched, waiting).await?;
                held.note_outdated(newest.0.max(self.workspace.snapshot().unwrap_or_default()));
                if !own.iter().all(|lock| held.has(lock)) {
                    held.busy_names.lock().insert((table, name));
                }
            }
        }
        ids.retain(|id| grant.is_some() && !held.has(&reservation(id)));
        for (storage, first) in ids {
            // Without a free one, the merge finds the collision.
            for id in first..first + keys::RESERVABLE_IDS {
                let lock = keys::index_reservation(storage, id);
                if held.has(&lock) {
                    continue;
                }
                let newest = take_free(held, std::slice::from_ref(&lock), &watched, waiting).await?;
                if held.has(&lock) {
                    held.note_outdated(newest.0.max(self.workspace.snapshot().unwrap_or_default()));
                    break;
                }
            }
        }
        Ok(grant)
    }

    /// The names that the statement has generated in the tables of `ids`, each with its table and
    /// with its locks, which leave `locks`.
    fn split_off_generated_names(
        &self,
        locks: &mut Vec<Lock>,
        ids: &[(u32, u32)],
    ) -> Vec<(Oid, String, Vec<Lock>)> {
        let generated = std::mem::take(&mut *self.scope.held.generated_names.lock());
        let mut names = Vec::new();
        for (oid, name) in generated {
            if let Some(table) = self.before.table(oid)
                && ids.iter().any(|(storage, _)| *storage == table.storage)
            {
                let of_name = [
                    keys::name_turn(table.storage, &name),
                    keys::relation_name(table.schema, &name),
                ];
                let own = locks
                    .extract_if(.., |lock| of_name.contains(&lock.key.0))
                    .collect();
                names.push((oid, name, own));
            }
        }
        names
    }

    /// The storage and id of each index that it adds while others may do the same.
    fn ids_under_shared_turns(&self, locks: &[Lock]) -> Vec<(u32, u32)> {
        let mut ids = Vec::new();
        for lock in locks {
            if lock.mode == LockMode::ForKeyShare
                && is_turn(lock)
                && let Some(old) = keys::storage(&lock.key.0).and_then(|storage| self.shared_table(storage))
                && let Some(new) = self.catalog.table(old.oid)
            {
                ids.extend(old.added_indexes(new).map(|index| (old.storage, index.id)));
            }
        }
        ids
    }
}

/// Like [`HeldLocks::take`], for the locks of a schema change, in which the tables come first.
/// `tried`: further locks, which it takes with a turn if they are free.
/// `is_concurrent`: later writers pass it while it waits for a long transaction.
pub(in crate::engine) async fn take_for_change(
    held: &HeldLocks,
    locks: Vec<Lock>,
    tried: &[Lock],
    watched: Vec<KeyRange>,
    waiting: Waiting,
    is_concurrent: bool,
) -> SqlResult<Option<Grant>> {
    let mut newest = Timestamp::ZERO;
    let mark = held.mark();
    let has_turn = locks.iter().any(is_turn);
    let all = [tried, locks.as_slice()].concat();
    loop {
        // Only a request that may wait confirms the locks of earlier statements.
        if has_turn && held.unconfirmed().is_empty() {
            newest = newest.max(take_free(held, &all, &watched, waiting).await?);
        }
        let busy = locks.iter().position(|lock| has_turn && !held.has(lock));
        let (_, rest) = locks.split_at(busy.unwrap_or_default());
        let awaited = match rest.first().filter(|_| busy.is_some()) {
            Some(lock) => {
                let released = if is_turn(lock) { locks.as_slice() } else { rest };
                held.release(&[tried, released].concat(), mark).await;
                vec![lock.clone()]
            }
            None => {
                // A restarted statement keeps only the locks that it asks for again.
                let kept = tried.iter().filter(|lock| held.has(lock));
                locks.iter().chain(kept).cloned().collect()
            }
        };
        let grant = match is_concurrent {
            true => {
                held.take_intermittently(awaited, watched.clone(), waiting)
                    .await?
            }
            false => held.take(awaited, watched.clone(), waiting).await?,
        };
        let Some(grant) = grant else { return Ok(None) };
        newest = newest.max(grant.newest);
        if busy.is_none() {
            return Ok(Some(Grant { newest, ..grant }));
        }
    }
}

/// Takes the locks that need no wait. Returns the newest write of the grant.
async fn take_free(
    held: &HeldLocks,
    locks: &[Lock],
    watched: &[KeyRange],
    waiting: Waiting,
) -> SqlResult<Timestamp> {
    let missing: Vec<Lock> = locks.iter().filter(|lock| !held.has(lock)).cloned().collect();
    let wait = LockWait::Never {
        wanted: missing.len(),
        unchanged_since: None,
    };
    let grant = held
        .take(missing, watched.to_vec(), Waiting { wait, ..waiting })
        .await?;
    Ok(grant.unwrap_or_default().newest)
}

pub(super) fn is_turn(lock: &Lock) -> bool {
    keys::storage(&lock.key.0).is_some_and(|storage| lock.key.0.starts_with(&keys::change_turn(storage)))
}
