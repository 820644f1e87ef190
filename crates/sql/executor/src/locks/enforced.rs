//! The locks that the commit of one run of a transaction enforces.
//!
//! It turns them into writes and checked reads, so that transactions whose locks exclude each other
//! conflict even if they have not waited for each other (`engine::locks`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use meridian_sql_ir::catalog::{Compatibility, Event, TableWrites, WrittenBy, keys};
use meridian_sql_types::{Context, Oid};
use meridian_types::limits::{MAX_TXN_KEYS, MAX_TXN_READ_BYTES, MAX_TXN_READS};
use meridian_types::{Key, Lock, LockList, LockMode, PackedLocks};
use parking_lot::Mutex;

use super::written_in::WrittenIn;

/// Beyond these, row locks are packed or escalate. The commit must be able to check every other
/// row, each with two bounds, beside the keys that it checks for other reasons.
const MAX_ROWS: usize = MAX_TXN_READS / 10 * 9;
const MAX_KEY_BYTES: usize = MAX_TXN_READ_BYTES / 3;
/// The same for the referenced rows of foreign keys that are validated.
const MAX_PARENTS: usize = MAX_TXN_READS / 2;
/// The commit unpacks so many bytes of locks at a time.
const LIST_BYTES: usize = 16 << 10;
/// With more rows, the markers of their tables are checked as a whole.
pub const MAX_MARKED_ROWS: usize = 100;

/// What a transaction has locked, and which tables, views and routines it has read.
#[derive(Default)]
pub struct Locks(Mutex<State>);

#[derive(Default)]
struct State {
    /// In the order in which they were taken. A stronger lock on the same row is a further entry.
    rows: Vec<LockedRow>,
    /// The position of the last entry for each row.
    strongest: BTreeMap<Bytes, usize>,
    key_bytes: usize,
    /// The further row locks.
    packed: PackedLocks,
    /// The same in their order, with their snapshots.
    packed_rows: Vec<(u64, LockList)>,
    /// The sum of the sizes of these lists.
    packed_bytes: usize,
    tables: Vec<LockedTable>,
    /// The locks on tables and views that its schema changes have yet to wait for.
    schema: Vec<SchemaLock>,
    /// The markers of shared locks on the rows that it has changed or locked exclusively, each with
    /// the snapshot from which there may be none.
    markers: Vec<((Bytes, Bytes), u64)>,
    /// The same for the rows that have lost a key since it checks whole tables. Once it has
    /// [`MAX_TXN_KEYS`], it may lack some.
    removed: Vec<((Bytes, Bytes), u64)>,
    /// The guard keys to write.
    guards: Vec<Bytes>,
    /// The tables with more of them than a transaction can write below cluster version 5.
    guarded_tables: BTreeSet<u32>,
    /// One entry for each table and mode, in the order of their first use.
    uses: Vec<TableUse>,
    /// The storage ids of the tables whose written rows lack a refit.
    unfitted: BTreeSet<u32>,
    /// Whether a savepoint precedes the last refit.
    is_refit_undoable: bool,
    read: BTreeSet<u32>,
    /// Those of them that it has read only to build indexes and to validate constraints.
    validated: BTreeSet<u32>,
    /// Those that have entered `read` or left `validated` since the last validation, in that order.
    /// `None` before the first schema change.
    fresh_reads: Option<Vec<u32>>,
    /// Whether a validation has found a routine among them.
    has_used_routine: bool,
    /// Those that were dropped at the last validation. A rollback to a savepoint may restore one.
    dropped_reads: BTreeSet<u32>,
    /// How many referenced rows the validation of foreign keys has had checked one by one.
    parents: usize,
}

/// A lock on a row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockedRow {
    /// The key of the row.
    pub key: Bytes,
    /// The mode.
    pub mode: LockMode,
    /// The snapshot in which it was first locked.
    pub since: u64,
    /// The transaction has written the row since, which conflicts like the lock.
    pub is_written: bool,
}

