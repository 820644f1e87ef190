//! Keeps the stored values of domains and composite types true to their types.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::TryStreamExt;
use meridian_sql_binder::DomainConstraints;
use meridian_sql_executor::{Acting, table_names};
use meridian_sql_ir::catalog::{Catalog, Column, Index, Object, Table};
use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::plan::TableScan;
use meridian_sql_optimizer::optimize_expr;
use meridian_sql_pg_catalog::dependencies::{Dependency, Graph, Target, may_name_type};
use meridian_sql_pg_catalog::views::inspector;
use meridian_sql_types::error::state;
use meridian_sql_types::{Oid, SqlError, SqlResult};

use super::backfill::NewValues;
use crate::Ddl;
use crate::definitions::would_break;

impl Ddl<'_> {
    /// Checks the values in some columns against constraints of domains. The commit fails if others
    /// write the table meanwhile.
    pub(crate) async fn validate_domains(
        &self,
        table: &Table,
        which: DomainConstraints,
        is_wanted: &(dyn Fn(&Column) -> bool + Sync),
    ) -> SqlResult<()> {
        if table.is_partitioned() || !table.columns.iter().any(is_wanted) || !self.catalog.has_domains() {
            return Ok(());
        }
        let (env, mut checks, mut used) = (Acting::caller(self.env()), Vec::new(), Vec::new());
        for (position, condition) in self.binder().domain_checks(table, which)? {
            if let Some(column) = table.columns.get(position).filter(|column| is_wanted(column)) {
                checks.push((column, optimize_expr(condition, self.context, &env.catalog)?));
                used.push(position);
            }
        }
        if checks.is_empty() {
            return Ok(());
        }
        let scan = TableScan::using(Arc::new(table.clone()), &used);
        let mut rows = self.rows_to_check(&scan, &env, true);
        while let Some(batch) = rows.try_next().await? {
            for row in &batch {
                for (column, condition) in &checks {
                    let checked = self.run.eval_stored(condition, row, &env).await;
                    checked.map_err(|error| self.in_column(error, which, table, column))?;
                }
            }
        }
        Ok(())
    }

    /// ALTER DOMAIN says where the value is.
    fn in_column(
        &self,
        error: SqlError,
        which: DomainConstraints,
        table: &Table,
        column: &Column,
    ) -> SqlError {
        let values = match (which, error.code) {
            (DomainConstraints::NotNull(_), state::NOT_NULL_VIOLATION) => "null values",
            (DomainConstraints::Check(_), state::CHECK_VIOLATION) => "values that violate the new constraint",
            _ => return error,
        };
        let what = format!(
            "column \"{}\" of table \"{}\" contains {values}",
            column.name, table.name
        );
        SqlError::new(error.code, what).names(table_names(table, Some(&column.name), &self.catalog))
    }

    /// Rewrites the tables with values of the composite types whose attributes the statement has
    /// added or dropped, since values hold their fields by position.
    pub(crate) async fn reshape_values(&mut self) -> SqlResult<()> {
        let (before, mut reshaped) = (self.before.clone(), BTreeSet::new());
        for oid in &self.changed {
            self.refuse_retyped_fields(*oid)?;
            if let Some((old, new)) = before.object(*oid).zip(self.catalog.object(*oid))
                && !old.columns().map(shape).eq(new.columns().map(shape))
                && (new.as_type().is_some()
                    || self.catalog.is_used_as_type(*oid)
                    || self.may_be_in_index(new))
            {
                self.check_reshaping(old, new)?;
                reshaped.insert(oid.row_type());
            }
        }
        if reshaped.is_empty() {
            return Ok(());
        }
        let dependents = self
            .catalog
            .possible_users(reshaped.iter().filter_map(|ty| ty.defining_object()));
        let tables: Vec<Table> = dependents
            .into_iter()
            .filter_map(|it| it.as_table().cloned())
            .collect();
        for old in tables {
            self.require_expressions(&old)?;
            if old.is_partitioned() {
                self.refuse_reshaped_key(&old, &reshaped)?;
                continue;
            }
            let mut values = NewValues::new();
            for (position, column) in old.columns.iter().enumerate() {
                let catalogs = (&*before, &self.catalog);
                let value = converted(Expr::column(position, column.ty), catalogs, &reshaped);
                values.extend(value.map(|value| (column.id, value)));
            }
            if !values.is_empty() || self.indexes_reshaped(old.oid, &reshaped) {
                self.refuse_pending_checks(&old, "ALTER TYPE")?;
                let mut table = old.clone();
                self.rewrite(&old, &mut table, &values).await?;
                self.put_table(table);
            }
        }
        Ok(())
    }

    /// Whether an expression of an index may cast to the row type of a table or view.
    fn may_be_in_index(&self, relation: &Object) -> bool {
        let row_type = BTreeSet::from([relation.oid().row_type()]);
        let mut naming = self
            .before
            .possible_users([relation.oid()])
            .into_iter()
            .filter(|object| may_name_type(object, relation));
        naming.any(|object| self.indexes_reshaped(object.oid(), &row_type))
    }

    /// Whether an index of a table computes with values of these types, so that its entries may
    /// change with their attributes.
    fn indexes_reshaped(&self, table: Oid, reshaped: &BTreeSet<Oid>) -> bool {
        let Some(table) = self.before.table(table) else {
            return false;
        };
        let mut is_reshaped = |part: &Expr| !self.before.nested_types([part.ty.oid]).is_disjoint(reshaped);
        table.indexes.iter().flat_map(Index::expressions).any(|text| {
            let bound = inspector(&self.before, self.context, &[]).stored_expression(text, table);
            bound.is_ok_and(|key| key.any(&mut is_reshaped))
        })
    }

    /// Refuses another type for a field if a constraint or an index casts to the row type. Their
    /// results for the stored rows could change.
    fn refuse_retyped_fields(&self, oid: Oid) -> SqlResult<()> {
        let Some((old, new)) = self.before.object(oid).zip(self.catalog.object(oid)) else {
            return Ok(());
        };
        let is_retyped = |column: &Column| {
            old.columns()
                .any(|known| known.id == column.id && shape(known) != shape(column))
        };
        if !new.columns().any(is_retyped) {
            return Ok(());
        }
        let (env, whole) = (self.env(), Target::Object(oid));
        let casts = |found: &Dependency| {
            let holder = found
                .dependent
                .object(&env.catalog)
                .filter(|holder| *holder != oid);
            found.referenced == whole
                && matches!(found.dependent, Target::Constraint(..) | Target::Index(_))
                && holder
                    .and_then(|holder| env.catalog.object(holder))
                    .is_some_and(|holder| may_name_type(holder, new))
        };
        let dependents = Graph::new(&env).dependents(whole);
        dependents.into_iter().find(casts).map_or(Ok(()), |found| {
            let (kind, name, user) = (new.kind(), new.name(), found.dependent.describe(&env));
            let what = format!("cannot alter {kind} \"{name}\" because {user} uses its row type");
            Err(SqlError::no_feature(what).hint("Drop that first."))
        })
    }

    /// Stored values can lose fields, and gain some that are NULL.
    fn check_reshaping(&self, old: &Object, new: &Object) -> SqlResult<()> {
        let is_possible = |column: &Column| match old.columns().find(|known| known.id == column.id) {
            Some(known) => shape(known) == shape(column),
            None => column.default.is_none() && column.generated.is_none(),
        };
        let (catalog, ty) = (&self.catalog, new.oid().row_type());
        // The order of the bounds of a range could change.
        let is_in_range = |column: &Column| {
            let nested = catalog.nested_types([column.declared().oid]).into_iter();
            catalog
                .nested_types(nested.filter_map(|ty| catalog.declared_subtype(ty)))
                .contains(&ty)
        };
        let mut users = catalog.columns_holding(ty);
        match users.find(|(_, column)| !new.columns().all(is_possible) || is_in_range(column)) {
            Some((table, column)) => {
                let used = if new.as_type().is_some() {
                    "it"
                } else {
                    "its row type"
                };
                let what = format!(
                    "cannot alter {} \"{}\" because column \"{}.{}\" uses {used}",
                    new.kind(),
                    new.name(),
                    table.name,
                    column.name
                );
                Err(SqlError::no_feature(what))
            }
            None => Ok(()),
        }
    }

    /// Refuses to break an expression of a table that relies on the fields of a composite value.
    fn require_expressions(&self, table: &Table) -> SqlResult<()> {
        let bind = |catalog: &Catalog, table: &Table| {
            let mut binder = inspector(catalog, self.context, &[]);
            binder.rules(table)?;
            table
                .columns
                .iter()
                .try_for_each(|column| binder.default(table, column).map(drop))
        };
        match bind(&self.catalog, table) {
            Err(error)
                if self
                    .before
                    .table(table.oid)
                    .is_some_and(|old| bind(&self.before, old).is_ok()) =>
            {
                let obstacle = "that default, constraint or index";
                Err(would_break(
                    "an expression of table",
                    &table.name,
                    &error,
                    obstacle,
                ))
            }
            _ => Ok(()),
        }
    }
}

