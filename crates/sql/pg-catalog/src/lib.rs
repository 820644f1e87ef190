//! The relations of `pg_catalog` and `information_schema`, and the functions that read the catalog.
//!
//! Each module declares the `RELATIONS` and `FUNCTIONS` of one topic. `declare` says how.
//!
//! This crate is an internal part of Meridian, whose interface may change in any release.
#![forbid(unsafe_code)]

mod absent;
mod access_methods;
mod acl;
pub mod arguments;
mod attributes;
mod built_in_acl;
mod casts;
pub mod classes;
pub mod collations;
mod comments;
mod constraints;
pub mod databases;
pub mod declare;
pub mod dependencies;
mod distributions;
mod domains;
pub mod encodings;
mod environment;
pub mod expressions;
pub mod extensions;
mod identifiers;
mod identities;
pub mod indexes;
mod information_schema;
mod inquiries;
mod jobs;
pub mod keys;
mod large_objects;
mod members;
pub mod names;
mod operators;
mod partitions;
mod parts;
pub mod policies;
mod procedures;
mod progress;
mod publications;
mod roles;
pub mod routines;
mod sequences;
mod server;
mod session;
mod statistics;
mod subscriptions;
mod text_search;
pub mod triggers;
mod types;
pub mod version18;
pub mod views;

use std::sync::{Arc, OnceLock};

use meridian_sql_binder::Binder;
use meridian_sql_ir::catalog::Catalog;
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::function::Descriptor;
use meridian_sql_ir::system::{Builtins, Relation};
use meridian_sql_types::{Context, Oid};

pub use self::access_methods::family_name;
pub use self::expressions::bound_text;
pub use self::identifiers::{name_built_in, read as read_identifier};
pub use self::partitions::lasting_partition_condition;
pub use self::procedures::all as listed_functions;
pub use self::sequences::{is_identity_of, named_relations};

static BUILTINS: OnceLock<Builtins> = OnceLock::new();

/// The relations that are computed from the catalog.
pub fn relations() -> impl Iterator<Item = &'static Relation> {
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
        databases::RELATIONS,
        dependencies::RELATIONS,
        distributions::RELATIONS,
        environment::RELATIONS,
        extensions::RELATIONS,
        indexes::RELATIONS,
        jobs::RELATIONS,
        large_objects::RELATIONS,
        operators::RELATIONS,
        partitions::RELATIONS,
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
        information_schema::usage::RELATIONS,
        information_schema::user_types::RELATIONS,
    ];
    topics.into_iter().flatten()
}

/// All functions that read the catalog or the session.
pub fn functions() -> impl Iterator<Item = Descriptor> {
    let topics = [
        absent::FUNCTIONS,
        access_methods::FUNCTIONS,
        acl::FUNCTIONS,
        built_in_acl::FUNCTIONS,
        attributes::FUNCTIONS,
        classes::FUNCTIONS,
        comments::FUNCTIONS,
        constraints::FUNCTIONS,
        dependencies::FUNCTIONS,
        encodings::FUNCTIONS,
        environment::FUNCTIONS,
        extensions::FUNCTIONS,
        identifiers::FUNCTIONS,
        identities::FUNCTIONS,
        indexes::FUNCTIONS,
        partitions::FUNCTIONS,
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
        version18::FUNCTIONS,
        information_schema::columns::FUNCTIONS,
        information_schema::helpers::FUNCTIONS,
    ];
    topics
        .into_iter()
        .flatten()
        .copied()
        .chain(inquiries::functions())
        .chain(types::callable_functions())
}

/// Registers the relations and functions of all layers. Only the first call runs `assemble`.
///
/// `pg_class` and `pg_proc` also list those of the crates above this one, and views may use them.
pub fn register(assemble: fn() -> Builtins) -> &'static Builtins {
    BUILTINS.get_or_init(assemble)
}

/// The system relations, and the functions of all layers.
///
/// # Panics
///
/// Before [`register`], which every engine calls when it is created.
pub fn builtins() -> &'static Builtins {
    BUILTINS
        .get()
        .expect("an engine has registered the built-in objects")
}

/// A binder for a statement with this text, which knows all functions and system relations.
/// `params`: the types of its parameters, as far as they are known.
pub fn binder<'a>(
    catalog: &'a Catalog,
    context: &'a Arc<Context>,
    search_path: &'a [Oid],
    text: &'a str,
    params: Vec<Oid>,
) -> Binder<'a> {
    Binder::new(builtins(), catalog, context, search_path, text, params)
}

/// The schemas in which the session finds names. Those that the user may not use are left out.
fn search_path(env: &Env) -> Vec<Oid> {
    let (mut path, temporary) = (names::explicit_path(env), env.context.temporary_schema);
    if let Some(schema) = temporary.filter(|oid| !path.contains(oid) && env.catalog.object(*oid).is_some()) {
        path.insert(0, schema);
    }
    path
}
