//! Databases, and the one tablespace.

use meridian_sql_ir::catalog::role_settings::{ALL_ROLES, Assignments};
use meridian_sql_ir::catalog::{Database, PG_CATALOG};
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::privileges::DATABASE_OWNER;
use meridian_sql_ir::privileges::inquiry::{BOOTSTRAP, bootstrap_user, role_oid};
use meridian_sql_ir::system::{Needs, Relation};
use meridian_sql_types::Oid;

use crate::acl;
use crate::declare::{NO_OID, NO_XID, NULL, relation};
use crate::roles::shown_owner;
use crate::routines::setting_name;

pub(super) static RELATIONS: &[Relation] = &[
    relation! {
        PG_CATALOG.pg_database = 1262, needs = Needs::Databases;
        |env| for database in &env.catalog.databases;
        oid: oid = database.oid(),
        datname: name = &database.name,
        datdba: oid = role_oid(&env.context, owner(env, database)),
        encoding: int4 = database.encoding().number(),
        datlocprovider: char = if database.properties.icu_locale.is_some() { "i" } else { "c" },
        datistemplate: bool = database.properties.is_template,
        datallowconn: bool = database.allows_connections,
        datconnlimit: int4 = database.connection_limit.map_or(-1, i64::from),
        datfrozenxid: xid = NO_XID,
        datminmxid: xid = NO_XID,
        dattablespace: oid = DEFAULT_TABLESPACE,
        datcollate: text = database.properties.collate.as_deref().unwrap_or("C"),
        datctype: text = database.properties.ctype.as_deref().unwrap_or("C.UTF-8"),
        daticulocale: text = database.properties.icu_locale.as_ref(),
        datcollversion: text = NULL,
        datacl: aclitem_array = acl::of_database(env, database),
    },
    relation! {
        PG_CATALOG.pg_db_role_setting = 2964, needs = Needs::Databases;
        |env| for (database, role, settings) in stored_settings(env);
        setdatabase: oid = database,
        setrole: oid = role,
        setconfig: text_array = assignments(settings),
    },
    relation! {
        PG_CATALOG.pg_shdescription = 2396, needs = Needs::Databases;
        |env| for (object, class, text) in super::roles::shared_comments(env);
        objoid: oid = object,
        classoid: oid = class,
        description: text = text,
    },
    relation! {
        PG_CATALOG.pg_tablespace = 1213;
        |_| for &(oid, name) in TABLESPACES;
        oid: oid = oid,
        spcname: name = name,
        spcowner: oid = BOOTSTRAP,
        spcacl: aclitem_array = NULL,
        spcoptions: text_array = NULL,
    },
];

pub(super) const PG_DATABASE: Oid = Oid(1262);
const DEFAULT_TABLESPACE: Oid = Oid(1663);
/// The OIDs and names of all tablespaces.
pub const TABLESPACES: &[(Oid, &str)] = &[(DEFAULT_TABLESPACE, "pg_default")];

pub(super) fn owner<'a>(env: &'a Env, database: &'a Database) -> &'a str {
    match database.owner.as_str() {
        DATABASE_OWNER => bootstrap_user(&env.context),
        owner => shown_owner(env, owner),
    }
}

/// Each list of settings with its database and its role. `NO_OID` stands for all of them.
fn stored_settings(env: &Env) -> Vec<(Oid, Oid, &Assignments)> {
    let databases = || env.catalog.databases.iter();
    let mut all: Vec<_> = databases()
        .map(|database| (database.oid(), NO_OID, &database.properties.settings))
        .collect();
    for record in &env.catalog.role_settings {
        let role = match record.role.as_str() {
            ALL_ROLES => NO_OID,
            name => role_oid(&env.context, name),
        };
        all.push((NO_OID, role, &record.everywhere));
        all.extend(
            databases().filter_map(|database| {
                Some((database.oid(), role, record.in_database.get(&database.number)?))
            }),
        );
    }
    all.retain(|(.., settings)| !settings.is_empty());
    all
}

/// Settings in the form `name=value`.
pub(super) fn assignments(settings: &Assignments) -> Vec<String> {
    let all = settings.iter();
    all.map(|(name, value)| format!("{}={value}", setting_name(name)))
        .collect()
}
