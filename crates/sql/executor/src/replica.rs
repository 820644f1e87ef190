//! Applies a publisher's changes of rows to a table, by the rules of PostgreSQL's apply worker.
//!
//! Row triggers fire if they are enabled for replicas, and statement triggers never. A change of a
//! row that does not exist is skipped. Consecutive changes of one kind that concern different rows
//! form a *group*, whose rows are read in one round trip, or found by scans.

mod partitions;

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use futures::TryStreamExt;
use meridian_sql_ir::catalog::{Catalog, Event, Index, Table};
use meridian_sql_ir::expr::{Env, Expr, Row};
use meridian_sql_ir::plan::{KeyMatch, TableRules, TableScan};
use meridian_sql_types::encoding::row;
use meridian_sql_types::error::state;
use meridian_sql_types::memory::size;
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};

use self::partitions::Tree;
use crate::batches::Fetch;
use crate::chunks::CHUNK_BYTES;
use crate::partitions::Layout;
use crate::rows::{index_key, row_key_of};
use crate::triggers::Triggers;
use crate::{Acting, ExecutionContext, Writer, pace, pause};

/// A value for each of the publisher's columns. `None`: a large value that has not changed.
pub type Tuple = Vec<Option<Datum>>;

/// A change of one row.
#[derive(Clone, Debug)]
pub enum RowChange {
    /// The new row.
    Insert(Tuple),
    /// The old replica identity, unless the new row has it, and that row.
    Update(Option<Tuple>, Tuple),
    /// The replica identity.
    Delete(Tuple),
}

/// A table as the target of a publisher's relation.
pub struct Replica {
    env: Acting,
    /// Whether a trigger, a default or a constraint sees the rows before its own.
    has_observers: bool,
    table: Arc<Table>,
    rules: Arc<TableRules>,
    /// The position in the table of each of the publisher's columns.
    positions: Vec<usize>,
    /// The defaults of the other columns, with their positions.
    defaults: Vec<(usize, Expr)>,
    /// `None`: rows cannot be found.
    identity: Option<Identity>,
    narrowing: Narrowing,
    /// Present if the table is partitioned.
    tree: Option<Tree>,
}

/// What has become of some updates or deletes.
#[derive(Default)]
struct Outcome<'a> {
    /// Present if an updated row may leave its partition: the table that finds it another one.
    root: Option<&'a Replica>,
    is_found: bool,
    /// The new versions of the rows that were deleted for that.
    moved: Vec<Row>,
}

/// The index in which a scan looks for old rows.
#[derive(Default)]
struct Narrowing {
    index: usize,
    /// The offsets of its first keys in a tuple. Without any, the whole table is read.
    offsets: Vec<usize>,
}

/// How the row of a change is found.
struct Identity {
    /// The position of a unique index. `None`: a scan compares the columns.
    index: Option<usize>,
    /// The offsets of the columns in a tuple.
    offsets: Vec<usize>,
}

/// Changes that are written together.
#[derive(Default)]
struct Group {
    /// Their command, and the positions to which an UPDATE assigns.
    kind: Option<(Event, Vec<usize>)>,
    /// The identity of the old row, and the new values.
    changes: Vec<(Bytes, Tuple)>,
    /// For a scan, the keys that each old row has in the index of the [`Narrowing`].
    prefixes: Vec<Row>,
    /// The identities that would be looked up too early if a further change had them.
    touched: HashSet<Bytes>,
}

