//! Traversal of physical plans, and the properties that follow from their operators.

use meridian_sql_types::stack::with_stack;

use super::{Modify, Operation, Plan, SubPlan};
use crate::expr::{Expr, Kind};

impl Plan {
    /// Calls `visit` for each input. The plans of subqueries are not inputs.
    pub fn for_each_input<'a>(&'a self, visit: &mut dyn FnMut(&'a Self)) {
        with_stack(|| match self {
            Self::Values(_)
            | Self::Scan(_)
            | Self::PartialAggregate(_)
            | Self::System(_)
            | Self::Input
            | Self::Cte(..)
            | Self::Function(_) => {}
            Self::ProjectSet(input, _)
            | Self::Filter(input, _)
            | Self::OneTimeFilter(input, _)
            | Self::Project(input, _)
            | Self::Window(input, _)
            | Self::Sort(input, _)
            | Self::Distinct(input, _)
            | Self::Limit(input, _)
            | Self::FirstGroups(input, _)
            | Self::Lock(input, _)
            | Self::Snapshot(input) => visit(input),
            Self::HashLookup(lookup) => lookup.indexed.iter().chain([&lookup.input]).for_each(visit),
            Self::Join(join) => {
                let lookup = join.lookup.iter().map(|lookup| &lookup.plan);
                [&join.left]
                    .into_iter()
                    .chain(lookup)
                    .chain([&join.right])
                    .for_each(visit);
            }
            Self::Aggregate(grouping) => visit(&grouping.input),
            Self::Set { inputs, .. } => inputs.iter().for_each(visit),
            Self::With { query, body, .. } => [&**query, body].into_iter().for_each(visit),
            Self::Recursive { first, step, .. } => [&**first, step].into_iter().for_each(visit),
            Self::Modify(modify) => visit(&modify.input),
        });
    }

    /// The subqueries in the expressions of this operator.
    pub fn subplans(&self) -> Vec<&SubPlan> {
        let mut found = Vec::new();
        let mut add = |expr| add_subplans(expr, &mut found);
        match self {
            Self::Values(rows) => rows.iter().flatten().for_each(add),
            Self::Scan(scan) => scan.bounds().for_each(add),
            Self::System(scan) => scan.lookup.iter().for_each(|lookup| add(&lookup.value)),
            Self::Function(scan) | Self::ProjectSet(_, scan) => {
                scan.calls.iter().for_each(|call| add(&call.call))
            }
            Self::Filter(_, condition) | Self::OneTimeFilter(_, condition) => add(condition),
            Self::Project(_, exprs) => exprs.iter().for_each(add),
            Self::Join(join) => join.condition.iter().for_each(add),
            Self::Limit(_, limit) => limit.offset.iter().chain(&limit.count).for_each(add),
            Self::Modify(modify) => {
                match &modify.operation {
                    Operation::Insert(conflict) => {
                        for update in conflict.iter().flat_map(|conflict| &conflict.update) {
                            update.filter.iter().for_each(&mut add);
                            update.shared.iter().for_each(|(_, value)| add(value));
                            update.set.iter().for_each(|(_, value)| add(value));
                        }
                    }
                    Operation::Update(set) => set.iter().for_each(|(_, value)| add(value)),
                    Operation::Delete => {}
                    Operation::Merge(clauses) => {
                        for clause in clauses {
                            clause.condition.iter().for_each(&mut add);
                            clause.shared.iter().for_each(|(_, value)| add(value));
                            clause.set.iter().for_each(|(_, value)| add(value));
                        }
                    }
                }
                modify
                    .check_options
                    .iter()
                    .for_each(|check| add(&check.condition));
            }
            _ => {}
        }
        found
    }

    /// The INSERT, UPDATE or DELETE that the statement is, apart from its WITH queries.
    pub fn main_modify(&self) -> Option<&Modify> {
        let mut plan = self;
        loop {
            match plan {
                Self::Modify(modify) => return Some(modify),
                Self::Project(input, _) | Self::Snapshot(input) | Self::With { body: input, .. } => {
                    plan = input
                }
                _ => return None,
            }
        }
    }

    /// Whether the statement, or one of its WITH queries, writes a table.
    pub fn writes(&self) -> bool {
        matches!(self, Self::Snapshot(_)) || self.main_modify().is_some()
    }
}

fn add_subplans<'a>(expr: &'a Expr, found: &mut Vec<&'a SubPlan>) {
    expr.walk(&mut |node| {
        if let Kind::SubPlan(subplan) = &node.kind {
            found.push(subplan);
            if let Some(test) = subplan.test() {
                with_stack(|| add_subplans(test, found));
            }
        }
    });
}
