//! Which routines the definitions use, and what the definitions of routines use.

use std::collections::BTreeSet;

use meridian_sql_ir::catalog::{INFORMATION_SCHEMA, Object};
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::system::{Key, Relation, Scope};

use super::{NONE, is_shown};
use crate::declare::relation;
use crate::dependencies::{self, Target, constraint_name};
use crate::keys;

const OF_ROUTINE: &[Key] = &[
    keys::specific_name("specific_name"),
    keys::routine_name("routine_name"),
];

pub(crate) static RELATIONS: &[Relation] = &[
    relation! {
        INFORMATION_SCHEMA.view_routine_usage = 13473, keys = &[keys::name("table_name")];
        |env, scope| for Use { user, used, .. } in uses(env, scope, is_view, is_routine, false);
        table_catalog: name = &env.context.database,
        table_schema: name = env.catalog.schema_name(user.schema()),
        table_name: name = user.name(),
        specific_catalog: name = &env.context.database,
        specific_schema: name = env.catalog.schema_name(used.schema()),
        specific_name: name = specific_name(used),
    },
    relation! {
        INFORMATION_SCHEMA.check_constraint_routine_usage = 13255,
            keys = &[keys::constraint_name("constraint_name")];
        |env, scope| for Use { user, part, used, .. } in checks(env, scope);
        constraint_catalog: name = &env.context.database,
        constraint_schema: name = env.catalog.schema_name(user.schema()),
        constraint_name: name = part,
        specific_catalog: name = &env.context.database,
        specific_schema: name = env.catalog.schema_name(used.schema()),
        specific_name: name = specific_name(used),
    },
    relation! {
        INFORMATION_SCHEMA.routine_routine_usage = 13362, keys = &[keys::specific_name("specific_name")];
        |env, scope| for Use { user, used, .. } in uses(env, scope, is_plain, is_plain, false);
        specific_catalog: name = &env.context.database,
        specific_schema: name = env.catalog.schema_name(user.schema()),
        specific_name: name = specific_name(user),
        routine_catalog: name = &env.context.database,
        routine_schema: name = env.catalog.schema_name(used.schema()),
        routine_name: name = specific_name(used),
    },
    relation! {
        INFORMATION_SCHEMA.routine_sequence_usage = 13367, keys = OF_ROUTINE;
        |env, scope| for Use { user, used, .. } in uses(env, scope, is_routine, is_sequence, false);
        specific_catalog: name = &env.context.database,
        specific_schema: name = env.catalog.schema_name(user.schema()),
        specific_name: name = specific_name(user),
        routine_catalog: name = &env.context.database,
        routine_schema: name = env.catalog.schema_name(user.schema()),
        routine_name: name = user.name(),
        sequence_catalog: name = &env.context.database,
        sequence_schema: name = env.catalog.schema_name(used.schema()),
        sequence_name: name = used.name(),
    },
    relation! {
        INFORMATION_SCHEMA.routine_table_usage = 13372, keys = OF_ROUTINE;
        |env, scope| for Use { user, used, .. } in uses(env, scope, is_routine, is_table, false);
        specific_catalog: name = &env.context.database,
        specific_schema: name = env.catalog.schema_name(user.schema()),
        specific_name: name = specific_name(user),
        routine_catalog: name = &env.context.database,
        routine_schema: name = env.catalog.schema_name(user.schema()),
        routine_name: name = user.name(),
        table_catalog: name = &env.context.database,
        table_schema: name = env.catalog.schema_name(used.schema()),
        table_name: name = used.name(),
    },
    relation! {
        INFORMATION_SCHEMA.routine_column_usage = 13348, keys = OF_ROUTINE;
        |env, scope| for Use { user, used, column, .. } in
            uses(env, scope, is_routine, is_table, true).into_iter().filter(|it| it.column.is_some());
        specific_catalog: name = &env.context.database,
        specific_schema: name = env.catalog.schema_name(user.schema()),
        specific_name: name = specific_name(user),
        routine_catalog: name = &env.context.database,
        routine_schema: name = env.catalog.schema_name(user.schema()),
        routine_name: name = user.name(),
        table_catalog: name = &env.context.database,
        table_schema: name = env.catalog.schema_name(used.schema()),
        table_name: name = used.name(),
        column_name: name = column,
    },
];

/// A dependency on an object of the current user.
struct Use<'a> {
    user: &'a Object,
    /// The name of the user's constraint that has the dependency.
    part: Option<&'a str>,
    used: &'a Object,
    column: Option<&'a str>,
}

type Test = fn(&Object) -> bool;

fn is_view(object: &Object) -> bool {
    object.as_view().is_some()
}

fn is_table(object: &Object) -> bool {
    is_view(object)
        || object
            .as_table()
            .is_some_and(|table| table.materialized.is_none())
}

fn is_sequence(object: &Object) -> bool {
    object.as_sequence().is_some()
}

fn is_routine(object: &Object) -> bool {
    matches!(object, Object::Routine(routine) if routine.notation.is_none())
}

/// Whether it is a function or a procedure, and no aggregate.
fn is_plain(object: &Object) -> bool {
    is_routine(object) && matches!(object, Object::Routine(routine) if routine.aggregate.is_none())
}

/// Whether a routine depends on a relation as the type of a parameter or of its result.
fn is_in_signature(user: &Object, used: &Object, referenced: Target) -> bool {
    let mut types = user.as_routine().into_iter().flat_map(|routine| routine.types());
    matches!(referenced, Target::Object(_)) && types.any(|ty| Some(ty) == used.ty())
}

fn specific_name(routine: &Object) -> String {
    format!("{}_{}", routine.name(), routine.oid())
}

/// Each use of an object by the definition or a constraint of another, perhaps for each column.
fn uses<'a>(env: &'a Env, scope: &Scope, is_user: Test, is_used: Test, by_column: bool) -> Vec<Use<'a>> {
    let (mut all, mut seen) = (Vec::new(), BTreeSet::new());
    for user in scope.objects(&env.catalog).filter(|object| is_user(object)) {
        for found in dependencies::of_object(env, user) {
            let part = match found.dependent {
                Target::Object(_) | Target::Query(_) => None,
                Target::Constraint(_, oid) => constraint_name(user, oid),
                _ => continue,
            };
            let (oid, id) = match found.referenced {
                Target::Object(oid) => (oid, None),
                Target::Column(oid, id) => (oid, by_column.then_some(id)),
                _ => continue,
            };
            if let Some(used) = env.catalog.object(oid).filter(|object| is_used(object))
                && !is_in_signature(user, used, found.referenced)
                && is_shown(env, oid, NONE)
                && seen.insert((user.oid(), part, oid, id))
            {
                let column = used.columns().find(|column| Some(column.id) == id);
                all.push(Use {
                    user,
                    part,
                    used,
                    column: column.map(|column| column.name.as_str()),
                });
            }
        }
    }
    all
}

/// The uses of routines by the CHECK constraints of tables and domains.
fn checks<'a>(env: &'a Env, scope: &Scope) -> Vec<Use<'a>> {
    let has_checks: Test = |object| object.as_table().is_some() || object.as_type().is_some();
    let mut all = uses(env, scope, has_checks, is_routine, false);
    all.retain(|found| {
        let mut checks = found.user.as_table().into_iter().flat_map(|table| &table.checks);
        found
            .part
            .is_some_and(|name| found.user.as_type().is_some() || checks.any(|it| it.name == name))
    });
    all
}
