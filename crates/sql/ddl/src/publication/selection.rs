//! Checks the row filters and column lists of publications.

use std::collections::BTreeSet;

use meridian_sql_binder::names_objects;
use meridian_sql_ir::catalog::{FIRST_OID, Publication, RowFilter, Selection, Table};
use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::features::Feature;
use meridian_sql_ir::function::Volatility;
use meridian_sql_parser::ast::{self, Ident, PublishedTable};
use meridian_sql_parser::parse_expression;
use meridian_sql_types::collation::Collation;
use meridian_sql_types::error::state;
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};

use crate::Ddl;
use crate::expressions::stored;
use crate::table::SYSTEM_COLUMNS;

impl Ddl<'_> {
    /// The selection that a statement gives to a table. `None`: all its rows and columns.
    pub(super) fn selection(&self, oid: Oid, member: &PublishedTable) -> SqlResult<Option<Selection>> {
        let Some(table) = self.catalog.table(oid).filter(|_| member.is_selective()) else {
            return Ok(None);
        };
        self.run.require_feature(
            Feature::PublicationFilters,
            "a row filter or a column list in a publication",
        )?;
        let filter = member
            .filter
            .as_ref()
            .map(|filter| self.row_filter(filter, table));
        Ok(Some(Selection {
            table: oid,
            filter: filter.transpose()?,
            columns: column_list(table, &member.columns)?,
        }))
    }

    fn row_filter(&self, condition: &ast::Expr, table: &Table) -> SqlResult<RowFilter> {
        let (mut binder, clause) = (self.definer(), "publication WHERE expressions");
        let (definition, value) =
            binder.define_expression(condition, Some(table), Some(Oid::BOOL.into()), clause)?;
        let value = binder
            .condition(value, "PUBLICATION WHERE")
            .map_err(|error| binder.at(error, condition.start()))?;
        let invalid = |detail: &str| {
            let error = SqlError::no_feature("invalid publication WHERE expression").detail(detail);
            binder.at(error, condition.start())
        };
        if !definition.system_columns().is_empty() || definition.uses_whole_row() {
            return Err(invalid("System columns are not allowed."));
        }
        let is_users = |ty: Oid| ty.0 >= FIRST_OID || ty.extension().is_some();
        // Binding may have removed a part of the condition, which the stored text still has.
        let dependencies = definition.dependencies();
        let named = dependencies.iter().filter(|(oid, _)| *oid == table.oid);
        let mut read = Vec::from_iter(named.filter_map(|(_, id)| table.column(*id)));
        read.extend(value.columns().into_iter().filter_map(|at| table.columns.get(at)));
        if read
            .iter()
            .any(|column| column.domain.is_some() || is_users(column.ty.oid))
            || value.any(&mut |node: &Expr| is_users(node.ty.oid))
        {
            return Err(invalid("User-defined types are not allowed."));
        }
        let mut collations = read
            .iter()
            .filter_map(|column| Collation::named(column.collation.as_deref()?));
        if collations.any(|collation| !collation.is_built_in())
            || dependencies
                .iter()
                .any(|(oid, _)| self.catalog.user_collation(*oid).is_some())
        {
            return Err(invalid("User-defined collations are not allowed."));
        }
        if value.volatility() != Volatility::Immutable
            || dependencies.iter().any(|(oid, _)| *oid != table.oid)
        {
            return Err(invalid(
                "User-defined or built-in mutable functions are not allowed.",
            ));
        }
        if let Some(column) = read.iter().find(|column| column.generated.is_some()) {
            let what = format!("the generated column \"{}\" in a row filter", column.name);
            return Err(SqlError::unsupported(what).hint("Repeat its expression instead."));
        }
        // Events and stored conditions have such values as names, which a sender may not find.
        if read.iter().any(|column| names_objects(column.ty.oid))
            || value.any(&mut |node: &Expr| names_objects(node.ty.oid) && node.ty.oid != Oid::REGCONFIG)
        {
            let what = "a type that names objects, such as regclass, in a row filter";
            return Err(SqlError::unsupported(what).hint("Filter by a column of type text or oid instead."));
        }
        // A bare literal such as 't' is stored without its type, and its readers would get text.
        let definition = match &value.kind {
            Kind::Const(constant) => {
                let typed = parse_expression(match constant {
                    Datum::Bool(true) => "true",
                    Datum::Bool(false) => "false",
                    _ => "NULL::boolean",
                })?;
                binder.define_expression(&typed, Some(table), None, clause)?.0
            }
            _ => definition,
        };
        let ids = BTreeSet::from_iter(read.iter().map(|column| column.id));
        Ok(RowFilter::new(stored(&definition)?, table, ids))
    }

    /// Refuses the selections that the other members or the options of a publication would void.
    /// `is_option`: the statement has changed the options, and not the members.
    pub(super) fn check_selections(&self, publication: &Publication, is_option: bool) -> SqlResult<()> {
        let mut members = publication.members.iter();
        let has_schema = members.any(|(oid, _)| {
            self.catalog
                .object(*oid)
                .is_some_and(|it| it.as_schema().is_some())
        });
        for selection in &publication.selections {
            let Some(table) = self.catalog.table(selection.table) else {
                continue;
            };
            let (schema, name) = (self.catalog.schema_name(table.schema), &table.name);
            let refused_list = |detail: &str| {
                SqlError::invalid_value(format!(
                    "cannot use column list for relation \"{schema}.{name}\" in publication \"{}\"",
                    publication.name
                ))
                .detail(detail)
            };
            if has_schema && !selection.columns.is_empty() {
                let known = self.catalog.publication(&publication.name);
                if known.is_some_and(|known| known.selection(table.oid) == Some(selection)) {
                    let what = format!("cannot add schema to publication \"{}\"", publication.name);
                    return Err(SqlError::invalid_value(what).detail(
                        "Schemas cannot be added if any tables that specify a column list are already part \
                         of the publication.",
                    ));
                }
                return Err(refused_list(
                    "Column lists cannot be specified in publications containing FOR TABLES IN SCHEMA elements.",
                ));
            }
            if publication.is_via_root || !table.is_partitioned() {
                continue;
            }
            return Err(match (is_option, &selection.filter) {
                (true, filter) => {
                    let kind = if filter.is_some() {
                        "WHERE clause"
                    } else {
                        "column list"
                    };
                    SqlError::invalid_value(format!(
                        "cannot set parameter \"publish_via_partition_root\" to false for publication \"{}\"",
                        publication.name
                    ))
                    .detail(format!(
                        "The publication contains a {kind} for partitioned table \"{name}\", which is not \
                         allowed when \"publish_via_partition_root\" is false."
                    ))
                }
                (false, Some(_)) => SqlError::invalid_value(format!(
                    "cannot use publication WHERE clause for relation \"{name}\""
                ))
                .detail(
                    "WHERE clause cannot be used for a partitioned table when publish_via_partition_root \
                     is false.",
                ),
                (false, None) => refused_list(
                    "Column lists cannot be specified for partitioned tables when publish_via_partition_root \
                     is false.",
                ),
            });
        }
        Ok(())
    }
}

