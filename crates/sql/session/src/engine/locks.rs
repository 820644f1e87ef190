//! Makes transactions conflict whose locks would exclude each other in PostgreSQL. Usually one has
//! waited for the other, but DSQL's mode takes no locks, and a fault can end one in mid-commit.
//!
//! Every writer of a table checks the table's version key at its commit. The holder of a lock adds,
//! from the snapshot in which it took the lock:
//!
//! | lock | writes | checks |
//! |---|---|---|
//! | a row, exclusively or by changing it | the row | the row's markers |
//! | a row, exclusively, beside a holder of SHARE | a marker of the row | the row and its markers |
//! | a row, shared | a marker of the row | the row |
//! | more rows than it can write, below cluster version 14 | the version key and a marker | the rows |
//! | ROW SHARE to SHARE UPDATE EXCLUSIVE | a marker | the version key |
//! | SHARE and stronger modes | the version key and a marker | all rows, and conflicting markers |
//! | a schema change in such a mode | the version key | the same, if it has read the table |
//! | a partition that comes or goes (R36a) | its parent's marker of SHARE UPDATE EXCLUSIVE | |
//!
//! So whichever of two such transactions commits second has a conflict, unless it has never seen
//! the rows of the first, which are gone (R29b). A schema change that has not read its table has
//! the same effect before and after a writer. Checking the rows would only let it starve.
//! Compatible transactions may conflict too: see `compatible`.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use meridian_sql_executor::{LockedRow, LockedTable, MAX_MARKED_ROWS, Tenure, Waiting, lock_on, table_lock};
use meridian_sql_ir::catalog::{Catalog, Table, keys};
use meridian_sql_ir::store::Transaction;
use meridian_sql_types::random::identifier;
use meridian_sql_types::{Context, SqlResult};
use meridian_types::limits::{MAX_TXN_BYTES, MAX_TXN_KEYS};
use meridian_types::mutation::{Rule, is_broken};
use meridian_types::{LockList, LockMode, LockWait};

use super::commit_locks::take_for_change;
use super::transaction::TransactionState;

/// How many locked rows are read in one batch.
pub(super) const CHUNK: usize = 64;
/// Locked rows leave this much room for what else the commit writes.
const SPARE_KEYS: usize = 200;
const SPARE_BYTES: usize = 64 << 10;
/// How the engine waits for locks that no statement has asked for.
pub(super) const UNTIMED: Waiting = Waiting {
    wait: LockWait::Briefly,
    tenure: Tenure::Firm,
    timeout_ms: 0,
};

/// The same within the session's `lock_timeout`.
fn timed(context: &Context) -> Waiting {
    Waiting {
        timeout_ms: Waiting::of(context).timeout_ms,
        ..UNTIMED
    }
}

impl TransactionState {
    /// With how many locks it packs those on rows, if it can (R23d).
    pub(super) fn packs_beyond(&self) -> Option<usize> {
        self.locking_snapshot().and(self.workspace.packs_locks_beyond())
    }

    /// Adds the writes and checks that stand for the locks. `is_block`: the client has ended the
    /// transaction with COMMIT, so it may have relied on the locks between its statements.
    pub(super) async fn enforce_locks(&self, is_block: bool, context: &Context) -> SqlResult<()> {
        if !is_block && self.workspace.write_totals().0 == 0 {
            // The locks end with the statement, and have protected no write.
            return Ok(());
        }
        // Locks from before SET TRANSACTION READ ONLY still count.
        self.workspace.set_read_only(self.begin.read_only);
        // R24 then refuses a commit that arrives when another session has got the lock.
        for key in self.scope.held.advisory_keys() {
            self.workspace
                .check_key_since(key, self.workspace.snapshot().unwrap_or_default());
        }
        if self.scope.locks.has_only_markers() && !self.changes_schema() {
            return self.check_markers().await;
        }
        let mut rows = self.scope.locks.rows();
        let mut covered = BTreeMap::new();
        for LockedTable { storage, mode, since } in
            self.enforce_table_locks(!rows.is_empty(), context).await?
        {
            if let Some(table) = self.shared_table(storage).filter(|_| !is_broken(Rule::TableLock)) {
                for span in conflicting_markers(storage, self.mode_for_cluster(mode))
                    .into_iter()
                    .chain([rows_of(table)])
                {
                    self.workspace.check_span_since(span, since);
                }
                if self.is_read_committed() {
                    self.workspace.note_reads_after(since);
                }
            }
            if mode >= LockMode::Exclusive {
                let known = covered.entry(storage).or_insert(since);
                *known = since.min(*known);
            }
        }
        rows.retain(|row| self.needs_enforcing(row, &covered));
        // Their writes decide whether the commit is large.
        if self.scope.locks.has_packed_rows() {
            Box::pin(self.enforce_packed_rows(&covered, context)).await?;
        }
        self.check_markers().await?;
        // Under READ COMMITTED, the write of a locked row counts only from its own snapshot.
        for row in rows
            .iter()
            .filter(|row| row.is_written && row.mode > LockMode::ForKeyShare && !is_broken(Rule::RowLock))
        {
            let used = Box::pin(self.workspace.usage(&row.key)).await?;
            if used.since.is_some_and(|since| since > row.since) {
                self.workspace.check_key_since(row.key.clone(), row.since);
            }
        }
        rows.retain(|row| !row.is_written);
        if !rows.is_empty() {
            Box::pin(self.enforce_row_locks(&rows, true, context)).await?;
        }
        self.write_guards(context).await
    }

