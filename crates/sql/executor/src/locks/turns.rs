//! The order of the locks that PostgreSQL takes at the end of a statement.
//!
//! There it goes through the written rows, and fires the triggers of each in the order of their
//! names. Foreign keys are triggers too, and the rows that they change join the end of the queue:
//!
//! ```text
//! row 1: cascades, referenced rows, triggers ─> row 2: the same ─> the rows of the cascades: the same
//! ```
//!
//! Here foreign keys run in batches, before all triggers. So their locks are *held back* until the
//! triggers have come to their turn. The same goes for deferred ones, statement by statement.
//!
//! That spares others most waits that PostgreSQL does not have. It need not be exact, since the
//! statement [gives up](ExecutionContext::leave_order) its locks rather than cause a deadlock.

use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::sync::atomic::AtomicI64;
use std::sync::atomic::Ordering::Relaxed;

use meridian_sql_ir::expr::Row;
use meridian_sql_types::{Datum, Oid};
use meridian_types::Lock;
use parking_lot::Mutex;

use crate::{ExecutionContext, PendingCheck, Writer};

const NUMBER_BITS: u32 = 28;
const MAX_NUMBER: i64 = (1 << NUMBER_BITS) - 1;

/// The place of a written row in that queue. Its bits say how many cascades lead to the row, which
/// of the statement's own rows they come from, and when it was written. The default is no place.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Place(i64);

impl Place {
    /// The end of the queue.
    const LAST: Self = Self(i64::MAX);

    /// That of one of the statement's own rows.
    fn of(number: i64) -> Self {
        let number = number.min(MAX_NUMBER);
        Self((number << NUMBER_BITS) | number)
    }

    /// That of a row which a cascade from this one changes.
    fn child(self, number: i64) -> Self {
        let deeper = self.0.checked_add(1 << (2 * NUMBER_BITS)).unwrap_or(self.0);
        Self((deeper & !MAX_NUMBER) | number.min(MAX_NUMBER))
    }

    /// As a value of a spilled row.
    pub(crate) fn to_datum(self) -> Datum {
        Datum::Int8(self.0)
    }

    pub(crate) fn from_datum(value: &Datum) -> Self {
        match value {
            Datum::Int8(bits) => Self(*bits),
            _ => Self::default(),
        }
    }
}

/// What happens at the place of a row, in this order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Step {
    /// A trigger whose name precedes those that PostgreSQL gives to foreign keys.
    EarlyTrigger,
    /// The referential action of this foreign key.
    Action(Oid),
    /// The checks of the rows that it refers to.
    Check,
    Trigger,
}

impl Step {
    pub(crate) fn of_trigger(name: &str) -> Self {
        match name < "RI_ConstraintTrigger" {
            true => Self::EarlyTrigger,
            false => Self::Trigger,
        }
    }
}

pub(crate) type Turn = (Place, Step);

/// It follows all others.
pub(crate) const LAST_TURN: Turn = (Place::LAST, Step::Trigger);

/// Gives out the places of one run.
#[derive(Default)]
pub(crate) struct Turns {
    numbered: AtomicI64,
    /// For each table, the last place among its rows that cascades have changed.
    last: Mutex<BTreeMap<Oid, Place>>,
    /// Its number among the runs of the transaction that have deferred anything.
    rank: OnceLock<i64>,
}

impl Turns {
    /// The first of so many new numbers.
    fn numbers(&self, count: usize) -> i64 {
        let count = i64::try_from(count).unwrap_or(MAX_NUMBER);
        self.numbered.fetch_add(count, Relaxed) + 1
    }

    /// A place behind all so far.
    pub(crate) fn next(&self) -> Place {
        let own = Place::of(self.numbers(1));
        self.last.lock().values().copied().fold(own, Place::max)
    }

    /// The place for a row of this table that a cascade from the row at `cause` changes. It never
    /// precedes an earlier one of the table: two foreign keys may change the same row, and its
    /// triggers must see its versions in their order.
    pub(crate) fn caused_by(&self, cause: Place, table: Oid) -> Place {
        let mut tables = self.last.lock();
        let last = tables.entry(table).or_default();
        *last = cause.child(self.numbers(1)).max(*last);
        *last
    }
}

impl ExecutionContext {
    /// Gives a check or an event its place among the deferred ones. The rank of the run becomes the
    /// first part of that, and the time of the write is left out.
    pub(crate) fn with_deferred_place(&self, check: PendingCheck) -> PendingCheck {
        let next = || self.transaction.deferring_runs.fetch_add(1, Relaxed) + 1;
        let rank = MAX_NUMBER.min(*self.turns.rank.get_or_init(next));
        let place = Place((rank << (i64::BITS - 1 - NUMBER_BITS)) | (check.place.0 >> NUMBER_BITS));
        PendingCheck { place, ..check }
    }
}

/// The places of rows that are written together.
pub(crate) struct Places {
    first: i64,
    /// Those that were given in advance.
    given: Vec<Option<Place>>,
}

impl Places {
    pub(crate) fn at(&self, position: usize) -> Place {
        let given = self.given.get(position).copied().flatten();
        given.unwrap_or_else(|| Place::of(self.first + i64::try_from(position).unwrap_or(MAX_NUMBER)))
    }
}

impl Writer<'_> {
    /// Gives places to rows that are about to be written. An updated one counts by its old version.
    pub(crate) fn places<'a>(&self, rows: impl ExactSizeIterator<Item = &'a Row>) -> Places {
        let first = self.run.turns.numbers(rows.len());
        let given = rows
            .take_while(|_| !self.placed.is_empty())
            .map(|row| self.placed.get(&self.key(row).ok()?).copied());
        Places {
            first,
            given: given.collect(),
        }
    }
}

/// The locks whose turns have not come.
#[derive(Default)]
pub(super) struct HeldBack {
    /// By the number of their run, their turn, and their arrival.
    locks: BTreeMap<(u64, Turn, usize), Lock>,
    arrivals: usize,
}

const FIRST_TURN: Turn = (Place(0), Step::EarlyTrigger);

impl HeldBack {
    pub(super) fn len(&self) -> usize {
        self.locks.len()
    }

    pub(super) fn add(&mut self, run: u64, turn: Turn, lock: Lock) {
        self.arrivals += 1;
        self.locks.insert((run, turn, self.arrivals), lock);
    }

    /// Takes the next lock of a run, if its turn is not after this one.
    pub(super) fn take_due(&mut self, run: u64, now: Turn) -> Option<Lock> {
        let (&key, _) = self
            .locks
            .range((run, FIRST_TURN, 0)..(run, now, usize::MAX))
            .next()?;
        self.locks.remove(&key)
    }

    /// Takes the locks of the runs from this one on.
    pub(super) fn take_from(&mut self, run: u64) -> impl Iterator<Item = Lock> + use<> {
        self.locks.split_off(&(run, FIRST_TURN, 0)).into_values()
    }
}
