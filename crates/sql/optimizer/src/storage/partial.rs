//! Partial aggregation of a scan: storage nodes aggregate each page, and an ordinary aggregate
//! combines their results.
//!
//! | aggregate | for each page | combined |
//! |---|---|---|
//! | `count` | `count` | `coalesce(sum(…)::bigint, 0)` |
//! | `sum` | `sum` | `sum`, cast to the type of the result |
//! | `avg` | `sum`, `count` | `sum(…) / sum(…)` |
//! | `min`, `max`, `bool_and`, `bit_or`, … | itself | itself |

use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::function::Descriptor;
use meridian_sql_ir::plan::{AggregateCall, Grouping, PartialAggregate, Plan};
use meridian_sql_ir::pushdown::{built_in, is_combinable, is_pushable};
use meridian_sql_types::encoding::key::is_indexable;
use meridian_sql_types::{Datum, Oid, Type};

use super::pushed_scan;

/// With more groups, a page ends before it has met many rows of each.
const MAX_GROUPS: f64 = 4_000.0;

/// Replaces an aggregate by a partial and a combining one, if that is possible and pays.
pub(super) fn push(plan: &mut Plan, is_forced: bool) {
    let Plan::Aggregate(grouping) = plan else { return };
    if grouping.estimate.rows > MAX_GROUPS && !is_forced {
        return;
    }
    if let Some(columns) = split(grouping) {
        let combined = std::mem::replace(plan, Plan::Input);
        *plan = Plan::Project(Box::new(combined), columns);
    }
}

/// Makes the grouping combine partial results. Returns its former columns, over its new ones.
fn split(grouping: &mut Grouping) -> Option<Vec<Expr>> {
    let (mut keys, mut calls) = (grouping.keys.clone(), grouping.aggregates.clone());
    let arguments = calls
        .iter_mut()
        .flat_map(|call| call.args.iter_mut().chain(&mut call.filter));
    let mut exprs: Vec<&mut Expr> = keys.iter_mut().chain(arguments).collect();
    let scan = pushed_scan(&mut grouping.input, &mut exprs)?;

    let mut steps = Steps {
        keys: keys.len(),
        partial: Vec::new(),
        combining: Vec::new(),
    };
    let results: Vec<Expr> = calls.iter().map(|call| steps.add(call)).collect::<Option<_>>()?;
    let arguments = steps
        .partial
        .iter()
        .flat_map(|call| call.args.iter().chain(&call.filter));
    if !keys.iter().all(|key| is_indexable(key.ty.oid))
        || !is_pushable(keys.iter().chain(arguments).chain(&scan.filter))
    {
        return None;
    }

    let key_columns = keys.iter().enumerate();
    let key_columns: Vec<Expr> = key_columns
        .map(|(position, key)| Expr::column(position, key.ty))
        .collect();
    let groupings = (keys.len() + steps.combining.len()..).take(grouping.groupings.len());
    let groupings = groupings.map(|position| Expr::column(position, Oid::INT4));
    let columns = key_columns
        .iter()
        .cloned()
        .chain(results)
        .chain(groupings)
        .collect();
    grouping.input = Plan::PartialAggregate(Box::new(PartialAggregate {
        scan: scan.clone(),
        keys,
        aggregates: steps.partial,
        estimate: grouping.estimate,
    }));
    (grouping.keys, grouping.aggregates) = (key_columns, steps.combining);
    Some(columns)
}

/// The aggregates of both steps, at the same positions after the keys.
struct Steps {
    keys: usize,
    partial: Vec<AggregateCall>,
    combining: Vec<AggregateCall>,
}

impl Steps {
    /// The value of a call, over the combined row.
    fn add(&mut self, call: &AggregateCall) -> Option<Expr> {
        if call.is_distinct || !call.order.is_empty() {
            return None;
        }
        let function = call.function;
        Some(match function.name {
            "avg" if function.result == Oid::NUMERIC => {
                let sum = self.combined(built_in("sum", function.args)?, call)?;
                let count = self.combined(built_in("count", &[Oid::ANY])?, call)?;
                Expr::call(built_in("/", &[Oid::NUMERIC; 2])?, vec![sum, count], Oid::NUMERIC)
            }
            _ if !is_combinable(function) => return None,
            name => {
                let combined = self.combined(built_in(name, function.args)?, call)?;
                let zero = Expr::constant(Datum::Int8(0), Oid::INT8);
                match (name, function.result) {
                    ("count", _) => Expr::new(Kind::Coalesce(vec![to_bigint(combined), zero]), Oid::INT8),
                    ("sum", Oid::INT8) => to_bigint(combined),
                    _ => combined,
                }
            }
        })
    }

    /// The column with the combined results of `function` for the arguments of a call.
    fn combined(&mut self, function: &'static Descriptor, call: &AggregateCall) -> Option<Expr> {
        let (combining, from, to): (_, Type, Type) = match function.name {
            "count" | "sum" => {
                let sum = built_in("sum", &[function.result])?;
                (sum, function.result.into(), sum.result.into())
            }
            _ => (function, call.args.first()?.ty, call.args.first()?.ty),
        };
        let partial = AggregateCall {
            function,
            ..call.clone()
        };
        let known = self.partial.iter().position(|known| *known == partial);
        let position = self.keys + known.unwrap_or(self.partial.len());
        if known.is_none() {
            self.partial.push(partial);
            self.combining.push(AggregateCall {
                function: combining,
                args: vec![Expr::column(position, from)],
                is_distinct: false,
                order: Vec::new(),
                filter: None,
            });
        }
        Some(Expr::column(position, to))
    }
}

fn to_bigint(number: Expr) -> Expr {
    Expr::cast(number, Oid::INT8, true)
}
