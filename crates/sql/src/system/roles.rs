//! Users, roles and privileges in `pg_catalog` and `information_schema`, and the functions that ask
//! for privileges.

use sqlparser::dialect::PostgreSqlDialect;
use sqlparser::parser::Parser;

use super::functions::find_relation;
use super::{DATABASE_OWNER, OWNER, Record, SystemFunction};
use meridian_sql_binder::Binder;
use meridian_sql_binder::registry::REGISTRY;
use meridian_sql_ir::catalog::Database;
use meridian_sql_ir::catalog::databases::{FIRST, MAINTENANCE, unknown};
use meridian_sql_types::error::state;
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::privileges::{DATABASE_OWNER as DATABASE_OWNER_NAME, Privilege, Protected};
use meridian_sql_types::value::Array;
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};

/// The first administrator of a cluster with users.
const ADMINISTRATOR: &str = "admin";

/// The name of the bootstrap superuser; without users, that of the session.
pub(super) fn bootstrap_user(env: &Env) -> &str {
    match env.context.roles.is_open() {
        true => &env.context.user,
        false => ADMINISTRATOR,
    }
}

/// The number of a user or role. The cluster knows them by their names, so it is computed from the
/// name. Without users, there is one role for everyone.
pub(super) fn number(env: &Env, name: &str) -> Oid {
    if name == DATABASE_OWNER_NAME {
        return DATABASE_OWNER;
    }
    if env.context.roles.is_open() || name == ADMINISTRATOR {
        return OWNER;
    }
    let mix = |hash: u32, byte: u8| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193);
    Oid(name.bytes().fold(0x811c_9dc5, mix) | 1 << 31)
}

/// The name of the user or role with this number.
pub(super) fn name(env: &Env, number_: Oid) -> Option<&str> {
    match number_ {
        DATABASE_OWNER => Some(DATABASE_OWNER_NAME),
        OWNER => Some(bootstrap_user(env)),
        _ => {
            let roles = env.context.roles.all().map(|role| role.name.as_str());
            let mut all = roles.chain(env.catalog.owners());
            all.find(|name| number(env, name) == number_)
        }
    }
}

fn text(value: impl Into<std::sync::Arc<str>>) -> Datum {
    Datum::text(value)
}

fn record(env: &Env, name: &str, is_superuser: bool, can_login: bool) -> Record {
    let oid = || Datum::Oid(number(env, name));
    vec![
        ("oid", oid()),
        ("rolname", text(name)),
        ("rolsuper", Datum::Bool(is_superuser)),
        ("rolinherit", Datum::Bool(true)),
        ("rolcreaterole", Datum::Bool(is_superuser)),
        ("rolcreatedb", Datum::Bool(is_superuser)),
        ("rolcanlogin", Datum::Bool(can_login)),
        ("rolconnlimit", Datum::Int4(-1)),
        ("usename", text(name)),
        ("usesysid", oid()),
        ("usesuper", Datum::Bool(is_superuser)),
        ("usecreatedb", Datum::Bool(is_superuser)),
    ]
}

/// pg_user
pub(super) fn users(env: &Env) -> Vec<Record> {
    if env.context.roles.is_open() {
        return vec![record(env, &env.context.user, true, true)];
    }
    let users = env.context.roles.all().filter(|role| role.can_login);
    users
        .map(|role| record(env, &role.name, role.is_superuser, true))
        .collect()
}

/// pg_roles
pub(super) fn roles(env: &Env) -> Vec<Record> {
    let mut all = users(env);
    let others = env.context.roles.all().filter(|role| !role.can_login);
    all.extend(others.map(|role| record(env, &role.name, role.is_superuser, false)));
    // pg_dump refuses an owner that is not listed.
    let roles = &env.context.roles;
    let is_left = |name: &&str| !roles.is_open() && roles.get(name).is_none() && *name != DATABASE_OWNER_NAME;
    let owners = env.catalog.owners().chain([ADMINISTRATOR]);
    let left: std::collections::BTreeSet<&str> = owners.filter(is_left).collect();
    all.extend(left.into_iter().map(|name| record(env, name, false, false)));
    all.push(record(env, DATABASE_OWNER_NAME, false, false));
    all
}

/// pg_auth_members
pub(super) fn members(env: &Env) -> Vec<Record> {
    let member = |role: &str, of: &str| {
        vec![
            ("roleid", Datum::Oid(number(env, of))),
            ("member", Datum::Oid(number(env, role))),
            ("grantor", Datum::Oid(OWNER)),
        ]
    };
    let roles = env.context.roles.all();
    roles
        .flat_map(|role| role.member_of.iter().map(move |of| member(&role.name, of)))
        .collect()
}

