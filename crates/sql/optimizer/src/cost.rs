//! The cost model. The unit is about a microsecond, with storage in the same region.

use meridian_sql_ir::expr::Env;
use meridian_sql_ir::plan::{Estimate, Plan};

use crate::estimate::{DEFAULT_ROWS, DEFAULT_SELECTIVITY};
use crate::parameters::depends_only_on_parameters;

/// A request to storage.
pub(crate) const ROUND_TRIP: f64 = 100.0;
/// Scanning and decoding an entry of an index.
pub(crate) const ENTRY: f64 = 0.2;
/// Reading a key among many in one request.
pub(crate) const GET: f64 = 2.0;
/// Finding the start of a range among many in one request.
pub(crate) const SEEK: f64 = 4.5;
/// Adding a row to a hash table.
pub(crate) const BUILD: f64 = 0.1;
/// Probing a hash table, or testing a pair of rows.
pub(crate) const PROBE: f64 = 0.04;
/// Testing a document, an array or a text for some of its parts.
pub(crate) const MATCH: f64 = 1.0;
/// Running a routine or a subquery for a row.
pub(crate) const CALL: f64 = 20.0;
/// Emitting a row.
pub(crate) const OUTPUT: f64 = 0.05;
/// How many left rows of a join share the round trips of their lookups.
pub(crate) const LOOKUP_BATCH: f64 = 256.0;
/// Comparing two rows.
const COMPARISON: f64 = 0.02;

/// Sorting rows, of which perhaps only the first are wanted.
pub(crate) fn sort(rows: f64, wanted: Option<f64>) -> f64 {
    let kept = wanted.map_or(rows, |wanted| wanted.min(rows));
    rows * (OUTPUT + COMPARISON * kept.max(2.0).log2())
}

/// The number of some things, for estimates.
pub(crate) fn count(number: usize) -> f64 {
    number as f64
}

/// The cardinality and cost of a physical operator, given those of its inputs. Scans, joins and
/// aggregates carry their own, from the statistics. `env` may have the values of the parameters.
pub fn estimate_operator(plan: &Plan, inputs: &[Estimate], env: Option<&Env>) -> Estimate {
    let rows: f64 = inputs.iter().map(|input| input.rows).sum();
    let cost: f64 = inputs.iter().map(|input| input.cost).sum();
    let (rows, cost) = match (plan, inputs) {
        (Plan::Scan(scan), _) => return scan.estimate,
        (Plan::Join(join), _) => return join.estimate,
        (Plan::Aggregate(grouping), _) => return grouping.estimate,
        (Plan::PartialAggregate(partial), _) => return partial.estimate,
        (Plan::HashLookup(lookup), [indexed, ..]) if lookup.indexed.is_some() => return *indexed,
        (Plan::Values(rows), _) => (count(rows.len()), count(rows.len()) * OUTPUT),
        (_, []) => (DEFAULT_ROWS, DEFAULT_ROWS * OUTPUT),
        (Plan::Filter(..) | Plan::HashLookup(_), _) => (rows * DEFAULT_SELECTIVITY, cost + rows * PROBE),
        (Plan::Sort(..) | Plan::Window(..), _) => (rows, cost + sort(rows, None)),
        (Plan::Distinct(..), _) => (rows, cost + rows * BUILD),
        (Plan::Limit(_, limit), _) => {
            let wanted = limit.count.as_ref().and_then(|count| match env {
                Some(env) if !env.params.is_empty() && depends_only_on_parameters(count) => {
                    // An error is for the executor to raise.
                    count.eval(&[], env).ok()?.as_int()
                }
                _ => count.as_constant()?.as_int(),
            });
            (wanted.map_or(rows, |wanted| rows.min(wanted.max(0) as f64)), cost)
        }
        (Plan::With { .. }, [_, body]) => (body.rows, cost),
        _ => (rows, cost),
    };
    Estimate { rows, cost }
}

/// The estimated cardinality and cost of a physical plan.
pub(crate) fn estimate(plan: &Plan) -> Estimate {
    let mut inputs = Vec::new();
    if !matches!(plan, Plan::Join(_) | Plan::Aggregate(_)) {
        plan.for_each_input(&mut |input| inputs.push(estimate(input)));
    }
    estimate_operator(plan, &inputs, None)
}