    /// Has the commit check that nobody shares the rows that it has changed or locked exclusively.
    async fn check_markers(&self) -> SqlResult<()> {
        let is_by_row = self.refined.checks_markers_by_row && !self.workspace.is_large();
        for (markers, since) in self.scope.locks.markers() {
            match keys::storage(&markers.0).filter(|storage| self.is_open_to_others(*storage)) {
                Some(storage) if is_by_row && markers == keys::all_share_markers(storage) => {
                    Box::pin(self.check_markers_by_row(storage, since)).await?;
                }
                Some(storage) => {
                    if markers == keys::all_share_markers(storage) {
                        self.narrow_markers(storage);
                    }
                    self.workspace.check_span_since(markers, since);
                }
                None => {}
            }
        }
        Ok(())
    }

    /// `covered`: the tables that it has locked as a whole, and since when.
    async fn enforce_packed_rows(&self, covered: &BTreeMap<u32, u64>, context: &Context) -> SqlResult<()> {
        let mut part = 0;
        while let Some(mut rows) = self.scope.locks.packed_rows(part) {
            rows.retain(|row| self.needs_enforcing(row, covered));
            let keys: Vec<Bytes> = rows.iter().map(|row| row.key.clone()).collect();
            let mut written = self.workspace.written_since(&keys).await?.into_iter();
            // Under READ COMMITTED, a later write counts only from its own snapshot.
            rows.retain(|row| written.next().flatten().is_none_or(|since| since > row.since));
            self.enforce_row_locks(&rows, false, context).await?;
            part += 1;
        }
        Ok(())
    }

    /// Its packed row locks, of which one part at a time is in memory.
    fn packed_rows(&self) -> impl Iterator<Item = LockedRow> {
        (0..)
            .map_while(|part| self.scope.locks.packed_rows(part))
            .flatten()
    }

    fn needs_enforcing(&self, row: &LockedRow, covered: &BTreeMap<u32, u64>) -> bool {
        let is_covered = |storage| covered.get(&storage).is_some_and(|since| *since <= row.since);
        keys::storage(&row.key)
            .is_some_and(|storage| !is_covered(storage) && self.shared_table(storage).is_some())
    }

    /// What a mode that excludes writers amounts to. The markers of older nodes show no mode, and
    /// their holders of rows fail on every new version of a table.
    pub(super) fn mode_for_cluster(&self, mode: LockMode) -> LockMode {
        match self.workspace.has_weak_locks() {
            true => mode,
            false => mode.max(LockMode::Exclusive),
        }
    }

    /// Checks the markers of the rows of a table that it has written or locked exclusively.
    async fn check_markers_by_row(&self, storage: u32, since: u64) -> SqlResult<()> {
        let Some((prefix, _)) = self.shared_table(storage).map(rows_of) else {
            return Ok(());
        };
        let with_key_share = self.scope.locks.has_unlisted_removals(storage);
        let noted: BTreeSet<_> = self.scope.locks.row_markers(storage).into_iter().collect();
        let mut written = self.workspace.written_keys(usize::MAX).await?;
        written.retain(|key| key.starts_with(&prefix));
        for (key, written_at) in written.iter().zip(self.workspace.written_since(&written).await?) {
            let since = since.max(written_at.unwrap_or_default());
            // A second range for each deleted row could fill the read set.
            if !noted.contains(&(keys::share_markers(key, true), since)) {
                self.workspace
                    .check_span_since(keys::share_markers(key, with_key_share), since);
            }
        }
        for (markers, since) in noted {
            self.workspace.check_span_since(markers, since);
        }
        for row in self.scope.locks.rows().into_iter().chain(self.packed_rows()) {
            if row.key.starts_with(&prefix) && row.mode >= LockMode::ForNoKeyUpdate {
                let markers = keys::share_markers(&row.key, row.mode == LockMode::ForUpdate);
                self.workspace.check_span_since(markers, since.max(row.since));
            }
        }
        Ok(())
    }

