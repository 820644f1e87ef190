//! Constraints. Here, NOT NULL is a CHECK constraint.

use meridian_sql_ir::catalog::{Column, ForeignKey, INFORMATION_SCHEMA, Index, Table};
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::system::{Relation, Scope};
use meridian_sql_types::Oid;

use super::{BEYOND_SELECT, FOR_COLUMNS, NONE, Needed, is_shown};
use crate::constraints::{self, Constraint, action};
use crate::declare::relation;
use crate::keys;

pub(crate) static RELATIONS: &[Relation] = &[
    relation! {
        INFORMATION_SCHEMA.table_constraints = 13411,
            keys = &[keys::name("table_name"), keys::constraint_name("constraint_name")];
        |env, scope| for (table, name, constraint) in with_not_null(env, scope, BEYOND_SELECT);
        constraint_catalog: name = &env.context.database,
        constraint_schema: name = env.catalog.schema_name(table.schema),
        constraint_name: name = name,
        table_catalog: name = &env.context.database,
        table_schema: name = env.catalog.schema_name(table.schema),
        table_name: name = &table.name,
        constraint_type: varchar = constraint.declared().map_or("CHECK", |found| found.kind().1),
        is_deferrable: yes_or_no = constraint.initially_deferred().is_some(),
        initially_deferred: yes_or_no = constraint.initially_deferred() == Some(true),
        enforced: yes_or_no = constraint.declared().is_none_or(|found| found.is_enforced()),
        nulls_distinct: yes_or_no = constraint.nulls_distinct(env),
    },
    relation! {
        INFORMATION_SCHEMA.check_constraints = 13260, keys = &[keys::constraint_name("constraint_name")];
        |env, scope| for (schema, name, clause) in checks(env, scope);
        constraint_catalog: name = &env.context.database,
        constraint_schema: name = env.catalog.schema_name(schema),
        constraint_name: name = name,
        check_clause: varchar = clause,
    },
    relation! {
        INFORMATION_SCHEMA.key_column_usage = 13329,
            keys = &[keys::name("table_name"), keys::constraint_name("constraint_name")];
        |env, scope| for (constraint, index, column) in key_columns(env, scope);
        constraint_catalog: name = &env.context.database,
        constraint_schema: name = env.catalog.schema_name(constraint.table.schema),
        constraint_name: name = &*constraint.name,
        table_catalog: name = &env.context.database,
        table_schema: name = env.catalog.schema_name(constraint.table.schema),
        table_name: name = &constraint.table.name,
        column_name: name = &column.name,
        ordinal_position: int4 = index + 1,
        position_in_unique_constraint: int4 = referenced_position(env, &constraint, index),
    },
    relation! {
        INFORMATION_SCHEMA.constraint_column_usage = 13300,
            keys = &[keys::referenced_name("table_name"), keys::constraint_name("constraint_name")];
        |env, scope| for (constraint, table, column) in used_columns(env, scope);
        table_catalog: name = &env.context.database,
        table_schema: name = env.catalog.schema_name(table.schema),
        table_name: name = &table.name,
        column_name: name = &column.name,
        constraint_catalog: name = &env.context.database,
        constraint_schema: name = env.catalog.schema_name(constraint.table.schema),
        constraint_name: name = &*constraint.name,
    },
    relation! {
        INFORMATION_SCHEMA.constraint_table_usage = 13305,
            keys = &[keys::referenced_name("table_name"), keys::constraint_name("constraint_name")];
        |env, scope| for (constraint, table) in
            used_tables(env, scope).filter(|(it, _)| !it.is_check());
        table_catalog: name = &env.context.database,
        table_schema: name = env.catalog.schema_name(table.schema),
        table_name: name = &table.name,
        constraint_catalog: name = &env.context.database,
        constraint_schema: name = env.catalog.schema_name(constraint.table.schema),
        constraint_name: name = &*constraint.name,
    },
    relation! {
        INFORMATION_SCHEMA.referential_constraints = 13339,
            keys = &[keys::constraint_name("constraint_name")];
        |env, scope| for (constraint, key, unique) in foreign_keys(env, scope);
        constraint_catalog: name = &env.context.database,
        constraint_schema: name = env.catalog.schema_name(constraint.table.schema),
        constraint_name: name = &*constraint.name,
        unique_constraint_catalog: name = unique.map(|_| &env.context.database),
        unique_constraint_schema: name = unique.map(|(table, _)| env.catalog.schema_name(table.schema)),
        unique_constraint_name: name = unique.map(|(_, index)| &index.name),
        match_option: varchar = if key.is_match_full { "FULL" } else { "NONE" },
        update_rule: varchar = action(key.on_update).1,
        delete_rule: varchar = action(key.on_delete).1,
    },
];

enum Listed<'a> {
    Declared(Constraint<'a>),
    NotNull(&'a Column),
}

impl<'a> Listed<'a> {
    fn declared(&self) -> Option<&Constraint<'a>> {
        match self {
            Self::Declared(found) => Some(found),
            Self::NotNull(_) => None,
        }
    }

    fn is_check(&self) -> bool {
        self.declared().is_none_or(|found| found.check().is_some())
    }

    fn initially_deferred(&self) -> Option<bool> {
        self.declared()?.initially_deferred()
    }

    fn nulls_distinct(&self, env: &'a Env) -> Option<bool> {
        Some(
            !self
                .declared()
                .filter(|found| found.kind().0 == "u")?
                .index(env)?
                .nulls_not_distinct,
        )
    }

    fn clause(&self, env: &Env) -> String {
        match self {
            Self::Declared(found) => match found.check().filter(|_| env.context.postgres_version.is_18()) {
                Some(check) => {
                    crate::expressions::shown(env, Some(found.table), &check.condition, None, false)
                }
                None => found.clauses(env, false),
            },
            Self::NotNull(column) => format!("{} IS NOT NULL", column.name),
        }
    }
}

