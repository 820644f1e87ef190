//! Which locking queries can leave their locks to the fetches, and what they evaluate again then.
//!
//! A recheck is PostgreSQL's EvalPlanQual. It has one row for each input of the query's joins: the
//! newest version for a locked table, and otherwise the candidate's *partners*, which the query
//! returns as hidden columns. NULLs stand for a row that an outer join has not found. Only a query
//! that is read in parts is planned with partners, so they cost other statements nothing.
//!
//! A query with a LIMIT that must lock its rows first still defers the locks of those that move up.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use meridian_sql_executor::Noting;
use meridian_sql_ir::catalog::{Catalog, Routine, Table};
use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::function::{Implementation, Volatility};
use meridian_sql_ir::logical::{
    ColumnId, ColumnSet, JoinKind, Limit, LockWait, Plan, Query, QueryColumn, RowLock, free_columns,
    has_subquery, visit_deep,
};
use meridian_sql_transaction::Workspace;
use meridian_sql_types::stack::with_stack;
use meridian_sql_types::{Datum, Oid, Type};

/// A query whose locking clause can be deferred, if only for the rows beyond its LIMIT.
pub(in crate::engine) struct Deferrable {
    /// `None`: it [skips](can_skip_changes) the rows that have changed.
    pub(super) recheck: Option<Recheck>,
    /// The query, if it has partners or a LIMIT. Its rows end with the partners.
    query: Option<Query>,
    is_limited: bool,
    /// Only the rows beyond its LIMIT can be deferred.
    locks_first: bool,
    /// Whether its partners cannot fail, and are the same with a higher LIMIT.
    has_certain_partners: bool,
    /// Whether it matters how often its results are computed. Only rechecks then do that again.
    pub(super) has_effects: bool,
    routines: Vec<Arc<Routine>>,
}

/// What a query returns for one candidate.
pub(super) struct Recheck {
    /// Its parameters are the partners, the used columns of each locked table, and then its own.
    pub(super) query: Query,
    partners: Vec<QueryColumn>,
    /// In the order of the locking clause.
    pub(super) locked: Vec<LockedScan>,
    /// Whether it has a subquery that reads a relation, or a function that may.
    pub(super) reads_tables: bool,
}

/// The scan of a locked table.
pub(super) struct LockedScan {
    pub(super) table: Arc<Table>,
    pub(super) ids: Vec<ColumnId>,
    pub(super) key: Vec<Expr>,
    /// The columns that a recheck needs.
    pub(super) used: Vec<QueryColumn>,
}

impl Deferrable {
    pub(in crate::engine) fn of(query: &Query) -> Option<Self> {
        let mut clause = &query.plan;
        while let Plan::Project(input, _) | Plan::With(_, input) = clause {
            clause = input;
        }
        let Plan::Lock(input, locks) = clause else {
            return None;
        };
        let limit = match &**input {
            Plan::Limit(_, limit) => Some(limit),
            _ => None,
        };
        let is_limited = limit.is_some_and(|limit| limit.count.is_some());
        let has_effects = has_node(&query.plan, |node| waits(node) || node.is_volatile_node());
        let recheck = (is_limited || !has_effects).then(|| Recheck::of(query)).flatten();
        let partners: &[QueryColumn] = match &recheck {
            Some(recheck) => &recheck.partners,
            None if can_skip_changes(&query.plan) => &[],
            None => return None,
        };
        let has_effects = has_effects && recheck.is_some();
        let has_certain_partners = !is_limited || can_join_again(&query.plan, partners);
        let locks_first =
            has_effects || !has_certain_partners || limit.is_some_and(|limit| !can_defer(limit, locks));
        if locks_first && !is_limited {
            return None;
        }
        let mut routines = Vec::new();
        query.plan.visit_exprs(&mut |node| {
            if let Kind::Routine { callee, .. } = &node.kind {
                routines.push(callee.routine.clone());
            }
        });
        let query = (is_limited || !partners.is_empty()).then(|| Query {
            plan: query.plan.clone(),
            columns: [&query.columns[..], partners].concat(),
        });
        let deferrable = Self {
            recheck,
            query,
            is_limited,
            locks_first,
            has_certain_partners,
            has_effects,
            routines,
        };
        // A refill evaluates the conditions and sort keys again, also for the known rows.
        let acts = |node: &Expr| waits(node) || is_volatile_routine(node);
        let repeats_effects = has_effects && has_node(&deferrable.with_limit(0)?.plan, acts);
        (!repeats_effects).then_some(deferrable)
    }