    /// Lets a commit with or beside a layer check only the markers of its rows, unless others are
    /// locked exclusively too.
    fn narrow_markers(&self, storage: u32) {
        let mut locked = self.scope.locks.rows();
        locked.retain(|row| keys::storage(&row.key) == Some(storage) && row.mode >= LockMode::ForNoKeyUpdate);
        let writes_back = self.packs_beyond().is_some() && !self.is_beside_share(storage);
        if let Some(primary) = self.shared_table(storage).and_then(|table| table.primary())
            && (writes_back || !self.scope.locks.has_packed_rows() && locked.iter().all(|row| row.is_written))
            && !self.workspace.has_written_version(storage)
        {
            let with_key_share = self.scope.locks.has_unlisted_removals(storage);
            let mut noted = self.scope.locks.row_markers(storage);
            // These are not written back, and their writes count only from their own snapshots.
            for row in locked.iter().filter(|row| row.is_written) {
                noted.push((
                    keys::share_markers(&row.key, row.mode == LockMode::ForUpdate),
                    row.since,
                ));
            }
            locked.retain(|row| !row.is_written);
            let mut for_update = BTreeMap::<u64, LockList>::new();
            if !with_key_share {
                for LockedRow { key, mode, since, .. } in locked.into_iter().chain(self.packed_rows()) {
                    if mode == LockMode::ForUpdate && keys::storage(&key) == Some(storage) {
                        for_update.entry(since).or_default().push(&lock_on(key, mode));
                    }
                }
            }
            self.workspace
                .narrow_markers(storage, primary.id, with_key_share, for_update, noted);
        }
    }

    /// Returns the locks under which the rows of a table must be unchanged.
    async fn enforce_table_locks(
        &self,
        has_locked_rows: bool,
        context: &Context,
    ) -> SqlResult<Vec<LockedTable>> {
        let mut excluding = Vec::new();
        if self.changes_schema() {
            Box::pin(self.mark_changed_partitions()).await?;
        }
        for lock in self.scope.locks.tables() {
            // A snapshot keeps what it reads.
            if lock.mode != LockMode::AccessShare && self.shared_table(lock.storage).is_some() {
                self.write_lock(lock, context).await?;
                excluding.extend(lock.mode.excludes_checks().then_some(lock));
            }
        }
        if !self.changes_schema() {
            return Ok(excluding);
        }
        let parents = new_parents(&self.before, &self.catalog);
        for parent in parents.iter().filter(|_| !is_broken(Rule::NewParent)) {
            let first = self.locks_of_change(parent).first().map_or(0, |lock| lock.since);
            self.write_version(parent.storage, first).await?;
        }
        let changed = changed_tables(&self.before, &self.catalog)
            .filter(|table| self.workspace.has_written_version(table.storage));
        let read = changed
            .flat_map(|table| [table].into_iter().chain(self.locked_partitions(table)))
            .chain(parents)
            .filter(|table| self.scope.locks.has_read(table.storage));
        let discarded = self.discarded().filter(|_| self.discardable.is_some());
        let of_changes: Vec<LockedTable> = read
            .chain(discarded)
            .flat_map(|table| self.locks_of_change(table))
            .collect();
        // A writer may pass a new definition, but no migration that has copied or changed rows.
        if has_locked_rows || !self.scope.written_tables.lock().is_empty() {
            for lock in &of_changes {
                if self.has_written(lock.storage) || !self.scope.locks.has_only_validated(lock.storage) {
                    self.write_marker(*lock).await?;
                }
            }
        }
        excluding.extend(of_changes);
        Ok(excluding)
    }

