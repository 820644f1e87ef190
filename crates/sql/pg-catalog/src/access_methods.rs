//! Access methods, and their operator classes and families.

use std::collections::BTreeSet;

use meridian_sql_ir::catalog::operator_classes::OperatorClass;
use meridian_sql_ir::catalog::{PG_CATALOG, operator_classes};
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::function::Descriptor;
use meridian_sql_ir::privileges::inquiry::BOOTSTRAP;
use meridian_sql_ir::system::Relation;
use meridian_sql_types::{Datum, Oid};

use crate::arguments::{oid_at, text_at};
use crate::builtins;
use crate::declare::{NO_OID, relation};
use crate::members::PG_OPCLASS;

pub(super) static RELATIONS: &[Relation] = &[
    relation! {
        PG_CATALOG.pg_am = 2601;
        |env| for (oid, name, kind) in
            [(HEAP, "heap", "t")].into_iter().chain(methods(env).map(|(oid, name)| (oid, name, "i")));
        oid: oid = oid,
        amname: name = name,
        amhandler: regproc = NO_OID,
        amtype: char = kind,
    },
    relation! {
        PG_CATALOG.pg_opclass = 2616;
        |env| for class in installed(env);
        oid: oid = class.oid,
        opcmethod: oid = method_oid(class.method),
        opcname: name = class.name,
        opcnamespace: oid = class.home(&env.catalog).map(|(schema, _)| schema),
        opcowner: oid = BOOTSTRAP,
        opcfamily: oid = class.family,
        opcintype: oid = class.input,
        opcdefault: bool = class.is_default,
        opckeytype: oid = NO_OID,
    },
    relation! {
        PG_CATALOG.pg_opfamily = 2753;
        |env| for class in families(env);
        oid: oid = class.family,
        opfmethod: oid = method_oid(class.method),
        opfname: name = family_name(class),
        opfnamespace: oid = class.home(&env.catalog).map(|(schema, _)| schema),
        opfowner: oid = BOOTSTRAP,
    },
    relation! {
        PG_CATALOG.pg_amop = 2602;
        |env| for ((class, strategy, operator), oid) in members(env).zip(10_000..);
        oid: oid = Oid(oid),
        amopfamily: oid = class.family,
        amoplefttype: oid = class.input,
        amoprighttype: oid = class.input,
        amopstrategy: int2 = strategy,
        amoppurpose: char = "s",
        amopopr: oid = operator,
        amopmethod: oid = method_oid(class.method),
        amopsortfamily: oid = NO_OID,
    },
];

pub(super) static FUNCTIONS: &[Descriptor] = &[
    Descriptor::catalog(
        "pg_indexam_has_property",
        &[Oid::OID, Oid::TEXT],
        Oid::BOOL,
        |_, args| {
            let method = METHODS.iter().find(|(oid, _)| *oid == oid_at(args, 0));
            Ok(has_property(
                OF_METHODS,
                method.map(|(_, name)| *name),
                text_at(args, 1),
            ))
        },
    ),
    Descriptor::catalog(
        "pg_index_has_property",
        &[Oid::REGCLASS, Oid::TEXT],
        Oid::BOOL,
        |env, args| {
            let method = env
                .catalog
                .index(oid_at(args, 0))
                .map(|(_, index)| index.method());
            Ok(has_property(OF_INDEXES, method, text_at(args, 1)))
        },
    ),
];

/// Properties, and the methods that have them. Tools choose by them which clauses to show.
type Properties = &'static [(&'static str, &'static [&'static str])];

const OF_METHODS: Properties = &[
    ("can_order", &["btree"]),
    ("can_unique", &["btree"]),
    ("can_multi_col", &["btree", "gist", "gin", "brin"]),
    ("can_exclude", &["btree", "hash", "gist", "spgist"]),
    ("can_include", &["btree", "gist", "spgist"]),
];
const OF_INDEXES: Properties = &[
    ("clusterable", &["btree", "gist"]),
    ("index_scan", &["btree", "hash", "gist", "spgist"]),
    ("bitmap_scan", &["btree", "hash", "gist", "spgist", "gin", "brin"]),
    ("backward_scan", &["btree", "hash"]),
];

