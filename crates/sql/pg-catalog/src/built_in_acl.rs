//! The access control lists of built-in objects.
//!
//! A list is NULL until GRANT or REVOKE changes it. From then on `pg_init_privs` has the initial
//! one, and dumps hold the difference between the two.

use std::sync::LazyLock;

use meridian_sql_ir::catalog::{Catalog, INFORMATION_SCHEMA, Object, PG_CATALOG};
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::function::{Descriptor, FunctionId};
use meridian_sql_ir::privileges::built_in::BuiltIn;
use meridian_sql_ir::privileges::inquiry::bootstrap_user;
use meridian_sql_ir::privileges::{Privilege, Protected};
use meridian_sql_ir::system::{Relation, Scope};
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};

use crate::acl::shown;
use crate::arguments::oid_at;
use crate::classes::schema_owner;
use crate::declare::relation;
use crate::{builtins, procedures};

const PG_PROC: Oid = Oid(1255);
const PG_CLASS: Oid = Oid(1259);
const PG_LANGUAGE: Oid = Oid(2612);
const PG_NAMESPACE: Oid = Oid(2615);

pub(super) static RELATIONS: &[Relation] = &[relation! {
    PG_CATALOG.pg_init_privs = 3394;
    |env| for (class, oid, list) in initial_lists(env);
    objoid: oid = oid,
    classoid: oid = class,
    objsubid: int4 = 0,
    privtype: char = "i",
    initprivs: aclitem_array = list,
}];

pub(super) static FUNCTIONS: &[Descriptor] =
    &[Descriptor::catalog("require_execute", &[Oid::OID], Oid::BOOL, require_execute).internal()];

/// The check that the binder puts before a restricted function in a stored expression.
fn require_execute(env: &Env, args: &[Datum]) -> SqlResult<Datum> {
    let function = builtins().functions.get(FunctionId(oid_at(args, 0).0));
    let function = function.ok_or_else(|| SqlError::internal("a call of an unknown function"))?;
    BuiltIn::Function(function).require(&env.catalog, &env.context, &env.context.user)?;
    Ok(Datum::Bool(true))
}

/// The built-in function with this OID.
pub(super) fn function(oid: Oid) -> Option<BuiltIn<'static>> {
    let registry = &builtins().functions;
    let found = registry.get(FunctionId(oid.0)).or_else(|| {
        procedures::members()
            .iter()
            .map(|it| it.function)
            .find(|found| found.id.0 == oid.0)
    });
    found.map(|found| BuiltIn::function(registry, found))
}

fn changed(env: &Env, object: BuiltIn<'_>) -> Option<Vec<String>> {
    let list = object
        .changed_acl(&env.catalog)
        .filter(|list| **list != object.initial_acl())?;
    Some(shown(env, object.protected(list), bootstrap_user(&env.context)))
}

pub(super) fn of_function(env: &Env, function: Option<&Descriptor>) -> Option<Vec<String>> {
    changed(env, BuiltIn::Function(function?))
}

pub(super) fn of_language(env: &Env, name: &str) -> Option<Vec<String>> {
    changed(env, BuiltIn::Language(name))
}

pub(super) fn of_relation(env: &Env, oid: Oid) -> Option<Vec<String>> {
    env.catalog.built_in_grants()?;
    changed(env, BuiltIn::Relation(builtins().relation_by_oid(oid)?))
}

/// The list of `pg_catalog` or `information_schema`.
pub(super) fn of_schema(env: &Env, schema: &Object) -> Option<Vec<String>> {
    initial_of_schema(env, schema).map(|_| shown(env, Protected::object(schema), schema_owner(env, schema)))
}

/// The initial list of a built-in schema, if it has another one now.
fn initial_of_schema(env: &Env, schema: &Object) -> Option<Vec<String>> {
    static NEW: LazyLock<Catalog> = LazyLock::new(|| Catalog::new(0, []));
    let initial = NEW.object(schema.oid())?;
    // Earlier releases have stored CREATE on the database here, so only USAGE is compared.
    let users = |schema: &Object| {
        let entries = Protected::object(schema).listed().0.into_iter();
        Vec::from_iter(
            entries
                .filter(|entry| entry.privileges.has(Privilege::Usage))
                .map(|entry| entry.to),
        )
    };
    (users(initial) != users(schema))
        .then(|| shown(env, Protected::object(initial), schema_owner(env, schema)))
}

/// The catalog, the OID and the initial list of each object whose list has changed.
fn initial_lists(env: &Env) -> Vec<(Oid, Oid, Vec<String>)> {
    let of_schema = |oid| {
        Some((
            PG_NAMESPACE,
            oid,
            initial_of_schema(env, env.catalog.object(oid)?)?,
        ))
    };
    let mut all = Vec::from_iter([PG_CATALOG, INFORMATION_SCHEMA].into_iter().filter_map(of_schema));
    if env.catalog.built_in_grants().is_none() {
        return all;
    }
    let functions = procedures::built_in(env, &Scope::ALL)
        .into_iter()
        .filter_map(|found| Some((PG_PROC, found.oid, BuiltIn::Function(found.built_in?))));
    let relations = builtins()
        .relations()
        .map(|found| (PG_CLASS, Oid(found.oid), BuiltIn::Relation(found)));
    let languages = procedures::LANGUAGES
        .iter()
        .map(|(oid, name)| (PG_LANGUAGE, *oid, BuiltIn::Language(name)));
    for (class, oid, object) in functions.chain(relations).chain(languages) {
        if changed(env, object).is_some() {
            all.push((
                class,
                oid,
                shown(
                    env,
                    object.protected(&object.initial_acl()),
                    bootstrap_user(&env.context),
                ),
            ));
        }
    }
    all
}