/// A lock on a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LockedTable {
    /// Its storage id.
    pub storage: u32,
    /// The mode.
    pub mode: LockMode,
    /// The snapshot in which it was locked.
    pub since: u64,
}

/// A table on whose definition a transaction relies.
#[derive(Clone)]
pub struct TableUse {
    /// The lock that PostgreSQL would hold for that, whether or not the transaction does.
    pub lock: LockedTable,
    /// With ROW EXCLUSIVE: what it has written, also before a rollback to a later savepoint.
    pub writes: TableWrites,
    /// The worst result for the catalogs that it has followed since.
    pub compatibility: Compatibility,
    /// The state of the session at its writes, unless it has written no row.
    written_in: Option<WrittenIn>,
}

/// A lock that a schema change needs.
#[derive(Clone, Debug)]
pub enum SchemaLock {
    /// On a table or view, and under READ COMMITTED on a sequence.
    Relation(Oid, LockMode),
    /// On the descriptor of a table or view, as on a row of `pg_class`. Changes that a merge joins
    /// take FOR KEY SHARE.
    Descriptor(Oid, LockMode),
    /// On an index, constraint, trigger or policy: the OID of its object, and its own. The
    /// object's OID as the part stands for its name, owner and privileges.
    Part(Oid, Oid),
    /// On a part of an object that has no OID, such as a column or a comment.
    Row(Oid, String, LockMode),
    /// On a sequence with a new generation. Only READ COMMITTED takes it.
    Sequence(Oid),
    /// On the name of a role that the statement changes. Only READ COMMITTED takes it.
    Role(String, LockMode),
}

impl State {
    fn table_use(&mut self, storage: u32, mode: LockMode) -> Option<&mut TableUse> {
        let mut uses = self.uses.iter_mut();
        uses.rfind(|used| (used.lock.storage, used.lock.mode) == (storage, mode))
    }

    fn require_refit(&mut self) {
        let uses = self.uses.iter();
        let unfitted = uses.filter(|used| used.compatibility == Compatibility::NeedsRefit);
        self.unfitted = unfitted.map(|used| used.lock.storage).collect();
    }

    /// A statement relies on a table's indexes. If they lack its rows, a refit would come too late.
    fn rely_on_indexes(&mut self, storage: u32) {
        if self.unfitted.contains(&storage)
            && let Some(used) = self.table_use(storage, LockMode::RowExclusive)
            && used.compatibility == Compatibility::NeedsRefit
        {
            used.compatibility = Compatibility::Incompatible;
        }
    }

    fn use_table(&mut self, storage: u32, mode: LockMode, since: u64) -> bool {
        let is_new = self.table_use(storage, mode).is_none();
        if is_new {
            self.uses.push(TableUse {
                lock: LockedTable { storage, mode, since },
                writes: TableWrites::default(),
                compatibility: Compatibility::Unchanged,
                written_in: None,
            });
        }
        is_new
    }

    fn lock_table(&mut self, storage: u32, mode: LockMode, since: u64) {
        if mode != LockMode::AccessShare {
            self.use_table(storage, mode, since);
        }
        let is_same = |known: &LockedTable| (known.storage, known.mode) == (storage, mode);
        if !self.tables.iter().any(is_same) {
            self.tables.push(LockedTable { storage, mode, since });
        }
    }

    fn pack(&mut self, key: Bytes, mode: LockMode, since: u64) {
        let lock = Lock { key: Key(key), mode };
        if !self.packed.insert(&lock) {
            return;
        }
        let is_open = |(known, list): &mut (u64, LockList)| *known == since && list.size_bytes() < LIST_BYTES;
        let (_, mut list) = self.packed_rows.pop_if(is_open).unwrap_or_default();
        self.packed_bytes -= list.size_bytes();
        list.push(&lock);
        self.packed_bytes += list.size_bytes();
        self.packed_rows.push((since, list));
    }