fn shape(column: &Column) -> impl PartialEq {
    (column.id, column.declared())
}

/// A value with the attributes of the second catalog. `None`: it has them already.
fn converted(value: Expr, catalogs: (&Catalog, &Catalog), reshaped: &BTreeSet<Oid>) -> Option<Expr> {
    let ((before, after), ty) = (catalogs, value.ty);
    if after.nested_types([ty.oid]).is_disjoint(reshaped) {
        return None;
    }
    let value = Box::new(value);
    if let Some(element) = ty.oid.element() {
        let body = Box::new(converted(Expr::new(Kind::Operand, element), catalogs, reshaped)?);
        return Some(Expr::new(Kind::Each { array: value, body }, ty));
    }
    let operand = || Box::new(Expr::new(Kind::Operand, ty));
    let old: Vec<u32> = before.attributes(ty.oid)?.map(|column| column.id).collect();
    let fields = after
        .attributes(ty.oid)?
        .map(|column| match old.iter().position(|id| *id == column.id) {
            Some(position) => {
                let field = Expr::new(Kind::Field(operand(), position), column.ty);
                converted(field.clone(), catalogs, reshaped).unwrap_or(field)
            }
            None => Expr::null(column.ty),
        });
    let names = after
        .attributes(ty.oid)?
        .map(|column| column.name.clone())
        .collect();
    let row = Box::new(Expr::new(Kind::NamedRow(fields.collect(), names), ty));
    let is_null = Expr::new(Kind::IsNull(operand()), Oid::BOOL);
    let body = Box::new(Expr::new(Kind::Case(vec![(is_null, Expr::null(ty))], row), ty));
    Some(Expr::new(Kind::Let { value, body }, ty))
}
