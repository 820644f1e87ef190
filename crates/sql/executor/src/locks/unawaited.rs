//! The locks that a statement need not await, because they cannot change its answer (R23b).
//!
//! | lock | condition |
//! |---|---|
//! | ROW EXCLUSIVE on a table | the transaction holds ROW SHARE on it |
//! | the removal key of a row | none |
//! | weak locks on tables and referenced rows | the statement is a *blind insert*: it reads no table, and runs no routine or trigger |
//! | a new unique key | the same, and a sequence or a UUID function has made one of its values |
//!
//! A statement that reads must await its table, or it would miss the work of LOCK TABLE's holder.

use std::collections::BTreeSet;

use bytes::Bytes;
use meridian_sql_ir::catalog::{Catalog, Event, Table, keys};
use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::plan::{Modify, Operation, Plan, WriteMode};
use meridian_sql_types::Oid;
use meridian_sql_types::stack::with_stack;
use meridian_types::{KeyRange, Lock, LockMode};

use super::lock_on;
use crate::ExecutionContext;

/// Each request repeats the unconfirmed locks, so one is awaited when they are so many.
const MAX_UNCONFIRMED: usize = 256;
/// A statement with more locks awaits them.
const MAX_LOCKS: usize = 2_048;
const MAX_REFERENCES: usize = 4_096;
/// The functions whose results no other transaction gets.
const GENERATORS: [&str; 6] = [
    "nextval",
    "next identity",
    "gen_random_uuid",
    "uuid_generate_v1",
    "uuid_generate_v1mc",
    "uuid_generate_v4",
];

/// What a transaction has assumed in place of grants. It is checked again if the commit is refused.
#[derive(Default)]
pub struct Premises {
    /// The keys whose locks were not awaited.
    pub keys: BTreeSet<Bytes>,
    /// The unique keys that it has written under ON CONFLICT or an exception handler.
    handled: Vec<Bytes>,
    /// `handled` is incomplete.
    pub(super) may_handle_any: bool,
    references: Vec<Reference>,
}

/// A row that the check of a foreign key has found.
#[derive(Clone)]
pub struct Reference {
    /// The foreign key.
    pub constraint: Oid,
    /// The key of the row, or of its entry in a unique index.
    pub key: Bytes,
    /// The value of such an entry, which names the row.
    pub entry: Option<Bytes>,
    /// The row's guard key.
    pub guard: Bytes,
}

impl Premises {
    pub(super) fn note_handled(&mut self, key: &Bytes) {
        self.may_handle_any |= self.handled.len() >= super::writes::MAX_LOCKS;
        if !self.may_handle_any {
            self.handled.push(key.clone());
        }
    }

    /// Whether a duplicate of this written key might not have failed the transaction.
    pub fn may_handle(&self, key: &Bytes) -> bool {
        self.may_handle_any || self.handled.contains(key)
    }

    /// All referenced rows. `None`: they are too many.
    pub fn references(&self) -> Option<&[Reference]> {
        (self.references.len() < MAX_REFERENCES).then_some(self.references.as_slice())
    }
}

impl ExecutionContext {
    /// Notes the lock on a referenced row. The arguments are those of a [`Reference`].
    pub(crate) fn want_reference(&self, constraint: Oid, key: Bytes, entry: Option<&[u8]>, guard: &Bytes) {
        if !self.locking.locks_writes {
            return self.note_unlocked(guard, LockMode::RowShare);
        }
        self.want_lock(guard, LockMode::RowShare);
        let references = &mut self.transaction.premises.lock().references;
        if references.len() < MAX_REFERENCES {
            let (entry, guard) = (entry.map(Bytes::copy_from_slice), guard.clone());
            references.push(Reference {
                constraint,
                key,
                entry,
                guard,
            });
        }
    }