    /// Forgets the locks that were packed since their lists had this size.
    fn truncate_packed(&mut self, bytes: usize) {
        while self.packed_bytes > bytes
            && let Some((since, mut list)) = self.packed_rows.pop()
        {
            self.packed_bytes -= list.size_bytes();
            for lock in list.locks() {
                self.packed.remove(&lock);
            }
            list.truncate(bytes.saturating_sub(self.packed_bytes));
            for lock in list.locks() {
                self.packed.insert(&lock);
            }
            self.packed_bytes += list.size_bytes();
            self.packed_rows
                .extend((!list.is_empty()).then_some((since, list)));
        }
    }

    fn row(&mut self, key: &[u8]) -> Option<&mut LockedRow> {
        self.rows.get_mut(*self.strongest.get(key)?)
    }
}

impl Locks {
    /// Locks the table with this storage id.
    pub fn lock_table(&self, storage: u32, mode: LockMode, since: u64) {
        self.0.lock().lock_table(storage, mode, since);
    }

    /// Locks a row. Returns `false` if there are too many, and the lock escalates to its table.
    /// `may_pack` gets the size of the packed ones.
    pub(crate) fn lock_row(
        &self,
        key: Bytes,
        mode: LockMode,
        since: u64,
        may_pack: impl FnOnce(usize) -> bool,
    ) -> bool {
        let mut state = self.0.lock();
        let row = match state.row(&key).cloned() {
            Some(known) if known.mode >= mode => return true,
            // Others were free to update the row until now.
            Some(known) if known.mode == LockMode::ForKeyShare => LockedRow { mode, since, ..known },
            Some(known) => LockedRow { mode, ..known },
            None if state.strongest.len() >= MAX_ROWS || state.key_bytes + key.len() > MAX_KEY_BYTES => {
                if state
                    .packed
                    .modes_of(&Key(key.clone()))
                    .any(|known| known >= mode)
                {
                    return true;
                }
                if may_pack(state.packed_bytes) {
                    state.pack(key, mode, since);
                    return true;
                }
                state.lock_table(
                    keys::storage(&key).unwrap_or_default(),
                    LockMode::Exclusive,
                    since,
                );
                return false;
            }
            None => {
                state.key_bytes += key.len();
                LockedRow {
                    key,
                    mode,
                    since,
                    is_written: false,
                }
            }
        };
        let position = state.rows.len();
        state.strongest.insert(row.key.clone(), position);
        state.rows.push(row);
        true
    }

    /// The transaction changes a row in this mode, or locks it so. Holders of shared locks do not
    /// write the row, so it must check their markers. Returns the range of these, if it is new.
    pub(crate) fn exclude_sharers(&self, row: &[u8], mode: LockMode, since: u64) -> Option<(Bytes, Bytes)> {
        let markers = &mut self.0.lock().markers;
        let mut of_tables = markers.iter().skip(MAX_MARKED_ROWS);
        let is_covered = of_tables.any(|((start, _), _)| keys::storage(start) == keys::storage(row));
        let span = match markers.len() < MAX_MARKED_ROWS {
            _ if mode < LockMode::ForNoKeyUpdate || is_covered => return None,
            true => keys::share_markers(row, mode == LockMode::ForUpdate),
            false => keys::all_share_markers(keys::storage(row)?),
        };
        let is_new = markers.iter().rev().all(|(known, _)| *known != span);
        is_new.then(|| {
            markers.push((span.clone(), since));
            span
        })
    }

    /// Whether [`Self::exclude_sharers`] has turned from rows to whole tables.
    pub(crate) fn has_coarse_markers(&self) -> bool {
        self.0.lock().markers.len() > MAX_MARKED_ROWS
    }

    /// Follows [`Self::exclude_sharers`] for a change that excludes FOR KEY SHARE.
    pub(crate) fn note_removed_row(&self, row: &[u8], since: u64) {
        let mut state = self.0.lock();
        if state.markers.len() > MAX_MARKED_ROWS && state.removed.len() < MAX_TXN_KEYS {
            state.removed.push((keys::share_markers(row, true), since));
        }
    }

