//! Memory accounting for SQL, with limits for each statement, for each [tenant](crate::tenant) and
//! for the process, so that no client can take that of the others.
//!
//! ```text
//! Budget            of the process
//! └─ Budget         of a session: also counts for its user and its database
//!    ├─ Memory      of a statement, or of what a session keeps between statements
//!    │  └─ Held     by an operator, a cursor or a prepared statement, until it is dropped
//!    └─ Scratch     while one function computes a large value
//! ```
//!
//! Whatever keeps rows counts them, by the functions of `size`. Rows on their way between operators
//! travel in batches of limited size, which their producer counts. Memory is counted before it is
//! allocated where a small input can lead to a large result, and otherwise right afterwards.

mod budget;
mod eviction;
pub mod size;
mod surplus;

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

pub use self::budget::Budget;
pub use self::eviction::Evictable;
pub(crate) use self::eviction::EvictionQueue;
pub use self::surplus::Surplus;
use crate::tenant::add_within;
use crate::{Datum, SqlError, SqlResult};

/// Statements up to this size may use the last part of the budget, so that they go on when large
/// ones have taken the rest.
const SMALL: usize = 1 << 20;
/// Smaller values are not worth counting while they are computed.
const LARGE_VALUE: usize = 64 << 10;
/// Smaller values are counted for each of their owners.
const SHARED_VALUE: usize = 256;
/// See [`Held::transient`].
const ALLOWANCE: usize = 2 << 10;

/// The memory that a statement may use.
#[derive(Debug)]
pub struct Memory {
    account: Arc<Account>,
}

#[derive(Debug)]
struct Account {
    used: AtomicUsize,
    limit: usize,
    budget: Arc<Budget>,
    /// Whether the cursors of a session share it, or its prepared statements.
    is_of_session: bool,
}

impl Account {
    #[cold]
    fn exceeded(&self) -> SqlError {
        let error = self.budget.too_large(self.limit);
        match self.is_of_session {
            true => error.detail(
                "All cursors of a session count as one statement, and so do its prepared statements. \
                 CLOSE and DEALLOCATE free their memory.",
            ),
            false => error,
        }
    }
}

impl Memory {
    /// With a limit of this many bytes.
    pub fn new(limit: usize) -> Self {
        Self::within(Arc::default(), limit)
    }

    /// With a limit of this many bytes, as far as a budget has them.
    pub fn within(budget: Arc<Budget>, limit: usize) -> Self {
        Self::open(budget, limit, false)
    }

    /// The same for many things that a session keeps. However small each is, together they leave
    /// as much to others as one statement does.
    pub fn of_session(budget: Arc<Budget>, limit: usize) -> Self {
        Self::open(budget, limit, true)
    }

    #[inline]
    fn open(budget: Arc<Budget>, limit: usize, is_of_session: bool) -> Self {
        let (used, limit) = (AtomicUsize::new(0), budget.within_shares(limit));
        Self {
            account: Arc::new(Account {
                used,
                limit,
                budget,
                is_of_session,
            }),
        }
    }

    /// Its limit in bytes.
    pub fn limit(&self) -> usize {
        self.account.limit
    }

    /// The budget of which it is a part.
    pub fn budget(&self) -> &Arc<Budget> {
        &self.account.budget
    }

    /// Starts to count the memory of one operator.
    pub fn hold(&self) -> Held {
        Held {
            account: self.account.clone(),
            bytes: 0,
            taken: 0,
            allowance: 0,
            shared: HashSet::new(),
        }
    }
}

/// Memory that is in use until this is dropped.
#[derive(Debug)]
pub struct Held {
    account: Arc<Account>,
    /// Invariant: `bytes <= taken`. The account and the budget have counted `taken - allowance`.
    bytes: usize,
    taken: usize,
    allowance: usize,
    /// The addresses of the counted values that have several owners. A join or `unnest` repeats one
    /// large value in many rows.
    shared: HashSet<usize>,
}

impl Held {
    /// For an owner of which a running statement or call has only one. Like the owner itself, its
    /// first bytes are not worth a change of the counters that all sessions share.
    #[must_use]
    pub fn transient(mut self) -> Self {
        self.taken += ALLOWANCE - self.allowance;
        self.allowance = ALLOWANCE;
        self
    }

    /// How much it counts.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Counts more; 53200 beyond a limit.
    pub fn add(&mut self, bytes: usize) -> SqlResult<()> {
        self.set(self.bytes.saturating_add(bytes))
    }

    /// Counts what another one has counted so far. If that fails, neither does.
    pub fn take_over(&mut self, other: &mut Self) -> SqlResult<()> {
        let bytes = other.bytes;
        other.clear();
        self.add(bytes)
    }

    /// Counts less.
    pub fn release(&mut self, bytes: usize) {
        self.shrink(self.bytes.saturating_sub(bytes));
    }

    /// Releases everything.
    pub fn clear(&mut self) {
        self.shared.clear();
        self.shrink(0);
    }

    /// Counts this many bytes instead. If that fails, nothing changes.
    #[inline]
    pub fn set(&mut self, bytes: usize) -> SqlResult<()> {
        if bytes < self.bytes {
            self.shrink(bytes);
        } else if bytes > self.taken {
            // Reserve some slack, so that the shared counters are not touched for every row.
            let more = (bytes - self.taken).saturating_add((bytes / 32).clamp(self.allowance, SMALL));
            let Account {
                used, limit, budget, ..
            } = &*self.account;
            let total = add_within(used, more, *limit).ok_or_else(|| self.account.exceeded())?;
            if let Err(error) = budget.take(more, total) {
                used.fetch_sub(more, Relaxed);
                return Err(error);
            }
            self.taken += more;
        }
        self.bytes = bytes;
        Ok(())
    }

