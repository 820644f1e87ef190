//! The last pass, over the physical plan: pushes filters, top-N and partial aggregates down to
//! storage nodes.

mod partial;

use std::sync::Arc;

use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::function::Volatility;
use meridian_sql_ir::plan::{Limit, Plan, Pushdown, SortKey, TableScan, TopRows};
use meridian_sql_ir::pushdown::is_pushable;
use meridian_sql_types::Context;
use meridian_sql_types::stack::with_stack;

use crate::rewrite::conditions::is_repeatable;

/// For fewer entries, a program costs more than it saves.
const MIN_ENTRIES: f64 = 256.0;
/// A scan with a limit reads many entries only if its filter has at most this selectivity.
const MAX_LIMITED_SELECTIVITY: f64 = 0.1;

/// Pushes work down as the setting `meridian.pushdown` says.
pub(crate) fn push_down(plan: &mut Plan, context: &Context) {
    let is_forced = match context.settings.text("meridian.pushdown") {
        "off" => return,
        setting => setting == "always",
    };
    Pass { is_forced }.plan(plan);
}

#[derive(Clone, Copy)]
struct Pass {
    /// Whether it ignores the estimates.
    is_forced: bool,
}

impl Pass {
    /// The inputs come first, so an operator finds what storage nodes do for them.
    fn plan(self, plan: &mut Plan) {
        with_stack(|| self.inputs(plan));
        match plan {
            Plan::Scan(scan) if self.is_worthwhile(scan) => {
                scan.pushdown = Some(Box::new(split_filter(scan)))
            }
            Plan::Limit(input, limit) => push_top(input, limit),
            Plan::Aggregate(_) => partial::push(plan, self.is_forced),
            _ => {}
        }
    }

    fn inputs(self, plan: &mut Plan) {
        match plan {
            Plan::Values(rows) => rows.iter_mut().flatten().for_each(|expr| self.subplans(expr)),
            Plan::Scan(scan) => scan.bounds_mut().into_iter().for_each(|expr| self.subplans(expr)),
            Plan::Filter(input, condition) | Plan::OneTimeFilter(input, condition) => {
                self.subplans(condition);
                self.plan(input);
            }
            Plan::Project(input, exprs) => {
                exprs.iter_mut().for_each(|expr| self.subplans(expr));
                self.plan(input);
            }
            // With SKIP LOCKED, more rows are read than the limit says.
            Plan::Lock(input, _) if matches!(**input, Plan::Limit(..)) => self.inputs(input),
            Plan::ProjectSet(input, _)
            | Plan::FirstGroups(input, _)
            | Plan::Window(input, _)
            | Plan::Sort(input, _)
            | Plan::Distinct(input, _)
            | Plan::Limit(input, _)
            | Plan::Lock(input, _) => self.plan(input),
            Plan::HashLookup(lookup) => self.plan(&mut lookup.input),
            Plan::Join(join) => {
                join.condition.iter_mut().for_each(|expr| self.subplans(expr));
                self.plan(&mut join.left);
                self.plan(&mut join.right);
            }
            Plan::Aggregate(grouping) => self.plan(&mut grouping.input),
            Plan::Set { inputs, .. } => inputs.iter_mut().for_each(|input| self.plan(input)),
            Plan::With {
                query: first,
                body: second,
                ..
            }
            | Plan::Recursive {
                first, step: second, ..
            } => {
                self.plan(first);
                self.plan(second);
            }
            Plan::Modify(modify) => self.plan(&mut modify.input),
            Plan::Snapshot(input) => self.plan(input),
            Plan::System(_) | Plan::Input | Plan::Cte(..) | Plan::Function(_) | Plan::PartialAggregate(_) => {
            }
        }
    }

    fn subplans(self, expr: &mut Expr) {
        expr.transform(&mut |node| {
            if let Kind::SubPlan(subplan) = &mut node.kind
                && let Some(plan) = Arc::get_mut(&mut subplan.plan)
            {
                self.plan(plan);
            }
        });
    }

    fn is_worthwhile(self, scan: &TableScan) -> bool {
        let is_long = scan.entries >= MIN_ENTRIES
            && (scan.limit.is_empty() || scan.estimate.rows <= scan.entries * MAX_LIMITED_SELECTIVITY);
        (is_long || self.is_forced) && is_possible(scan)
    }
}

/// Whether the scan reads ranges forwards, and finds all that it needs in their entries.
fn is_possible(scan: &TableScan) -> bool {
    (scan.index == 0 || scan.is_index_only)
        && scan.union.is_empty()
        && !scan.reads_xmin()
        && !(scan.is_reverse || scan.moves_nulls || scan.reads_single_keys())
        && scan.bounds().all(is_repeatable)
}

fn split_filter(scan: &TableScan) -> Pushdown {
    let conjuncts = scan.filter.clone().map(Expr::conjuncts).unwrap_or_default();
    // A volatile condition must see the rows that it would see without pushdown.
    let is_volatile = conjuncts
        .iter()
        .any(|part| part.volatility() == Volatility::Volatile);
    let (mut pushed, mut residual) = (Vec::new(), Vec::new());
    for part in conjuncts {
        match !is_volatile && is_pushable(pushed.iter().chain([&part])) {
            true => pushed.push(part),
            false => residual.push(part),
        }
    }
    Pushdown {
        filter: Expr::all(pushed),
        residual: Expr::all(residual),
        top: None,
    }
}

/// The scan whose whole filter storage nodes evaluate, if the plan is no more than that and a
/// projection without effects. `exprs` are over the plan's row, and then over the scan's.
fn pushed_scan<'a>(plan: &'a mut Plan, exprs: &mut [&mut Expr]) -> Option<&'a mut TableScan> {
    match plan {
        Plan::Scan(scan) => {
            let is_pushed = scan.pushdown.as_ref()?.residual.is_none();
            is_pushed.then_some(scan)
        }
        Plan::Project(input, columns) => {
            if !columns.iter().all(is_repeatable) {
                return None;
            }
            if !exprs.iter_mut().all(|expr| expr.inline_projection(columns)) {
                return None;
            }
            // Below further projections, the expressions could grow exponentially.
            matches!(**input, Plan::Scan(_)).then(|| pushed_scan(input, exprs))?
        }
        _ => None,
    }
}

/// Top-N pushdown: storage nodes drop the rows that a sort would put beyond the limit.
fn push_top(input: &mut Plan, limit: &Limit) {
    let sorted = match input {
        Plan::Project(input, _) => input,
        input => input,
    };
    let (Plan::Sort(input, keys), Some(_), None) = (sorted, &limit.count, &limit.with_ties) else {
        return;
    };
    let mut keys: Vec<SortKey> = keys.clone();
    let mut exprs: Vec<_> = keys.iter_mut().map(|key| &mut key.expr).collect();
    let Some(pushdown) = pushed_scan(input, &mut exprs).and_then(|scan| scan.pushdown.as_mut()) else {
        return;
    };
    let counts: Vec<Expr> = limit.count.iter().chain(&limit.offset).cloned().collect();
    if is_pushable(
        keys.iter()
            .map(|key| &key.expr)
            .chain(&pushdown.filter)
            .chain(&counts),
    ) {
        pushdown.top = Some(TopRows { keys, counts });
    }
}
