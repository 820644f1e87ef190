//! The cardinality and the cost of logical plans.

use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::logical::{Aggregate, Cte, FunctionCall, Limit, Plan, SetOperation, free_columns};
use meridian_sql_ir::plan::Estimate;
use meridian_sql_types::Oid;
use meridian_sql_types::stack::with_stack;

use super::{DEFAULT_DISTINCT, DEFAULT_ROWS, Estimator, Question};
use crate::access_path::{self, Request};
use crate::cost::{self, count};
use crate::join_order;
use crate::ordering::Wanted;
use crate::properties::conjuncts_of;

/// The cardinality of a set-returning function, a system relation or a working table.
const FEW_ROWS: f64 = 100.0;
/// The rows that a system relation has for the value of a key.
const LOOKED_UP_ROWS: f64 = 10.0;
/// How often the step of a recursive query runs.
const ITERATIONS: f64 = 10.0;

impl Estimator<'_> {
    /// The estimate for a plan whose rows are all read.
    pub(crate) fn estimate(&self, plan: &Plan) -> Estimate {
        let estimate = with_stack(|| self.operator(plan));
        Estimate {
            rows: estimate.rows.max(1.0),
            ..estimate
        }
    }

    fn operator(&self, plan: &Plan) -> Estimate {
        if let Some((scan, conditions)) = self.filtered_scan(plan) {
            let wanted = &Wanted::default();
            let path = access_path::choose(self, &Request::new(scan, &conditions, &|_| true, wanted));
            return path.estimate;
        }
        let over = |input: &Plan, work: f64, rows: &dyn Fn(f64) -> f64| {
            let input = self.estimate(input);
            Estimate {
                rows: rows(input.rows),
                cost: input.cost + input.rows * work,
            }
        };
        let leaf = |rows: f64| Estimate {
            rows,
            cost: rows * cost::OUTPUT,
        };
        match plan {
            Plan::Values(rows, _) => leaf(count(rows.len())),
            Plan::System(relation, _) => leaf(relation.estimated_rows(&self.env.catalog)),
            Plan::Filter(..) if crate::system_keys::is_lookup(plan) => leaf(LOOKED_UP_ROWS),
            Plan::Scan(..) | Plan::Input(_) => leaf(DEFAULT_ROWS),
            Plan::Cte(id, _) => leaf(self.ctes.borrow().get(id).copied().unwrap_or(ITERATIONS)),
            Plan::Functions(calls, _) => leaf(self.produced(calls)),
            Plan::ProjectSet(input, calls) => over(input, cost::OUTPUT, &|rows| rows * self.produced(calls)),
            Plan::Filter(input, condition) => {
                over(input, cost::PROBE, &|rows| rows * self.passing(input, condition))
            }
            Plan::Join(_) => join_order::estimate(self, plan),
            Plan::Aggregate(aggregate) => over(&aggregate.input, cost::BUILD, &|rows| {
                self.grouped(aggregate, rows)
            }),
            Plan::Distinct(input, keys) => over(input, cost::BUILD, &|rows| self.groups(keys.iter(), rows)),
            Plan::Limit(input, limit) => over(input, 0.0, &|rows| {
                self.limit(limit).map_or(rows, |count| count.min(rows))
            }),
            Plan::Sort(input, _) | Plan::Window(input, _) => over(input, 2.0 * cost::BUILD, &|rows| rows),
            Plan::Project(input, _) | Plan::Barrier(input) | Plan::Lock(input, _) => self.estimate(input),
            Plan::Modify(modify) => self.estimate(&modify.input),
            Plan::Set(set) => {
                let inputs: Vec<_> = set
                    .inputs
                    .iter()
                    .map(|input| self.estimate(&input.plan))
                    .collect();
                let returned = if set.operation == SetOperation::Union {
                    inputs.len()
                } else {
                    1
                };
                Estimate {
                    rows: inputs.iter().take(returned).map(|input| input.rows).sum(),
                    cost: inputs.iter().map(|input| input.cost).sum(),
                }
            }
            Plan::With(cte, body) => {
                self.define(cte);
                self.estimate(body)
            }
            Plan::Recursive(recursive) => {
                let (first, step) = (
                    self.estimate(&recursive.first.plan),
                    self.estimate(&recursive.step.plan),
                );
                Estimate {
                    rows: first.rows + ITERATIONS * step.rows,
                    cost: first.cost + ITERATIONS * step.cost,
                }
            }
        }
    }

    /// A table with its conditions, if the plan is no more than that.
    pub(crate) fn filtered_scan<'p>(&self, plan: &'p Plan) -> Option<(&super::ScanInfo, Vec<&'p Expr>)> {
        let (input, condition) = match plan {
            Plan::Filter(input, condition) => (&**input, Some(condition)),
            input => (input, None),
        };
        match input {
            Plan::Scan(_, columns) => Some((self.scan(columns)?, conjuncts_of(condition))),
            _ => None,
        }
    }

    /// Records the cardinality of a CTE, for its readers.
    pub(crate) fn define(&self, cte: &Cte) {
        if !self.ctes.borrow().contains_key(&cte.id) {
            let rows = self.estimate(&cte.query.plan).rows;
            self.ctes.borrow_mut().insert(cte.id, rows);
        }
    }

    /// The selectivity of a predicate over the rows of a plan.
    pub(crate) fn passing(&self, input: &Plan, condition: &Expr) -> f64 {
        let columns = input.columns();
        self.selectivity(&conjuncts_of(Some(condition)), &|id| columns.contains(&id))
    }

    /// How many rows a limit takes from its input. `None`: perhaps all.
    pub(crate) fn limit(&self, limit: &Limit) -> Option<f64> {
        for count in limit.count.iter().chain(&limit.offset) {
            self.ask(Question::Magnitude, count);
        }
        let rows = |count: &Expr| match self.value(count) {
            Some(value) => value.as_int().map(|count| count.max(0) as f64),
            None => Some(FEW_ROWS),
        };
        Some(rows(limit.count.as_ref()?)? + limit.offset.as_ref().and_then(rows).unwrap_or(0.0))
    }

    /// The cardinality of an aggregate over so many rows.
    pub(crate) fn grouped(&self, aggregate: &Aggregate, rows: f64) -> f64 {
        let of_set = |set: &Vec<usize>| {
            let keys = set.iter().filter_map(|key| aggregate.keys.get(*key));
            self.groups(keys.map(|(_, key)| key), rows)
        };
        aggregate.sets.iter().map(of_set).sum()
    }

    /// The distinct combinations of keys among so many rows.
    pub(crate) fn groups<'e>(&self, keys: impl Iterator<Item = &'e Expr>, rows: f64) -> f64 {
        let distinct = |key: &Expr| match self.distinct(key) {
            Some(distinct) => distinct,
            None if key.ty.oid == Oid::BOOL => 2.0,
            None if free_columns(key).is_empty() => 1.0,
            None => DEFAULT_DISTINCT,
        };
        keys.map(distinct).product::<f64>().min(rows).max(1.0)
    }

    /// The cardinality of functions that run in lockstep.
    fn produced(&self, calls: &[FunctionCall]) -> f64 {
        let integer = |arg: &Expr| self.value(arg)?.as_int().map(|number| number as f64);
        let rows = |call: &FunctionCall| match &call.call.kind {
            Kind::Call { function, args } if function.returns_set() => match (function.name, args.as_slice())
            {
                ("unnest", [array]) => Some(self.elements(array)),
                ("generate_series", [from, to]) => Some(integer(to)? - integer(from)? + 1.0),
                _ => None,
            },
            Kind::Routine { callee, .. } if callee.routine.returns_set => Some(callee.routine.rows.into()),
            _ => Some(1.0),
        };
        calls
            .iter()
            .map(|call| rows(call).unwrap_or(FEW_ROWS))
            .fold(1.0, f64::max)
    }
}
