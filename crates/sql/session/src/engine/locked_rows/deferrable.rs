//! Which locking queries can leave their locks to the fetches, and what they evaluate again then.
//!
//! A recheck is PostgreSQL's EvalPlanQual. It has one row for each input of the query's joins: the
//! newest version for a locked table, and otherwise the candidate's *partners*, which the query
//! returns as hidden columns. NULLs stand for a row that an outer join has not found. Only a query
//! that is read in parts is planned with partners, so they cost other statements nothing.
//!
//! A query with a LIMIT that must lock its rows first still defers the locks of those beyond it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use meridian_sql_ir::catalog::observers::names;
use meridian_sql_ir::catalog::{Catalog, Routine, Table};
use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::function::{Implementation, Volatility};
use meridian_sql_ir::logical::{
    ColumnId, ColumnSet, JoinKind, Limit, LockWait, Plan, Query, QueryColumn, RowLock, has_subquery,
    visit_deep,
};
use meridian_sql_types::stack::with_stack;
use meridian_sql_types::{Datum, Oid, Type};

/// A query whose locking clause can be deferred, if only for the rows beyond its LIMIT.
pub(in crate::engine) struct Deferrable {
    /// `None`: it [skips](can_skip_changes) the rows that have changed.
    pub(super) recheck: Option<Recheck>,
    /// The query, if it has partners. Its rows end with them.
    query: Option<Query>,
    /// Only the rows beyond its LIMIT can be deferred.
    locks_first: bool,
    /// Whether its partners cannot fail.
    pub(super) has_certain_partners: bool,
    /// Whether it matters how many of its rows are computed, and how often.
    pub(super) has_effects: bool,
    /// Whether it calls a built-in function that [must not run twice](counts_calls).
    has_counted_calls: bool,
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
        let has_certain_partners = !is_limited || are_given(&query.plan, partners);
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
        let has_counted_calls = has_node(&query.plan, |node| {
            node.is_volatile_node()
                && matches!(&node.kind, Kind::Call { function, .. } if counts_calls(function.name))
        });
        let query = (!partners.is_empty()).then(|| Query {
            plan: query.plan.clone(),
            columns: [&query.columns[..], partners].concat(),
        });
        Some(Self {
            recheck,
            query,
            locks_first,
            has_certain_partners,
            has_effects,
            has_counted_calls,
            routines,
        })
    }

    /// Whether a routine of it may write.
    pub(super) fn may_write(&self, catalog: &Catalog) -> bool {
        self.routines
            .iter()
            .any(|routine| catalog.observes_writes(routine))
    }

    /// Whether a second run would at most leave gaps in sequences and repeat notices. As for
    /// [`Catalog::observes_writes`], the words of its routines decide.
    pub(super) fn may_run_twice(&self, catalog: &Catalog) -> bool {
        let (mut waiting, mut seen) = (Vec::from_iter(&self.routines), BTreeSet::new());
        while let Some(routine) = waiting.pop() {
            if !seen.insert(routine.oid) {
                continue;
            }
            let texts = routine.definitions().chain([&routine.body]);
            for name in texts.map(String::as_str).flat_map(names) {
                if counts_calls(&name) {
                    return false;
                }
                waiting.extend(catalog.routines_named(&name));
            }
        }
        !self.has_counted_calls && !self.may_write(catalog)
    }

    pub(super) fn locks_first(&self) -> bool {
        self.locks_first
    }

    /// How many copies of the query it keeps, and the plan with partners.
    pub(in crate::engine) fn copies(&self) -> usize {
        usize::from(self.recheck.is_some()) + 2 * usize::from(self.query.is_some())
    }

    /// How many partners a recheck needs.
    pub(super) fn partners(&self) -> usize {
        self.recheck.as_ref().map_or(0, |recheck| recheck.partners.len())
    }

    /// The query with its partners, if it has any.
    pub(super) fn with_partners(&self) -> Option<&Query> {
        self.query.as_ref()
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
            Plan::Limit(rows, _) => *rows,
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
pub(in crate::engine) fn below_results(plan: &mut Plan) -> &mut Plan {
    match plan {
        Plan::Project(input, _) | Plan::With(_, input) => with_stack(move || below_results(input)),
        other => other,
    }
}

/// Whether the rows of a limit can be found without their locks. Under SKIP LOCKED, an OFFSET
/// counts only free rows. The count must be known before the query runs, and a subquery may need
/// its WITH queries. A recheck may change which rows are ties.
fn can_defer(limit: &Limit, locks: &[RowLock]) -> bool {
    !limit.count.as_ref().is_some_and(has_subquery)
        && limit.with_ties.is_none()
        && (limit.offset.is_none() || locks.iter().all(|lock| lock.wait != LockWait::Skip))
}

/// Whether no partner is computed, and so could fail. A row beyond a LIMIT comes too late for
/// falling back to the plan without partners.
fn are_given(plan: &Plan, partners: &[QueryColumn]) -> bool {
    let is_given = |value: &Expr| matches!(value.kind, Kind::Var(_) | Kind::Const(_) | Kind::Param(_));
    let mut carried: ColumnSet = partners.iter().map(|column| column.id).collect();
    let mut is_certain = true;
    plan.visit(&mut |operator| match operator {
        Plan::With(cte, _) => carried.extend(&cte.query.columns),
        Plan::Project(_, columns) => {
            for (id, value) in columns.iter().rev() {
                if carried.contains(id) {
                    is_certain &= is_given(value);
                    carried.extend(value.as_var());
                }
            }
        }
        Plan::Values(rows, ids) if ids.iter().any(|id| carried.contains(id)) => {
            is_certain &= rows.iter().flatten().all(is_given);
        }
        Plan::Set(_) | Plan::Recursive(_) => is_certain &= partners.is_empty(),
        _ => {}
    });
    is_certain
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

/// Whether a word may name a built-in function or a command of which a second call leaves a trace,
/// such as `pg_advisory_lock`, `setval`, `set_config` or `lowrite`.
fn counts_calls(name: &str) -> bool {
    let families = ["pg_", "set", "lo_", "loread", "lowrite"];
    let harmless = ["_xact_lock", "pg_catalog", "pg_notify", "pg_sleep"];
    families.iter().any(|start| name.starts_with(start)) && !harmless.iter().any(|part| name.contains(part))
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
