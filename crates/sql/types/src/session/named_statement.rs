//! A prepared statement that has a name.
//!
//! Drivers keep hundreds for each connection, and a syntax tree with its plan is a hundred times as
//! large as its text. So these can be evicted, and the next use parses the text again.

use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use super::{Prepared, ResultColumn, Statement};
use crate::memory::{Budget, Evictable, Held, Memory, Surplus};
use crate::{Oid, SqlResult};

/// The memory of the tree and plan of a short statement, which does not count it by itself, for
/// each byte of its text.
pub const TREE_BYTES_PER_BYTE: usize = 80;
/// More than drivers cache. Further ones are surplus, unless the program has asked with `PREPARE`.
const USUAL_STATEMENTS: usize = 10_000;
/// So many short ones count each by itself, so that a driver can prepare them while large
/// statements have all the memory that they can get.
const FEW_STATEMENTS: usize = 1_000;
const SHORT_STATEMENT_BYTES: usize = 8 << 10;

/// Parses a statement again, with the settings of the first time.
pub type Reparse = Box<dyn Fn() -> SqlResult<Arc<Statement>> + Send + Sync>;

/// What a session keeps of a prepared statement.
pub struct NamedStatement {
    /// The text of the message that has prepared it.
    pub text: Arc<str>,
    /// The types of its parameters.
    pub parameters: Vec<Oid>,
    /// Whether PREPARE made it, rather than a Parse message.
    pub is_from_sql: bool,
    /// When it was prepared: microseconds since 2000-01-01 UTC.
    pub prepared_at: i64,
    /// How often it was executed.
    pub executions: i64,
    custom_plans: Arc<AtomicI64>,
    /// The columns that the client was told, which no later plan may change.
    columns: Option<Vec<ResultColumn>>,
    /// Lives as long as `cached`, a portal or a transaction keeps it.
    prepared: Weak<Prepared>,
    cached: Arc<Evictable>,
    reparse: Reparse,
    budget: Arc<Budget>,
    /// Counts what an eviction leaves.
    memory: Held,
    /// Counts it instead, in a session with many.
    _surplus: Option<Box<Surplus>>,
}

impl NamedStatement {
    /// A statement of a Parse message.
    pub fn new(
        prepared: &Arc<Prepared>,
        reparse: Reparse,
        budget: &Arc<Budget>,
        prepared_at: i64,
    ) -> SqlResult<Self> {
        let columns = prepared.columns.iter().flatten();
        let column_bytes: usize = columns
            .map(|column| size_of_val(column) + column.name.len())
            .sum();
        let text = prepared.statement.text.clone();
        let bytes = 2 * size_of::<Self>() + text.len() + size_of_val(&*prepared.parameters) + column_bytes;
        Ok(Self {
            memory: budget.reserve(bytes)?,
            _surplus: None,
            text,
            parameters: prepared.parameters.clone(),
            is_from_sql: false,
            prepared_at,
            executions: 0,
            custom_plans: prepared.statement.custom_plans.get_or_init(Arc::default).clone(),
            columns: prepared.columns.clone(),
            prepared: Arc::downgrade(prepared),
            cached: cache(prepared, budget)?,
            reparse,
            budget: budget.clone(),
        })
    }

    /// How many of its executions had a plan for their values alone.
    pub fn custom_plans(&self) -> i64 {
        self.custom_plans.load(Ordering::Relaxed)
    }

    /// Fails if a session that has so many others cannot keep it. `shared`: their memory.
    pub(super) fn admit(&mut self, name: &str, others: usize, shared: &OnceLock<Memory>) -> SqlResult<()> {
        if others >= USUAL_STATEMENTS && !self.is_from_sql {
            let bytes = self.memory.bytes() + name.len();
            self.memory.clear();
            let surplus = Surplus::take(&self.budget, bytes, "prepared statements")?;
            self._surplus = Some(Box::new(surplus));
        } else if others >= FEW_STATEMENTS || self.memory.bytes() > SHORT_STATEMENT_BYTES {
            let open = || Memory::of_session(self.budget.clone(), self.budget.statement_limit());
            let mut held = shared.get_or_init(open).hold();
            held.take_over(&mut self.memory)?;
            self.memory = held;
        }
        Ok(())
    }

    /// The statement with its syntax tree.
    pub(super) fn prepared(&mut self) -> SqlResult<Arc<Prepared>> {
        if let Some(prepared) = self.prepared.upgrade() {
            self.cached.touch();
            return Ok(prepared);
        }
        let prepared = Arc::new(Prepared {
            statement: (self.reparse)()?,
            parameters: self.parameters.clone(),
            columns: self.columns.clone(),
        });
        prepared
            .statement
            .custom_plans
            .get_or_init(|| self.custom_plans.clone());
        self.cached = cache(&prepared, &self.budget)?;
        self.prepared = Arc::downgrade(&prepared);
        Ok(prepared)
    }
}

impl std::fmt::Debug for NamedStatement {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("NamedStatement").field(&self.text).finish()
    }
}

fn cache(prepared: &Arc<Prepared>, budget: &Arc<Budget>) -> SqlResult<Arc<Evictable>> {
    let statement = &prepared.statement;
    // ROLLBACK and COMMIT free memory, so they must come back from an eviction without any.
    let needs_memory = statement.memory.is_none() && !statement.runs_after_failure();
    let memory = needs_memory.then(|| budget.reserve(statement.text.len() * TREE_BYTES_PER_BYTE));
    Ok(budget.cache(Box::new((prepared.clone(), memory.transpose()?))))
}
