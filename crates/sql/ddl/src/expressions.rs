//! Checks the expressions that a table is to store, and gives their stored form.

use meridian_sql_binder::definitions::{Definition, parse_stored};
use meridian_sql_binder::{Binder, Checks, Inliner};
use meridian_sql_ir::catalog::{Column, Table, is_legacy_definition};
use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::function::{Implementation, Volatility};
use meridian_sql_ir::privileges::{Privilege, require};
use meridian_sql_parser::ast;
use meridian_sql_pg_catalog::dependencies::Target;
use meridian_sql_pg_catalog::views::inspector;
use meridian_sql_pg_catalog::{expressions, triggers, views};
use meridian_sql_types::error::state;
use meridian_sql_types::types::cast::CastContext;
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult, Type};

use super::Ddl;

const MUTABLE_KEY: &str = "functions in index expression must be marked IMMUTABLE";
const MUTABLE_PREDICATE: &str = "functions in index predicate must be marked IMMUTABLE";

impl Ddl<'_> {
    /// The binder for a definition. Privileges are checked whenever that is used.
    pub(crate) fn definer(&self) -> Binder<'_> {
        self.binder()
            .checking(Checks::Names)
            .for_cluster_of(&*self.run.txn)
    }

    /// The default of a column; `None` for NULL, which is the default anyway.
    pub(super) fn stored_default(&self, expr: &ast::Expr, column: &Column) -> SqlResult<Option<String>> {
        let bound = self
            .definer()
            .define_expression(expr, None, Some(column.ty), "DEFAULT expressions");
        let (definition, value) = bound.map_err(|error| {
            let names_column =
                error.code == state::UNDEFINED_COLUMN || error.message.starts_with("missing FROM-clause");
            match names_column {
                true => SqlError::no_feature("cannot use column reference in DEFAULT expression")
                    .at(error.position),
                false => error,
            }
        })?;
        // PostgreSQL keeps a NULL that has to be coerced, even if only to a typmod. It also
        // overrides the default of a domain.
        let is_null = matches!(value.kind, Kind::Const(Datum::Null))
            && value.ty == column.ty
            && column.domain.is_none();
        self.require_assignable(value.ty, column)?;
        (!is_null).then(|| stored(&definition)).transpose()
    }

    pub(super) fn stored_generated(
        &self,
        expr: &ast::Expr,
        table: &Table,
        column: &Column,
    ) -> SqlResult<String> {
        let (definition, value) = self
            .definer()
            .define_expression(
                expr,
                Some(table),
                Some(column.ty),
                "column generation expressions",
            )
            .map_err(invalid_system_column)?;
        if let Some(name) = varying_system_column(&definition) {
            let what = format!("cannot use system column \"{name}\" in column generation expression");
            return Err(SqlError::new(state::INVALID_COLUMN_REFERENCE, what));
        }
        let invalid = |what: &str| {
            SqlError::new(
                state::INVALID_OBJECT_DEFINITION,
                format!("cannot use {what} in column generation expression"),
            )
        };
        if definition.uses_whole_row() {
            return Err(invalid("whole-row variable").detail("The row includes the generated column itself."));
        }
        let mut read = value
            .columns()
            .into_iter()
            .filter_map(|position| table.columns.get(position));
        if let Some(other) = read.find(|other| other.generated.is_some() || other.id == column.id) {
            return Err(invalid(&format!("generated column \"{}\"", other.name))
                .hint("Repeat its expression instead."));
        }
        require_immutable(&value, "generation expression is not immutable")?;
        self.require_executable(&value)?;
        self.require_assignable(value.ty, column)?;
        stored(&definition)
    }

    pub(super) fn stored_check(&self, expr: &ast::Expr, table: &Table) -> SqlResult<String> {
        let mut binder = self.definer();
        let (definition, value) = binder
            .define_expression(expr, Some(table), Some(Oid::BOOL.into()), "check constraints")
            .map_err(invalid_system_column)?;
        if let Some(name) = varying_system_column(&definition) {
            let what = format!("system column \"{name}\" reference in check constraint is invalid");
            return Err(SqlError::new(state::INVALID_COLUMN_REFERENCE, what));
        }
        if value.any(&mut |node| matches!(node.kind, Kind::Call { function, .. } if matches!(function.implementation, Implementation::Waiting(_)))) {
            return Err(SqlError::unsupported(
                "a function that uses sequences or locks in a check constraint",
            ));
        }
        binder
            .condition(value, "CHECK")
            .map_err(|error| binder.at(error, expr.start()))?;
        stored(&definition)
    }

    pub(super) fn stored_index_key(&self, expr: &ast::Expr, table: &Table) -> SqlResult<String> {
        let (definition, value) =
            self.definer()
                .define_expression(expr, Some(table), None, "index expressions")?;
        self.require_executable(&value)?;
        indexable(&definition, &self.inlined_if_mutable(value), MUTABLE_KEY)
    }

    /// As in PostgreSQL, the body of a function in SQL decides whether a key is immutable, if it
    /// could replace the call.
    fn inlined_if_mutable(&self, mut value: Expr) -> Expr {
        if value.volatility() != Volatility::Immutable {
            Inliner::new(&mut self.binder(), Some(self.search_path)).expr(&mut value);
        }
        value
    }

    pub(super) fn stored_predicate(&self, expr: &ast::Expr, table: &Table) -> SqlResult<String> {
        let mut binder = self.definer();
        let (definition, value) =
            binder.define_expression(expr, Some(table), Some(Oid::BOOL.into()), "index predicates")?;
        let value = binder
            .condition(value, "WHERE")
            .map_err(|error| binder.at(error, expr.start()))?;
        self.require_executable(&value)?;
        indexable(&definition, &value, MUTABLE_PREDICATE)
    }

    /// Indexes and generated columns call functions for any user, so their author needs EXECUTE.
    fn require_executable(&self, value: &Expr) -> SqlResult<()> {
        let mut called = Vec::new();
        value.walk(&mut |node| {
            if let Kind::Routine { callee, args: _ } = &node.kind {
                called.extend(self.catalog.object(callee.routine.oid));
            }
        });
        let (context, mut called) = (self.context, called.into_iter());
        called.try_for_each(|routine| require(context, &context.user, routine, Privilege::Execute))
    }

    fn is_assignable(&self, from: Type, to: Type) -> bool {
        self.binder()
            .coerce(Expr::column(0, from), to, CastContext::Assignment)
            .is_ok()
    }

    fn require_assignable(&self, from: Type, column: &Column) -> SqlResult<()> {
        if self.is_assignable(from, column.ty) {
            return Ok(());
        }
        let [to, from] = [column.ty, from].map(|ty| self.binder().type_name(ty.oid));
        let what = format!(
            "column \"{}\" is of type {to} but default expression is of type {from}",
            column.name
        );
        Err(SqlError::type_mismatch(what).hint("You will need to rewrite or cast the expression."))
    }

    /// The ids of the columns that a stored expression names.
    pub(super) fn columns_read(&self, table: &Table, text: &str) -> Vec<u32> {
        let all = expressions::dependencies(&self.catalog, self.context, Some(table), text, None).parts;
        all.into_iter()
            .filter(|(relation, id)| *relation == table.oid && *id != 0)
            .map(|(_, id)| id)
            .collect()
    }

    /// Adapts the expressions of a table to the new type of a column. Their literals keep the
    /// types that they had.
    pub(super) fn check_retyped(&self, old: &Table, table: &mut Table, id: u32) -> SqlResult<()> {
        self.refuse_retyping(old, table, id)?;
        let new = table.clone();
        let rebound = |text: &mut String, ty: Option<Type>| -> SqlResult<Option<Expr>> {
            let mut binder = inspector(&self.catalog, self.context, self.search_path);
            let Ok((definition, _)) = binder.expression_definition(text, Some(old), ty) else {
                return Ok(None);
            };
            let (definition, value) =
                binder.expression_definition(&definition.with_types(), Some(&new), ty)?;
            *text = definition.stored();
            Ok(Some(value))
        };
        for column in table.columns.iter_mut().filter(|column| column.id == id) {
            let kind = if column.generated.is_some() {
                "generation expression"
            } else {
                "default"
            };
            if let Some(text) = column.generated.as_mut().or(column.default.as_mut())
                && let Some(value) = rebound(text, old.column(id).map(|column| column.ty))?
                && !self.is_assignable(value.ty, column.ty)
            {
                let ty = self.binder().type_name(column.ty.oid);
                let what = format!(
                    "{kind} for column \"{}\" cannot be cast automatically to type {ty}",
                    column.name
                );
                return Err(SqlError::type_mismatch(what));
            }
        }
        let mut others: Vec<_> = table
            .checks
            .iter_mut()
            .map(|check| (&mut check.condition, Some("CHECK"), None))
            .collect();
        for index in &mut table.indexes {
            others.extend(
                index
                    .columns
                    .iter_mut()
                    .filter_map(|key| Some((key.expression.as_mut()?, None, Some(MUTABLE_KEY)))),
            );
            others.extend(
                index
                    .predicate
                    .as_mut()
                    .map(|text| (text, Some("WHERE"), Some(MUTABLE_PREDICATE))),
            );
        }
        others.retain(|(text, _, _)| self.columns_read(old, text).contains(&id));
        for (text, clause, if_mutable) in others {
            let was_mutable = is_legacy_definition(text)
                && self.binder().stored_expression(text, old)?.volatility() != Volatility::Immutable;
            let Some(value) = rebound(text, None)? else {
                continue;
            };
            if let Some(what) = if_mutable.filter(|_| !was_mutable) {
                require_immutable(&self.inlined_if_mutable(value.clone()), what)?;
            }
            if let Some(clause) = clause {
                self.binder().condition(value, clause)?;
            }
        }
        Ok(())
    }

    /// The columns of views and generated columns have types that were derived from this one.
    fn refuse_retyping(&self, old: &Table, table: &Table, id: u32) -> SqlResult<()> {
        let name = old.column(id).map_or("", |column| &column.name);
        let refused =
            |user: &str| SqlError::no_feature(format!("cannot alter type of a column used by {user}"));
        // A view can also take the column from a value of the row type.
        let is_type = self.before.is_used_as_type(old.oid);
        for object in self.catalog.possible_users([old.oid]) {
            if let Some(view) = object.any_view()
                && (is_type || view.uses.contains(&old.oid))
                && views::dependencies(&self.before, self.context, &view)
                    .parts
                    .contains(&(old.oid, id))
            {
                return Err(refused("a view or rule").detail(format!(
                    "rule _RETURN on {} {} depends on column \"{name}\"",
                    object.kind(),
                    view.name
                )));
            }
        }
        if let Some(relation) = self.before.object(old.oid)
            && let Some(trigger) = table.triggers.iter().find(|trigger| {
                triggers::dependencies(&self.before, self.context, relation, trigger)
                    .parts
                    .contains(&(old.oid, id))
            })
        {
            let what = "cannot alter type of a column used in a trigger definition";
            return Err(SqlError::no_feature(what).detail(format!(
                "trigger {} on table {} depends on column \"{name}\"",
                trigger.name, old.name
            )));
        }
        for secured in self.before.possibly_dependent_tables(old.oid) {
            for policy in &secured.row_security.policies {
                let used = meridian_sql_pg_catalog::policies::dependencies(
                    &self.before,
                    self.context,
                    secured,
                    policy,
                );
                if used.parts.contains(&(old.oid, id)) {
                    let what = "cannot alter type of a column used in a policy definition";
                    return Err(SqlError::no_feature(what).detail(format!(
                        "policy {} on table {} depends on column \"{name}\"",
                        policy.name, secured.name
                    )));
                }
            }
        }
        let mut selections = self.before.selections_of(old.oid);
        if let Some((_, member, _)) = selections.find(|(.., it)| it.used_columns().any(|used| used == id)) {
            let member = Target::Published(old.oid, member).describe(&self.env());
            let error = refused("a publication WHERE clause");
            return Err(error.detail(format!("{member} depends on column \"{name}\"")));
        }
        let reads_it = |column: &&Column| {
            column
                .generated
                .as_ref()
                .is_some_and(|text| self.columns_read(old, text).contains(&id))
        };
        match table.columns.iter().find(reads_it) {
            Some(other) => Err(refused("a generated column").detail(format!(
                "Column \"{name}\" is used by generated column \"{}\".",
                other.name
            ))),
            None => Ok(()),
        }
    }
}

