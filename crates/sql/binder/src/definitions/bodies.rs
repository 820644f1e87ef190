//! The statements of routines with RETURN or BEGIN ATOMIC.

use std::borrow::Cow;
use std::collections::BTreeSet;

use meridian_sql_ir::catalog::{PG_CATALOG, Routine, definition_text};
use meridian_sql_ir::logical::Query;
use meridian_sql_parser::ast::{Dml, QueryBody, Statement};
use meridian_sql_parser::{qualifiable_operator_length, with_explicit_operators};
use meridian_sql_types::{SqlError, SqlResult};

use super::{Definition, Tree};
use crate::{Binder, Inputs, has_modifying_cte};

impl<'a> Binder<'a> {
    /// Binds a statement of a body. `is_return`: it is a SELECT of the expression after RETURN.
    pub fn define_body(
        &mut self,
        routine: &'a Routine,
        inputs: &'a Inputs<'a>,
        text: &str,
        is_return: bool,
    ) -> SqlResult<(Definition<'a>, Query)> {
        let parsed = meridian_sql_parser::parse_with(text, super::body_options(self.context))?
            .pop()
            .map(|parsed| parsed.statement);
        let Some(Statement::Dml(statement)) = parsed else {
            let word = text.split_whitespace().next().unwrap_or_default().to_uppercase();
            let what = format!("{word} is not yet supported in unquoted SQL function body");
            return Err(SqlError::no_feature(what));
        };
        let tree = match &statement {
            Dml::Query(query) => match &query.body {
                QueryBody::Select(select) if is_return => {
                    select.items.first().map(|item| Tree::Return(item.expr.clone()))
                }
                _ => Some(Tree::Query(query.clone())),
            },
            _ => None,
        };
        self.variables = Some(inputs);
        let tree = tree.unwrap_or(Tree::Change);
        let (mut definition, query) = self.define(|binder| Ok((tree, binder.statement(&statement)?)))?;
        // A change is stored as its text, where a user's operator needs a place for its schema.
        let length = |start: &u32| text.get(*start as usize..).and_then(qualifiable_operator_length);
        let operators = definition.mentions.operators.keys().copied();
        let bare: BTreeSet<u32> = operators.filter(|start| length(start).is_none()).collect();
        let only_reads = matches!(&statement, Dml::Query(query) if !has_modifying_cte(query));
        if !only_reads && !bare.is_empty() {
            return self.define_body(routine, inputs, &with_explicit_operators(text, bare)?, is_return);
        }
        definition.original = text.to_owned();
        definition.routine = Some(routine);
        Ok((definition, query))
    }

    /// The same for a stored one.
    pub fn body_definition(
        &mut self,
        routine: &'a Routine,
        inputs: &'a Inputs<'a>,
        (text, is_return): &(String, bool),
    ) -> SqlResult<(Definition<'a>, Query)> {
        self.in_stored(text, Cow::Borrowed(&[PG_CATALOG]), |binder| {
            binder.define_body(routine, inputs, definition_text(text), *is_return)
        })
    }
}