    /// Whether a fetch can run parts of it again. No routine may write, and the rows of a bulk load
    /// are in no snapshot.
    pub(super) fn can_run_again(&self, catalog: &Catalog, workspace: &Workspace) -> bool {
        let may_write = |routine: &Arc<Routine>| catalog.observes_writes(routine);
        let misses_loads = self.reads_again() && workspace.has_loads();
        !misses_loads && !self.routines.iter().any(may_write)
    }

    pub(super) fn locks_first(&self) -> bool {
        self.locks_first
    }

    /// How many copies of the query it keeps, and the plan with partners.
    pub(in crate::engine) fn copies(&self) -> usize {
        usize::from(self.recheck.is_some())
            + usize::from(self.query.is_some())
            + usize::from(self.with_partners().is_some())
    }

    /// How many partners a recheck needs.
    pub(super) fn partners(&self) -> usize {
        self.recheck.as_ref().map_or(0, |recheck| recheck.partners.len())
    }

    /// What its first run notes.
    pub(super) fn noting(&self, is_deferred: bool) -> Noting {
        Noting {
            is_deferred,
            partners: self.with_partners().map_or(0, |_| self.partners()),
            keeps_results: self.is_limited,
        }
    }

    /// The query for its first run, if that has partners.
    pub(super) fn with_partners(&self) -> Option<&Query> {
        (self.query.as_ref()).filter(|_| self.has_certain_partners && self.partners() > 0)
    }

    pub(super) fn is_limited(&self) -> bool {
        self.is_limited
    }

    /// Whether a fetch may read tables in the snapshot of the query's beginning, other than to
    /// compare locked rows.
    pub(super) fn reads_again(&self) -> bool {
        self.is_limited() || self.recheck.as_ref().is_some_and(|recheck| recheck.reads_tables)
    }

    /// The query for [further candidates](meridian_sql_executor::Candidates::extended).
    pub(super) fn with_limit(&self, count: usize) -> Option<Query> {
        let mut query = self.query.clone()?;
        if self.has_effects {
            query.columns.drain(..query.columns.len() - self.partners());
        }
        let mut query = without_locks(query);
        if self.has_effects {
            let mut used = query.columns.iter().map(|column| column.id).collect();
            drop_unused(&mut query.plan, &mut used);
        }
        if let Plan::Limit(_, limit) = below_results(&mut query.plan) {
            limit.count = Some(row_count(count));
        }
        Some(query)
    }
}

impl Recheck {
    fn of(query: &Query) -> Option<Self> {
        let mut query = is_repeatable(&query.plan).then(|| query.clone())?;
        let clause = below_results(&mut query.plan);
        let Plan::Lock(input, locks) = clause.take() else {
            return None;
        };
        *clause = match *input {
            Plan::Limit(rows, limit) if limit.with_ties.is_none() => *rows,
            rows => rows,
        };
        let keys = locks.iter().flat_map(|lock| &lock.key).filter_map(Expr::as_var);
        let mut inputs = Inputs {
            keys: keys.collect(),
            scans: Vec::new(),
            unlocked: ColumnSet::new(),
            used: BTreeMap::from_iter(query.columns.iter().map(|column| (column.id, column.ty))),
        };
        inputs.cut(&mut query.plan, false)?;
        let used = |id: &ColumnId| Some(QueryColumn::new(*id, String::new(), *inputs.used.get(id)?));
        let partners: Vec<QueryColumn> = inputs.unlocked.iter().filter_map(used).collect();
        let scan_of = |lock: RowLock| {
            let first = lock.key.first()?.as_var()?;
            let (table, ids) = inputs.scans.iter().find(|(_, ids)| ids.contains(&first))?;
            Some(LockedScan {
                table: table.clone(),
                ids: ids.clone(),
                key: lock.key,
                used: ids.iter().filter_map(used).collect(),
            })
        };
        let locked: Vec<LockedScan> = locks.into_iter().map(scan_of).collect::<Option<_>>()?;
        let given = partners.iter().chain(locked.iter().flat_map(|scan| &scan.used));
        give_parameters(&mut query.plan, &Vec::from_iter(given));
        let mut reads_tables = has_node(
            &query.plan,
            |node| matches!(&node.kind, Kind::Routine { callee, .. } if callee.routine.volatility == Volatility::Stable),
        );
        query
            .plan
            .visit(&mut |operator| reads_tables |= matches!(operator, Plan::Scan(..) | Plan::System(..)));
        Some(Self {
            query,
            partners,
            locked,
            reads_tables,
        })
    }
}