    /// The version of a partitioned table stays if it gets a partition. The marker shows that to
    /// those who rely on all its rows: the holders of strong locks, and serializable readers.
    async fn mark_changed_partitions(&self) -> SqlResult<()> {
        for old in Vec::from_iter(changed_tables(&self.before, &self.catalog)) {
            if old.has_other_partitions_in(&self.catalog) {
                self.workspace.delete(partitions_marker(old)).await?;
            }
        }
        Ok(())
    }

    /// The partitions from which a change of their table has kept the writers, and no more.
    fn locked_partitions(&self, table: &Table) -> Vec<&Table> {
        if !table.is_partitioned() {
            return Vec::new();
        }
        let locks = self.scope.locks.uses().into_iter().map(|used| used.lock);
        let strong = locks.filter(|lock| lock.mode.excludes_checks());
        BTreeSet::from_iter(strong.map(|lock| lock.storage))
            .into_iter()
            .filter(|storage| !self.workspace.has_written_version(*storage))
            .filter_map(|storage| self.before.table_stored_at(storage))
            .filter(|locked| self.before.is_below(locked, table.oid))
            .collect()
    }

    /// The locks with which it has kept the writers from a table that it changes, the oldest first.
    fn locks_of_change(&self, table: &Table) -> Vec<LockedTable> {
        let all = self.scope.locks.uses().into_iter().map(|used| used.lock);
        let mut locks: Vec<_> = all
            .filter(|lock| lock.storage == table.storage && lock.mode.excludes_checks())
            .collect();
        if locks.is_empty() {
            locks.push(exclusive(table.storage, self.workspace.first_snapshot()));
        }
        locks
    }

    /// Makes a lock on a table known to the transactions that commit later.
    async fn write_lock(&self, lock: LockedTable, context: &Context) -> SqlResult<()> {
        if lock.mode.excludes_checks() {
            // Under this mode alone, an escalated lock would pass the writers and fail them (R24).
            let (held, online) = (&self.scope.held, LockMode::ShareUpdateExclusive);
            if held.has(&table_lock(lock.storage, online)) && self.strong_mode(lock.storage).is_none() {
                Box::pin(held.take(
                    vec![table_lock(lock.storage, lock.mode)],
                    Vec::new(),
                    timed(context),
                ))
                .await?;
            }
            self.write_version(lock.storage, lock.since).await?;
        } else {
            self.workspace
                .check_key_since(keys::table_version(lock.storage), lock.since);
        }
        self.write_marker(lock).await
    }

    async fn write_marker(&self, lock: LockedTable) -> SqlResult<()> {
        let number = match lock.mode {
            LockMode::ShareUpdateExclusive => keys::SHARE_UPDATE_MARKER,
            mode => keys::first_marker(mode) | (identifier() >> 8),
        };
        let marker = keys::lock_marker(lock.storage, number);
        self.workspace.write_since(marker, None, lock.since).await
    }

    /// Whether one of its statements has written the table with this storage id.
    pub(super) fn has_written(&self, storage: u32) -> bool {
        self.scope.written_tables.lock().contains(&storage)
    }

    /// The table that other transactions find under this number.
    pub(super) fn shared_table(&self, storage: u32) -> Option<&Table> {
        self.before.table_stored_at(storage)
    }

    async fn write_version(&self, storage: u32, since: u64) -> SqlResult<()> {
        let version = keys::table_version(storage);
        self.workspace
            .write_since(version, Some(Bytes::new()), since)
            .await
    }

    /// Whether the transaction has room for one more write of so many bytes.
    fn has_room(&self, more: usize) -> bool {
        let (keys, bytes) = self.workspace.write_totals();
        keys + SPARE_KEYS <= MAX_TXN_KEYS && bytes + more + SPARE_BYTES <= MAX_TXN_BYTES
    }

    /// Without the cluster version with locks, other nodes may not check markers, so a shared lock
    /// is enforced like an exclusive one.
    fn is_shared_lock(&self, row: &LockedRow) -> bool {
        row.mode <= LockMode::ForShare && self.workspace.snapshot().is_some()
    }

    /// Whether another transaction may hold a table in SHARE or SHARE ROW EXCLUSIVE mode.
    fn is_beside_share(&self, storage: u32) -> bool {
        self.refined.marks_locked_rows || self.scope.held.has(&table_lock(storage, LockMode::Share))
    }

