//! Counts scans and rows, for `pg_stat_all_tables` and for the statistics of the optimizer.
//!
//! A statement may run several times before its client gets a result. Its reads are counted in the
//! first run, and its writes in the last one.

use meridian_sql_ir::catalog::{Event, Table};
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::plan::TableScan;
use meridian_sql_ir::statistics::Changes;
use meridian_sql_types::tally::{RelationCounts, Tally};
use meridian_sql_types::{Context, Oid};
use parking_lot::Mutex;

use crate::ExecutionContext;

/// Counts reads. The default one does not.
#[derive(Clone, Copy, Default)]
pub(crate) struct Reads<'a>(Option<&'a Tally>);

impl ExecutionContext {
    pub(crate) fn reads<'a>(&self, env: &'a Env) -> Reads<'a> {
        match self.is_repeated || self.attempt > 0 {
            true => Reads::default(),
            false => Reads::of(env),
        }
    }
}

impl<'a> Reads<'a> {
    pub(crate) fn of(env: &'a Env) -> Self {
        Self(Some(env.context.tracked()))
    }

    fn add(self, relation: Oid, scans: usize, returned: usize, fetched: usize) {
        if let Some(tally) = self.0.filter(|_| scans + returned + fetched > 0) {
            let counts = RelationCounts {
                scans: scans as u64,
                returned: returned as u64,
                fetched: fetched as u64,
                ..RelationCounts::default()
            };
            tally.add(relation, counts);
        }
    }

    /// Sequential scans, and their rows.
    pub(crate) fn table(self, table: &Table, scans: usize, rows: usize) {
        self.add(table.oid, scans, rows, 0);
    }

    /// Searches of the index at a position, the entries that they have found, and the rows that
    /// were read for these.
    pub(crate) fn index(self, table: &Table, position: usize, searches: usize, entries: usize, rows: usize) {
        if let Some(index) = table.indexes.get(position) {
            self.add(index.oid, searches, entries, rows);
        }
    }

    /// A scan begins. As in PostgreSQL, each value of an IN list is a search of its own.
    pub(crate) fn begin(self, scan: &TableScan, spans: usize) {
        self.scan(scan, spans.max(1), 0, 0);
    }

    /// It has read entries, and has not skipped `wanted` of them.
    pub(crate) fn entries(self, scan: &TableScan, entries: usize, wanted: usize) {
        self.scan(scan, 0, entries, wanted);
    }

    /// Both in one call, by the kind of scan that EXPLAIN shows.
    pub(crate) fn scan(self, scan: &TableScan, searches: usize, entries: usize, wanted: usize) {
        let rows = if scan.is_index_only { 0 } else { wanted };
        if !scan.union.is_empty() {
            // Like a bitmap heap scan. Its parts count their searches.
            self.add(scan.table.oid, 0, 0, rows);
        } else if scan.index == 0 && !scan.is_bounded() {
            self.table(&scan.table, searches.min(1), entries);
        } else {
            self.index(&scan.table, scan.index, searches, entries, rows);
        }
    }
}

/// The rows that one run of a transaction has written.
#[derive(Default)]
pub struct RowChanges(Mutex<ChangesMark>);

/// The same at one moment, sorted by table and storage.
#[derive(Clone, Default)]
pub struct ChangesMark(Vec<((Oid, u32), TableChanges)>);

impl ChangesMark {
    fn position(&self, table: (Oid, u32)) -> Result<usize, usize> {
        self.0.binary_search_by_key(&table, |(known, _)| *known)
    }

    fn net(&self, table: (Oid, u32)) -> Changes {
        self.position(table)
            .map(|at| self.0[at].1.net)
            .unwrap_or_default()
    }

    fn entry(&mut self, table: (Oid, u32)) -> &mut TableChanges {
        let at = self.position(table).unwrap_or_else(|at| {
            self.0.insert(at, (table, TableChanges::default()));
            at
        });
        &mut self.0[at].1
    }
}

#[derive(Clone, Copy, Default)]
struct TableChanges {
    /// What its commit changes.
    net: Changes,
    /// With what it has rolled back.
    attempted: RelationCounts,
}

impl RowChanges {
    /// Counts inserted, updated or deleted rows.
    pub(crate) fn add(&self, table: &Table, event: Event, rows: usize, context: &Context) {
        let changed = i64::try_from(rows).unwrap_or(i64::MAX);
        if changed == 0 {
            return;
        }
        let mut all = self.0.lock();
        let TableChanges { net, attempted } = all.entry((table.oid, table.storage));
        let (added, count) = match event {
            Event::Insert => (changed, &mut attempted.inserted),
            Event::Update => (0, &mut attempted.updated),
            Event::Delete | Event::Truncate => (-changed, &mut attempted.deleted),
        };
        *net = *net + Changes { added, changed };
        if context.track_counts {
            *count += rows as u64;
        }
    }

    /// What the commit will change in a table.
    pub fn of(&self, table: &Table) -> Changes {
        self.0.lock().net((table.oid, table.storage))
    }

    /// Whether no row was written.
    pub fn is_empty(&self) -> bool {
        self.0.lock().0.is_empty()
    }

    /// Calls `visit` with each table that the commit will change, its storage and the changes.
    pub fn for_each(&self, mut visit: impl FnMut(Oid, u32, Changes)) {
        for ((table, storage), changes) in &self.0.lock().0 {
            if changes.net.changed > 0 {
                visit(*table, *storage, changes.net);
            }
        }
    }

    /// The state to which a rollback or a restart can return.
    pub fn mark(&self) -> ChangesMark {
        self.0.lock().clone()
    }

    /// After a rollback to a mark. As in PostgreSQL, the undone rows still count as written.
    pub fn roll_back_to(&self, mark: &ChangesMark) {
        for (key, changes) in &mut self.0.lock().0 {
            changes.net = mark.net(*key);
        }
    }

    /// Before the statements since a mark run again.
    pub fn restart_at(&self, mark: &ChangesMark) {
        *self.0.lock() = mark.clone();
    }

    /// Takes over the rows that an earlier run has bulk-loaded under a storage id.
    pub fn adopt_load(&self, earlier: &Self, table: Oid, storage: u32) {
        let found = (earlier.0.lock().0.iter())
            .find_map(|((_, number), changes)| (*number == storage).then_some(*changes));
        if let Some(found) = found {
            *self.0.lock().entry((table, storage)) = found;
        }
    }

    /// Counts the written rows, when the transaction ends in any way.
    pub fn report(&self, tally: &Tally) {
        for ((table, _), changes) in &self.0.lock().0 {
            tally.add(*table, changes.attempted);
        }
    }
}