/// NULL for an unknown method or property.
fn has_property(all: Properties, method: Option<&str>, property: &str) -> Datum {
    let found = all.iter().find(|(name, _)| name.eq_ignore_ascii_case(property));
    found.zip(method).map_or(Datum::Null, |((_, methods), method)| {
        Datum::Bool(methods.contains(&method))
    })
}

/// The schema, the name and the method of a row of `pg_opclass` or `pg_opfamily`.
pub(super) fn find(env: &Env, catalog: Oid, oid: Oid) -> Option<(Oid, &'static str, &'static str)> {
    let is_class = catalog == PG_OPCLASS;
    let class = installed(env).find(|class| oid == if is_class { class.oid } else { class.family })?;
    let name = if is_class { class.name } else { family_name(class) };
    Some((class.home(&env.catalog)?.0, name, class.method))
}

pub(super) const HEAP: Oid = Oid(2);
const METHODS: [(Oid, &str); 6] = [
    (Oid(403), "btree"),
    (Oid(405), "hash"),
    (Oid(783), "gist"),
    (Oid(2742), "gin"),
    (Oid(4000), "spgist"),
    (Oid(3580), "brin"),
];

/// Those of the extension `vector`, which have no fixed OIDs in PostgreSQL.
const VECTOR_METHODS: [(Oid, &str); 2] = [(Oid(16_286), "ivfflat"), (Oid(16_287), "hnsw")];

fn methods(env: &Env) -> impl Iterator<Item = (Oid, &'static str)> {
    let installed = env.catalog.extension("vector").map(|_| VECTOR_METHODS);
    METHODS.into_iter().chain(installed.into_iter().flatten())
}

pub(super) fn method_oid(name: &str) -> Oid {
    let found = METHODS
        .iter()
        .chain(&VECTOR_METHODS)
        .find(|(_, known)| *known == name);
    found.map_or(NO_OID, |(oid, _)| *oid)
}

fn installed(env: &Env) -> impl Iterator<Item = &'static OperatorClass> {
    operator_classes::all().filter(|class| class.home(&env.catalog).is_some())
}

/// One class of each family.
fn families(env: &Env) -> impl Iterator<Item = &'static OperatorClass> {
    let mut seen = BTreeSet::new();
    installed(env).filter(move |class| seen.insert(class.family))
}

/// The name of the operator family of a class.
pub fn family_name(class: &OperatorClass) -> &'static str {
    match class.family.0 {
        434 => "datetime_ops",
        1970 | 1971 => "float_ops",
        1974 | 1975 => "network_ops",
        1976 | 1977 => "integer_ops",
        1994 | 1995 => "text_ops",
        3550 | 3794 => "network_ops",
        4054 => "integer_minmax_ops",
        4059 => "datetime_minmax_ops",
        4070 => "float_minmax_ops",
        4102 => "network_inclusion_ops",
        _ => class.name,
    }
}

/// The operators of the default classes, with their strategy numbers.
fn members(env: &Env) -> impl Iterator<Item = (&'static OperatorClass, i16, Oid)> {
    operator_classes::ALL
        .iter()
        .filter(|class| class.is_default && class.home(&env.catalog).is_some())
        .flat_map(|class| {
            let symbols: &[&str] = if class.method == "hash" {
                &["="]
            } else {
                &["<", "<=", "=", ">=", ">"]
            };
            symbols.iter().zip(1..).filter_map(move |(symbol, strategy)| {
                Some((
                    class,
                    strategy,
                    Oid(builtins().functions.exact(symbol, &[class.input; 2])?.id.0),
                ))
            })
        })
}
