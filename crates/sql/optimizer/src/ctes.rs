//! Inlines common table expressions (CTEs), so that predicates reach their tables, and drops unused
//! ones.

use std::collections::BTreeMap;

use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::logical::{ColumnId, Cte, CteId, Plan, Relation};
use meridian_sql_types::error::state;
use meridian_sql_types::{Oid, SqlError, SqlResult};

use crate::properties::{calls_volatile, contains, has_effects};

/// The binder counts columns up from 0, and cannot get here.
const FIRST_NEW_COLUMN: u32 = 1 << 31;
/// How many operators and expression nodes NOT MATERIALIZED may copy in a statement. A chain of
/// such queries grows exponentially.
const MAX_COPIED_NODES: usize = 10_000;

/// Further WITH queries stay as they are. Each costs a pass over the statement, and inlining it
/// makes the plan deeper.
const MAX_EXAMINED: usize = 100;
/// How many levels inlining may add to a plan, which is dropped by recursion.
const MAX_ADDED_HEIGHT: usize = 1_000;
/// How many WITH queries may move to the top of a plan, where each is a level.
const MAX_HOISTED: usize = 2_000;

pub(crate) fn inline(plan: &mut Plan) -> SqlResult<()> {
    let mut inliner = Inliner {
        next_column: FIRST_NEW_COLUMN,
        copied: BTreeMap::new(),
        examined: 0,
        added_height: 0,
        budget: MAX_COPIED_NODES,
    };
    let mut hoisted = Vec::new();
    plan.transform(&mut |plan| {
        if let Plan::With(cte, body) = plan
            && inliner.eliminate(cte, body)
        {
            *plan = body.take();
        }
        if matches!(plan, Plan::With(cte, _) if must_run_once(&cte.query.plan))
            && let Plan::With(cte, body) = plan.take()
        {
            hoisted.push(cte);
            *plan = *body;
        }
    });
    if hoisted.len() > MAX_HOISTED {
        let what =
            format!("a statement can have at most {MAX_HOISTED} WITH queries that call volatile functions");
        return Err(SqlError::new(state::STATEMENT_TOO_COMPLEX, what).hint("Split the statement."));
    }
    *plan = hoisted
        .into_iter()
        .fold(plan.take(), |body, cte| Plan::With(cte, Box::new(body)));
    Ok(())
}

/// Whether a WITH query is volatile and self-contained. It moves to the top of the statement, so
/// that a subquery around it does not repeat its calls.
fn must_run_once(query: &Plan) -> bool {
    calls_volatile(query)
        && query.free_columns().is_empty()
        && !contains(query, &|plan| matches!(plan, Plan::Cte(..) | Plan::Modify(_)))
}

struct Inliner {
    next_column: u32,
    /// The new id of a column, by the first column of its reader. An expression that the binder has
    /// duplicated has the same ids twice, and they must keep meaning the same.
    copied: BTreeMap<(Option<ColumnId>, ColumnId), ColumnId>,
    examined: usize,
    added_height: usize,
    /// How many more nodes may be copied.
    budget: usize,
}

impl Inliner {
    /// Returns whether `body` no longer needs the WITH query.
    fn eliminate(&mut self, cte: &mut Cte, body: &mut Plan) -> bool {
        self.examined += 1;
        if self.examined > MAX_EXAMINED {
            return false;
        }
        let mut readers = 0;
        body.visit(&mut |plan| readers += usize::from(matches!(plan, Plan::Cte(id, _) if *id == cte.id)));
        if readers == 0 {
            return !contains(&cte.query.plan, &|plan| matches!(plan, Plan::Modify(_)));
        }
        if cte.materialized == Some(true) || has_effects(&cte.query.plan) {
            return false;
        }
        self.added_height += height(&cte.query.plan);
        if self.added_height > MAX_ADDED_HEIGHT {
            return false;
        }
        if readers == 1 && move_to_reader(body, cte.id, &mut cte.query) {
            return true;
        }
        cte.materialized == Some(false) && self.copy_to_readers(cte, body, readers)
    }

    fn copy_to_readers(&mut self, cte: &Cte, body: &mut Plan, readers: usize) -> bool {
        let query = &cte.query.plan;
        let mut nodes = 0;
        query.visit(&mut |_| nodes += readers);
        query.visit_exprs(&mut |_| nodes += readers);
        // Copies of these would share an id.
        if nodes > self.budget || contains(query, &|plan| matches!(plan, Plan::With(..) | Plan::Recursive(_)))
        {
            return false;
        }
        self.budget -= nodes;
        body.transform(&mut |plan| {
            if let Plan::Cte(id, columns) = plan
                && *id == cte.id
            {
                *plan = renamed(&mut self.copy(&cte.query, columns.first().copied()), columns);
            }
        });
        true
    }

    /// The same rows with new columns.
    fn copy(&mut self, query: &Relation, reader: Option<ColumnId>) -> Relation {
        query.plan.visit(&mut |plan| {
            plan.defined(&mut |id| {
                self.copied
                    .entry((reader, *id))
                    .or_insert(ColumnId(self.next_column));
                self.next_column += 1;
            });
        });
        let mut rename = |id: &mut ColumnId| *id = *self.copied.get(&(reader, *id)).unwrap_or(id);
        let mut copy = query.clone();
        copy.plan.rename_columns(&mut rename);
        copy.columns.iter_mut().for_each(rename);
        copy
    }
}

/// Replaces the only reader by the query, unless it would run repeatedly there.
fn move_to_reader(plan: &mut Plan, id: CteId, query: &mut Relation) -> bool {
    if let Plan::Cte(found, columns) = plan
        && *found == id
    {
        *plan = renamed(query, columns);
        return true;
    }
    let mut running_once = match plan {
        Plan::Recursive(_) => 1,
        Plan::Join(join) if !join.right.free_columns().is_empty() => 1,
        _ => usize::MAX,
    };
    let mut is_moved = false;
    plan.for_each_input_mut(&mut |input| {
        is_moved = is_moved || (running_once > 0 && move_to_reader(input, id, query));
        running_once = running_once.saturating_sub(1);
    });
    plan.subqueries_mut(&mut |subquery| {
        let plan = &mut subquery.query.plan;
        is_moved = is_moved || (plan.free_columns().is_empty() && move_to_reader(plan, id, query));
    });
    is_moved
}

/// Takes the plan, and gives its columns these ids. They only rename, so they need no type.
fn renamed(query: &mut Relation, columns: &[ColumnId]) -> Plan {
    let values = query.columns.iter().map(|id| Expr::var(*id, Oid::UNKNOWN));
    query
        .plan
        .take()
        .project(columns.iter().copied().zip(values).collect())
}

/// The levels of a plan, with those of its subqueries.
fn height(plan: &Plan) -> usize {
    let mut below = 0;
    plan.for_each_input(&mut |input| below = below.max(height(input)));
    plan.exprs(&mut |expr| {
        expr.walk(&mut |node| {
            if let Kind::Subquery(subquery) = &node.kind {
                below = below.max(height(&subquery.query.plan));
            }
        });
    });
    below + 1
}
