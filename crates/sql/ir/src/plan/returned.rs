//! Finds the columns that go from a scan to the client without any operator looking at them.

use meridian_sql_types::encoding::row::undecoded;

use super::{Join, Plan, QueryColumn, SetOperation};
use crate::expr::{Expr, Kind};

impl Plan {
    /// For a plan whose rows are only sent: lets scans leave long values [`undecoded`].
    pub fn return_undecoded(&mut self, columns: &[QueryColumn]) {
        let columns = columns.iter().enumerate();
        let possible = columns.filter(|(_, column)| undecoded::is_possible(column.ty.oid));
        let passed: Vec<usize> = possible.map(|(position, _)| position).collect();
        if passed.is_empty() {
            return;
        }
        let mut waiting = vec![(self, passed)];
        while let Some((plan, passed)) = waiting.pop() {
            if !passed.is_empty() {
                pass_down(plan, passed, &mut waiting);
            }
        }
    }
}

/// Operators, each with those of its columns that the operators above only pass on.
type Waiting<'a> = Vec<(&'a mut Plan, Vec<usize>)>;

fn pass_down<'a>(plan: &'a mut Plan, passed: Vec<usize>, waiting: &mut Waiting<'a>) {
    let (input, passed) = match plan {
        Plan::Scan(scan) => {
            let mut passed = unused(passed, &scan.filter);
            passed.retain(|at| {
                let column = scan.table.columns.get(*at);
                column.is_some_and(|column| undecoded::is_possible(column.ty.oid))
            });
            scan.undecoded = passed;
            return;
        }
        Plan::Project(input, exprs) => {
            let (mut picked, mut others) = (Vec::new(), Vec::new());
            for (at, expr) in exprs.iter().enumerate() {
                match expr.kind {
                    Kind::Column(column) if passed.contains(&at) => picked.push(column),
                    _ => others.push(expr),
                }
            }
            (input, unused(picked, others))
        }
        Plan::Filter(input, condition) => (input, unused(passed, [&*condition])),
        Plan::Sort(input, keys) => (input, unused(passed, keys.iter().map(|key| &key.expr))),
        Plan::Limit(input, limit) | Plan::FirstGroups(input, limit) => {
            let keys = limit.with_ties.iter().flatten();
            (input, unused(passed, keys.map(|key| &key.expr)))
        }
        Plan::Distinct(input, keys) => (input, unused(passed, keys.iter())),
        Plan::Lock(input, locks) => (input, unused(passed, locks.iter().flat_map(|lock| &lock.key))),
        Plan::OneTimeFilter(input, _) | Plan::With { body: input, .. } => (input, passed),
        Plan::Join(join) => return pass_down_join(join, passed, waiting),
        Plan::Set {
            operation: SetOperation::Union,
            all: true,
            inputs,
            ..
        } => return waiting.extend(inputs.iter_mut().map(|input| (input, passed.clone()))),
        _ => return,
    };
    waiting.push((&mut **input, passed));
}

fn pass_down_join<'a>(join: &'a mut Join, passed: Vec<usize>, waiting: &mut Waiting<'a>) {
    if join.is_lateral {
        return;
    }
    let width = join.left_width;
    let first = if join.kind.returns_left() { 0 } else { width };
    let mut left = unused(passed.into_iter().map(|at| first + at).collect(), &join.condition);
    let right = left.iter().filter_map(|at| at.checked_sub(width)).collect();
    let right = unused(right, join.keys.iter().map(|(_, key)| key));
    left.retain(|at| *at < width);
    let left = unused(left, join.keys.iter().map(|(key, _)| key));
    if let Some(lookup) = &mut join.lookup {
        waiting.push((&mut lookup.plan, right.clone()));
    }
    waiting.extend([(&mut join.left, left), (&mut join.right, right)]);
}

/// Those of the columns that no expression uses.
fn unused<'a>(mut columns: Vec<usize>, exprs: impl IntoIterator<Item = &'a Expr>) -> Vec<usize> {
    for expr in exprs {
        expr.walk(&mut |node| match node.kind {
            Kind::Column(used) => columns.retain(|column| *column != used),
            // It gets the whole row.
            Kind::SubPlan(_) => columns.clear(),
            _ => {}
        });
    }
    columns
}