/// The owner of an object as users see it; in a cluster without users, the user of the session.
pub(super) fn shown_owner<'a>(env: &'a Env, owner: &'a str) -> &'a str {
    match env.context.roles.is_open() && owner != DATABASE_OWNER_NAME {
        true => &env.context.user,
        false => owner,
    }
}

/// acldefault(): the privileges for a kind of object if nothing was granted. `pg_dump` writes only
/// what differs from them.
pub(super) fn default_acl(env: &Env, args: &[Datum]) -> SqlResult<Datum> {
    let [kind, Datum::Oid(owner)] = args else {
        return Ok(Datum::Null);
    };
    let owner = name(env, *owner).unwrap_or_default();
    let (of_all, of_owner) = match kind.as_text().unwrap_or_default() {
        "r" => ("", "arwdDxt"),
        "s" => ("", "rwU"),
        "n" => ("", "UC"),
        "d" => ("Tc", "CTc"),
        "f" => ("X", "X"),
        "l" | "T" => ("U", "U"),
        _ => ("", ""),
    };
    let values = [("", of_all), (owner, of_owner)].into_iter();
    let values = values.filter(|(_, letters)| !letters.is_empty());
    let values = values.map(|(to, letters)| text(format!("{to}={letters}/{owner}")));
    let array = Array::new(Oid::ACLITEM, values.collect());
    Ok(Datum::Array(std::sync::Arc::new(array)))
}

const fn function(name: &'static str, args: &'static [Oid], call: Call) -> SystemFunction {
    SystemFunction {
        name,
        args,
        result: Oid::BOOL,
        is_strict: true,
        call,
    }
}

type Call = fn(&Env, &[Datum]) -> SqlResult<Datum>;

const OBJECT: &[Oid] = &[Oid::ANY, Oid::TEXT];
const USER_OBJECT: &[Oid] = &[Oid::ANY, Oid::ANY, Oid::TEXT];
const COLUMN: &[Oid] = &[Oid::ANY, Oid::ANY, Oid::TEXT];
const USER_COLUMN: &[Oid] = &[Oid::ANY, Oid::ANY, Oid::ANY, Oid::TEXT];

/// The functions that ask for privileges.
pub(super) static FUNCTIONS: &[SystemFunction] = &[
    function("has_table_privilege", OBJECT, of_relation),
    function("has_table_privilege", USER_OBJECT, of_relation),
    function("has_any_column_privilege", OBJECT, of_relation),
    function("has_any_column_privilege", USER_OBJECT, of_relation),
    function("has_column_privilege", COLUMN, |env, args| match args {
        [table, _, privilege] => of_relation(env, &[table.clone(), privilege.clone()]),
        _ => Ok(Datum::Null),
    }),
    function("has_column_privilege", USER_COLUMN, |env, args| match args {
        [user, table, _, privilege] => of_relation(env, &[user.clone(), table.clone(), privilege.clone()]),
        _ => Ok(Datum::Null),
    }),
    function("has_sequence_privilege", OBJECT, of_relation),
    function("has_sequence_privilege", USER_OBJECT, of_relation),
    function("has_schema_privilege", OBJECT, of_schema),
    function("has_schema_privilege", USER_OBJECT, of_schema),
    function("has_function_privilege", OBJECT, of_function),
    function("has_function_privilege", USER_OBJECT, of_function),
    function("has_type_privilege", OBJECT, of_type),
    function("has_type_privilege", USER_OBJECT, of_type),
    function("pg_has_role", OBJECT, has_role),
    function("pg_has_role", USER_OBJECT, has_role),
];

/// The user, the object and the privileges of a call. The user may be left out.
fn parts<'a>(env: &'a Env, args: &'a [Datum]) -> SqlResult<Option<(&'a str, &'a Datum, &'a str)>> {
    let (user, object, privileges) = match args {
        [object, Datum::Text(privileges)] => (env.context.user.as_str(), object, privileges),
        [user, object, Datum::Text(privileges)] => (role(env, user)?, object, privileges),
        _ => return Ok(None),
    };
    Ok(Some((user, object, privileges)))
}

