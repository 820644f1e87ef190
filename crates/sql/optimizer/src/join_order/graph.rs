//! The join graph: the inputs of a join tree, and the predicates between them.
//!
//! The right side of a left, semi or anti join is one input that keeps its own conditions. It can
//! be joined to any set that has the inputs which these use, because such joins commute with each
//! other and with inner joins.

mod equivalence;
mod parts;

use std::collections::BTreeMap;

use meridian_sql_ir::expr::Expr;
use meridian_sql_ir::function::Comparison;
use meridian_sql_ir::logical::{ColumnId, ColumnSet, JoinKind, Plan, free_columns};
use meridian_sql_ir::plan::Estimate;
use meridian_sql_types::interrupt::tick;

use self::parts::{Part, Parts};
use crate::access_path::{self, Request};
use crate::estimate::{Estimator, ScanInfo};
use crate::leakproof::may_bound;
use crate::ordering::Wanted;
use crate::properties::{comparison, conjuncts_of, has_effects, is_volatile};
use crate::restriction::{self, is_same_key};

/// A set of inputs, with one bit for each.
pub(super) type Inputs = u128;

/// The minimum selectivity of an anti join.
const MIN_UNMATCHED: f64 = 0.01;

pub(super) struct Graph<'p> {
    pub(super) inputs: Vec<Input<'p>>,
    conditions: Vec<Condition>,
    /// The columns that conditions, lateral inputs or the operators above use.
    pub(super) needed: ColumnSet,
    /// Whether the sides must stay as they were written.
    pub(super) is_fixed: bool,
}

pub(super) struct Input<'p> {
    pub(super) plan: &'p Plan,
    pub(super) kind: JoinKind,
    /// The conditions of its own join, unless that is an inner one that can be reordered.
    on: Option<Vec<Condition>>,
    /// The inputs that must be joined before it.
    pub(super) needs: Inputs,
    pub(super) is_lateral: bool,
    pub(super) has_effects: bool,
    /// Whether its rows come in an order that users rely on, or perhaps without end.
    pub(super) is_sequence: bool,
    /// The inputs with which it shares a condition.
    pub(super) neighbours: Inputs,
    /// The positions of the graph's conditions that use it, or no input at all.
    conditions: Vec<usize>,
    pub(super) estimate: Estimate,
    /// The rows of its table, before any condition.
    all_rows: f64,
}

pub(super) struct Condition {
    pub(super) expr: Expr,
    pub(super) uses: Inputs,
    /// For an equality between different inputs, its operands.
    sides: Option<[Side; 2]>,
    /// Its equivalence class. One equality of a class is enough between two sets of inputs.
    class: Option<usize>,
    selectivity: f64,
}

#[derive(Clone, Copy)]
struct Side {
    inputs: Inputs,
    distinct: Option<f64>,
}

/// How two sets of inputs are joined.
pub(super) struct Edge<'g> {
    pub(super) kind: JoinKind,
    pub(super) on: Vec<&'g Condition>,
    pub(super) after: Vec<&'g Condition>,
}

/// The cardinality of a join, and how many pairs meet its conditions.
pub(super) struct Rows {
    pub(super) result: f64,
    pub(super) pairs: f64,
}

pub(super) fn members(set: Inputs) -> impl Iterator<Item = usize> {
    let rests = std::iter::successors(Some(set), |rest| Some(rest & rest.wrapping_sub(1)));
    rests
        .take_while(|rest| *rest != 0)
        .map(|rest| rest.trailing_zeros() as usize)
}

impl Input<'_> {
    /// Whether it can only be the right side of a join.
    pub(super) fn is_dependent(&self) -> bool {
        self.on.is_some() || self.is_lateral
    }
}

impl Condition {
    /// The sides of an equality, if one uses only `right`, which comes second, and the other none.
    fn sides(&self, right: Inputs) -> Option<[Side; 2]> {
        let [a, b] = self.sides?;
        let fits = |[left, other]: &[Side; 2]| left.inputs & right == 0 && other.inputs & !right == 0;
        [[a, b], [b, a]].into_iter().find(fits)
    }