    /// The markers of the single rows of a table that it has noted, each with its snapshot.
    pub fn row_markers(&self, storage: u32) -> Vec<((Bytes, Bytes), u64)> {
        let state = self.0.lock();
        let all = state.markers.iter().take(MAX_MARKED_ROWS).chain(&state.removed);
        all.filter(|((start, _), _)| keys::storage(start) == Some(storage))
            .cloned()
            .collect()
    }

    /// Whether a row may have lost a key without being among [`Self::row_markers`].
    pub fn has_unlisted_removals(&self, storage: u32) -> bool {
        self.removes_keys(storage) && self.0.lock().removed.len() >= MAX_TXN_KEYS
    }

    /// The lock that its write of this key needs.
    pub fn write_mode(&self, key: &[u8]) -> LockMode {
        if self.excludes_key_sharers(key) {
            LockMode::ForUpdate
        } else {
            LockMode::ForNoKeyUpdate
        }
    }

    /// Whether a change of this row may be one that FOR KEY SHARE excludes.
    fn excludes_key_sharers(&self, row: &[u8]) -> bool {
        let Some(storage) = keys::storage(row).filter(|_| keys::index_of(row).is_some()) else {
            return false;
        };
        if !self.removes_keys(storage) {
            return self.mode_of_row(row) == Some(LockMode::ForUpdate);
        }
        let spans = [keys::share_markers(row, true), keys::all_share_markers(storage)];
        self.0
            .lock()
            .markers
            .iter()
            .any(|(known, _)| spans.contains(known))
    }

    /// Whether it has locked no row and no table, and has no guard keys to write.
    pub fn has_only_markers(&self) -> bool {
        let state = self.0.lock();
        state.rows.is_empty()
            && state.packed.is_empty()
            && state.tables.is_empty()
            && state.guards.is_empty()
            && state.guarded_tables.is_empty()
    }

    /// The markers that the commit must check, each from a snapshot.
    pub fn markers(&self) -> Vec<((Bytes, Bytes), u64)> {
        self.0.lock().markers.clone()
    }

    /// The transaction has deleted a row that foreign keys may refer to, or changed its key.
    /// Returns the guard key if there are too many, and the caller `can_write` it.
    pub(crate) fn note_guard(&self, guard: Bytes, can_write: impl FnOnce() -> bool) -> Option<Bytes> {
        let mut state = self.0.lock();
        match state.guards.len() < MAX_TXN_KEYS {
            true => state.guards.push(guard),
            false if can_write() => return Some(guard),
            false => state.guarded_tables.extend(keys::storage(&guard)),
        }
        None
    }

    /// The guard keys to write, and the tables that have too many of them.
    pub fn guards(&self) -> (Vec<Bytes>, BTreeSet<u32>) {
        let state = self.0.lock();
        (state.guards.clone(), state.guarded_tables.clone())
    }

    /// A schema change needs these locks on tables and views.
    pub fn add_schema_locks(&self, locks: impl IntoIterator<Item = SchemaLock>) {
        self.0.lock().schema.extend(locks);
    }

    /// Those that no statement has waited for.
    pub fn schema_locks(&self) -> Vec<SchemaLock> {
        self.0.lock().schema.clone()
    }

    /// The same, for a statement that waits for them.
    pub fn take_schema_locks(&self) -> Vec<SchemaLock> {
        std::mem::take(&mut self.0.lock().schema)
    }

    /// The transaction relies on a table from this snapshot on. Returns whether the mode is new.
    pub fn use_table(&self, storage: u32, mode: LockMode, since: u64) -> bool {
        self.0.lock().use_table(storage, mode, since)
    }

    /// Whether it has written a table, and has not undone that.
    pub(crate) fn is_writer_of(&self, storage: u32) -> bool {
        self.0.lock().table_use(storage, LockMode::RowExclusive).is_some()
    }

    /// The tables that it relies on.
    pub fn uses(&self) -> Vec<TableUse> {
        self.0.lock().uses.clone()
    }

    /// Records how a newer catalog concerns each use. No statement may be running.
    pub fn compare_uses(&self, mut compare: impl FnMut(&TableUse) -> Compatibility) {
        let mut uses = self.uses();
        for used in &mut uses {
            used.compatibility = compare(used).max(used.compatibility);
        }
        self.0.lock().uses = uses;
    }