fn role<'a>(env: &'a Env, named: &'a Datum) -> SqlResult<&'a str> {
    let unknown = |shown: &str| {
        let what = format!("role \"{shown}\" does not exist");
        SqlError::new(state::UNDEFINED_OBJECT, what)
    };
    match named {
        Datum::Oid(number) => name(env, *number).ok_or_else(|| unknown(&number.to_string())),
        other => {
            let name = other.as_text().unwrap_or_default();
            let roles = &env.context.roles;
            match roles.is_open()
                || ["public", DATABASE_OWNER_NAME].contains(&name)
                || roles.get(name).is_some()
            {
                true => Ok(name),
                false => Err(unknown(name)),
            }
        }
    }
}

/// Whether the user has one of the privileges, which are separated by commas.
fn has_one(env: &Env, user: &str, object: Protected<'_>, privileges: &str) -> SqlResult<Datum> {
    let (own, grantable) = object.held(&env.context.roles, user);
    let mut has = false;
    for text in privileges.split(',').map(str::trim) {
        let upper = text.to_uppercase();
        let (name, all) = match upper.strip_suffix(" WITH GRANT OPTION") {
            Some(name) => (name, grantable),
            None => (upper.as_str(), own),
        };
        let privilege = Privilege::named(name).ok_or_else(|| {
            let what = format!("unrecognized privilege type: \"{text}\"");
            SqlError::new(state::INVALID_PARAMETER_VALUE, what)
        })?;
        has |= all.has(privilege);
    }
    Ok(Datum::Bool(has))
}

fn of_relation(env: &Env, args: &[Datum]) -> SqlResult<Datum> {
    let Some((user, object, privileges)) = parts(env, args)? else {
        return Ok(Datum::Null);
    };
    let oid = match object {
        Datum::Oid(oid) => *oid,
        other => {
            let name = other.as_text().unwrap_or_default();
            find_relation(env, name).ok_or_else(|| {
                let what = format!("relation \"{name}\" does not exist");
                SqlError::new(state::UNDEFINED_TABLE, what)
            })?
        }
    };
    match env.catalog.object(oid) {
        Some(object) => has_one(env, user, Protected::object(object), privileges),
        None => {
            let relation = super::RELATIONS.iter().find(|relation| relation.oid == oid.0);
            Ok(relation.map_or(Datum::Null, |relation| {
                let may_read = !relation.is_restricted() || env.context.roles.is_superuser(user);
                Datum::Bool(may_read && privileges.to_uppercase().contains("SELECT"))
            }))
        }
    }
}

fn of_schema(env: &Env, args: &[Datum]) -> SqlResult<Datum> {
    let Some((user, object, privileges)) = parts(env, args)? else {
        return Ok(Datum::Null);
    };
    let oid = match object {
        Datum::Oid(oid) => *oid,
        other => env.catalog.schema(other.as_text().unwrap_or_default())?,
    };
    match env.catalog.object(oid) {
        Some(object) => has_one(env, user, Protected::object(object), privileges),
        None => Ok(Datum::Null),
    }
}

/// The function of this name. Unlike the others, it needs the records of all databases.
pub(crate) fn has_database_privilege(env: &Env, databases: &[Database], args: &[Datum]) -> SqlResult<Datum> {
    if args.iter().any(Datum::is_null) {
        return Ok(Datum::Null);
    }
    let Some((user, object, privileges)) = parts(env, args)? else {
        return Ok(Datum::Null);
    };
    let mut all = databases.iter();
    let found = match object {
        Datum::Oid(oid) => all.find(|database| super::relations::database_number(database) == *oid),
        other => {
            let name = other.as_text().unwrap_or_default();
            let name = if name == MAINTENANCE { FIRST } else { name };
            Some(
                all.find(|database| database.name == name)
                    .ok_or_else(|| unknown(name))?,
            )
        }
    };
    found.map_or(Ok(Datum::Null), |found| {
        has_one(env, user, Protected::database(found), privileges)
    })
}

fn has_role(env: &Env, args: &[Datum]) -> SqlResult<Datum> {
    let Some((user, of, _)) = parts(env, args)? else {
        return Ok(Datum::Null);
    };
    let of = match role(env, of)? {
        DATABASE_OWNER_NAME => &env.catalog.database.owner,
        of => of,
    };
    let roles = &env.context.roles;
    Ok(Datum::Bool(roles.is_superuser(user) || roles.has(user, of)))
}