    /// Of an equality between these inputs and others, the operand over these.
    pub(super) fn operand_over(&self, inputs: Inputs) -> Option<&Expr> {
        let ((_, a, b), [first, _]) = (comparison(&self.expr)?, self.sides?);
        self.sides(inputs)
            .map(|_| if first.inputs & inputs != 0 { a } else { b })
    }
}

impl<'p> Graph<'p> {
    pub(super) fn new(
        estimator: &Estimator<'_>,
        plan: &'p Plan,
        is_needed: &dyn Fn(ColumnId) -> bool,
    ) -> Self {
        let parts = Parts::of(
            plan,
            if estimator.is_optimizing {
                Inputs::BITS as usize
            } else {
                0
            },
        );
        let mut owners = BTreeMap::new();
        for (position, part) in parts.inputs.iter().enumerate() {
            owners.extend(part.plan.columns().into_iter().map(|id| (id, position)));
        }
        let own = parts.inputs.iter().flat_map(|part| part.on.iter().flatten());
        let mut needed: ColumnSet = own
            .chain(&parts.conditions)
            .flat_map(|condition| free_columns(condition))
            .collect();
        needed.extend(parts.inputs.iter().flat_map(|part| part.plan.free_columns()));
        needed.extend(owners.keys().filter(|id| is_needed(**id)));
        let builder = Builder {
            estimator,
            owners,
            plans: parts.inputs.iter().map(|part| part.plan).collect(),
            needed: &needed,
        };
        let inputs = parts
            .inputs
            .into_iter()
            .zip(0..)
            .map(|(part, position)| builder.input(position, part));
        let mut inputs: Vec<_> = inputs.collect();
        let mut conditions: Vec<_> = parts
            .conditions
            .into_iter()
            .map(|condition| builder.condition(condition))
            .collect();
        equivalence::close(&mut conditions, &inputs);
        link(&mut inputs, &conditions);
        Self {
            inputs,
            conditions,
            needed,
            is_fixed: parts.is_fixed,
        }
    }

