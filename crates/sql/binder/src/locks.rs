//! Which rows FOR UPDATE and the other locking clauses lock.
//!
//! A locking clause reaches through the views and subqueries in FROM to their tables. These hand
//! their locks up, so that only the rows are locked that the whole query returns.

mod tables;

pub use self::tables::TableLocks;

use meridian_sql_ir::LockMode;
use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::logical::{ColumnSet, LockWait, Plan, RowLock, free_columns};
use meridian_sql_parser::ast::{self, Location, LockStrength};
use meridian_sql_types::error::state;
use meridian_sql_types::{SqlError, SqlResult};

use crate::Binder;

/// The locking clause that applies to an item of FROM.
#[derive(Clone, Copy)]
pub(crate) struct Inherited {
    /// The clause as errors show it.
    keywords: &'static str,
    /// Within a view, a query that has no rows to lock is no error.
    is_in_view: bool,
    pub(crate) mode: LockMode,
    pub(crate) wait: LockWait,
}

impl Inherited {
    /// Several clauses for one table act as the strongest.
    fn and(self, other: Option<Self>) -> Self {
        other.map_or(self, |other| Self {
            mode: self.mode.max(other.mode),
            wait: self.wait.max(other.wait),
            ..self
        })
    }

    pub(crate) fn into_view(self) -> Self {
        Self {
            is_in_view: true,
            ..self
        }
    }
}

/// The locking clauses of a query.
#[derive(Default)]
pub(crate) struct Locking {
    /// The first of its own clauses.
    own: Option<Inherited>,
    /// A clause without OF, or that of the query in whose FROM it stands.
    all: Option<Inherited>,
    /// The names after OF.
    named: Vec<(String, Location, Inherited)>,
}

impl Locking {
    /// The clause that locks the item of FROM with this name.
    pub(crate) fn of(&self, item: &str) -> Option<Inherited> {
        let named = self.named.iter().filter(|(name, _, _)| name == item);
        named.fold(self.all, |others, (_, _, clause)| Some(clause.and(others)))
    }

    /// Refuses any clause, because the query merges rows.
    pub(crate) fn refuse_with(&self, obstacle: &str, locks: &[RowLock]) -> SqlResult<()> {
        let clause = self
            .own
            .or(self.all)
            .filter(|clause| !clause.is_in_view || !locks.is_empty());
        refuse(clause, &format!("is not allowed with {obstacle}"))
    }

    pub(crate) fn refuse_values(&self) -> SqlResult<()> {
        refuse(
            self.own.filter(|clause| !clause.is_in_view),
            "cannot be applied to VALUES",
        )
    }
}

fn refuse(clause: Option<Inherited>, why: &str) -> SqlResult<()> {
    clause.map_or(Ok(()), |clause| {
        Err(SqlError::no_feature(format!("{} {why}", clause.keywords)))
    })
}

/// The rows that a part of FROM locks.
#[derive(Default)]
pub(crate) struct Locks {
    pub(crate) rows: Vec<RowLock>,
    /// The columns of each nullable side of an outer join that has some of them.
    nullable: Vec<ColumnSet>,
}

impl Locks {
    pub(crate) fn new(rows: Vec<RowLock>) -> Self {
        Self {
            rows,
            nullable: Vec::new(),
        }
    }

    pub(crate) fn append(&mut self, mut other: Self) {
        self.rows.append(&mut other.rows);
        self.nullable.append(&mut other.nullable);
    }

    /// Notes that their plan is the nullable side of an outer join.
    pub(crate) fn set_nullable(&mut self, plan: &Plan) {
        if !self.rows.is_empty() {
            self.nullable.push(plan.columns());
        }
    }

    /// A condition on a nullable side may turn the join into an inner one, which can be locked.
    pub(crate) fn apply_condition(&mut self, condition: Option<&Expr>) {
        let Some(condition) = condition.filter(|_| !self.nullable.is_empty()) else {
            return;
        };
        for conjunct in condition.clone().conjuncts() {
            if !matches!(conjunct.kind, Kind::IsNull(_)) {
                let used = free_columns(&conjunct);
                self.nullable.retain(|side| side.is_disjoint(&used));
            }
        }
    }
}

impl Binder<'_> {
    pub(crate) fn locking(
        &self,
        clauses: &[ast::Locking],
        inherited: Option<Inherited>,
    ) -> SqlResult<Locking> {
        let mut locking = Locking {
            all: inherited,
            ..Locking::default()
        };
        for ast::Locking { strength, of, wait } in clauses {
            let (keywords, mode) = match strength {
                LockStrength::KeyShare => ("FOR KEY SHARE", LockMode::ForKeyShare),
                LockStrength::Share => ("FOR SHARE", LockMode::ForShare),
                LockStrength::NoKeyUpdate => ("FOR NO KEY UPDATE", LockMode::ForNoKeyUpdate),
                LockStrength::Update => ("FOR UPDATE", LockMode::ForUpdate),
            };
            let clause = Inherited {
                keywords,
                is_in_view: self.is_lenient(),
                mode,
                wait: *wait,
            };
            locking.own.get_or_insert(clause);
            if of.is_empty() {
                locking.all = Some(clause.and(locking.all));
            }
            for ast::QualifiedName {
                database,
                schema,
                name,
                location,
            } in of
            {
                if (database.is_some() || schema.is_some()) && !self.is_lenient() {
                    let what = format!("{keywords} must specify unqualified relation names");
                    return Err(self.error_at(state::SYNTAX_ERROR, what, *location));
                }
                locking.named.push((name.clone(), *location, clause));
            }
        }
        Ok(locking)
    }

    /// Refuses OF for an item of FROM that has no rows to lock.
    pub(crate) fn refuse_lock_of(&self, item: &str, kind: &str) -> SqlResult<()> {
        match self
            .level
            .locking
            .named
            .iter()
            .find(|(name, _, _)| name == item && !self.is_lenient())
        {
            Some((_, location, clause)) => refuse(Some(*clause), &format!("cannot be applied to {kind}"))
                .map_err(|error| self.at(error, *location)),
            None => Ok(()),
        }
    }

    /// The locks of a SELECT, if its clauses fit its FROM.
    pub(crate) fn checked_locks(&self, locks: Locks) -> SqlResult<Vec<RowLock>> {
        if self.is_lenient() {
            return Ok(locks.rows);
        }
        for (name, location, clause) in &self.level.locking.named {
            if !self.level.ranges.iter().any(|range| range.name == *name) {
                let what = format!(
                    "relation \"{name}\" in {} clause not found in FROM clause",
                    clause.keywords
                );
                return Err(self.error_at(state::UNDEFINED_TABLE, what, *location));
            }
        }
        let clause = self.level.locking.own.filter(|_| !locks.nullable.is_empty());
        refuse(clause, "cannot be applied to the nullable side of an outer join")?;
        Ok(locks.rows)
    }
}