/// The ascending ids of the listed columns.
fn column_list(table: &Table, names: &[Ident]) -> SqlResult<Vec<u32>> {
    let mut ids = BTreeSet::new();
    for name in names.iter().map(|name| name.value.as_str()) {
        let refused = |kind: &str| {
            let what = format!("cannot use {kind} column \"{name}\" in publication column list");
            SqlError::new(state::INVALID_COLUMN_REFERENCE, what)
        };
        let column = match table.named(name).map(|at| &table.columns[at]) {
            Some(column) if column.generated.is_some() => return Err(refused("generated")),
            Some(column) => column,
            None if SYSTEM_COLUMNS.contains(&name) => return Err(refused("system")),
            None => return Err(SqlError::undefined_column(name, &table.name)),
        };
        if !ids.insert(column.id) {
            let what = format!("duplicate column \"{name}\" in publication column list");
            return Err(SqlError::new(state::DUPLICATE_OBJECT, what));
        }
    }
    Ok(ids.into_iter().collect())
}

/// Refuses a second mention of a table in one statement, unless neither selects anything.
pub(super) fn refuse_conflict(first: &PublishedTable, second: &PublishedTable) -> SqlResult<()> {
    let kind = if first.filter.is_some() || second.filter.is_some() {
        "WHERE clauses"
    } else if first.is_selective() || second.is_selective() {
        "column lists"
    } else {
        return Ok(());
    };
    let name = &second.relation.name.name;
    let what = format!("conflicting or redundant {kind} for table \"{name}\"");
    Err(SqlError::new(state::DUPLICATE_OBJECT, what))
}

/// Refuses a selection in ALTER PUBLICATION … DROP.
pub(super) fn refuse_in_drop(member: &PublishedTable) -> SqlResult<()> {
    if !member.columns.is_empty() {
        Err(SqlError::syntax(
            "column list must not be specified in ALTER PUBLICATION ... DROP",
        ))
    } else if member.filter.is_some() {
        Err(SqlError::syntax(
            "cannot use a WHERE clause when removing a table from a publication",
        ))
    } else {
        Ok(())
    }
}