    /// Has the commit check a row whose marker it writes. `among`: how many it enforces at once.
    fn check_marked(&self, row: &LockedRow, among: usize) {
        // A full read set would take in the rows between them.
        if self.scope.locks.has_packed_rows() || self.packs_beyond().is_some_and(|limit| among > limit / 2) {
            self.workspace
                .check_marked_row(row.key.clone(), row.mode, row.since);
        } else {
            self.workspace.check_key_since(row.key.clone(), row.since);
        }
    }

    /// Waits for the holders of SHARE in the tables whose rows it has written back. A large commit
    /// may merge the check of their gate into a range, which no lock holds up.
    async fn lock_written_back(&self, rows: &[LockedRow], context: &Context) -> SqlResult<()> {
        let mut tables: BTreeSet<u32> = rows
            .iter()
            .filter(|row| !self.is_shared_lock(row))
            .filter_map(|row| keys::storage(&row.key))
            .collect();
        tables.retain(|storage| !self.is_beside_share(*storage));
        for storage in tables {
            let lock = table_lock(storage, LockMode::RowExclusive);
            self.scope
                .held
                .take(vec![lock], Vec::new(), timed(context))
                .await?;
        }
        Ok(())
    }

    /// Writes locked rows back as they are, or their markers, as long as they fit. `is_first`:
    /// they are the rows that are not packed.
    async fn enforce_row_locks(
        &self,
        rows: &[LockedRow],
        is_first: bool,
        context: &Context,
    ) -> SqlResult<()> {
        // Older nodes do not check the marker of an exclusive lock.
        let may_mark = self.workspace.has_weak_locks();
        let is_limited = self.packs_beyond().is_none();
        let mut done = 0;
        'fitting: for chunk in rows.chunks(CHUNK).filter(|_| !is_broken(Rule::RowLock)) {
            let keys = chunk.iter().map(|row| row.key.clone()).collect();
            for (row, value) in chunk.iter().zip(self.workspace.get(keys, false).await?) {
                let LockedRow { key, since, .. } = row;
                if is_limited && !self.has_room(key.len() + value.as_ref().map_or(0, Bytes::len)) {
                    break 'fitting;
                }
                let storage = keys::storage(key).unwrap_or_default();
                if self.is_shared_lock(row) {
                    let marker = keys::share_marker(key, row.mode == LockMode::ForKeyShare, identifier());
                    if !is_broken(Rule::SharedMarker) {
                        self.workspace.delete(marker).await?;
                    }
                    self.check_marked(row, rows.len());
                    if row.mode == LockMode::ForShare && done < MAX_MARKED_ROWS && is_first {
                        self.workspace
                            .check_key_since(keys::exclusive_marker(key), *since);
                    }
                } else if may_mark && self.is_beside_share(storage) {
                    self.workspace.delete(keys::exclusive_marker(key)).await?;
                    self.check_marked(row, rows.len());
                } else {
                    // A holder of SHARE would take the row for changed, so its gate refuses this.
                    if may_mark
                        && self.is_redoable()
                        && self.locking_snapshot().is_some()
                        && !self.has_written(storage)
                    {
                        self.workspace.check_key_since(keys::share_gate(storage), *since);
                    }
                    // Without a value, this transaction or a later one has deleted the row.
                    self.workspace.write_since(key.clone(), value, *since).await?;
                }
                done += 1;
            }
        }
        if !is_limited && !self.has_room(0) {
            Box::pin(self.lock_written_back(rows, context)).await?;
        }
        let mut tables = BTreeMap::new();
        for row in rows.iter().skip(done) {
            self.workspace.check_key_since(row.key.clone(), row.since);
            if let Some(storage) = keys::storage(&row.key).filter(|_| !is_broken(Rule::RowLock)) {
                let since = tables.entry(storage).or_insert(row.since);
                *since = row.since.min(*since);
            }
        }
        for (storage, since) in tables {
            self.write_lock(exclusive(storage, since), context).await?;
        }
        Ok(())
    }

    /// Where the guard keys do not fit, the version key serves: foreign keys check it too.
    async fn write_guards(&self, context: &Context) -> SqlResult<()> {
        if is_broken(Rule::GuardKey) {
            return Ok(());
        }
        let (guards, mut tables) = self.scope.locks.guards();
        for guard in guards {
            match self.workspace.is_unlimited() || self.has_room(guard.len()) {
                true => self.workspace.delete(guard).await?,
                false => tables.extend(keys::storage(&guard)),
            }
        }
        for storage in tables
            .into_iter()
            .filter(|storage| self.shared_table(*storage).is_some())
        {
            let now = self.workspace.snapshot().unwrap_or_default();
            Box::pin(self.write_lock(exclusive(storage, now), context)).await?;
        }
        Ok(())
    }

    /// Waits until no other transaction writes or alters these tables, for a change of their
    /// indexes by the engine itself. Returns whether the snapshot is still current. If not,
    /// [`Engine::reopen`] gives one that is.
    ///
    /// [`Engine::reopen`]: super::Engine::reopen
    pub(super) async fn lock_for_change(&self, storages: &[u32]) -> SqlResult<bool> {
        let Some(snapshot) = self.locking_snapshot() else {
            return Ok(true);
        };
        let mut locks = Vec::new();
        for storage in storages {
            locks.push(table_lock(*storage, self.mode_for_cluster(LockMode::Share)));
            locks.push(lock_on(keys::change_turn(*storage), LockMode::ForKeyShare));
            let descriptor = self
                .shared_table(*storage)
                .map(|table| keys::descriptor(table.oid));
            locks.extend(descriptor.map(|key| lock_on(key, LockMode::ForKeyShare)));
        }
        let held = &self.scope.held;
        let grant = take_for_change(held, locks, &[], Vec::new(), UNTIMED, true).await?;
        held.prepare_commit(&*self.txn);
        let outdated = grant
            .map(|grant| grant.newest.0)
            .filter(|newest| *newest > snapshot);
        outdated.inspect(|newest| held.note_outdated(*newest));
        Ok(outdated.is_none())
    }

    /// Releases its locks at the owners.
    pub(super) async fn release_locks(&self) {
        self.scope.held.release_all().await;
    }
}