impl Replica {
    /// `columns`: for each of the publisher's, its position in the table, and whether it belongs to
    /// the replica identity. `is_full`: REPLICA IDENTITY FULL.
    pub fn new(
        run: &ExecutionContext,
        env: &Arc<Env>,
        table: &Table,
        columns: &[(usize, bool)],
        is_full: bool,
    ) -> SqlResult<Self> {
        let tree = table.is_partitioned().then(|| Tree {
            env: env.clone(),
            columns: columns.to_vec(),
            is_full,
        });
        let env = &run.acting_on(table, env);
        let positions: Vec<usize> = columns.iter().map(|(position, _)| *position).collect();
        let (definitions, mut defaults) = (run.session.definitions, Vec::new());
        for (position, column) in table.columns.iter().enumerate() {
            if !column.is_hidden && column.generated.is_none() && !positions.contains(&position) {
                defaults.push((position, definitions.default(table, column, env)?));
            }
        }
        let mut indexes = table.indexes.iter().enumerate();
        let by_index = indexes.find_map(|(at, index)| {
            Some(Identity {
                index: Some(at),
                offsets: key_offsets(table, index, columns)?,
            })
        });
        let by_scan = is_full.then(|| Identity {
            index: None,
            offsets: (0..columns.len()).collect(),
        });
        let rules = definitions.rules(table, env)?;
        let exprs = defaults.iter().map(|(_, default)| default);
        let has_observers = exprs
            .chain(rules.conditions())
            .any(|expr| env.catalog.calls_observer(expr))
            || Self::fires_triggers(&env.catalog, table);
        Ok(Self {
            env: env.clone(),
            has_observers,
            table: Arc::new(table.clone()),
            narrowing: Narrowing::best(table, &positions, &rules.outdated_indexes),
            rules: Arc::new(rules),
            positions,
            defaults,
            identity: by_index.or(by_scan),
            tree,
        })
    }

    /// Whether a table or one of its partitions has a trigger that is enabled for replicas.
    pub fn fires_triggers(catalog: &Catalog, table: &Table) -> bool {
        let tables = catalog.descendants(table).into_iter().chain([table]);
        tables
            .flat_map(|table| &table.triggers)
            .any(|trigger| trigger.is_enabled(true))
    }

    /// Whether triggers or other routines may run that see the order of all changes.
    pub fn has_triggers(&self) -> bool {
        self.has_observers
    }

    /// Applies changes, with the result that they would have one by one.
    pub async fn apply(&self, run: &ExecutionContext, changes: Vec<RowChange>) -> SqlResult<()> {
        match &self.tree {
            Some(tree) => Box::pin(tree.apply(self, run, changes)).await,
            None => self.apply_here(run, changes, &mut Outcome::default()).await,
        }
    }

    /// The same, but a partitioned table takes only inserts.
    async fn apply_here(
        &self,
        run: &ExecutionContext,
        changes: Vec<RowChange>,
        outcome: &mut Outcome<'_>,
    ) -> SqlResult<()> {
        let mut group = Group::default();
        let uses_index = self
            .identity
            .as_ref()
            .is_some_and(|identity| identity.index.is_some());
        for change in changes {
            let prefix = match &change {
                RowChange::Delete(old) | RowChange::Update(Some(old), _) | RowChange::Update(None, old)
                    if !uses_index =>
                {
                    Some(self.narrowing.prefix(old))
                }
                _ => None,
            };
            let (event, old, new, after) = match change {
                RowChange::Insert(new) => (Event::Insert, Bytes::new(), new, None),
                RowChange::Delete(old) => (Event::Delete, self.identify(&old, &old)?, Tuple::new(), None),
                RowChange::Update(old, new) => {
                    let old = old.as_ref().unwrap_or(&new);
                    let (before, after) = (self.identify(old, old)?, self.identify(&new, old)?);
                    (Event::Update, before, new, Some(after))
                }
            };
            let assigned = self.positions.iter().zip(&new);
            let assigned = assigned.filter(|(_, value)| event == Event::Update && value.is_some());
            let kind: Option<(Event, Vec<usize>)> =
                Some((event, assigned.map(|(position, _)| *position).collect()));
            if group.kind != kind || group.touched.contains(&old) || self.has_triggers() {
                self.write(run, std::mem::take(&mut group), outcome).await?;
                group.kind = kind;
            }
            group.touched.extend(after);
            // Without an index, several rows may be equal, and each change takes another one.
            if uses_index && event != Event::Insert {
                group.touched.insert(old.clone());
            }
            group.prefixes.extend(prefix);
            group.changes.push((old, new));
        }
        self.write(run, group, outcome).await
    }

    fn identity(&self) -> SqlResult<&Identity> {
        self.identity.as_ref().ok_or_else(|| {
            let what = format!(
                "logical replication target relation \"{}\" has no unique index within the publisher's \
                 replica identity",
                self.table.name
            );
            SqlError::new(state::OBJECT_NOT_IN_PREREQUISITE_STATE, what)
                .hint("Give it the publisher's primary key, or use REPLICA IDENTITY FULL there.")
        })
    }