/// The stored form has more parentheses than the statement, and must not exceed the parser's depth.
pub(super) fn stored(definition: &Definition<'_>) -> SqlResult<String> {
    let text = definition.stored();
    parse_stored(&text)?;
    Ok(text)
}

/// The binder lacks most system columns. Here they are not a missing feature, but never allowed.
fn invalid_system_column(error: SqlError) -> SqlError {
    match error.code == state::FEATURE_NOT_SUPPORTED && error.message.starts_with("the system column") {
        true => SqlError::new(
            state::INVALID_COLUMN_REFERENCE,
            "checks and generated columns can use no system column but tableoid",
        )
        .at(error.position),
        false => error,
    }
}

/// A system column whose value is not known before the row is stored.
fn varying_system_column(definition: &Definition<'_>) -> Option<String> {
    definition
        .system_columns()
        .into_iter()
        .find(|name| name != "tableoid")
}

/// The stored form of a key or a predicate of an index.
fn indexable(definition: &Definition<'_>, value: &Expr, if_mutable: &str) -> SqlResult<String> {
    if !definition.system_columns().is_empty() {
        return Err(SqlError::no_feature(
            "index creation on system columns is not supported",
        ));
    }
    require_immutable(value, if_mutable)?;
    stored(definition)
}

/// Stored results of a mutable expression could not be computed again.
fn require_immutable(value: &Expr, what: &str) -> SqlResult<()> {
    match value.volatility() {
        Volatility::Immutable => Ok(()),
        Volatility::Stable | Volatility::Volatile => Err(SqlError::new(
            state::INVALID_OBJECT_DEFINITION,
            what,
        )
        .hint(
            "Its result must depend on the row alone. For a timestamptz, name the zone with AT TIME ZONE.",
        )),
    }
}