    /// Whether the statement with this plan can be answered before these locks are granted.
    pub(super) fn needs_no_grant(
        &self,
        plan: &Plan,
        locks: &[Lock],
        watched: &[KeyRange],
        catalog: &Catalog,
    ) -> bool {
        let held = &self.transaction.held;
        // The plan does not show the triggers and routines of partitions, but they freeze its view.
        let insert =
            blind_insert(plan).filter(|insert| !insert.table.is_partitioned() || self.frozen.get().is_none());
        let generated = match insert {
            Some(insert) if insert.table.is_partitioned() => locked_leaves(&insert.table, locks, catalog)
                .flat_map(|leaf| generated_indexes(insert, leaf))
                .collect(),
            Some(insert) => generated_indexes(insert, &insert.table),
            None => Vec::new(),
        };
        let is_harmless = |Lock { key, mode }: &Lock| match keys::storage(&key.0).zip(keys::index_of(&key.0))
        {
            None if *mode == LockMode::RowExclusive => {
                insert.is_some() || held.has(&lock_on(key.0.clone(), LockMode::RowShare))
            }
            None | Some((_, 0)) => insert.is_some() && *mode == LockMode::RowShare,
            Some(index) => generated.contains(&index),
        };
        // An error must arise in the subtransaction that can handle it.
        !self.is_in_subtransaction
            && self.attempt == 0
            && (1..=MAX_LOCKS).contains(&locks.len())
            && locks.iter().all(|lock| keys::is_removal(lock) || is_harmless(lock))
            // The markers of a row do not change while it is locked.
            && watched.iter().all(|range| keys::index_of(&range.start.0) == Some(0))
            && held.unconfirmed().len() < MAX_UNCONFIRMED
            && self.transaction.premises.lock().references().is_some()
    }
}

/// The plan, if it is an INSERT whose result depends on no stored row, unless it fails.
pub fn blind_insert(plan: &Plan) -> Option<&Modify> {
    let mut root = plan;
    while let Plan::Project(input, _) = root {
        root = input;
    }
    let Plan::Modify(modify) = root else { return None };
    let mut triggers = modify.table.triggers.iter();
    let is_blind = matches!(modify.operation, Operation::Insert(None))
        && modify.mode == WriteMode::Chunks
        && modify.rules.exclusions.is_empty()
        && !modify.rules.checks.iter().any(|(_, check)| check.can_wait())
        && !triggers.any(|trigger| trigger.events.contains(&Event::Insert))
        && reads_nothing(plan);
    is_blind.then_some(&**modify)
}

fn reads_nothing(plan: &Plan) -> bool {
    let input: &Plan = match plan {
        _ if !plan.subplans().is_empty() => return false,
        Plan::Values(_) | Plan::Function(_) => return true,
        Plan::Project(input, _) | Plan::ProjectSet(input, _) | Plan::Filter(input, _) => input,
        Plan::Modify(modify) => &modify.input,
        _ => return false,
    };
    with_stack(|| reads_nothing(input))
}

/// The partitions of a table that have one of these locks.
fn locked_leaves<'a>(
    root: &'a Table,
    locks: &[Lock],
    catalog: &'a Catalog,
) -> impl Iterator<Item = &'a Table> + use<'a> {
    let storages = BTreeSet::from_iter(locks.iter().filter_map(|lock| keys::storage(&lock.key.0)));
    let tables = storages
        .into_iter()
        .filter_map(|storage| catalog.table_stored_at(storage));
    tables.filter(|table| catalog.is_below(table, root.oid))
}

/// The storage ids and index ids of the keys that contain a generated value. `table`: that of the
/// statement, or a partition of it.
fn generated_indexes(insert: &Modify, table: &Table) -> Vec<(u32, u32)> {
    let is_generated = |id: u32| {
        table.column(id).is_some_and(|column| column.is_hidden)
            || (insert.table.position_like(table, id)).is_some_and(|at| generates(&insert.input, at))
    };
    let indexes = table.indexes.iter().filter(|index| {
        let mut plain = index.columns.iter().filter(|part| part.expression.is_none());
        plain.any(|part| is_generated(part.column))
    });
    indexes.map(|index| (table.storage, index.id)).collect()
}

/// Whether a column of a plan has only results of [`GENERATORS`].
fn generates(plan: &Plan, column: usize) -> bool {
    let is_generated = |row: &[Expr], input: Option<&Plan>| {
        let mut kind = row.get(column).map(|value| &value.kind);
        while let Some(Kind::Cast { input, .. }) = kind {
            kind = Some(&input.kind);
        }
        match (kind, input) {
            (Some(Kind::Call { function, .. }), _) => GENERATORS.contains(&function.name),
            (Some(Kind::Column(at)), Some(input)) => with_stack(|| generates(input, *at)),
            _ => false,
        }
    };
    match plan {
        Plan::Values(rows) => rows.iter().all(|row| is_generated(row, None)),
        Plan::Project(input, row) => is_generated(row, Some(&**input)),
        _ => false,
    }
}
