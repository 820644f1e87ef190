//! Extensions.

use meridian_sql_ir::catalog::{Catalog, Extension, PG_CATALOG};
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::function::Descriptor;
use meridian_sql_ir::privileges::inquiry::ADMINISTRATOR;
use meridian_sql_ir::system::Relation;
use meridian_sql_types::{Datum, Oid};

use crate::arguments::rows_of;
use crate::declare::{NULL, relation};
use crate::roles::owner_oid;

pub(super) static RELATIONS: &[Relation] = &[
    relation! {
        PG_CATALOG.pg_extension = 3079;
        |env| for (schema, extension) in installed(&env.catalog);
        oid: oid = extension.oid,
        extname: name = &extension.name,
        extowner: oid = owner_oid(env, &extension.owner),
        extnamespace: oid = schema,
        extrelocatable: bool = extension.name != PREINSTALLED,
        extversion: text = &extension.version,
        extconfig: oid_array = NULL,
        extcondition: text_array = NULL,
    },
    relation! {
        PG_CATALOG.pg_available_extensions = 12081;
        |env| for extension in offered();
        name: name = extension.name,
        default_version: text = extension.version,
        installed_version: text = extension.installed_version(env),
        comment: text = extension.comment,
    },
    relation! {
        PG_CATALOG.pg_available_extension_versions = 12085;
        |env| for extension in offered();
        name: name = extension.name,
        version: text = extension.version,
        installed: bool = extension.installed_version(env).is_some(),
        superuser: bool = true,
        trusted: bool = true,
        relocatable: bool = extension.name != PREINSTALLED,
        schema: name = (extension.name == PREINSTALLED).then_some("pg_catalog"),
        requires: name_array = NULL,
        comment: text = extension.comment,
    },
];

pub(super) static FUNCTIONS: &[Descriptor] = &[Descriptor::catalog_set(
    "pg_available_extensions",
    &[],
    &[
        ("name", Oid::NAME),
        ("default_version", Oid::TEXT),
        ("comment", Oid::TEXT),
    ],
    |_, _| {
        Ok(rows_of(
            offered()
                .map(|found| {
                    [found.name, found.version, found.comment]
                        .map(Datum::text)
                        .to_vec()
                })
                .collect(),
        ))
    },
)];

/// The extension that a new database has. Schema files of ORMs and old dumps ask for it.
pub const PREINSTALLED: &str = "plpgsql";

/// An extension that CREATE EXTENSION accepts.
pub struct Available {
    name: &'static str,
    /// The version that CREATE EXTENSION installs.
    pub version: &'static str,
    comment: &'static str,
}

const fn implemented(name: &'static str, version: &'static str, comment: &'static str) -> Available {
    Available {
        name,
        version,
        comment,
    }
}

static AVAILABLE: &[Available] = &[
    implemented(PREINSTALLED, "1.0", "PL/pgSQL procedural language"),
    implemented(
        "hstore",
        "1.8",
        "data type for storing sets of (key, value) pairs",
    ),
    implemented(
        "pg_trgm",
        "1.6",
        "text similarity measurement and index searching based on trigrams",
    ),
    implemented("ltree", "1.2", "data type for hierarchical tree-like structures"),
    implemented("pgcrypto", "1.3", "cryptographic functions"),
    implemented("unaccent", "1.1", "text search dictionary that removes accents"),
    implemented(
        "uuid-ossp",
        "1.1",
        "generate universally unique identifiers (UUIDs)",
    ),
    implemented(
        "vector",
        "0.8.1",
        "vector data type and ivfflat and hnsw access methods",
    ),
    implemented("btree_gin", "1.3", "GIN operator classes for plain values"),
    implemented("btree_gist", "1.7", "GiST operator classes for plain values"),
    implemented(
        "citext",
        "1.6",
        "data type for case-insensitive character strings",
    ),
    implemented(
        "pg_stat_statements",
        "1.10",
        "calls, rows and times of statements",
    ),
    implemented(
        "fuzzystrmatch",
        "1.1",
        "determine similarities and distance between strings",
    ),
];

impl Available {
    /// The descriptor of the extension in a database.
    pub fn install(&self, oid: Oid, owner: &str) -> Extension {
        Extension {
            oid,
            name: self.name.to_owned(),
            version: self.version.to_owned(),
            owner: owner.to_owned(),
            comment: Some(self.comment.to_owned()),
        }
    }

    fn installed_version(&self, env: &Env) -> Option<String> {
        installed(&env.catalog)
            .into_iter()
            .find_map(|(_, found)| (found.name == self.name).then_some(found.version))
    }
}

/// The extension with this name, if CREATE EXTENSION accepts it.
pub fn available(name: &str) -> Option<&'static Available> {
    AVAILABLE.iter().find(|found| found.name == name)
}

fn offered() -> impl Iterator<Item = &'static Available> {
    AVAILABLE.iter()
}

/// The extensions of a database, with their schemas.
pub fn installed(catalog: &Catalog) -> Vec<(Oid, Extension)> {
    let schemas = catalog.schemas();
    let mut all: Vec<_> = schemas
        .flat_map(|schema| schema.extensions.iter().map(|found| (schema.oid, found.clone())))
        .collect();
    if all.iter().all(|(_, found)| found.name != PREINSTALLED) {
        all.splice(
            ..0,
            available(PREINSTALLED).map(|found| (PG_CATALOG, found.install(Oid(13_500), ADMINISTRATOR))),
        );
    }
    all.retain(|(_, found)| !found.version.is_empty());
    all
}

/// The installed extension with this OID, and its schema.
pub fn find(catalog: &Catalog, oid: Oid) -> Option<(Oid, Extension)> {
    installed(catalog).into_iter().find(|(_, found)| found.oid == oid)
}