/// The inputs of the joins below a locking clause.
struct Inputs {
    /// The primary keys of the locked tables.
    keys: ColumnSet,
    /// The scans of those tables.
    scans: Vec<(Arc<Table>, Vec<ColumnId>)>,
    /// The columns of the other inputs.
    unlocked: ColumnSet,
    /// The columns that the operators so far need.
    used: BTreeMap<ColumnId, Type>,
}

impl Inputs {
    fn note_used(&mut self, expr: &Expr) {
        visit_deep(expr, &mut |node| {
            self.used.extend(node.as_var().map(|id| (id, node.ty)))
        });
    }

    fn is_unused(&self, plan: &Plan) -> bool {
        let is_needed = |id: &ColumnId| self.used.contains_key(id) || self.keys.contains(id);
        !plan.columns().iter().any(is_needed)
    }

    /// Replaces each input by a [`Plan::Input`], and removes sorts and unused columns.
    /// `is_nullable`: an outer join may have no row of the plan. `None`: one row of each input does
    /// not determine the result.
    fn cut(&mut self, plan: &mut Plan, is_nullable: bool) -> Option<()> {
        let columns = plan.columns();
        let is_locked = !columns.is_disjoint(&self.keys);
        // The conditions of a LATERAL subquery may no longer hold either.
        let may_change = is_locked || !plan.free_columns().is_empty();
        // A computed partner could fail where a CASE does not need it, and so prevent deferral.
        let is_rechecked = may_change || !is_nullable && computes(plan);
        with_stack(|| match plan {
            Plan::Sort(input, _) if may_change => {
                *plan = input.take();
                self.cut(plan, is_nullable)
            }
            // It would compute values from the NULLs that stand for a missing row.
            Plan::Project(..) if may_change && is_nullable => None,
            Plan::Project(input, computed) if is_rechecked => {
                for (id, value) in computed.iter().rev() {
                    if self.used.contains_key(id) {
                        self.note_used(value);
                    }
                }
                computed.retain(|(id, _)| self.used.contains_key(id));
                self.cut(input, is_nullable)?;
                *plan = input.take().project(std::mem::take(computed));
                Some(())
            }
            Plan::Filter(input, condition) if is_rechecked => {
                self.note_used(condition);
                self.cut(input, is_nullable)
            }
            Plan::With(cte, body) if may_change => {
                cte.query
                    .plan
                    .visit_exprs(&mut |node| self.used.extend(node.as_var().map(|id| (id, node.ty))));
                self.cut(body, is_nullable)
            }
            Plan::Barrier(input) if may_change => self.cut(input, is_nullable),
            // An outer join has a row whatever its condition, and the optimizer may remove it.
            Plan::Join(join)
                if is_rechecked && join.kind == JoinKind::Left && self.is_unused(&join.right) =>
            {
                *plan = join.left.take();
                self.cut(plan, is_nullable)
            }
            Plan::Join(join)
                if is_rechecked && join.kind == JoinKind::Right && self.is_unused(&join.left) =>
            {
                *plan = join.right.take();
                self.cut(plan, is_nullable)
            }
            Plan::Join(join) if is_rechecked && join.kind != JoinKind::Full => {
                join.condition
                    .iter()
                    .for_each(|condition| self.note_used(condition));
                // The right input may use columns of the left one.
                self.cut(&mut join.right, is_nullable || join.kind == JoinKind::Left)?;
                self.cut(&mut join.left, is_nullable || join.kind == JoinKind::Right)
            }
            _ => {
                match std::mem::replace(plan, Plan::Input(columns.iter().copied().collect())) {
                    Plan::Scan(table, ids) if is_locked => self.scans.push((table, ids)),
                    _ if is_locked => return None,
                    _ => self.unlocked.extend(&columns),
                }
                Some(())
            }
        })
    }
}