    pub(super) fn input(&self, position: usize) -> &Input<'p> {
        &self.inputs[position]
    }

    /// The input of a set that has only one.
    pub(super) fn only(&self, set: Inputs) -> Option<&Input<'p>> {
        members(set)
            .next()
            .filter(|_| set.is_power_of_two())
            .map(|position| self.input(position))
    }

    pub(super) fn edge(&self, left: Inputs, right: Inputs) -> Edge<'_> {
        // A condition over one input waits for that input's first join.
        let is_done = |uses: Inputs, side: Inputs| uses & !side == 0 && !side.is_power_of_two();
        let candidates = members(right).chain(members(left).filter(|_| left.is_power_of_two()));
        let mut positions: Vec<usize> = candidates
            .flat_map(|input| &self.input(input).conditions)
            .copied()
            .collect();
        tick(128 + 16 * positions.len());
        positions.sort_unstable();
        positions.dedup();
        let mut ready: Vec<&Condition> = Vec::new();
        for condition in positions
            .into_iter()
            .filter_map(|position| self.conditions.get(position))
        {
            let uses = condition.uses;
            let is_implied =
                || condition.class.is_some() && ready.iter().any(|known| known.class == condition.class);
            if uses & !(left | right) == 0 && !is_done(uses, left) && !is_done(uses, right) && !is_implied() {
                ready.push(condition);
            }
        }
        match self
            .only(right)
            .and_then(|input| Some((input.kind, input.on.as_ref()?)))
        {
            Some((kind, on)) => Edge {
                kind,
                on: on.iter().collect(),
                after: ready,
            },
            None => Edge {
                kind: JoinKind::Inner,
                on: ready,
                after: Vec::new(),
            },
        }
    }

    /// The cardinality of a join whose sides have so many rows.
    pub(super) fn rows(&self, edge: &Edge<'_>, right: Inputs, left_rows: f64, right_rows: f64) -> Rows {
        let equalities = || edge.on.iter().filter_map(|condition| condition.sides(right));
        let left_keys = self.combinations(equalities().map(|[left, _]| left));
        let right_keys = self.combinations(equalities().map(|[_, right]| right));
        let others = edge
            .on
            .iter()
            .filter(|condition| condition.sides(right).is_none());
        let others: f64 = others.map(|condition| condition.selectivity).product();
        let pairs = left_rows * right_rows * others / left_keys.max(right_keys);
        let matched =
            pairs.min(left_rows * (right_keys.min(right_rows) / left_keys).min(1.0) * others.max(0.5));
        let result = match edge.kind {
            JoinKind::Inner => pairs,
            JoinKind::Semi => matched,
            JoinKind::Anti => (left_rows - matched).max(left_rows * MIN_UNMATCHED),
            JoinKind::Left => pairs.max(left_rows),
            _ => pairs.max(left_rows).max(right_rows),
        };
        let after: f64 = edge.after.iter().map(|condition| condition.selectivity).product();
        Rows {
            result: (result * after).clamp(1.0, 1e30),
            pairs,
        }
    }

    /// The distinct combinations of keys. Those of one table are no more than its rows.
    fn combinations(&self, sides: impl Iterator<Item = Side>) -> f64 {
        let mut tables: Vec<(Inputs, f64)> = Vec::new();
        for side in sides {
            let distinct = side.distinct.unwrap_or(f64::INFINITY);
            match tables.iter_mut().find(|(inputs, _)| *inputs == side.inputs) {
                Some((_, known)) => *known *= distinct,
                None => tables.push((side.inputs, distinct)),
            }
        }
        let max_rows = |inputs: Inputs| {
            members(inputs)
                .map(|input| self.input(input).all_rows)
                .fold(1.0, f64::max)
        };
        tables
            .into_iter()
            .map(|(inputs, distinct)| distinct.min(max_rows(inputs)))
            .product()
    }
}

impl Edge<'_> {
    /// Whether it is an equi-join, whose right rows a hash table can find.
    pub(super) fn has_keys(&self, right: Inputs) -> bool {
        self.on.iter().any(|condition| condition.sides(right).is_some())
    }
}

/// The table of an input with its conditions, unless a barrier keeps one from the indexes.
pub(super) fn table_of<'e, 'p>(
    estimator: &'e Estimator<'_>,
    plan: &'p Plan,
) -> Option<(&'e ScanInfo, Vec<&'p Expr>)> {
    let (input, above) = match plan {
        Plan::Filter(input, condition) => (&**input, Some(condition)),
        other => (other, None),
    };
    let Plan::Barrier(secured) = input else {
        return estimator.filtered_scan(plan);
    };
    let ((scan, below), above) = (estimator.filtered_scan(secured)?, conjuncts_of(above));
    let are_offered = above
        .iter()
        .all(|condition| may_bound(condition, &scan.table, &scan.columns));
    are_offered.then(|| (scan, [below, above].concat()))
}

fn is_sequence(mut plan: &Plan) -> bool {
    loop {
        plan = match plan {
            Plan::Project(input, _)
            | Plan::Filter(input, _)
            | Plan::Limit(input, _)
            | Plan::With(_, input) => input,
            Plan::Values(..) | Plan::Functions(..) | Plan::ProjectSet(..) | Plan::Sort(..) => return true,
            _ => return matches!(plan, Plan::Cte(..) | Plan::Recursive(_)),
        };
    }
}