    /// Its statements use the compared catalog from now on, whose new indexes lack its rows.
    pub fn require_refit(&self) {
        self.0.lock().require_refit();
    }

    /// Whether an index that its statements can use may lack its rows.
    pub fn has_unfitted_rows(&self) -> bool {
        !self.0.lock().unfitted.is_empty()
    }

    /// All indexes have its rows. `is_undoable`: until it rolls back to a savepoint.
    pub fn note_refit(&self, is_undoable: bool) {
        let mut state = self.0.lock();
        state.unfitted.clear();
        state.is_refit_undoable = is_undoable;
    }

    /// Its rows do not fit the new indexes, so only a replay can commit.
    pub fn abandon_refit(&self) {
        let mut state = self.0.lock();
        while let Some(storage) = state.unfitted.first().copied() {
            state.rely_on_indexes(storage);
            state.unfitted.remove(&storage);
        }
    }

    /// Records what a writer does to the rows of its table. `assigned`: the ids of updated columns.
    pub(crate) fn note_rows(
        &self,
        storage: u32,
        event: Event,
        by: WrittenBy,
        context: &Arc<Context>,
        assigned: impl Iterator<Item = u32>,
    ) {
        let mut state = self.0.lock();
        if event != Event::Insert {
            state.rely_on_indexes(storage);
        }
        if let Some(used) = state.table_use(storage, LockMode::RowExclusive) {
            let written_in = used.written_in.get_or_insert_with(|| WrittenIn::new(context));
            written_in.note(context);
            used.writes.note(event, by);
            assigned.for_each(|column| used.writes.note_assigned(column));
        }
    }

    /// The state of the session at its writes of a table, if it has written a row.
    pub(crate) fn written_in(&self, storage: u32) -> Option<WrittenIn> {
        let mut state = self.0.lock();
        let used = state.table_use(storage, LockMode::RowExclusive)?;
        used.written_in.clone()
    }

    /// Records that a writer deletes a row, or changes one of its unique keys.
    pub(crate) fn note_removed_key(&self, storage: u32) {
        if let Some(used) = self.0.lock().table_use(storage, LockMode::RowExclusive) {
            used.writes.removes_keys = true;
        }
    }

    /// Whether it has deleted rows of a table, or changed their keys.
    pub fn removes_keys(&self, storage: u32) -> bool {
        let mut state = self.0.lock();
        let used = state.table_use(storage, LockMode::RowExclusive);
        used.is_some_and(|used| used.writes.removes_keys)
    }

    /// The rows under FOR KEY SHARE still have their keys in this snapshot.
    pub fn renew_key_shares(&self, snapshot: u64) {
        for row in &mut self.0.lock().rows {
            if row.mode == LockMode::ForKeyShare {
                row.since = snapshot;
            }
        }
    }

    /// Whether the commit can check so many more referenced rows one by one.
    pub fn admit_parents(&self, count: usize) -> bool {
        let mut state = self.0.lock();
        let fits = state.parents + count <= MAX_PARENTS;
        state.parents += if fits { count } else { 0 };
        fits
    }

    /// The transaction has written the row with this key.
    pub(crate) fn note_written(&self, key: &Bytes) {
        if let Some(row) = self.0.lock().row(key) {
            row.is_written = true;
        }
    }

    /// The transaction reads rows of the table with this storage id, or uses the view or routine
    /// with this OID. No table is stored under such an OID.
    pub fn note_read(&self, number: u32) {
        let mut state = self.0.lock();
        if (state.read.insert(number) || state.validated.remove(&number))
            && let Some(fresh) = &mut state.fresh_reads
        {
            fresh.push(number);
        }
        state.rely_on_indexes(number);
    }

    /// Before a schema change. Returns the mark for [`Self::note_validation`].
    pub fn mark_reads(&self) -> usize {
        let State {
            read, fresh_reads, ..
        } = &mut *self.0.lock();
        fresh_reads
            .get_or_insert_with(|| read.iter().copied().collect())
            .len()
    }