    /// The key of a row in the index, or else its encoded values. `old` has the unchanged ones.
    fn identify(&self, tuple: &Tuple, old: &Tuple) -> SqlResult<Bytes> {
        let (identity, mut values) = (self.identity()?, Row::new());
        for offset in &identity.offsets {
            let value = [tuple, old]
                .into_iter()
                .find_map(|from| from.get(*offset)?.clone());
            values.push(value.ok_or_else(|| {
                let what = "the publisher has not sent a column of the replica identity";
                SqlError::new(state::OBJECT_NOT_IN_PREREQUISITE_STATE, what)
                    .hint("Upgrade the publisher to the latest minor release.")
            })?);
        }
        Ok(match identity.index {
            Some(at) => index_key(&self.table, at, &values),
            None => encoded(values.iter()),
        })
    }

    async fn write(&self, run: &ExecutionContext, group: Group, outcome: &mut Outcome<'_>) -> SqlResult<()> {
        let Some((event, assigned)) = group.kind else {
            return Ok(());
        };
        if let Some(published) = &self.rules.published {
            published.require_identity(&self.table, event)?;
        }
        // The call of a routine hides further writes from a run, and the next group needs them.
        let run = &*Box::new(run.nested());
        let mut writer = self.writer(run, event, &assigned).await?;
        let assigned = (event == Event::Update).then_some(assigned.as_slice());
        let (identities, tuples): (Vec<Bytes>, Vec<Tuple>) = group.changes.into_iter().unzip();
        if event == Event::Insert {
            let rows = self.new_rows(run, tuples).await?;
            Box::pin(writer.load(rows)).await?;
        } else if let Some(index) = self.identity()?.index {
            Box::pin(self.change_by_keys(&mut writer, index, identities, tuples, assigned, outcome)).await?;
        } else {
            let rows = Box::pin(self.scan_for(run, identities, group.prefixes)).await?;
            let found = rows.into_iter().zip(tuples);
            let found: Vec<(Row, Tuple)> = found.filter_map(|(row, tuple)| Some((row?, tuple))).collect();
            Box::pin(self.change(&mut writer, found, assigned, outcome)).await?;
        }
        writer.finish().await?;
        // As in PostgreSQL, a row has arrived before any AFTER trigger of its move fires.
        if let Some(root) = outcome.root.filter(|_| !outcome.moved.is_empty()) {
            let layout = Layout::new(&root.table, &self.table);
            let rows = Vec::from_iter(
                outcome
                    .moved
                    .drain(..)
                    .map(|row| layout.to_root(&self.table, &row)),
            );
            let mut writer = Box::pin(root.writer(run, Event::Insert, &[])).await?;
            Box::pin(writer.load(rows)).await?;
            Box::pin(writer.finish()).await?;
        }
        if !run.after_events.is_empty() {
            Box::pin(run.fire_after(&self.env)).await?;
        }
        pause().await;
        Ok(())
    }