fn link(inputs: &mut [Input<'_>], conditions: &[Condition]) {
    let needs: Vec<Inputs> = inputs.iter().map(|input| input.needs).collect();
    for (position, input) in inputs.iter_mut().enumerate() {
        let bit = 1 << position;
        tick(conditions.len());
        for (number, condition) in conditions.iter().enumerate() {
            if condition.uses == 0 || condition.uses & bit != 0 {
                input.conditions.push(number);
                input.neighbours |= condition.uses;
            }
        }
        let dependents = needs.iter().enumerate().filter(|(_, needs)| **needs & bit != 0);
        input.neighbours |= input.needs | dependents.map(|(other, _)| 1 << other).sum::<Inputs>();
    }
}

struct Builder<'a> {
    estimator: &'a Estimator<'a>,
    /// The input that has each column.
    owners: BTreeMap<ColumnId, usize>,
    plans: Vec<&'a Plan>,
    needed: &'a ColumnSet,
}

impl Builder<'_> {
    fn inputs_of(&self, columns: &ColumnSet) -> Inputs {
        let owners = columns.iter().filter_map(|id| self.owners.get(id));
        owners.fold(0, |set, position| set | 1 << position)
    }

    fn input<'p>(&self, position: usize, Part { plan, kind, on }: Part<'p>) -> Input<'p> {
        let estimator = self.estimator;
        let on: Option<Vec<_>> = on.map(|on| {
            on.into_iter()
                .map(|condition| self.condition(condition))
                .collect()
        });
        let lateral = self.inputs_of(&plan.free_columns());
        let needs = on
            .iter()
            .flatten()
            .fold(lateral, |set, condition| set | condition.uses);
        let (estimate, all_rows) = match table_of(estimator, plan) {
            Some((scan, conditions)) => {
                let (is_needed, wanted) = (|id| self.needed.contains(&id), Wanted::default());
                let path =
                    access_path::choose(estimator, &Request::new(scan, &conditions, &is_needed, &wanted));
                (path.estimate, Some(estimator.table_rows(scan)))
            }
            None => (estimator.estimate(plan), None),
        };
        let rows = estimate.rows.max(1.0);
        Input {
            plan,
            kind,
            on,
            needs: needs & !(1 << position),
            is_lateral: lateral != 0,
            has_effects: has_effects(plan),
            is_sequence: is_sequence(plan),
            neighbours: 0,
            conditions: Vec::new(),
            estimate: Estimate { rows, ..estimate },
            all_rows: all_rows.unwrap_or(rows),
        }
    }

    /// The fraction of a key's values that the conditions of its own input leave. These are copied
    /// to the other side of an equality, and must not count twice.
    fn remaining(&self, key: &Expr, inputs: Inputs) -> f64 {
        let plan = members(inputs).next().and_then(|input| self.plans.get(input));
        let Some((scan, conditions)) = plan.and_then(|plan| table_of(self.estimator, plan)) else {
            return 1.0;
        };
        let all = restriction::all(&conditions, &|id| scan.columns.contains(&id));
        let own: Vec<_> = all.iter().filter(|found| is_same_key(&found.key, key)).collect();
        self.estimator.restricted(&own)
    }

    fn condition(&self, expr: &Expr) -> Condition {
        let side = |operand: &Expr| {
            let inputs = self.inputs_of(&free_columns(operand));
            let distinct = self.estimator.distinct(operand);
            let distinct = distinct.map(|all| (all * self.remaining(operand, inputs)).max(1.0));
            Side { inputs, distinct }
        };
        let sides = match comparison(expr) {
            Some((Comparison::Equal, a, b)) if !is_volatile(expr) => Some([side(a), side(b)]),
            _ => None,
        };
        Condition {
            expr: expr.clone(),
            uses: self.inputs_of(&free_columns(expr)),
            sides: sides.filter(|[a, b]| a.inputs != 0 && b.inputs != 0 && a.inputs & b.inputs == 0),
            class: None,
            selectivity: self
                .estimator
                .selectivity(&[expr], &|id| self.owners.contains_key(&id)),
        }
    }
}