    /// After a statement that has read only for indexes and constraints since the `mark`. That
    /// counts for nothing once the transaction has used a routine, which may have copied the rows.
    /// `is_routine` returns `None` for an object that does not exist.
    pub fn note_validation(&self, mark: usize, is_routine: impl Fn(u32) -> Option<bool>) {
        let mut state = self.0.lock();
        let fresh = state.fresh_reads.replace(Vec::new()).unwrap_or_default();
        let dropped = std::mem::take(&mut state.dropped_reads);
        for number in dropped.into_iter().chain(fresh.iter().copied()) {
            match is_routine(number) {
                Some(is_routine) => state.has_used_routine |= is_routine,
                None => drop(state.dropped_reads.insert(number)),
            }
        }
        if !state.has_used_routine {
            state.validated.extend(fresh.into_iter().skip(mark));
        }
    }

    /// Whether it has read a table, but cannot have copied its rows.
    pub fn has_only_validated(&self, storage: u32) -> bool {
        self.0.lock().validated.contains(&storage)
    }

    /// Whether the transaction has read this object, also before a rollback to a savepoint:
    /// its client has seen the results.
    pub fn has_read(&self, number: u32) -> bool {
        self.0.lock().read.contains(&number)
    }

    /// Whether it has read, written, referred to or locked the table with this storage id.
    pub(crate) fn has_used(&self, storage: u32) -> bool {
        let state = self.0.lock();
        let mut locked = state.uses.iter().map(|used| &used.lock).chain(&state.tables);
        state.read.contains(&storage) || locked.any(|lock| lock.storage == storage)
    }

    /// The numbers of all objects that the transaction [has read](Self::has_read).
    pub fn read_objects(&self) -> BTreeSet<u32> {
        self.0.lock().read.clone()
    }

    /// Whether the row with this key is locked.
    pub fn has_row(&self, key: &Bytes) -> bool {
        let state = self.0.lock();
        state.strongest.contains_key(key)
            || !state.packed.is_empty() && state.packed.modes_of(&Key(key.clone())).next().is_some()
    }

    /// Whether it has locked more rows than [`Self::rows`] returns.
    pub fn has_packed_rows(&self) -> bool {
        !self.0.lock().packed.is_empty()
    }

    /// One of the parts of these further locks, which count from 0. None counts as written.
    pub fn packed_rows(&self, part: usize) -> Option<Vec<LockedRow>> {
        let state = self.0.lock();
        let (since, list) = state.packed_rows.get(part)?;
        let rows = list.locks().map(|lock| LockedRow {
            is_written: false,
            key: lock.key.0,
            mode: lock.mode,
            since: *since,
        });
        Some(rows.collect())
    }

    /// The strongest lock on the row with this key.
    pub fn mode_of_row(&self, key: &[u8]) -> Option<LockMode> {
        self.0.lock().row(key).map(|row| row.mode)
    }

    /// How many row locks came before the first one on this row.
    pub fn position_of_row(&self, key: &Bytes) -> Option<usize> {
        self.0.lock().rows.iter().position(|row| row.key == *key)
    }

    /// The strongest lock on each row.
    pub fn rows(&self) -> Vec<LockedRow> {
        let state = self.0.lock();
        let rows = state.strongest.values().filter_map(|at| state.rows.get(*at));
        rows.cloned().collect()
    }

    /// The locks on tables.
    pub fn tables(&self) -> Vec<LockedTable> {
        self.0.lock().tables.clone()
    }

    /// What a savepoint keeps for [`Self::release_since`].
    pub fn mark(&self) -> [usize; 8] {
        let state = self.0.lock();
        [
            state.rows.len(),
            state.tables.len(),
            state.guards.len(),
            state.markers.len(),
            state.schema.len(),
            state.uses.len(),
            state.packed_bytes,
            state.removed.len(),
        ]
    }

