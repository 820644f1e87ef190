//! The SQL that the catalogue stores: queries of views, and expressions of tables.
//!
//! It names objects as they were named when it was stored. So a statement that renames something
//! also writes anew what uses it.

use sqlparser::ast;

use super::Ddl;
use meridian_sql_binder::{Binder, Clause, Names, Scope, expression_scope};
use meridian_sql_ir::catalog::{Catalog, Object, PUBLIC, Table};
use crate::system::views;
use meridian_sql_types::types::cast::CastContext;
use meridian_sql_types::{Oid, SqlResult, Type};

impl Ddl<'_> {
    /// The text of an expression over the columns of a table. It finds its types and sequences from
    /// everywhere, and its dates mean the same in every session.
    pub(super) fn stored(&self, expr: &ast::Expr, table: &Table) -> SqlResult<String> {
        renamed(self.binder(), expr, &expression_scope(table), None, &self.catalog)
    }

    /// The same for the default of a column of this type.
    pub(super) fn stored_default(&self, expr: &ast::Expr, ty: Type) -> SqlResult<String> {
        renamed(self.binder(), expr, &Scope::default(), Some(ty), &self.catalog)
    }

    /// Writes what the catalogue stores with the names that this statement has given.
    pub(super) fn rename_in_texts(&mut self) {
        let renamed: Vec<Oid> = self
            .changed
            .iter()
            .copied()
            .filter(|oid| self.is_renamed(*oid))
            .collect();
        // Everything can use a type or schema.
        let is_any = |oid: &Oid| {
            let object = self.catalog.object(*oid).map(|object| &**object);
            matches!(object, Some(Object::Schema(_) | Object::Enum(_)))
        };
        let all = renamed.iter().any(is_any);
        if renamed.is_empty() {
            return;
        }
        for old in self.before.clone().objects() {
            let Some(now) = self.catalog.object(old.oid()) else {
                continue;
            };
            let changed = match (&**old, &**now) {
                (Object::View(old), Object::View(now)) => {
                    let uses = old.uses.iter().any(|oid| renamed.contains(oid));
                    if !(uses || all) || old.query != now.query {
                        continue;
                    }
                    let query = views::renamed(&self.before, &self.catalog, self.context, old);
                    // A view that does not work stays as it is.
                    let Ok(query) = query else { continue };
                    let mut now = now.clone();
                    now.query = query;
                    Object::View(now)
                }
                (Object::Table(old), Object::Table(now)) if all || renamed.contains(&old.oid) => {
                    let mut now = now.clone();
                    self.rename_in_table(old, &mut now);
                    Object::Table(now)
                }
                _ => continue,
            };
            if changed != **now {
                self.put(changed);
            }
        }
    }

    /// Whether this statement has changed a name that texts can contain.
    fn is_renamed(&self, oid: Oid) -> bool {
        let (Some(old), Some(new)) = (self.before.object(oid), self.catalog.object(oid)) else {
            return false;
        };
        let columns = |object: &Object| match object {
            Object::Table(table) => table
                .columns
                .iter()
                .map(|column| (column.id, column.name.clone()))
                .collect(),
            Object::View(view) => view
                .columns
                .iter()
                .map(|column| (column.id, column.name.clone()))
                .collect(),
            _ => Vec::new(),
        };
        let has_other_columns = || {
            let new = columns(new);
            let mut old = columns(old).into_iter();
            old.any(|(id, name)| new.iter().any(|(other, now)| *other == id && *now != name))
        };
        let has_other_labels = || match (&**old, &**new) {
            (Object::Enum(old), Object::Enum(new)) => {
                old.labels.iter().any(|label| !new.labels.contains(label))
            }
            _ => false,
        };
        old.name() != new.name() || old.schema() != new.schema() || has_other_columns() || has_other_labels()
    }

    fn rename_in_table(&self, old: &Table, now: &mut Table) {
        let scope = expression_scope(old);
        let rename = |text: &mut String, scope: &Scope, ty: Option<Type>| {
            let binder = Binder::new(&self.before, self.context, &[PUBLIC], "", Vec::new());
            let Ok(parsed) = crate::syntax::expression(text) else {
                return;
            };
            if let Ok(new) = renamed(binder, &parsed, scope, ty, &self.catalog) {
                *text = new;
            }
        };
        let none = Scope::default();
        for column in &mut now.columns {
            let ty = Some(column.ty);
            column.default.iter_mut().for_each(|text| rename(text, &none, ty));
            column
                .generated
                .iter_mut()
                .for_each(|text| rename(text, &scope, None));
        }
        for check in &mut now.checks {
            rename(&mut check.condition, &scope, None);
        }
        for index in &mut now.indexes {
            index
                .predicate
                .iter_mut()
                .for_each(|text| rename(text, &scope, None));
            let parts = index.columns.iter_mut();
            parts
                .filter_map(|part| part.expression.as_mut())
                .for_each(|text| rename(text, &scope, None));
        }
    }
}

/// The text of an expression with the names of a catalogue. `ty`: the type to which it is
/// converted.
fn renamed(
    mut binder: Binder<'_>,
    expr: &ast::Expr,
    scope: &Scope,
    ty: Option<Type>,
    now: &Catalog,
) -> SqlResult<String> {
    binder.remember();
    let bound = binder.expr(expr, scope, &mut Clause::plain("DEFAULT"))?;
    if let Some(ty) = ty {
        // Now a literal may turn out to be the label of an enum.
        binder.coerce(bound, ty, CastContext::Assignment)?;
    }
    let mut expr = expr.clone();
    Names::new(now, binder.remembered(), &|_| true).apply_to_expression(&mut expr);
    Ok(crate::syntax::text_of(&expr))
}
