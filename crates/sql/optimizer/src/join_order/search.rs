//! Join enumeration: the search for the cheapest tree over the inputs of a join graph.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use meridian_sql_ir::logical::{JoinKind, Plan, free_columns};
use meridian_sql_ir::plan::Estimate;

use super::graph::{Edge, Graph, Input, Inputs, members, table_of};
use crate::access_path::{self, Path, Request};
use crate::cost;
use crate::estimate::Estimator;
use crate::leakproof::lookup_target;
use crate::ordering::{Wanted, is_constant};
use crate::properties::contains;

/// Up to so many inputs, all trees without cross products are compared.
const MAX_EXHAUSTIVE: usize = 8;
/// From how many of the smallest inputs a greedy search starts.
const STARTS: usize = 3;
/// The gain for which the written order is given up.
const REORDERING: f64 = 5.0;
/// A lookup in an input that is more than a table runs a plan for each row.
const SUBPLAN_LOOKUP: f64 = 2.0 * cost::ROUND_TRIP;

/// A tree over a set of inputs.
pub(super) struct Step {
    pub(super) inputs: Inputs,
    pub(super) estimate: Estimate,
    pub(super) shape: Shape,
}

pub(super) enum Shape {
    Input(usize),
    Join(Rc<Step>, Rc<Step>, Method),
}

#[derive(Clone, Copy)]
pub(super) enum Method {
    /// The right side is the build side, or runs for each left row if it is lateral.
    Hash,
    /// The left side is the build side instead.
    Commuted,
    /// The right rows are looked up.
    Lookup,
    /// For a semi join: the left rows are looked up for the distinct right ones.
    Unique,
}

/// The best lookup into an input, by its position and the inputs that give the values.
type Lookups = BTreeMap<(Inputs, Inputs), Option<Path>>;

pub(super) struct Search<'a> {
    estimator: &'a Estimator<'a>,
    graph: &'a Graph<'a>,
    leaves: Vec<Rc<Step>>,
    lookups: RefCell<Lookups>,
    hash_penalty: f64,
    lookup_penalty: f64,
}

impl<'a> Search<'a> {
    pub(super) fn new(estimator: &'a Estimator<'a>, graph: &'a Graph<'a>) -> Self {
        let inputs = graph.inputs.iter().enumerate();
        Self {
            estimator,
            graph,
            leaves: inputs
                .map(|(position, input)| leaf(position, input.estimate))
                .collect(),
            lookups: RefCell::default(),
            hash_penalty: estimator.penalty("enable_hashjoin"),
            lookup_penalty: estimator.penalty("enable_nestloop"),
        }
    }

    fn leaf(&self, position: usize) -> Rc<Step> {
        leaf(position, self.graph.input(position).estimate)
    }

    /// For a graph of two inputs, their join as it was written.
    pub(super) fn as_written(&self) -> Rc<Step> {
        self.greedy(self.leaf(0), false)
    }

    /// A good tree, found quickly.
    pub(super) fn quick(&self) -> Rc<Step> {
        self.greedy(self.leaf(self.starts().first().copied().unwrap_or(0)), true)
    }

    /// The best tree, and what is wanted of its leftmost input.
    pub(super) fn best(&self, wanted: &Wanted) -> (Rc<Step>, Wanted) {
        let starts = self.starts();
        let unordered = self.exhaustive().unwrap_or_else(|| {
            let trees = starts
                .iter()
                .take(STARTS)
                .map(|start| self.greedy(self.leaf(*start), true));
            cheapest(trees).unwrap_or_else(|| self.as_written())
        });
        let rows = unordered.estimate.rows;
        let sort = f64::from(!wanted.order.is_empty()) * cost::sort(rows, wanted.rows);
        let fraction = wanted.rows.map_or(1.0, |wanted| (wanted / rows).min(1.0));
        let (mut lowest, mut best) = (unordered.estimate.cost + sort, (unordered, Wanted::default()));
        if wanted.order.is_empty() && wanted.rows.is_none() {
            return best;
        }
        // Only the limit may end a recursive query, so no hash table is built from it.
        let first = self.graph.input(0);
        if wanted.order.is_empty()
            && first.is_sequence
            && contains(first.plan, &|plan| {
                matches!(plan, Plan::Cte(..) | Plan::Recursive(_))
            })
        {
            return self.pipeline(0, wanted, fraction).unwrap_or(best);
        }
        let pipelines = starts
            .iter()
            .filter_map(|start| self.pipeline(*start, wanted, fraction));
        for (tree, first) in pipelines.take(STARTS) {
            if tree.estimate.cost < lowest {
                (lowest, best) = (tree.estimate.cost, (tree, first));
            }
        }
        best
    }

