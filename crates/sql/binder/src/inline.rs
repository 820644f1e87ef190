//! Inlines functions in SQL, so that the optimizer sees their bodies.
//!
//! This is a pass over a bound statement that is about to be planned. So stored definitions, their
//! dependencies and the keys of indexes keep their calls, and a call has the type and the collation
//! that its function declares.
//!
//! A call stays if its body cannot be bound or the user lacks a privilege. It then raises that
//! error itself, if it is ever made. It also stays if the body or an argument is volatile, because
//! no rewrite may copy, drop or move such a call.
//!
//! So does a function that an index of a scanned table calls, which is matched by that call. Its
//! body need not describe the entries: this session's search path may give it another meaning.

mod body;
mod scalar;
mod sets;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use meridian_sql_ir::catalog::Table;
use meridian_sql_ir::expr::{Callee, Expr, Kind};
use meridian_sql_ir::function::Volatility;
use meridian_sql_ir::logical::{ColumnId, Plan, visit_deep, visit_deep_mut};
use meridian_sql_types::Oid;

use self::body::Body;
use crate::Binder;

/// How many nodes inlining may add to a statement. Nested calls can grow exponentially.
const MAX_ADDED_NODES: usize = 100_000;

/// Inlines the calls of one statement.
pub struct Inliner<'i, 'a> {
    binder: &'i mut Binder<'a>,
    search_path: Option<&'i [Oid]>,
    /// The functions whose bodies are being expanded. A recursive call stays.
    open: Vec<Oid>,
    /// The functions that the indexes of the scanned tables call.
    indexed: BTreeSet<Oid>,
    /// The expression of each scalar function so far. `None`: it cannot be inlined.
    scalars: Vec<(Arc<Callee>, Option<Expr>)>,
    /// The bodies of calls in FROM, by their first columns. A subquery that the binder has
    /// duplicated has the same ids twice, and they must keep meaning the same.
    sets: BTreeMap<ColumnId, Option<Body>>,
    bound_bodies: usize,
    added_nodes: usize,
}

impl<'i, 'a> Inliner<'i, 'a> {
    /// For what this binder has bound. The inlined functions and their relations are added to its
    /// [`Binder::uses`]. Without a `search_path`, only RETURN and BEGIN ATOMIC are inlined.
    pub fn new(binder: &'i mut Binder<'a>, search_path: Option<&'i [Oid]>) -> Self {
        Self {
            binder,
            search_path,
            open: Vec::new(),
            indexed: BTreeSet::new(),
            scalars: Vec::new(),
            sets: BTreeMap::new(),
            bound_bodies: 0,
            added_nodes: 0,
        }
    }

    /// Inlines the scalar functions of a plan, and the set-returning ones in FROM.
    pub fn plan(&mut self, plan: &mut Plan) {
        plan.visit(&mut |operator| {
            if let Plan::Scan(table, _) = operator {
                self.note_indexes(table);
            }
        });
        // The calls in FROM come first, because their bodies bring further tables.
        plan.transform(&mut |operator| {
            if matches!(operator, Plan::Functions(..)) {
                operator.exprs_mut(&mut |call| visit_deep_mut(call, &mut |node| self.scalar_call(node)));
            }
            self.set_call(operator);
        });
        plan.visit_exprs_mut(&mut |node| self.scalar_call(node));
    }

    /// Inlines the scalar functions of an expression.
    pub fn expr(&mut self, expr: &mut Expr) {
        visit_deep_mut(expr, &mut |node| self.scalar_call(node));
    }

    /// Notes the functions that the indexes of a table call. The optimizer matches only immutable
    /// calls, so keeping another would only hide its body from the other indexes.
    fn note_indexes(&mut self, table: &Table) {
        let (builtins, catalog, context) = (self.binder.builtins, self.binder.catalog, self.binder.context);
        for index in table
            .indexes
            .iter()
            .filter(|index| index.expressions().next().is_some())
        {
            let mut binder = Binder::new(builtins, catalog, context, &[], "", Vec::new());
            // The optimizer does not match an index that cannot be bound either.
            let (keys, predicate) = binder.index_rule(table, index).unwrap_or_default();
            for expr in keys.iter().chain(&predicate) {
                expr.walk(&mut |node| {
                    if let Kind::Routine { callee, args: _ } = &node.kind
                        && callee.routine.volatility == Volatility::Immutable
                        && self.indexed.insert(callee.routine.oid)
                    {
                        // Earlier expressions may have inlined it.
                        self.scalars.clear();
                    }
                });
            }
        }
    }

    /// Whether the statement may grow by so many nodes. If so, they count.
    fn admit(&mut self, nodes: usize) -> bool {
        let fits = self.added_nodes + nodes <= MAX_ADDED_NODES;
        if fits {
            self.added_nodes += nodes;
        }
        fits
    }
}

fn count_nodes(expr: &Expr) -> usize {
    let mut nodes = 0;
    visit_deep(expr, &mut |_| nodes += 1);
    nodes
}

/// The argument for which a node of a body stands.
fn argument<'e>(node: &Expr, args: &'e [Expr]) -> Option<&'e Expr> {
    match node.kind {
        Kind::Param(slot) => args.get(slot),
        _ => None,
    }
}

fn substitute(node: &mut Expr, args: &[Expr]) {
    if let Some(arg) = argument(node, args) {
        *node = arg.clone();
    }
}