    async fn writer<'r>(
        &self,
        run: &'r ExecutionContext,
        event: Event,
        assigned: &[usize],
    ) -> SqlResult<Writer<'r>> {
        let mut writer = Writer::new(run, self.env.clone(), self.table.clone(), self.rules.clone()).await?;
        // An update of a partition may delete its row.
        let may_delete = event == Event::Update && self.table.parent().is_some();
        let events = [event, Event::Delete];
        let events = &events[..1 + usize::from(may_delete)];
        writer.triggers = Triggers::arm((&self.table, &self.rules), events, assigned, &self.env);
        writer.expect_commands(events, assigned);
        Ok(writer)
    }

    fn assign(&self, row: &mut Row, tuple: Tuple) {
        for (position, value) in self.positions.iter().zip(tuple) {
            if let (Some(slot), Some(value)) = (row.get_mut(*position), value) {
                *slot = value;
            }
        }
    }

    async fn new_rows(&self, run: &ExecutionContext, tuples: Vec<Tuple>) -> SqlResult<Vec<Row>> {
        let mut rows = Vec::with_capacity(tuples.len());
        for tuple in tuples {
            pace(1).await;
            let mut row = vec![Datum::Null; self.table.columns.len()];
            self.assign(&mut row, tuple);
            for (position, default) in &self.defaults {
                let value = run.eval(default, &[], &self.env).await?;
                if let Some(slot) = row.get_mut(*position) {
                    *slot = value;
                }
            }
            rows.push(row);
        }
        Ok(rows)
    }

    /// Updates or deletes the rows that have these keys in an index. `assigned`: `None` for DELETE.
    async fn change_by_keys(
        &self,
        writer: &mut Writer<'_>,
        index: usize,
        mut keys: Vec<Bytes>,
        mut tuples: Vec<Tuple>,
        assigned: Option<&[usize]>,
        outcome: &mut Outcome<'_>,
    ) -> SqlResult<()> {
        let (run, table) = (writer.run, &*self.table);
        let reads = run.reads(&self.env);
        reads.index(table, index, keys.len(), 0, 0);
        if index > 0 {
            let entries = run.txn.get(keys, false).await?;
            (keys, tuples) = (entries.into_iter().zip(tuples))
                .filter_map(|(entry, tuple)| Some((row_key_of(table, index, &entry?), tuple)))
                .unzip();
        }
        let needed = self.rules.needed_columns(table, assigned);
        let may_move = outcome.root.is_some() && assigned.is_some();
        let is_needed = |position| may_move || needed.contains(&position);
        let (mut rest, mut tuples, mut fetch) = (keys.as_slice(), tuples.into_iter(), Fetch::new());
        let (mut found, mut held) = (Vec::new(), run.memory.hold());
        while let Some(keys) = fetch.next(&mut rest) {
            let all = run.txn.get(keys.to_vec(), false).await?;
            fetch.learn(all.iter().flatten());
            let rows = all.iter().flatten().count();
            reads.index(table, index, 0, rows, rows);
            let mut reader = crate::LargeReader::new(&*run.txn, table);
            for stored in all.iter().flatten() {
                reader.announce_row(stored, &is_needed);
            }
            for stored in all {
                let (Some(stored), Some(tuple)) = (stored, tuples.next()) else {
                    continue;
                };
                let old = run
                    .read_announced(&mut reader, stored, &is_needed, &self.env)
                    .await?;
                held.add(size::owned_row(&old))?;
                found.push((old, tuple));
                if held.bytes() >= CHUNK_BYTES {
                    self.change(writer, std::mem::take(&mut found), assigned, outcome)
                        .await?;
                    held.clear();
                }
            }
        }
        self.change(writer, found, assigned, outcome).await
    }

    /// A row for each of these encoded values, if there is one. No row is returned twice.
    async fn scan_for(
        &self,
        run: &ExecutionContext,
        identities: Vec<Bytes>,
        prefixes: Vec<Row>,
    ) -> SqlResult<Vec<Option<Row>>> {
        let mut rows = vec![None; identities.len()];
        let mut wanted: HashMap<Bytes, VecDeque<usize>> = HashMap::new();
        // Equal keys share a scan, so that a group reads no row twice.
        let mut scans: BTreeMap<Bytes, (Row, usize)> = BTreeMap::new();
        for (at, (identity, prefix)) in identities.into_iter().zip(prefixes).enumerate() {
            wanted.entry(identity).or_default().push_back(at);
            let start = index_key(&self.table, self.narrowing.index, &prefix);
            scans.entry(start).or_insert((prefix, 0)).1 += 1;
        }
        let mut held = run.memory.hold();
        for (prefix, mut missing) in scans.into_values() {
            let scan = self.narrowing.scan(&self.table, prefix);
            let mut batches = run.scan(&scan, Arc::clone(&self.env), false);
            while missing > 0
                && let Some(batch) = batches.try_next().await?
            {
                for row in batch {
                    let identity = encoded(self.positions.iter().filter_map(|position| row.get(*position)));
                    let at = wanted.get_mut(&identity).and_then(VecDeque::pop_front);
                    if let Some(slot) = at.and_then(|at| rows.get_mut(at)) {
                        held.add(size::owned_row(&row))?;
                        *slot = Some(row);
                        missing -= 1;
                    }
                }
                pause().await;
            }
        }
        Ok(rows)
    }

    /// Gives rows their new values, or without `assigned` deletes them.
    async fn change(
        &self,
        writer: &mut Writer<'_>,
        found: Vec<(Row, Tuple)>,
        assigned: Option<&[usize]>,
        outcome: &mut Outcome<'_>,
    ) -> SqlResult<()> {
        outcome.is_found |= !found.is_empty();
        let Some(assigned) = assigned else {
            let rows: Vec<Row> = found.into_iter().map(|(old, _)| old).collect();
            return Box::pin(writer.delete_unspared(rows)).await.map(drop);
        };
        let mut changes = Vec::with_capacity(found.len());
        for (old, tuple) in found {
            pace(1).await;
            let mut new = old.clone();
            self.assign(&mut new, tuple);
            if outcome.root.is_some() && !writer.fits(&new)? {
                if let Some(published) = &self.rules.published {
                    published.require_identity(&self.table, Event::Delete)?;
                }
                let deleted = Box::pin(writer.delete_unspared(vec![old])).await?;
                outcome.moved.extend((!deleted.is_empty()).then_some(new));
            } else if let Some(new) = writer.updated_row(&old, new, None).await? {
                changes.push((old, new));
            }
        }
        Box::pin(writer.update(&changes, assigned, false)).await
    }
}

