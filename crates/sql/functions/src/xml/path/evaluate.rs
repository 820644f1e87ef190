//! Evaluates the operators and location paths of XPath.

use std::iter::{once, successors};

use super::syntax::{Axis, Expr, Operator, Step, Test};
use super::{Namespaces, Value, failure};
use crate::xml::tree::{Kind, NodeId, ROOT, Tree, XML_NAMESPACE};
use meridian_sql_types::interrupt::{spend, tick};
use meridian_sql_types::stack::with_stack;
use meridian_sql_types::{Context, SqlResult};

/// The context node, and its place among the nodes that a predicate tests.
#[derive(Clone, Copy)]
pub(super) struct Focus {
    pub(super) node: NodeId,
    pub(super) position: usize,
    pub(super) size: usize,
}

pub(super) struct Evaluator<'a> {
    pub(super) tree: &'a Tree<'a>,
    pub(super) namespaces: &'a Namespaces<'a>,
    pub(super) context: &'a Context,
}

fn in_document_order(nodes: &mut Vec<NodeId>) {
    tick(8 * nodes.len());
    nodes.sort();
    nodes.dedup();
}

impl Evaluator<'_> {
    pub(super) fn value(&self, expr: &Expr<'_>, focus: Focus) -> SqlResult<Value> {
        with_stack(|| {
            Ok(match expr {
                Expr::Number(number) => Value::Number(*number),
                Expr::Literal(text) => spend(text.len()).map(|()| Value::String((*text).to_owned()))?,
                Expr::Call(name, arguments) => self.call(name, arguments, focus)?,
                Expr::Negation(operand) => Value::Number(-self.value(operand, focus)?.number(self.tree)),
                Expr::Chain(first, others) => {
                    let apply = |left, (operator, right): &(Operator, Expr<'_>)| {
                        self.binary(left, *operator, right, focus)
                    };
                    others.iter().try_fold(self.value(first, focus)?, apply)?
                }
                Expr::Root => Value::Nodes(vec![ROOT]),
                Expr::Current => Value::Nodes(vec![focus.node]),
                Expr::Path(start, predicates, steps) => {
                    let nodes = self.filter(self.value(start, focus)?.into_nodes()?, predicates)?;
                    Value::Nodes(
                        steps
                            .iter()
                            .try_fold(nodes, |nodes, step| self.step(&nodes, step))?,
                    )
                }
            })
        })
    }

    fn binary(&self, left: Value, operator: Operator, right: &Expr<'_>, focus: Focus) -> SqlResult<Value> {
        let right = || self.value(right, focus);
        let compute = |operation: fn(f64, f64) -> f64| -> SqlResult<Value> {
            Ok(Value::Number(operation(
                left.number(self.tree),
                right()?.number(self.tree),
            )))
        };
        match operator {
            Operator::Or => Ok(Value::Boolean(left.is_true() || right()?.is_true())),
            Operator::And => Ok(Value::Boolean(left.is_true() && right()?.is_true())),
            Operator::Add => compute(|a, b| a + b),
            Operator::Subtract => compute(|a, b| a - b),
            Operator::Multiply => compute(|a, b| a * b),
            Operator::Divide => compute(|a, b| a / b),
            Operator::Modulo => compute(|a, b| a % b),
            Operator::Union => {
                let mut nodes = left.into_nodes()?;
                nodes.extend(right()?.into_nodes()?);
                in_document_order(&mut nodes);
                Ok(Value::Nodes(nodes))
            }
            comparison => Ok(Value::Boolean(left.compare(comparison, &right()?, self.tree))),
        }
    }

    fn filter(&self, mut nodes: Vec<NodeId>, predicates: &[Expr<'_>]) -> SqlResult<Vec<NodeId>> {
        for predicate in predicates {
            let size = nodes.len();
            for (node, position) in std::mem::take(&mut nodes).into_iter().zip(1..) {
                let is_kept = match self.value(predicate, Focus { node, position, size })? {
                    Value::Number(wanted) => wanted == position as f64,
                    value => value.is_true(),
                };
                nodes.extend(is_kept.then_some(node));
            }
        }
        Ok(nodes)
    }

    fn step(&self, from: &[NodeId], step: &Step<'_>) -> SqlResult<Vec<NodeId>> {
        let uri = match step.test {
            Test::Name(Some("xml"), _) => Some(XML_NAMESPACE),
            Test::Name(Some(prefix), _) => Some(
                *self
                    .namespaces
                    .get(prefix)
                    .ok_or_else(|| failure("Undefined namespace prefix"))?,
            ),
            Test::Name(None, local) => local.map(|_| ""),
            _ => None,
        };
        // A position as the first predicate ends the walk along the axis.
        let most = match step.predicates.first() {
            Some(Expr::Number(position)) => *position as usize,
            _ => usize::MAX,
        };
        let mut found = Vec::new();
        for node in from {
            spend(32)?;
            let candidates = self
                .axis(step.axis, *node)
                .filter(|node| self.passes(*node, step, uri));
            found.extend(self.filter(candidates.take(most).collect(), &step.predicates)?);
            // Many nodes can lead to the same ones.
            if found.len() > 2 * self.tree[ROOT].end {
                in_document_order(&mut found);
            }
        }
        in_document_order(&mut found);
        Ok(found)
    }

    /// `uri`: the namespace that the test asks for.
    fn passes(&self, id: NodeId, step: &Step<'_>, uri: Option<&str>) -> bool {
        let node = &self.tree[id];
        tick(8 + node.name.len() + uri.map_or(0, str::len));
        match step.test {
            Test::Node => true,
            Test::Text => node.is_text(),
            Test::Comment => node.kind == Kind::Comment,
            Test::Instruction(target) => {
                node.kind == Kind::Instruction && target.is_none_or(|name| *name == *node.name)
            }
            Test::Name(_, local) => {
                node.kind
                    == if step.axis == Axis::Attribute {
                        Kind::Attribute
                    } else {
                        Kind::Element
                    }
                    && local.is_none_or(|name| name == node.local_name())
                    && uri.is_none_or(|uri| uri == self.tree.uri(id))
            }
        }
    }

    /// The nodes of an axis, from the nearest one.
    fn axis(&self, axis: Axis, id: NodeId) -> Box<dyn Iterator<Item = NodeId> + '_> {
        let tree = self.tree;
        let is_child = move |node: &NodeId| {
            tick(2);
            tree[*node].is_child()
        };
        match axis {
            Axis::Itself => Box::new(once(id)),
            Axis::Parent => Box::new(tree[id].parent.into_iter()),
            Axis::Ancestor => Box::new(tree.lineage(id).skip(1)),
            Axis::AncestorOrSelf => Box::new(tree.lineage(id)),
            Axis::Attribute => Box::new(
                tree.properties(id)
                    .filter(move |node| tree[*node].kind == Kind::Attribute),
            ),
            Axis::Child => Box::new(tree.children(id)),
            Axis::Descendant => Box::new(tree.within(id).filter(is_child)),
            Axis::DescendantOrSelf => Box::new(once(id).chain(tree.within(id).filter(is_child))),
            Axis::Following => {
                // In PostgreSQL, the children of its element do not follow an attribute.
                let element = tree[id].parent.filter(|_| tree[id].kind == Kind::Attribute);
                Box::new((tree[element.unwrap_or(id)].end..tree[ROOT].end).filter(is_child))
            }
            Axis::Preceding => Box::new(
                (ROOT..id)
                    .rev()
                    .filter(is_child)
                    .filter(move |node| tree[*node].end <= id),
            ),
            Axis::FollowingSibling => Box::new(successors(tree.next_sibling(id), move |node| {
                tree.next_sibling(*node)
            })),
            Axis::PrecedingSibling => {
                Box::new(successors(tree[id].previous, move |node| tree[*node].previous))
            }
        }
    }
}