    /// The inputs with which a tree can begin, the smallest first.
    fn starts(&self) -> Vec<usize> {
        let all = 0..self.leaves.len();
        let mut starts: Vec<_> = all
            .filter(|position| !self.graph.input(*position).is_dependent())
            .collect();
        starts.sort_by(|a, b| {
            let [a, b] = [a, b].map(|position| self.graph.input(*position).estimate.rows);
            a.total_cmp(&b)
        });
        starts
    }

    /// A tree that streams the rows of one input in the wanted order, and so stops with its reader
    /// after this fraction of them.
    fn pipeline(&self, start: usize, wanted: &Wanted, fraction: f64) -> Option<(Rc<Step>, Wanted)> {
        let input = self.graph.input(start);
        let columns = input.plan.columns();
        let own = wanted
            .order
            .iter()
            .take_while(|key| free_columns(&key.expr).is_subset(&columns));
        let first = Wanted {
            order: own.cloned().collect(),
            accepts_prefix: wanted.accepts_prefix,
            accepts_nearest: wanted.accepts_nearest,
            rows: Some((input.estimate.rows * fraction).max(1.0)),
            limit: Vec::new(),
        };
        let (cost, ordered) = match table_of(self.estimator, input.plan) {
            Some((scan, conditions)) => {
                let is_needed = |id| self.graph.needed.contains(&id);
                let path = access_path::choose(
                    self.estimator,
                    &Request::new(scan, &conditions, &is_needed, &first),
                );
                (path.estimate.cost, path.ordered)
            }
            None => (input.estimate.cost, 0),
        };
        let streams = self.graph.inputs.iter().all(|input| input.kind.streams_left());
        let has_prefix = !wanted.order.iter().take(ordered).all(is_constant);
        let provides = ordered == wanted.order.len() || has_prefix && wanted.accepts_prefix;
        let rows = first.rows.filter(|_| provides && streams)?;
        Some((self.greedy(leaf(start, Estimate { rows, cost }), false), first))
    }

    /// Dynamic programming over the connected subsets. `None`: too many, or not all are connected.
    fn exhaustive(&self) -> Option<Rc<Step>> {
        let count = Some(self.leaves.len()).filter(|count| *count <= MAX_EXHAUSTIVE)?;
        let mut best: Vec<Option<Rc<Step>>> = vec![None];
        for set in 1..1_usize << count {
            let splits = std::iter::successors(Some(set), |left| Some(left.checked_sub(1)? & set));
            let trees = splits.filter_map(|left| {
                let (left, right) = (best.get(left)?.as_ref()?, best.get(set & !left)?.as_ref()?);
                self.is_connected(left, right)
                    .then(|| self.join(left, right, true))?
            });
            let tree = match set.is_power_of_two() {
                true => self.leaves.get(set.trailing_zeros() as usize).cloned(),
                false => cheapest(trees),
            };
            best.push(tree);
        }
        best.pop()?
    }

    /// Adds one input after another: always the one that is connected and leaves the least work.
    fn greedy(&self, mut tree: Rc<Step>, may_commute: bool) -> Rc<Step> {
        loop {
            let waiting = || self.leaves.iter().filter(|leaf| leaf.inputs & tree.inputs == 0);
            // Each row that remains must pass the joins that follow.
            let per_row = cost::GET * cost::count(waiting().count());
            let weight = |step: &Step| step.estimate.cost + step.estimate.rows * per_row;
            let next = |may_cross: bool| {
                let candidates = waiting().filter(|leaf| may_cross || self.is_connected(&tree, leaf));
                let trees = candidates.filter_map(|leaf| self.join(&tree, leaf, may_commute));
                trees.min_by(|a, b| weight(a).total_cmp(&weight(b)))
            };
            match next(false).or_else(|| next(true)) {
                Some(larger) => tree = larger,
                None => return tree,
            }
        }
    }

    fn is_connected(&self, left: &Step, right: &Step) -> bool {
        members(right.inputs).any(|input| self.graph.input(input).neighbours & left.inputs != 0)
    }