impl Narrowing {
    /// Prefers a unique index, and then the one with the most keys that can have many values.
    fn best(table: &Table, positions: &[usize], outdated: &[usize]) -> Self {
        let candidates = table.indexes.iter().enumerate().filter_map(|(at, index)| {
            let keys = index.columns.iter().map_while(|part| {
                let position = table
                    .position(part.column)
                    .filter(|_| part.expression.is_none())?;
                let offset = positions.iter().position(|published| *published == position)?;
                Some((offset, table.column(part.column)?.ty.oid))
            });
            let (offsets, types): (Vec<usize>, Vec<Oid>) = keys.unzip();
            let is_unique = index.is_declared_unique() && offsets.len() == index.columns.len();
            let selective = types.into_iter().filter(|ty| *ty != Oid::BOOL).count();
            let is_ordered = !index.is_inverted() && !index.is_hash;
            let is_usable = selective > 0
                && is_ordered
                && index.has_all_rows()
                && index.is_readable()
                && !outdated.contains(&at);
            is_usable.then_some(((is_unique, selective), Self { index: at, offsets }))
        });
        candidates
            .max_by_key(|(rank, _)| *rank)
            .map(|(_, best)| best)
            .unwrap_or_default()
    }

    fn prefix(&self, old: &Tuple) -> Row {
        self.offsets
            .iter()
            .map_while(|offset| old.get(*offset)?.clone())
            .collect()
    }

    fn scan(&self, table: &Arc<Table>, prefix: Row) -> TableScan {
        let matching = |value: Datum| {
            if value.is_null() {
                return KeyMatch::Null;
            }
            let ty = value.type_of();
            KeyMatch::Equal(Expr::constant(value, ty))
        };
        TableScan {
            index: self.index,
            prefix: prefix.into_iter().map(matching).collect(),
            ..TableScan::all(table.clone())
        }
    }
}

/// The offsets of an index's columns in a tuple, if the replica identity finds rows through it.
fn key_offsets(table: &Table, index: &Index, columns: &[(usize, bool)]) -> Option<Vec<usize>> {
    if !index.is_unique || !index.has_all_rows() {
        return None;
    }
    let offsets = index.columns.iter().map(|part| {
        let is_usable = part.expression.is_none() && table.column(part.column)?.not_null;
        let position = table.position(part.column).filter(|_| is_usable)?;
        columns.iter().position(|column| *column == (position, true))
    });
    offsets.collect()
}

/// Stricter than equality, which some types lack: of 1.0 and 1.00, the right row is changed.
fn encoded<'a>(values: impl Iterator<Item = &'a Datum>) -> Bytes {
    let (numbered, mut out) = ((1..).zip(values).collect::<Vec<(u32, &Datum)>>(), Vec::new());
    row::encode(&numbered, &mut out);
    out.into()
}
