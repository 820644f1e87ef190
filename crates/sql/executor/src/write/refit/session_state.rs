//! Keeps a refit independent of what the session has set since it wrote its rows.
//!
//! The refit runs with the user and the settings of the writes. If these are not known, it enforces
//! foreign keys even for a replica, and refuses any rule whose result may depend on them.

use std::sync::Arc;

use meridian_sql_ir::catalog::{ForeignKey, Table};
use meridian_sql_ir::expr::{Env, Expr, Kind};
use meridian_sql_ir::function::Volatility;
use meridian_sql_types::Context;

use super::Refit;
use crate::foreign_keys::resolve;
use crate::key_types::KeyTypes;

/// The environment for rows that were written in this context, or else in unknown ones.
pub(super) fn restored(present: &Env, written_in: Option<&Context>) -> Env {
    let mut context = Context {
        roles: present.context.roles.clone(),
        requests: Arc::default(),
        ..written_in.unwrap_or(&present.context).clone()
    };
    if written_in.is_none() {
        context.settings.publish("session_replication_role", "origin");
    }
    Env::new(Arc::new(context), present.catalog.clone())
}

/// Whether a value may depend on the session. Routines may be wrongly declared immutable, and the
/// text of a float or a `bytea` counts as immutable although a setting chooses its form.
pub(super) fn reads_session(expr: &Expr) -> bool {
    expr.any(&mut |node| match &node.kind {
        Kind::Routine { .. } => true,
        Kind::Cast { input, .. } if node.ty.oid.is_text() => !input.ty.oid.is_text(),
        _ => node.own_volatility() != Volatility::Immutable,
    })
}

impl Refit<'_> {
    /// Whether a new check, index or foreign key may depend on the session.
    pub(super) fn reads_session(&self) -> bool {
        let (table, rules, catalog) = (&*self.writer.table, &self.writer.rules, &self.writer.env.catalog);
        let mut indexes = table.indexes.iter().zip(&rules.indexes);
        let own_keys = table.foreign_keys.iter().map(|key| (table, key));
        let converts = |(child, key): (&Table, &ForeignKey)| {
            let parent = catalog.table(key.to);
            resolve(self.earlier, (child.oid, key.oid)).is_none()
                && parent.is_some_and(|parent| KeyTypes::new(child, parent, key).reads_session())
        };
        rules.checks.iter().any(|(_, condition)| reads_session(condition))
            || indexes.any(|(index, (keys, predicate))| {
                self.is_new(index) && keys.iter().chain(predicate).any(reads_session)
            })
            || own_keys.chain(catalog.references_to(table.oid)).any(converts)
    }
}