    fn shrink(&mut self, bytes: usize) {
        let kept = bytes.max(self.allowance);
        let spare = self.taken - kept;
        if spare > 0 {
            self.account.used.fetch_sub(spare, Relaxed);
            self.account.budget.give_back(spare);
        }
        (self.bytes, self.taken) = (bytes, kept);
    }

    /// Counts a row that is kept, with `slot` bytes for its entry in a list or a hash table.
    pub fn add_row(&mut self, row: &Vec<Datum>, slot: usize) -> SqlResult<()> {
        let values = row.iter().map(|value| self.uncounted(value));
        let bytes = values.fold(slot + size::buffer(row), usize::saturating_add);
        self.add(bytes)
    }

    /// Counts the rows of a list.
    pub fn add_rows(&mut self, rows: &[Vec<Datum>]) -> SqlResult<()> {
        rows.iter()
            .try_for_each(|row| self.add_row(row, size::slot::<Vec<Datum>>()))
    }

    /// Counts values that are kept in a flat array, and `more` bytes.
    #[inline]
    pub fn add_values(&mut self, values: &[Datum], more: usize) -> SqlResult<()> {
        let owned = values.iter().map(|value| self.uncounted(value));
        let bytes = owned.fold(more + size_of_val(values), usize::saturating_add);
        self.add(bytes)
    }

    /// Whether so much of the statement's memory or of the budget is in use that operators should
    /// spill.
    pub fn is_scarce(&self) -> bool {
        let Account {
            used, limit, budget, ..
        } = &*self.account;
        used.load(Relaxed) > limit / 2 || budget.is_scarce()
    }

    /// Counts a value of a list.
    pub fn add_value(&mut self, value: &Datum) -> SqlResult<()> {
        let bytes = self.uncounted(value);
        self.add(bytes.saturating_add(size::slot::<Datum>()))
    }

    fn uncounted(&mut self, value: &Datum) -> usize {
        let Some(address) = size::shared_address(value) else {
            return size::heap(value);
        };
        if self.shared.contains(&address) {
            return 0;
        }
        let bytes = size::heap(value);
        if bytes >= SHARED_VALUE {
            self.shared.insert(address);
        }
        bytes
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        self.shrink(0);
    }
}

/// The memory of arguments and intermediate results, while an expression is evaluated.
pub struct Scratch<'a> {
    budget: &'a Budget,
    bytes: usize,
    taken: usize,
}

impl Scratch<'_> {
    /// Counts more; 53200 beyond a limit.
    #[inline]
    pub fn add(&mut self, bytes: usize) -> SqlResult<()> {
        self.at_least(self.bytes.saturating_add(bytes))
    }

    /// Counts this many bytes, unless it has more already.
    #[inline]
    pub fn at_least(&mut self, bytes: usize) -> SqlResult<()> {
        self.bytes = self.bytes.max(bytes);
        match self.bytes > self.taken + LARGE_VALUE {
            true => self.take(),
            false => Ok(()),
        }
    }

    #[cold]
    fn take(&mut self) -> SqlResult<()> {
        let limit = self.budget.statement_limit();
        if self.bytes > limit {
            return Err(self.budget.too_large(limit));
        }
        self.budget.take(self.bytes - self.taken, self.bytes)?;
        self.taken = self.bytes;
        Ok(())
    }
}

impl Drop for Scratch<'_> {
    #[inline]
    fn drop(&mut self) {
        if self.taken > 0 {
            self.budget.give_back(self.taken);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    #[test]
    fn statements_share_the_budget_and_small_ones_go_on() {
        let budget = Arc::new(Budget::new(80 * MIB));
        let statement = || Memory::within(budget.clone(), budget.statement_limit()).hold();
        let (mut first, mut second) = (statement(), statement());
        assert!(first.add(61 * MIB).unwrap_err().message.contains("statement"));
        first.add(50 * MIB).unwrap();
        while second.add(1_000).is_ok() {}
        assert!(second.bytes() < 20 * MIB);
        assert!(budget.scratch().add(2 * MIB).is_err());
        statement().add(MIB / 2).unwrap();
        drop(first);
        second.add(30 * MIB).unwrap();
        drop(second);
        assert_eq!(budget.used(), 0);
    }

    #[test]
    fn a_transient_owner_counts_only_beyond_its_allowance() {
        let budget = Arc::new(Budget::new(80 * MIB));
        let mut held = Memory::within(budget.clone(), 2 * MIB).hold().transient();
        held.add(ALLOWANCE).unwrap();
        assert_eq!(budget.used(), 0);
        held.add(MIB).unwrap();
        assert!(budget.used() >= MIB && held.add(2 * MIB).is_err());
        held.set(1).unwrap();
        assert_eq!((held.bytes(), budget.used()), (1, 0));
        held.set(MIB).unwrap();
        drop(held);
        assert_eq!(budget.used(), 0);
    }

    #[test]
    fn a_value_in_many_rows_counts_once() {
        let value = Datum::text("x".repeat(MIB));
        let mut held = Memory::new(2 * MIB).hold();
        held.add_rows(&vec![vec![value]; 1_000]).unwrap();
        assert!(held.bytes() > MIB);
    }
}
