//! Cost-based choice of the join order and the join methods.
//!
//! `graph` takes a tree of joins apart into inputs and predicates, and `search` puts them together
//! again: by dynamic programming for few inputs, greedily for many.

mod graph;
mod search;

use meridian_sql_ir::expr::Expr;
use meridian_sql_ir::logical::{ColumnId, JoinKind, Plan};
use meridian_sql_ir::plan::Estimate;

use self::graph::{Condition, Graph};
use self::search::{Method, Search, Shape, Step};
use crate::estimate::Estimator;
use crate::ordering::Wanted;
use crate::properties::hash_key;

/// A join tree.
pub(crate) enum Tree {
    /// An input, with what is wanted of it.
    Input(Plan, Wanted),
    Join(Box<Node>),
}

pub(crate) struct Node {
    pub(crate) kind: JoinKind,
    pub(crate) left: Tree,
    pub(crate) right: Tree,
    pub(crate) on: Vec<Expr>,
    /// Conditions for the rows of an outer, semi or anti join.
    pub(crate) after: Vec<Expr>,
    /// How many left rows are expected, if lookups are cheapest for them.
    pub(crate) lookups: Option<f64>,
    pub(crate) estimate: Estimate,
}

/// The cheapest tree for a join. `is_needed`: whether the operators above use a column.
pub(crate) fn choose(
    estimator: &Estimator<'_>,
    join: &Plan,
    is_needed: &dyn Fn(ColumnId) -> bool,
    wanted: &Wanted,
) -> Tree {
    let graph = Graph::new(estimator, join, is_needed);
    let search = Search::new(estimator, &graph);
    let (best, first) = match estimator.is_optimizing {
        true => search.best(wanted),
        false => (search.as_written(), Wanted::default()),
    };
    tree(&graph, &best, first)
}

/// The estimate for a join, without a search for its best order.
pub(crate) fn estimate(estimator: &Estimator<'_>, join: &Plan) -> Estimate {
    let graph = Graph::new(estimator, join, &|_| true);
    Search::new(estimator, &graph).quick().estimate
}

/// `first`: what is wanted of the leftmost input.
fn tree(graph: &Graph<'_>, step: &Step, first: Wanted) -> Tree {
    let (left, right, method) = match &step.shape {
        Shape::Input(input) => return Tree::Input(graph.input(*input).plan.clone(), first),
        Shape::Join(left, right, method) => (left, right, *method),
    };
    let edge = graph.edge(left.inputs, right.inputs);
    let exprs = |conditions: &[&Condition]| {
        conditions
            .iter()
            .map(|condition| condition.expr.clone())
            .collect()
    };
    let (mut kind, mut lookups) = (edge.kind, None);
    let mut sides = [tree(graph, left, first), tree(graph, right, Wanted::default())];
    match method {
        Method::Hash => {}
        Method::Lookup => lookups = Some(left.estimate.rows),
        Method::Commuted => {
            kind = kind.commuted();
            sides.swap(0, 1);
        }
        Method::Unique => {
            (kind, lookups) = (JoinKind::Inner, Some(right.estimate.rows));
            sides.swap(0, 1);
            if let [Tree::Input(plan, _), _] = &mut sides {
                let keys = edge
                    .on
                    .iter()
                    .filter_map(|condition| condition.operand_over(right.inputs));
                *plan = Plan::Distinct(Box::new(plan.take()), keys.cloned().map(hash_key).collect());
            }
        }
    }
    let [left, right] = sides;
    Tree::Join(Box::new(Node {
        kind,
        left,
        right,
        on: exprs(&edge.on),
        after: exprs(&edge.after),
        lookups,
        estimate: step.estimate,
    }))
}