    /// ROLLBACK TO SAVEPOINT: releases the later locks. Writes of the other rows may be undone.
    pub fn release_since(&self, [rows, tables, guards, markers, schema, uses, packed, removed]: [usize; 8]) {
        let state = &mut *self.0.lock();
        state.rows.truncate(rows);
        state.tables.truncate(tables);
        state.guards.truncate(guards);
        state.markers.truncate(markers);
        state.removed.truncate(removed);
        state.schema.truncate(schema);
        state.uses.truncate(uses);
        state.truncate_packed(packed);
        if state.is_refit_undoable {
            state.require_refit();
        }
        state.strongest.clear();
        for (position, row) in state.rows.iter_mut().enumerate() {
            row.is_written = false;
            state.strongest.insert(row.key.clone(), position);
        }
        state.key_bytes = state.strongest.keys().map(Bytes::len).sum();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(storage: u32, name: &str) -> Bytes {
        [&keys::index(storage, 1), name.as_bytes()].concat().into()
    }

    #[test]
    fn a_rollback_releases_later_locks_and_forgets_writes() {
        let locks = Locks::default();
        locks.lock_row(row(1, "early"), LockMode::ForShare, 5, |_| false);
        locks.lock_table(2, LockMode::RowExclusive, 5);
        let (mark, rows, tables) = (locks.mark(), locks.rows(), locks.tables());
        locks.lock_row(row(1, "early"), LockMode::ForUpdate, 6, |_| false);
        locks.lock_row(row(1, "late"), LockMode::ForUpdate, 6, |_| false);
        locks.lock_table(2, LockMode::RowExclusive, 6);
        locks.lock_table(2, LockMode::Exclusive, 6);
        locks.note_written(&row(1, "early"));
        let seen = |row: LockedRow| (row.mode, row.since, row.is_written);
        assert_eq!(
            locks.rows().into_iter().map(seen).collect::<Vec<_>>(),
            [(LockMode::ForUpdate, 5, true), (LockMode::ForUpdate, 6, false)]
        );
        locks.release_since(mark);
        assert_eq!((locks.rows(), locks.tables()), (rows, tables));
    }

    #[test]
    fn too_many_row_locks_are_packed_or_become_a_table_lock() {
        let locks = Locks::default();
        for number in 0..MAX_ROWS {
            assert!(locks.lock_row(row(1, &number.to_string()), LockMode::ForUpdate, 0, |_| false));
        }
        assert!(locks.lock_row(row(7, "early"), LockMode::ForUpdate, 3, |_| true));
        let (mark, early) = (locks.mark(), locks.packed_rows(0));
        assert!(locks.lock_row(row(7, "late"), LockMode::ForUpdate, 3, |_| true));
        locks.release_since(mark);
        assert!(locks.has_row(&row(7, "early")) && !locks.has_row(&row(7, "late")));
        assert_eq!(locks.packed_rows(0), early);
        assert!(locks.lock_row(row(7, "early"), LockMode::ForKeyShare, 4, |_| false));
        assert_eq!(locks.tables(), []);
        assert!(locks.lock_row(row(7, "late"), LockMode::ForKeyShare, 3, |_| true));
        locks.release_since(mark);
        assert!(!locks.lock_row(row(7, "one more"), LockMode::ForUpdate, 3, |_| false));
        let escalated = LockedTable {
            storage: 7,
            mode: LockMode::Exclusive,
            since: 3,
        };
        assert_eq!(locks.tables(), [escalated]);
        assert_eq!(locks.rows().len(), MAX_ROWS);
    }

    #[test]
    fn a_routine_that_a_rollback_has_restored_may_copy_rows() {
        const ROUTINE: u32 = 1;
        let locks = Locks::default();
        locks.note_read(ROUTINE);
        for (table, of_routine) in [(7, None), (8, Some(true))] {
            let mark = locks.mark_reads();
            locks.note_read(table);
            locks.note_validation(mark, |number| {
                if number == ROUTINE {
                    of_routine
                } else {
                    Some(false)
                }
            });
        }
        assert_eq!([7, 8].map(|table| locks.has_only_validated(table)), [true, false]);
    }
}