fn of_function(env: &Env, args: &[Datum]) -> SqlResult<Datum> {
    let Some((user, object, privileges)) = parts(env, args)? else {
        return Ok(Datum::Null);
    };
    match object {
        Datum::Oid(oid) if *oid != super::ARRAY_IN => return Ok(Datum::Null),
        Datum::Oid(_) => {}
        other => find_function(env, other.as_text().unwrap_or_default())?,
    }
    for_everyone(env, user, privileges, "EXECUTE")
}

fn of_type(env: &Env, args: &[Datum]) -> SqlResult<Datum> {
    let Some((user, object, privileges)) = parts(env, args)? else {
        return Ok(Datum::Null);
    };
    let oid = match object {
        Datum::Oid(oid) => *oid,
        other => type_named(env, other.as_text().unwrap_or_default())?,
    };
    if super::describe::type_name(&env.catalog, oid.into()) == "???" {
        return Ok(Datum::Null);
    }
    let own = env.catalog.object(env.catalog.enum_array(oid).unwrap_or(oid));
    let built_in = for_everyone(env, user, privileges, "USAGE")?;
    own.map_or(Ok(built_in), |own| {
        has_one(env, user, Protected::object(own), privileges)
    })
}

/// Built-in functions and types are for everyone. Only superusers could grant that.
fn for_everyone(env: &Env, user: &str, privileges: &str, name: &str) -> SqlResult<Datum> {
    let mut has = false;
    for text in privileges.split(',').map(str::trim) {
        let upper = text.to_uppercase();
        has |= match upper.strip_suffix(" WITH GRANT OPTION") {
            Some(upper) if upper == name => env.context.roles.is_superuser(user),
            None if upper == name => true,
            _ => {
                let what = format!("unrecognized privilege type: \"{text}\"");
                return Err(SqlError::new(state::INVALID_PARAMETER_VALUE, what));
            }
        };
    }
    Ok(Datum::Bool(has))
}

/// The type that a text like `numeric(10,2)` names.
fn type_named(env: &Env, text: &str) -> SqlResult<Oid> {
    let parsed = Parser::new(&PostgreSqlDialect {})
        .try_with_sql(text)
        .and_then(|mut parser| parser.parse_data_type());
    let parsed = parsed.map_err(|_| {
        let what = format!("syntax error at or near \"{text}\"");
        SqlError::new(state::SYNTAX_ERROR, what)
    })?;
    let path = super::search_path(env);
    let binder = Binder::new(&env.catalog, &env.context, &path, "", Vec::new());
    Ok(binder.data_type(&parsed)?.oid)
}

/// Finds the function that a text like `lower(text)` names.
fn find_function(env: &Env, text: &str) -> SqlResult<()> {
    let Some((name, types)) = text.trim().split_once('(') else {
        let what = "expected a left parenthesis";
        return Err(SqlError::new(state::INVALID_TEXT_REPRESENTATION, what));
    };
    let Some(types) = types.strip_suffix(')') else {
        let what = "expected a right parenthesis";
        return Err(SqlError::new(state::INVALID_TEXT_REPRESENTATION, what));
    };
    let name = name.trim().trim_start_matches("pg_catalog.").trim_matches('"');
    let types = types.split(',').map(str::trim).filter(|ty| !ty.is_empty());
    let given = types.map(|ty| match ty {
        "\"any\"" => Ok(Oid::ANY),
        ty => type_named(env, ty),
    });
    let given = given.collect::<SqlResult<Vec<_>>>()?;
    let fits = |args: &[Oid]| {
        let is_any = |oid: Oid| {
            matches!(
                oid,
                Oid::ANY | Oid::ANYARRAY | Oid::ANYELEMENT | Oid::ANYNONARRAY | Oid::ANYENUM
            )
        };
        let mut pairs = args.iter().zip(&given);
        args.len() == given.len() && pairs.all(|(wanted, given)| wanted == given || is_any(*wanted))
    };
    let functions = REGISTRY
        .functions
        .get(name)
        .into_iter()
        .flatten()
        .map(|known| known.args);
    let sets = REGISTRY
        .sets
        .get(name)
        .into_iter()
        .flatten()
        .map(|known| known.args);
    let aggregates = REGISTRY.aggregates.get(name).into_iter().flatten();
    let aggregates = aggregates.map(|known| known.args);
    let system = super::functions()
        .filter(|known| known.name == name)
        .map(|known| known.args);
    match functions.chain(sets).chain(aggregates).chain(system).any(fits) {
        true => Ok(()),
        false => {
            let what = format!("function \"{text}\" does not exist");
            Err(SqlError::new(state::UNDEFINED_FUNCTION, what))
        }
    }
}
