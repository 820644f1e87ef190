//! The policies of row-level security.

use std::sync::Arc;

use meridian_sql_ir::catalog::{Catalog, PG_CATALOG, Policy, PolicyCommand, Table, definition_text};
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::function::Descriptor;
use meridian_sql_ir::privileges::PUBLIC;
use meridian_sql_ir::privileges::inquiry::role_oid;
use meridian_sql_ir::system::{Relation, Scope};
use meridian_sql_types::{Context, Datum, Oid, SqlResult};

use super::declare::relation;
use super::dependencies::Used;
use super::views::inspector;
use super::{keys, names, search_path};

pub(super) static RELATIONS: &[Relation] = &[
    relation! {
        PG_CATALOG.pg_policy = 3256,
            keys = &[keys::oid("polrelid"), keys::oid("oid"), keys::part_name("polname")];
        |env, scope| for (table, policy) in all(env, scope);
        oid: oid = policy.oid,
        polname: name = &policy.name,
        polrelid: oid = table.oid,
        polcmd: char = command(policy).0,
        polpermissive: bool = !policy.is_restrictive,
        polroles: oid_array = Vec::from_iter(policy.roles.iter().map(|role| role_oid(&env.context, role))),
        polqual: text = policy.using.as_ref(),
        polwithcheck: text = policy.check.as_ref(),
    },
    relation! {
        PG_CATALOG.pg_policies = 12018, keys = &[keys::name("tablename"), keys::part_name("policyname")];
        |env, scope| for (table, policy) in all(env, scope);
        schemaname: name = env.catalog.schema_name(table.schema),
        tablename: name = &table.name,
        policyname: name = &policy.name,
        permissive: text = if policy.is_restrictive { "RESTRICTIVE" } else { "PERMISSIVE" },
        roles: name_array = role_names(policy),
        cmd: text = command(policy).1,
        qual: text = policy.using.as_ref().map(|text| shown(env, table, text, false)),
        with_check: text = policy.check.as_ref().map(|text| shown(env, table, text, false)),
    },
];

pub(super) static FUNCTIONS: &[Descriptor] = &[
    Descriptor::catalog("row_security_active", &[Oid::OID], Oid::BOOL, is_active),
    Descriptor::catalog("row_security_active", &[Oid::TEXT], Oid::BOOL, is_active),
];

fn all<'a>(env: &'a Env, scope: &Scope) -> Vec<(&'a Table, &'a Policy)> {
    let tables = scope.objects(&env.catalog).filter_map(|object| object.as_table());
    let of_table = |table: &'a Table| {
        table
            .row_security
            .policies
            .iter()
            .map(move |policy| (table, policy))
    };
    tables.flat_map(of_table).collect()
}

/// The table that has the policy with this OID, and the policy.
pub(super) fn find(catalog: &Catalog, oid: Oid) -> Option<(Oid, &Policy)> {
    let table = catalog.holders(oid).find(|holder| holder.as_table().is_some())?;
    Some((
        table.oid(),
        table.policies().iter().find(|policy| policy.oid == oid)?,
    ))
}

/// Its letter and its name.
fn command(policy: &Policy) -> (&'static str, &'static str) {
    match policy.command {
        None => ("*", "ALL"),
        Some(PolicyCommand::Select) => ("r", "SELECT"),
        Some(PolicyCommand::Insert) => ("a", "INSERT"),
        Some(PolicyCommand::Update) => ("w", "UPDATE"),
        Some(PolicyCommand::Delete) => ("d", "DELETE"),
    }
}

fn role_names(policy: &Policy) -> Vec<String> {
    let name = |role: &String| {
        if role == PUBLIC {
            "public".to_owned()
        } else {
            role.clone()
        }
    };
    let mut names: Vec<String> = policy.roles.iter().map(name).collect();
    names.sort();
    names.dedup();
    names
}

/// A stored condition of a policy.
pub(super) fn shown(env: &Env, table: &Table, text: &str, is_pretty: bool) -> String {
    let path = search_path(env);
    match inspector(&env.catalog, &env.context, &path).policy_definition(text, table) {
        Ok(definition) => definition.shown(&path, is_pretty, &[]),
        Err(_) => definition_text(text).to_owned(),
    }
}

/// What a policy needs.
pub fn dependencies(catalog: &Catalog, context: &Arc<Context>, table: &Table, policy: &Policy) -> Used {
    let mut used = Used::default();
    for text in policy.conditions() {
        used.add(
            inspector(catalog, context, &[])
                .policy_definition(text, table)
                .ok(),
        );
    }
    used
}

fn is_active(env: &Env, args: &[Datum]) -> SqlResult<Datum> {
    let table = env.catalog.table(names::relation_of(env, args.first())?);
    let applies = |table: &Table| table.has_policies_for(&env.context.roles, &env.context.user);
    Ok(Datum::Bool(table.is_some_and(applies)))
}