/// The schema, the name and the clause of each CHECK constraint of a table or a domain.
fn checks(env: &Env, scope: &Scope) -> Vec<(Oid, String, String)> {
    let of_tables = with_not_null(env, scope, NONE).filter(|(.., it)| it.is_check());
    let mut all: Vec<_> = of_tables
        .map(|(table, name, it)| (table.schema, name, it.clause(env)))
        .collect();
    let types = scope.objects(&env.catalog).filter_map(|object| object.as_type());
    for domain in types.filter(|found| is_shown(env, found.oid, NONE)) {
        for check in domain.checks() {
            let condition = crate::domains::shown_check(env, domain, &check.condition, false);
            let validity = if check.is_unchecked { " NOT VALID" } else { "" };
            all.push((
                domain.schema,
                check.name.clone(),
                format!("({condition}){validity}"),
            ));
        }
    }
    all
}

/// The standard has no exclusion constraints.
fn of_table<'a>(env: &'a Env, table: &'a Table) -> impl Iterator<Item = Constraint<'a>> {
    let declared = constraints::of_table(table).filter(|found| !found.is_exclusion());
    declared.chain(constraints::derived(env, Some(table)))
}

fn tables<'a>(env: &'a Env, scope: &Scope, needed: Needed) -> impl Iterator<Item = &'a Table> {
    scope
        .tables(&env.catalog)
        .filter(move |table| is_shown(env, table.oid, needed))
}

fn with_not_null<'a>(
    env: &'a Env,
    scope: &Scope,
    needed: Needed,
) -> impl Iterator<Item = (&'a Table, String, Listed<'a>)> {
    let mut all = Vec::new();
    for table in tables(env, scope, needed) {
        let declared = of_table(env, table).filter(|found| !matches!(found.kind().0, "t" | "n"));
        all.extend(declared.map(|found| (table, found.name.to_string(), Listed::Declared(found))));
        for column in table.visible().filter(|column| column.refuses_null()) {
            let name = column
                .not_null_constraint
                .as_ref()
                .map(|found| found.name.clone());
            all.push((
                table,
                name.unwrap_or_else(|| format!("{}_{}_{}_not_null", table.schema, table.oid, column.id)),
                Listed::NotNull(column),
            ));
        }
    }
    all.into_iter()
}

fn key_columns<'a>(env: &'a Env, scope: &Scope) -> impl Iterator<Item = (Constraint<'a>, usize, &'a Column)> {
    let keys = tables(env, scope, FOR_COLUMNS)
        .flat_map(|table| of_table(env, table))
        .filter(|found| !found.is_check());
    keys.flat_map(|key| {
        key.columns(env)
            .into_iter()
            .enumerate()
            .filter_map(move |(index, id)| Some((key.clone(), index, key.table.column(id)?)))
    })
}

fn referenced_position(env: &Env, constraint: &Constraint<'_>, index: usize) -> Option<usize> {
    let id = *constraint.foreign_key()?.to_columns.get(index)?;
    Some(
        constraint
            .index(env)?
            .columns
            .iter()
            .position(|key| key.column == id)?
            + 1,
    )
}

/// Each constraint with the table that it reads: for a foreign key, the referenced one.
fn used_tables<'a>(env: &'a Env, scope: &Scope) -> impl Iterator<Item = (Constraint<'a>, &'a Table)> {
    let declared = scope
        .tables(&env.catalog)
        .flat_map(|table| of_table(env, table))
        .filter(|found| found.kind().0 != "t");
    declared.filter_map(|found| {
        let table = env
            .catalog
            .table(found.foreign_key().map_or(found.table.oid, |key| key.to))?;
        is_shown(env, table.oid, NONE).then_some((found, table))
    })
}

fn used_columns<'a>(
    env: &'a Env,
    scope: &Scope,
) -> impl Iterator<Item = (Constraint<'a>, &'a Table, &'a Column)> {
    used_tables(env, scope).flat_map(|(found, table)| {
        let ids = found
            .foreign_key()
            .map_or_else(|| found.columns(env), |key| key.to_columns.clone());
        ids.into_iter()
            .filter_map(move |id| Some((found.clone(), table, table.column(id)?)))
    })
}

fn foreign_keys<'a>(
    env: &'a Env,
    scope: &Scope,
) -> impl Iterator<Item = (Constraint<'a>, ForeignKey, Option<(&'a Table, &'a Index)>)> {
    tables(env, scope, BEYOND_SELECT)
        .flat_map(|table| of_table(env, table))
        .filter_map(|found| {
            let key = found.foreign_key()?.clone();
            let unique = found.index(env).filter(|index| index.is_constraint);
            let unique = env.catalog.table(key.to).zip(unique);
            Some((found, key, unique))
        })
}