/// Whether a plan has a computed column that the optimizer can move to where it is used.
fn computes(plan: &Plan) -> bool {
    with_stack(|| match plan {
        Plan::Project(input, columns) => {
            columns.iter().any(|(_, value)| value.as_var().is_none()) || computes(input)
        }
        Plan::Filter(input, _) => computes(input),
        Plan::Join(join) => computes(&join.left) || computes(&join.right),
        _ => false,
    })
}

/// Lets each [`Plan::Input`] take these columns from the first parameters.
fn give_parameters(plan: &mut Plan, given: &[&QueryColumn]) {
    plan.visit_exprs_mut(&mut |node| {
        if let Kind::Param(number) = &mut node.kind {
            *number += given.len();
        }
    });
    plan.transform(&mut |operator| {
        let Plan::Input(ids) = operator else { return };
        let own = given
            .iter()
            .enumerate()
            .filter(|(_, column)| ids.contains(&column.id));
        let (row, ids): (Vec<Expr>, Vec<ColumnId>) = own
            .map(|(number, column)| (Expr::new(Kind::Param(number), column.ty), column.id))
            .unzip();
        let first = Limit {
            offset: None,
            count: Some(row_count(1)),
            with_ties: None,
        };
        // The optimizer would copy the values of a single row into the conditions above, which
        // could then fail for a row that a policy hides.
        *operator = Plan::Limit(Box::new(Plan::Values(vec![row; 2], ids)), Box::new(first));
    });
}

fn row_count(count: usize) -> Expr {
    Expr::constant(Datum::Int8(i64::try_from(count).unwrap_or(i64::MAX)), Oid::INT8)
}

/// The operator that gives a query its rows, one for one.
fn below_results(plan: &mut Plan) -> &mut Plan {
    match plan {
        Plan::Project(input, _) | Plan::With(_, input) => with_stack(move || below_results(input)),
        other => other,
    }
}

/// The query with the keys of its locking clause as further columns, in the place of that clause.
fn without_locks(mut query: Query) -> Query {
    let clause = below_results(&mut query.plan);
    if let Plan::Lock(input, locks) = clause.take() {
        *clause = *input;
        let column = |value: &Expr| Some(QueryColumn::new(value.as_var()?, String::new(), value.ty));
        query
            .columns
            .extend(locks.iter().flat_map(|lock| &lock.key).filter_map(column));
    }
    query
}

/// Removes the computed columns above the joins that nothing uses. The optimizer would keep the
/// volatile ones.
fn drop_unused(plan: &mut Plan, used: &mut ColumnSet) {
    if !matches!(plan, Plan::Project(..)) {
        plan.exprs(&mut |expr| used.extend(free_columns(expr)));
    }
    with_stack(|| match plan {
        Plan::Project(input, computed) => {
            for (id, value) in computed.iter().rev() {
                if used.contains(id) {
                    used.extend(free_columns(value));
                }
            }
            computed.retain(|(id, _)| used.contains(id));
            drop_unused(input, used);
            *plan = input.take().project(std::mem::take(computed));
        }
        Plan::Limit(input, _)
        | Plan::Sort(input, _)
        | Plan::Filter(input, _)
        | Plan::Barrier(input)
        | Plan::With(_, input) => drop_unused(input, used),
        _ => {}
    });
}

/// Whether the rows of a limit can be found without their locks. Under SKIP LOCKED, an OFFSET
/// counts only free rows. The count must be known before the query runs, and a subquery may need
/// its WITH queries.
fn can_defer(limit: &Limit, locks: &[RowLock]) -> bool {
    !limit.count.as_ref().is_some_and(has_subquery)
        && (limit.offset.is_none() || locks.iter().all(|lock| lock.wait != LockWait::Skip))
}

