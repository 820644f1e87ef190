//! Keeps a refit independent of what the session has set since it wrote its rows.
//!
//! The refit of a table runs with the user and the settings of its first written row. If later rows
//! had others, it refuses the rules whose results may depend on the difference.

use meridian_sql_ir::catalog::{ForeignKey, Table};
use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::function::Volatility;

use super::Refit;
use crate::foreign_keys::resolve;
use crate::key_types::KeyTypes;
use crate::locks::written_in::Drift;

impl Drift {
    /// Whether a value may depend on it. Routines that are declared immutable often follow the time
    /// zone, and the text of a float or a `bytea` counts as immutable although a setting shapes it.
    fn may_change(self, expr: &Expr) -> bool {
        expr.any(&mut |node| match (self, &node.kind) {
            (Self::Variables, Kind::Call { function, .. }) => function.name == "current_setting",
            (Self::Behavior, Kind::Routine { .. }) => true,
            (Self::Behavior, Kind::Cast { input, .. }) if node.ty.oid.is_text() => !input.ty.oid.is_text(),
            (Self::Variables, Kind::Routine { .. }) | (Self::Behavior, _) => {
                node.own_volatility() != Volatility::Immutable
            }
            _ => false,
        })
    }
}

impl Refit<'_> {
    /// Whether a new check, index or foreign key may have other results after this drift.
    pub(super) fn may_notice(&self, drift: Drift) -> bool {
        let (table, rules, catalog) = (&*self.writer.table, &self.writer.rules, &self.writer.env.catalog);
        let mut indexes = table.indexes.iter().zip(&rules.indexes);
        let own_keys = table.foreign_keys.iter().map(|key| (table, key));
        let converts = |(child, key): (&Table, &ForeignKey)| {
            let parent = catalog.table(key.to);
            resolve(self.earlier, (child.oid, key.oid)).is_none()
                && parent.is_some_and(|parent| KeyTypes::new(child, parent, key).reads_session())
        };
        rules
            .checks
            .iter()
            .any(|(_, condition)| drift.may_change(condition))
            || indexes.any(|(index, (keys, predicate))| {
                self.is_new(index) && keys.iter().chain(predicate).any(|expr| drift.may_change(expr))
            })
            || drift == Drift::Behavior && own_keys.chain(catalog.references_to(table.oid)).any(converts)
    }
}
