//! The CHECK constraint with which a concurrently detached partition keeps its bound.

use std::sync::Arc;

use meridian_sql_ir::catalog::Table;
use meridian_sql_ir::catalog::partition::Bound;
use meridian_sql_ir::expr::{Env, Expr};
use meridian_sql_parser::{ast, parse_expression};
use meridian_sql_pg_catalog::lasting_partition_condition;
use meridian_sql_types::SqlResult;

use crate::Ddl;
use crate::table::constraints::Attributes;
use crate::table::validate::tested_for_value;

impl Ddl<'_> {
    /// Adds it to a partition and to those below, whose rows are known to meet it.
    pub(super) async fn keep_bound(&mut self, partition: &Table) -> SqlResult<()> {
        let Some(condition) = self.bound_condition(partition)? else {
            return Ok(());
        };
        if self.is_implied(partition, &self.stored_check(&condition, partition)?)? {
            return Ok(());
        }
        let attributes = Attributes {
            name: None,
            is_deferrable: false,
            is_deferred: false,
            not_valid: false,
            not_enforced: false,
            location: ast::Location(0),
        };
        let mut table = partition.clone();
        self.add_check(&mut table, attributes, &condition, false).await?;
        for mut below in Vec::from_iter(self.catalog.descendants(partition).into_iter().cloned()) {
            for check in &table.checks[partition.checks.len()..] {
                self.inherit_check(&mut below, check).await?;
            }
            self.put_table(below);
        }
        self.put_table(table);
        Ok(())
    }

    fn bound_condition(&self, partition: &Table) -> SqlResult<Option<ast::Expr>> {
        if matches!(partition.bound(), Some(Bound::Hash { .. })) {
            return Ok(None);
        }
        // The text must give the same values when it is read again.
        let mut context = self.context.with_default_styles();
        context.assign_setting("standard_conforming_strings", "on", false)?;
        let env = Env::new(Arc::new(context), Arc::new(self.catalog.clone()));
        let text = lasting_partition_condition(&env, partition)?;
        text.as_deref().map(parse_expression).transpose()
    }

    /// Whether each conjunct of a stored condition is one of a valid constraint of the table.
    fn is_implied(&self, table: &Table, condition: &str) -> SqlResult<bool> {
        let conjuncts = |text: &str| self.binder().stored_expression(text, table).map(Expr::conjuncts);
        let valid = table.checks.iter().filter(|check| !check.is_unchecked);
        let known = Vec::from_iter(valid.flat_map(|check| conjuncts(&check.condition)).flatten());
        let is_not_null = |conjunct: &Expr| {
            tested_for_value(conjunct).is_some_and(|at| table.columns.get(at).is_some_and(|it| it.not_null))
        };
        Ok((conjuncts(condition)?.iter()).all(|conjunct| known.contains(conjunct) || is_not_null(conjunct)))
    }
}
