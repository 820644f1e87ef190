//! Orders inner joins: as they were written, except that an input waits until a condition connects
//! it to the earlier ones. That avoids cross products without knowing any sizes.

use meridian_sql_ir::expr::Expr;
use meridian_sql_ir::function::Comparison;
use meridian_sql_ir::logical::{ColumnSet, Join, JoinKind, Plan, free_columns};
use meridian_sql_types::stack::with_stack;

use crate::properties::{calls_volatile, comparison, is_volatile};

/// A set of inputs, with one bit for each.
type Inputs = u64;

pub(crate) fn choose(plan: &mut Plan) {
    if !(3..=Inputs::BITS).contains(&count_inputs(plan)) {
        plan.subqueries_mut(&mut |subquery| choose(&mut subquery.query.plan));
        return plan.for_each_input_mut(&mut choose);
    }
    let (mut inputs, mut conditions) = (Vec::new(), Vec::new());
    flatten(plan.take(), &mut inputs, &mut conditions);
    *plan = rebuild(inputs, conditions);
}

/// The order decides how often a condition or a lateral input is evaluated.
fn is_reorderable(join: &Join) -> bool {
    join.kind == JoinKind::Inner
        && !join.condition.iter().any(is_volatile)
        && (!calls_volatile(&join.right) || join.right.free_columns().is_empty())
}

fn count_inputs(plan: &Plan) -> u32 {
    match plan {
        Plan::Join(join) if is_reorderable(join) => {
            with_stack(|| count_inputs(&join.left) + count_inputs(&join.right))
        }
        _ => 1,
    }
}

fn flatten(mut plan: Plan, inputs: &mut Vec<Plan>, conditions: &mut Vec<Expr>) {
    if !matches!(&plan, Plan::Join(join) if is_reorderable(join)) {
        choose(&mut plan);
        return inputs.push(plan);
    }
    plan.subqueries_mut(&mut |subquery| choose(&mut subquery.query.plan));
    plan.for_each_input_mut(&mut |input| flatten(input.take(), inputs, conditions));
    plan.exprs_mut(&mut |condition| conditions.extend(condition.take().conjuncts()));
}

struct Input {
    plan: Plan,
    bit: Inputs,
    /// The inputs that it refers to laterally.
    needs: Inputs,
}

/// How an input connects to the earlier ones, from best to worst.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Connection {
    Equality,
    Lateral,
    Condition,
    None,
    NotYetPossible,
}

impl Input {
    fn connection(&self, joined: Inputs, conditions: &[(Inputs, Expr)]) -> Connection {
        if self.needs & !joined != 0 {
            return Connection::NotYetPossible;
        }
        let usable = conditions.iter().filter(|(uses, _)| uses & !joined == self.bit);
        let connections = usable.map(|(_, condition)| match comparison(condition) {
            Some((Comparison::Equal, ..)) => Connection::Equality,
            _ => Connection::Condition,
        });
        connections
            .chain((self.needs != 0).then_some(Connection::Lateral))
            .min()
            .unwrap_or(Connection::None)
    }
}

fn rebuild(plans: Vec<Plan>, conditions: Vec<Expr>) -> Plan {
    let columns: Vec<ColumnSet> = plans.iter().map(Plan::columns).collect();
    let inputs_of = |used: ColumnSet| -> Inputs {
        let bits = columns
            .iter()
            .enumerate()
            .filter(|(_, columns)| !columns.is_disjoint(&used));
        bits.map(|(index, _)| 1 << index).sum()
    };
    let mut conditions: Vec<_> = conditions
        .into_iter()
        .map(|condition| (inputs_of(free_columns(&condition)), condition))
        .collect();
    let input = |(index, plan): (usize, Plan)| Input {
        bit: 1 << index,
        needs: inputs_of(plan.free_columns()),
        plan,
    };
    let mut waiting: Vec<Input> = plans.into_iter().enumerate().map(input).collect();
    let Input {
        mut plan,
        bit: mut joined,
        ..
    } = waiting.remove(0);
    while let Some((index, _)) = waiting
        .iter()
        .enumerate()
        .min_by_key(|(_, input)| input.connection(joined, &conditions))
    {
        let next = waiting.remove(index);
        joined |= next.bit;
        let ready = conditions.extract_if(.., |(uses, _)| *uses & !joined == 0);
        plan = plan.join(
            JoinKind::Inner,
            next.plan,
            Expr::all(ready.map(|(_, condition)| condition).collect()),
        );
    }
    plan
}
