//! Relations and functions about kinds of objects that cannot be created. Tools query them anyway.

use meridian_sql_ir::catalog::{INFORMATION_SCHEMA, PG_CATALOG};
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::function::Descriptor;
use meridian_sql_ir::system::Relation;
use meridian_sql_types::{Datum, Oid, SqlResult};

use crate::declare::relation;

pub(super) static RELATIONS: &[Relation] = &[
    relation! {
        PG_CATALOG.pg_amproc = 2603;
        empty;
        oid: oid, amprocfamily: oid, amproclefttype: oid, amprocrighttype: oid, amprocnum: int2,
        amproc: regproc,
    },
    relation! {
        PG_CATALOG.pg_conversion = 2607;
        empty;
        oid: oid, conname: name, connamespace: oid, conowner: oid, conforencoding: int4,
        contoencoding: int4, conproc: regproc, condefault: bool,
    },
    relation! {
        PG_CATALOG.pg_event_trigger = 3466;
        empty;
        oid: oid, evtname: name, evtevent: name, evtowner: oid, evtfoid: oid, evtenabled: char,
        evttags: text_array,
    },
    relation! {
        PG_CATALOG.pg_foreign_data_wrapper = 2328;
        empty;
        oid: oid, fdwname: name, fdwowner: oid, fdwhandler: oid, fdwvalidator: oid,
        fdwacl: aclitem_array, fdwoptions: text_array,
    },
    relation! {
        PG_CATALOG.pg_foreign_server = 1417;
        empty;
        oid: oid, srvname: name, srvowner: oid, srvfdw: oid, srvtype: text, srvversion: text,
        srvacl: aclitem_array, srvoptions: text_array,
    },
    relation! {
        PG_CATALOG.pg_foreign_table = 3118;
        empty;
        ftrelid: oid, ftserver: oid, ftoptions: text_array,
    },
    relation! {
        PG_CATALOG.pg_parameter_acl = 6243;
        empty;
        oid: oid, parname: text, paracl: aclitem_array,
    },
    relation! {
        PG_CATALOG.pg_prepared_xacts = 12090;
        empty;
        transaction: xid, gid: text, prepared: timestamptz, owner: name, database: name,
    },
    relation! {
        PG_CATALOG.pg_rules = 12023;
        empty;
        schemaname: name, tablename: name, rulename: name, definition: text,
    },
    relation! {
        PG_CATALOG.pg_seclabel = 3596;
        empty;
        objoid: oid, classoid: oid, objsubid: int4, provider: text, label: text,
    },
    relation! {
        PG_CATALOG.pg_seclabels = 12099;
        empty;
        objoid: oid, classoid: oid, objsubid: int4, objtype: text, objnamespace: oid, objname: text,
        provider: text, label: text,
    },
    relation! {
        PG_CATALOG.pg_shseclabel = 3592;
        empty;
        objoid: oid, classoid: oid, provider: text, label: text,
    },
    relation! {
        PG_CATALOG.pg_statistic_ext = 3381;
        empty;
        oid: oid, stxrelid: oid, stxname: name, stxnamespace: oid, stxowner: oid,
        stxstattarget: int4, stxkeys: int2vector, stxkind: char_array, stxexprs: text,
    },
    relation! {
        PG_CATALOG.pg_statistic_ext_data = 3429, is_restricted = true;
        empty;
        stxoid: oid, stxdinherit: bool, stxdndistinct: text, stxddependencies: text, stxdmcv: text,
        stxdexpr: text,
    },
    relation! {
        PG_CATALOG.pg_transform = 3576;
        empty;
        oid: oid, trftype: oid, trflang: oid, trffromsql: regproc, trftosql: regproc,
    },
    relation! {
        PG_CATALOG.pg_user_mapping = 1418, is_restricted = true;
        empty;
        oid: oid, umuser: oid, umserver: oid, umoptions: text_array,
    },
    relation! {
        PG_CATALOG.pg_user_mappings = 12327;
        empty;
        umid: oid, srvid: oid, srvname: name, umuser: oid, usename: name, umoptions: text_array,
    },
    relation! {
        INFORMATION_SCHEMA.foreign_tables = 13541;
        empty;
        foreign_table_catalog: name, foreign_table_schema: name, foreign_table_name: name,
        foreign_server_catalog: name, foreign_server_name: name,
    },
];

pub(super) static FUNCTIONS: &[Descriptor] = &[
    Descriptor::catalog("pg_get_statisticsobjdef", &[Oid::OID], Oid::TEXT, no_such_object),
    Descriptor::catalog(
        "pg_get_statisticsobjdef_columns",
        &[Oid::OID],
        Oid::TEXT,
        no_such_object,
    ),
    Descriptor::catalog("pg_conversion_is_visible", &[Oid::OID], Oid::BOOL, no_such_object),
    Descriptor::catalog(
        "pg_statistics_obj_is_visible",
        &[Oid::OID],
        Oid::BOOL,
        no_such_object,
    ),
];

/// PostgreSQL's answer for an OID that belongs to no object of the kind.
fn no_such_object(_: &Env, _: &[Datum]) -> SqlResult<Datum> {
    Ok(Datum::Null)
}