fn exclusive(storage: u32, since: u64) -> LockedTable {
    let mode = LockMode::Exclusive;
    LockedTable { storage, mode, since }
}

/// The markers of the locks that conflict with one on a table.
pub(super) fn conflicting_markers(storage: u32, mode: LockMode) -> Vec<(Bytes, Bytes)> {
    use LockMode::{Exclusive, RowExclusive, RowShare, Share, ShareRowExclusive, ShareUpdateExclusive};
    let first = |mode| keys::lock_marker(storage, keys::first_marker(mode));
    let (start, end) = keys::lock_markers(storage);
    let (of_rows, _) = keys::all_share_markers(storage);
    match mode {
        RowShare => vec![(first(Exclusive), first(RowExclusive))],
        RowExclusive | ShareUpdateExclusive => vec![(first(Share), first(RowExclusive))],
        Share => vec![(start, of_rows), (first(ShareRowExclusive), end)],
        ShareRowExclusive => vec![(start, of_rows), (first(Share), end)],
        _ => vec![(start, end)],
    }
}

/// The key that is written whenever a table gets or loses a partition.
pub(super) fn partitions_marker(table: &Table) -> Bytes {
    keys::lock_marker(table.storage, keys::SHARE_UPDATE_MARKER)
}

/// The range of a table's rows.
pub(super) fn rows_of(table: &Table) -> (Bytes, Bytes) {
    keys::entries(table.storage, table.primary().map_or(0, |index| index.id))
}

/// The tables of `before` that were altered or dropped, also if a later statement has undone that.
pub(super) fn changed_tables<'a>(before: &'a Catalog, after: &'a Catalog) -> impl Iterator<Item = &'a Table> {
    before.differing_tables(after)
}

/// The tables of `before` that new foreign keys refer to. Transactions that delete their rows
/// meanwhile do not know that they must look for referring ones.
pub(super) fn new_parents<'a>(before: &'a Catalog, after: &Catalog) -> Vec<&'a Table> {
    let changed = after.differing_tables(before);
    let parents = changed.flat_map(|table| new_parents_of(before, table));
    let parents = BTreeMap::from_iter(parents.map(|parent| (parent.oid, parent)));
    parents.into_values().collect()
}

/// The same for the foreign keys of one table.
pub(super) fn new_parents_of<'a>(before: &'a Catalog, table: &Table) -> impl Iterator<Item = &'a Table> {
    let known = before.table(table.oid);
    let is_new = move |oid| {
        known.is_none_or(|old| old.foreign_keys.iter().all(|key| key.oid != oid) || old.frees_key(table, oid))
    };
    let new = table.foreign_keys.iter().filter(move |key| is_new(key.oid));
    let named = new.filter_map(|key| before.table(key.to));
    named.flat_map(|parent| before.descendants(parent).into_iter().chain([parent]))
}
