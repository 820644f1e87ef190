//! XPath 1.0, without variables, the function `id` and the axis `namespace`.
//!
//! The libraries for it can be neither interrupted nor held to a budget of memory.

mod evaluate;
mod library;
mod syntax;
mod value;

use std::collections::BTreeMap;

use super::tree::{NodeId, Tree};
use evaluate::{Evaluator, Focus};
use meridian_sql_types::{Context, SqlError, SqlResult};
pub(super) use value::Value;

/// The URIs of the prefixes that a path may use.
pub(super) type Namespaces<'a> = BTreeMap<&'a str, &'a str>;

/// A parsed expression.
pub(super) struct Path<'a>(syntax::Expr<'a>);

impl<'a> Path<'a> {
    /// `code`: the SQLSTATE of a syntax error.
    pub(super) fn parse(text: &'a str, code: &'static str) -> SqlResult<Self> {
        syntax::parse(text, code).map(Self)
    }

    /// Its value with a context node.
    pub(super) fn evaluate(
        &self,
        tree: &Tree<'_>,
        node: NodeId,
        namespaces: &Namespaces<'_>,
        context: &Context,
    ) -> SqlResult<Value> {
        let focus = Focus {
            node,
            position: 1,
            size: 1,
        };
        Evaluator {
            tree,
            namespaces,
            context,
        }
        .value(&self.0, focus)
    }
}

/// The error for an expression that has no value. PostgreSQL 15 has no SQLSTATE for it.
fn failure(detail: impl Into<String>) -> SqlError {
    SqlError::internal("could not create XPath object").detail(detail)
}
