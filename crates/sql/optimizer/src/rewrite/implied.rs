//! Predicate inference: adds implied predicates, so that more tables can be filtered before their
//! joins.
//!
//! `a = b AND a < 5` gives `b < 5`, and `(a = 1 AND x = 2) OR (a = 3 AND x = 4)` gives
//! `a IN (1, 3)` and `x IN (2, 4)`. Predicate pushdown then moves them to their tables.

mod classes;

use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::logical::{ColumnSet, Join, JoinKind, Plan, free_columns};
use meridian_sql_types::stack::with_stack;

use self::classes::Classes;
use super::conditions::{can_fail, take_conjuncts};
use super::unique::is_plain_grouping;
use super::{Rewriter, normalize};

/// Returns whether it has added any. A second look at the disjunctions would find nothing new.
pub(super) fn add(plan: &mut Plan, rewriter: &Rewriter<'_>, splits_disjunctions: bool) -> bool {
    let mut inference = Inference {
        rewriter,
        splits_disjunctions,
        outer: ColumnSet::new(),
        has_added: false,
    };
    inference.plan(plan);
    inference.has_added
}

struct Inference<'a> {
    rewriter: &'a Rewriter<'a>,
    splits_disjunctions: bool,
    /// The columns of enclosing queries, which are like parameters.
    outer: ColumnSet,
    has_added: bool,
}

impl Inference<'_> {
    /// Returns what holds for all rows of the plan.
    fn plan(&mut self, plan: &mut Plan) -> Classes {
        plan.subqueries_mut(&mut |subquery| {
            let enclosing = std::mem::replace(&mut self.outer, subquery.query.plan.free_columns());
            self.plan(&mut subquery.query.plan);
            self.outer = enclosing;
        });
        let mut inputs = Vec::new();
        plan.for_each_input_mut(&mut |input| inputs.push(self.plan(input)));
        if let Plan::Set(set) = plan {
            return Classes::of_set(set, &inputs);
        }
        let mut last = inputs.pop().unwrap_or_default();
        match plan {
            Plan::Filter(input, condition) => {
                let found = self.infer(condition, &[input], &mut last);
                if !found.is_empty() {
                    self.has_added = true;
                    *condition = Expr::new(
                        Kind::And([condition.take().conjuncts(), found].concat()),
                        condition.ty,
                    );
                }
                last
            }
            Plan::Join(join) => self.join(join, inputs.pop().unwrap_or_default(), last),
            Plan::Aggregate(aggregate) if is_plain_grouping(aggregate) => last.of_keys(&aggregate.keys),
            Plan::Aggregate(_) | Plan::Recursive(_) | Plan::Modify(_) => Classes::default(),
            _ => last,
        }
    }

    fn join(&mut self, join: &mut Join, mut known: Classes, right: Classes) -> Classes {
        let unmatched = match join.kind {
            JoinKind::Inner | JoinKind::Semi => None,
            JoinKind::Left | JoinKind::Anti => Some(known.clone()),
            _ => return Classes::default(),
        };
        known.append(right);
        let mut found = match &join.condition {
            Some(condition) => self.infer(condition, &[&join.left, &join.right], &mut known),
            None => Vec::new(),
        };
        if unmatched.is_some() && !found.is_empty() {
            let left = join.left.columns();
            found.retain(|condition| free_columns(condition).is_disjoint(&left));
        }
        if !found.is_empty() {
            self.has_added = true;
            join.condition = Expr::all([take_conjuncts(&mut join.condition), found].concat());
        }
        if join.kind == JoinKind::Semi {
            known.forget(&join.right.columns());
        }
        unmatched.unwrap_or(known)
    }

    /// Adds a condition over these inputs to what is known, and returns the new consequences.
    fn infer(&self, condition: &Expr, inputs: &[&Plan], known: &mut Classes) -> Vec<Expr> {
        let mut found = Vec::new();
        let is_disjunction = |part: &&Expr| self.splits_disjunctions && matches!(part.kind, Kind::Or(_));
        for disjunction in condition.tests().iter().filter(is_disjunction) {
            let used = &free_columns(disjunction) - &self.outer;
            for input in inputs {
                self.split(disjunction, &used, input, &mut found);
            }
        }
        let mut spread = Vec::new();
        for part in condition.tests().iter().chain(&found) {
            known.learn(part, &self.outer, &mut spread);
        }
        found.extend(
            spread
                .iter()
                .filter_map(|(column, restriction)| restriction.on(column, self.rewriter)),
        );
        found
    }

    /// Finds what a disjunction over several tables demands of each of those in a plan.
    fn split(&self, disjunction: &Expr, used: &ColumnSet, plan: &Plan, found: &mut Vec<Expr>) {
        if let Plan::Join(_) = plan {
            return plan.for_each_input(&mut |input| self.split(disjunction, used, input, found));
        }
        let columns = plan.columns();
        if !used.is_disjoint(&columns)
            && !used.is_subset(&columns)
            && let Some(mut condition) = demanded(disjunction, &columns)
        {
            normalize(&mut condition, self.rewriter.env, self.rewriter.metadata);
            found.extend(condition.conjuncts());
        }
    }
}

/// A condition on only these columns that holds whenever the given one does.
fn demanded(condition: &Expr, columns: &ColumnSet) -> Option<Expr> {
    with_stack(|| match &condition.kind {
        Kind::And(parts) => Expr::all(parts.iter().filter_map(|part| demanded(part, columns)).collect()),
        Kind::Or(arms) => arms
            .iter()
            .map(|arm| demanded(arm, columns))
            .collect::<Option<_>>()
            .map(Expr::or),
        _ => {
            let used = free_columns(condition);
            (!used.is_empty() && used.is_subset(columns) && !can_fail(condition)).then(|| condition.clone())
        }
    })
}