    /// The cheapest way to join two trees. `None`: they cannot be joined in this order.
    fn join(&self, left: &Rc<Step>, right: &Rc<Step>, may_commute: bool) -> Option<Rc<Step>> {
        let graph = self.graph;
        let lacks_inputs = |input: &Input<'_>| input.needs & !left.inputs != 0;
        if graph.only(left.inputs).is_some_and(Input::is_dependent)
            || graph.only(right.inputs).is_some_and(lacks_inputs)
        {
            return None;
        }
        let edge = graph.edge(left.inputs, right.inputs);
        let rows = graph.rows(&edge, right.inputs, left.estimate.rows, right.estimate.rows);
        let (method, cost) = self.method(left, right, &edge, may_commute);
        let is_reordered = left.inputs.trailing_zeros() > right.inputs.trailing_zeros();
        let output = if edge.kind.returns_right() {
            rows.pairs
        } else {
            rows.result
        };
        Some(Rc::new(Step {
            inputs: left.inputs | right.inputs,
            estimate: Estimate {
                rows: rows.result,
                cost: cost + output * cost::OUTPUT + f64::from(is_reordered) * REORDERING,
            },
            shape: Shape::Join(left.clone(), right.clone(), method),
        }))
    }

    /// The cheapest method, with its cost and that of the inputs.
    fn method(&self, left: &Step, right: &Step, edge: &Edge<'_>, may_commute: bool) -> (Method, f64) {
        let (l, r) = (left.estimate, right.estimate);
        if self
            .graph
            .only(right.inputs)
            .is_some_and(|input| input.is_lateral)
        {
            return (Method::Hash, l.cost + l.rows * r.cost);
        }
        let has_keys = edge.has_keys(right.inputs);
        let hash = |probing: Estimate, built: Estimate| {
            let probes = if has_keys {
                probing.rows
            } else {
                probing.rows * built.rows
            };
            probing.cost + built.cost + built.rows * cost::BUILD + probes * cost::PROBE + self.hash_penalty
        };
        let written = (Method::Hash, hash(l, r));
        if self.graph.is_fixed || !self.estimator.is_optimizing {
            return written;
        }
        let lookup = edge
            .kind
            .streams_left()
            .then(|| self.lookup(right.inputs, left.inputs, edge, l.rows));
        // Subqueries have become such joins, and would have kept the order of the left rows.
        let is_sequence = |input| self.graph.input(input).is_sequence;
        let may_commute =
            may_commute && (edge.kind == JoinKind::Inner || !members(left.inputs).any(is_sequence));
        let is_unique = may_commute
            && edge.kind == JoinKind::Semi
            && edge
                .on
                .iter()
                .all(|condition| condition.operand_over(right.inputs).is_some());
        let unique = is_unique.then(|| self.lookup(left.inputs, right.inputs, edge, r.rows));
        let others = [
            lookup
                .flatten()
                .map(|cost| (Method::Lookup, l.cost + cost + self.lookup_penalty)),
            may_commute.then(|| (Method::Commuted, hash(r, l) + REORDERING)),
            unique.flatten().map(|cost| {
                (
                    Method::Unique,
                    r.cost + r.rows * cost::BUILD + cost + REORDERING + self.lookup_penalty,
                )
            }),
        ];
        others
            .into_iter()
            .flatten()
            .fold(written, |best, other| if other.1 < best.1 { other } else { best })
    }

    /// The cost of looking up the rows of `inner`, if that is one input, for so many of `outer`.
    fn lookup(&self, inner: Inputs, outer: Inputs, edge: &Edge<'_>, rows: f64) -> Option<f64> {
        let input = self.graph.only(inner).filter(|input| !input.has_effects)?;
        let (target, joining) = lookup_target(input.plan, edge.on.iter().map(|condition| &condition.expr));
        let Some((scan, mut conditions)) = self.estimator.filtered_scan(target) else {
            let mut keys = edge
                .on
                .iter()
                .filter_map(|condition| condition.operand_over(inner));
            return keys
                .any(|key| self.estimator.is_indexed(key))
                .then_some(rows * SUBPLAN_LOOKUP);
        };
        let mut lookups = self.lookups.borrow_mut();
        let givers = edge.on.iter().fold(0, |set, condition| set | condition.uses) & outer;
        let path = lookups.entry((inner, givers)).or_insert_with(|| {
            let first_joining = conditions.len();
            conditions.extend(joining);
            let (is_needed, wanted) = (|id| self.graph.needed.contains(&id), Wanted::default());
            access_path::choose_lookup(
                self.estimator,
                Request::new(scan, &conditions, &is_needed, &wanted),
                first_joining,
            )
        });
        path.as_ref().map(|path| path.repeated(rows))
    }
}

fn leaf(position: usize, estimate: Estimate) -> Rc<Step> {
    Rc::new(Step {
        inputs: 1 << position,
        estimate,
        shape: Shape::Input(position),
    })
}

fn cheapest(trees: impl Iterator<Item = Rc<Step>>) -> Option<Rc<Step>> {
    trees.min_by(|a, b| a.estimate.cost.total_cmp(&b.estimate.cost))
}
