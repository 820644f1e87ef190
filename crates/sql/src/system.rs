//! The relations of `pg_catalog` and `information_schema`, and the functions that read the catalog.
//!
//! Each module declares the `RELATIONS` and `FUNCTIONS` of one topic. `declare` says how.

mod absent;
mod access_methods;
mod acl;
mod arguments;
mod attributes;
mod built_in_acl;
mod casts;
mod classes;
mod collations;
mod comments;
mod constraints;
pub(crate) mod counts;
mod databases;
pub(crate) mod declare;
pub(crate) mod dependencies;
mod distributions;
mod domains;
pub(crate) mod encodings;
mod environment;
pub(crate) mod expressions;
pub(crate) mod extensions;
mod identifiers;
mod indexes;
mod information_schema;
mod inquiries;
mod jobs;
mod keys;
pub(crate) mod names;
mod operators;
pub(crate) mod policies;
mod procedures;
mod progress;
mod publications;
mod roles;
pub(crate) mod routines;
mod sequences;
mod server;
mod session;
mod statistics;
mod subscriptions;
mod text_search;
pub(crate) mod triggers;
mod types;
pub(crate) mod views;

use std::sync::LazyLock;

use meridian_sql_ir::catalog::{INFORMATION_SCHEMA, Index, PG_CATALOG, Table};
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::function::{Descriptor, Registry};
pub use meridian_sql_ir::system::{Builtins, Relation};
use meridian_sql_types::Oid;

pub(crate) use self::access_methods::family_name;
pub(crate) use self::built_in_acl::listed_functions;
pub(crate) use self::expressions::bound_text;
pub(crate) use self::sequences::{is_identity_of, named_relations};
use crate::engine::monitor;

/// All system relations.
pub static RELATIONS: LazyLock<Vec<&Relation>> = LazyLock::new(|| {
    let topics = [
        absent::RELATIONS,
        access_methods::RELATIONS,
        acl::RELATIONS,
        attributes::RELATIONS,
        built_in_acl::RELATIONS,
        casts::RELATIONS,
        classes::RELATIONS,
        collations::RELATIONS,
        comments::RELATIONS,
        constraints::RELATIONS,
        counts::databases::RELATIONS,
        counts::relations::RELATIONS,
        counts::server::RELATIONS,
        databases::RELATIONS,
        dependencies::RELATIONS,
        distributions::RELATIONS,
        environment::RELATIONS,
        extensions::RELATIONS,
        indexes::RELATIONS,
        jobs::RELATIONS,
        monitor::contention::RELATIONS,
        monitor::nodes::RELATIONS,
        monitor::sessions::RELATIONS,
        monitor::replication::RELATIONS,
        monitor::statements::RELATIONS,
        operators::RELATIONS,
        policies::RELATIONS,
        procedures::RELATIONS,
        progress::RELATIONS,
        publications::RELATIONS,
        roles::RELATIONS,
        sequences::RELATIONS,
        server::RELATIONS,
        session::RELATIONS,
        statistics::RELATIONS,
        subscriptions::RELATIONS,
        text_search::RELATIONS,
        triggers::RELATIONS,
        types::RELATIONS,
        information_schema::columns::RELATIONS,
        information_schema::constraints::RELATIONS,
        information_schema::privileges::RELATIONS,
        information_schema::relations::RELATIONS,
        information_schema::routines::RELATIONS,
        information_schema::user_types::RELATIONS,
    ];
    topics.into_iter().flatten().collect()
});

/// All functions that read the catalog or the session.
pub fn functions() -> impl Iterator<Item = Descriptor> {
    let topics = [
        absent::FUNCTIONS,
        acl::FUNCTIONS,
        built_in_acl::FUNCTIONS,
        attributes::FUNCTIONS,
        classes::FUNCTIONS,
        comments::FUNCTIONS,
        constraints::FUNCTIONS,
        counts::server::FUNCTIONS,
        dependencies::FUNCTIONS,
        encodings::FUNCTIONS,
        environment::FUNCTIONS,
        extensions::FUNCTIONS,
        identifiers::FUNCTIONS,
        indexes::FUNCTIONS,
        policies::FUNCTIONS,
        procedures::FUNCTIONS,
        publications::FUNCTIONS,
        roles::FUNCTIONS,
        sequences::FUNCTIONS,
        server::FUNCTIONS,
        session::FUNCTIONS,
        statistics::FUNCTIONS,
        text_search::FUNCTIONS,
        triggers::FUNCTIONS,
        types::FUNCTIONS,
        information_schema::columns::FUNCTIONS,
        crate::engine::routines::inspection::FUNCTIONS,
    ];
    topics
        .into_iter()
        .flatten()
        .copied()
        .chain(inquiries::functions())
        .chain(crate::engine::slot_functions())
        .chain(monitor::statements::set_functions())
        .chain(types::send_functions())
}

/// The system relations, and the functions of all layers.
pub fn builtins() -> &'static Builtins {
    static BUILTINS: LazyLock<Builtins> = LazyLock::new(|| {
        let functions = functions().chain(meridian_sql_executor::waiting_functions(monitor::FUNCTIONS));
        let mut builtins = Builtins::new(Registry::new(functions.collect()), &RELATIONS, identifiers::read);
        builtins.call_detached = crate::engine::routines::call_detached;
        builtins
    });
    &BUILTINS
}

/// The relation with this name in `information_schema` or `pg_catalog`.
pub fn named(is_information: bool, name: &str) -> Option<&'static Relation> {
    builtins().relation(
        if is_information {
            INFORMATION_SCHEMA
        } else {
            PG_CATALOG
        },
        name,
    )
}

/// The schemas in which the session finds names. Those that the user may not use are left out.
fn search_path(env: &Env) -> Vec<Oid> {
    let (mut path, temporary) = (names::explicit_path(env), env.context.temporary_schema);
    if let Some(schema) = temporary.filter(|oid| !path.contains(oid) && env.catalog.object(*oid).is_some()) {
        path.insert(0, schema);
    }
    path
}

/// The indexes that users know of: not that of a hidden primary key.
pub(crate) fn shown_indexes(table: &Table) -> impl Iterator<Item = &Index> {
    let is_hidden = table.columns.iter().any(|column| column.is_hidden);
    table.indexes.iter().skip(usize::from(is_hidden))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn no_relation_or_function_is_declared_twice() {
        let oids: BTreeSet<u32> = builtins().relations().map(|relation| relation.oid).collect();
        assert_eq!(oids.len(), RELATIONS.len());
        let mut signatures = BTreeSet::new();
        for function in builtins().functions.all() {
            let signature = (
                function.schema,
                function.name,
                function.args,
                function.is_variadic,
            );
            assert!(signatures.insert(signature), "{signature:?}");
        }
    }
}