/// Whether the joins of a query, if it has any, give the same rows and partners with a higher
/// LIMIT. A refill recognizes a candidate by these. It cannot fall back to locking first either, so
/// no partner may be computed, which could fail.
fn can_join_again(plan: &Plan, partners: &[QueryColumn]) -> bool {
    let is_given = |value: &Expr| matches!(value.kind, Kind::Var(_) | Kind::Const(_) | Kind::Param(_));
    let mut carried: ColumnSet = partners.iter().map(|column| column.id).collect();
    let (mut has_join, mut limits, mut is_certain) = (false, 0, true);
    plan.visit(&mut |operator| match operator {
        Plan::Scan(..) | Plan::Cte(..) | Plan::Filter(..) | Plan::Sort(..) => {}
        Plan::Barrier(_) | Plan::Lock(..) => {}
        Plan::Join(_) => has_join = true,
        Plan::Limit(..) => limits += 1,
        Plan::With(cte, _) => carried.extend(&cte.query.columns),
        Plan::Project(_, columns) => {
            for (id, value) in columns.iter().rev() {
                if carried.contains(id) {
                    is_certain &= is_given(value);
                    carried.extend(value.as_var());
                }
            }
        }
        Plan::Values(rows, _) => is_certain &= rows.iter().flatten().all(is_given),
        Plan::Functions(calls, _) | Plan::ProjectSet(_, calls) => {
            is_certain &= calls
                .iter()
                .all(|rows| rows.call.own_volatility() == Volatility::Immutable);
        }
        // Their results may depend on the order of their input, or are in no snapshot.
        Plan::Aggregate(_)
        | Plan::Window(..)
        | Plan::Distinct(..)
        | Plan::Set(_)
        | Plan::Recursive(_)
        | Plan::System(..)
        | Plan::Input(_)
        | Plan::Modify(_) => is_certain = false,
    });
    !has_join || is_certain && limits == 1
}

/// Whether a later statement can run the operators of a query again. A transition table may be gone
/// by then.
fn is_repeatable(plan: &Plan) -> bool {
    let (mut clauses, mut is_pure, mut defined) = (0, true, BTreeSet::new());
    plan.visit(&mut |operator| match operator {
        Plan::Lock(..) => clauses += 1,
        Plan::Modify(_) => is_pure = false,
        Plan::With(cte, _) => _ = defined.insert(cte.id),
        Plan::Recursive(recursive) => _ = defined.insert(recursive.working_table),
        Plan::Cte(id, _) => is_pure &= defined.contains(id),
        _ => {}
    });
    is_pure && clauses == 1
}

fn has_node(plan: &Plan, test: impl Fn(&Expr) -> bool) -> bool {
    let mut is_found = false;
    plan.visit_exprs(&mut |node| is_found |= test(node));
    is_found
}

/// Whether a node calls a function that uses the session or the store, such as `nextval`.
fn waits(node: &Expr) -> bool {
    matches!(&node.kind, Kind::Call { function, .. } if matches!(function.implementation, Implementation::Waiting(_)))
}

fn is_volatile_routine(node: &Expr) -> bool {
    matches!(node.kind, Kind::Routine { .. }) && node.is_volatile_node()
}

/// Whether a query takes from a queue with SKIP LOCKED. It needs no recheck, because it may leave a
/// changed row to the next query, like a busy one.
fn can_skip_changes(mut plan: &Plan) -> bool {
    let mut may_write = false;
    plan.visit(&mut |operator| may_write |= matches!(operator, Plan::Modify(_)));
    may_write |= has_node(plan, is_volatile_routine);
    loop {
        plan = match plan {
            Plan::Project(input, columns) if !columns.iter().any(|(_, expr)| is_volatile(expr)) => input,
            Plan::With(_, input) => input,
            Plan::Lock(input, locks) if !may_write && !matches!(**input, Plan::Limit(..)) => {
                return locks.iter().all(|lock| lock.wait == LockWait::Skip);
            }
            _ => return false,
        };
    }
}

fn is_volatile(expr: &Expr) -> bool {
    expr.any(&mut |node| node.is_volatile_node())
}
