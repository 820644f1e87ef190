//! What every database has without storing it: system relations and functions.
//!
//! They come from all layers, so the `sql` crate assembles them and hands them to the binder.

mod keys;
mod missing;
pub mod revision;

use std::any::Any;
use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::BoxFuture;
use meridian_sql_types::{Context, Datum, Oid, SqlError, SqlResult};

pub use self::keys::{Key, Scope, Wanted};
pub use self::missing::missing_relation;
use crate::catalog::{Catalog, PG_CATALOG};
use crate::expr::{DetachedCall, Env, Row};
use crate::function::Registry;

/// The schema of `sys.jobs`. It is not in the catalog, so that users may have one of that name.
pub const SYS: Oid = Oid(12_999);
/// The schema of the statistics views that PostgreSQL lacks. It is not in the catalog either.
/// `meridian` names it unless a user's relation has the same name, and [`MERIDIAN_ALIAS`] always.
pub const MERIDIAN: Oid = Oid(12_998);
/// No schema of a user can have this name.
pub const MERIDIAN_ALIAS: &str = "pg_meridian";
/// The columns of `pg_class` that come from a table's statistics, and not from its definition.
pub const SIZE_COLUMNS: [&str; 2] = ["relpages", "reltuples"];

/// Computes rows that take waiting. The first argument is the executor's `ExecutionContext`.
pub type WaitingRows =
    for<'a> fn(&'a (dyn Any + Send + Sync), &'a Env, &'a Scope) -> BoxFuture<'a, SqlResult<Vec<Row>>>;

/// A relation whose rows are computed from the catalog.
pub struct Relation {
    /// Its OID.
    pub oid: u32,
    /// `pg_catalog`, `information_schema`, [`SYS`] or [`MERIDIAN`].
    pub schema: Oid,
    /// Its name.
    pub name: &'static str,
    /// The names and types of its columns.
    pub columns: &'static [(&'static str, Oid)],
    /// Whether reading it needs a GRANT.
    pub is_restricted: bool,
    /// What the executor reads from the store for it.
    pub needs: Needs,
    /// Whether it never has rows.
    pub is_empty: bool,
    /// The columns by which its rows can be found, the best first.
    pub keys: &'static [Key],
    /// Computes its rows: at least those that belong to the objects of the scope.
    pub rows: fn(&Env, &Scope) -> SqlResult<Vec<Row>>,
    /// Computes them instead, for [`Needs::Waiting`].
    pub waiting_rows: Option<WaitingRows>,
    /// If it is set, the rows come from another relation instead.
    pub revision: Option<&'static revision::Revision>,
}

/// Records that a system relation shows, and that a cached catalog does not hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Needs {
    /// None.
    Nothing,
    /// `Catalog::jobs` is filled in.
    Jobs,
    /// `Catalog::databases` is filled in.
    Databases,
    /// The last column holds the OID of a sequence, which its last value replaces.
    LastValues,
    /// The comments on large objects are further rows.
    LargeObjectComments,
    /// The rows are the locks of the cluster.
    Locks,
    /// `Catalog::subscriptions` is filled in.
    Subscriptions,
    /// `Catalog::progress` is filled in.
    Progress,
    /// The rows are the replication slots of the cluster.
    Slots,
    /// [`Relation::waiting_rows`] fetches what it needs, for example from all SQL nodes.
    Waiting,
}

/// The name by which a relation of [`SYS`] or [`MERIDIAN`] is found. `None` for other schemas.
pub fn unlisted_schema_name(catalog: &Catalog, schema: Oid, relation: &str) -> Option<&'static str> {
    match schema {
        SYS => Some("sys"),
        MERIDIAN if is_shadowed(catalog, relation) => Some(MERIDIAN_ALIAS),
        MERIDIAN => Some("meridian"),
        _ => None,
    }
}

/// For a view of `pg_stat_statements`: the schema in which PostgreSQL would have it, and the
/// extension if that was created. Here it is in `pg_catalog`, and is found in that schema too.
pub fn extension_home<'a>(catalog: &'a Catalog, relation: &str) -> Option<(&'a str, Option<Oid>)> {
    if !matches!(relation, "pg_stat_statements" | "pg_stat_statements_info") {
        return None;
    }
    Some(match catalog.extension("pg_stat_statements") {
        Some((schema, extension)) => (catalog.schema_name(schema), Some(extension.oid)),
        None => ("public", None),
    })
}

/// Whether a user's schema `meridian` has a relation of this name.
fn is_shadowed(catalog: &Catalog, relation: &str) -> bool {
    let schema = catalog.schema("meridian");
    schema.is_ok_and(|schema| catalog.relation_in(schema, relation).is_some())
}

impl Relation {
    /// The same columns and rows as another relation.
    #[must_use]
    pub const fn renamed(self, name: &'static str, oid: u32) -> Self {
        Self { oid, name, ..self }
    }

    /// The position of the column of a key.
    pub fn position(&self, key: &Key) -> Option<usize> {
        self.columns.iter().position(|(name, _)| *name == key.column)
    }

    /// About how many rows it has. Those with keys have a few for each object.
    pub fn estimated_rows(&self, catalog: &Catalog) -> f64 {
        match (self.is_empty, self.keys) {
            (true, _) => 0.0,
            (false, []) => 100.0,
            (false, _) => 100.0 + 4.0 * catalog.estimated_size() as f64,
        }
    }

    /// Whether PostgreSQL has it as a view. Its tables have OIDs that never change.
    pub fn is_view(&self) -> bool {
        self.oid >= 10_000
    }
}

impl PartialEq for Relation {
    fn eq(&self, other: &Self) -> bool {
        self.oid == other.oid
    }
}

impl std::fmt::Debug for Relation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.name)
    }
}

/// Reads the text form of a type such as `regclass`, or of one whose values have such parts.
/// The arguments are where to look, the text, and the type.
pub type ReadIdentifier = fn(&Lookup<'_>, &str, Oid) -> SqlResult<Datum>;

/// The name of a built-in function or operator as a value of a type such as `regproc`, unless it is
/// ambiguous. The last arguments are all schemas that need not be named, its OID, and that type.
pub type NameBuiltIn = fn(&Catalog, &Context, &[Oid], Oid, Oid) -> Option<String>;

/// Where the names of objects are looked up.
#[derive(Clone, Copy)]
pub struct Lookup<'a> {
    /// The objects.
    pub catalog: &'a Catalog,
    /// The session.
    pub context: &'a Arc<Context>,
    /// The schemas for unqualified names.
    pub search_path: &'a [Oid],
    /// Whether the user needs USAGE on a schema. Names in stored definitions do not.
    pub checks_usage: bool,
}

/// The system relations and the functions.
pub struct Builtins {
    /// All functions, aggregates and operators.
    pub functions: Registry,
    /// Reads literals like `'public.t'::regclass`.
    pub read_identifier: ReadIdentifier,
    /// Prints literals like `'now'::regproc`. The engine sets it.
    pub name_built_in: NameBuiltIn,
    /// Calls routines where nothing can wait. The engine sets it.
    pub call_detached: DetachedCall,
    relations: BTreeMap<Oid, BTreeMap<&'static str, &'static Relation>>,
    /// The relations of `pg_catalog` and `information_schema` that are new or differ in version 18.
    revised: BTreeMap<Oid, BTreeMap<&'static str, &'static Relation>>,
}

impl Builtins {
    /// Indexes the relations by name.
    pub fn new(functions: Registry, all: &[&'static Relation], read_identifier: ReadIdentifier) -> Self {
        let mut relations = BTreeMap::<_, BTreeMap<_, _>>::new();
        for relation in all {
            relations
                .entry(relation.schema)
                .or_default()
                .insert(relation.name, *relation);
        }
        Self {
            functions,
            read_identifier,
            name_built_in: |_, _, _, _, _| None,
            call_detached: |_, _, _| Err(SqlError::internal("a routine was called without an engine")),
            relations,
            revised: BTreeMap::new(),
        }
    }

    /// Adds the relations that are new or differ in version 18.
    pub fn revise(&mut self, all: impl IntoIterator<Item = &'static Relation>) {
        for relation in all {
            self.revised
                .entry(relation.schema)
                .or_default()
                .insert(relation.name, relation);
        }
    }

    fn revised(&self, catalog: &Catalog, schema: Oid, name: &str) -> Option<&'static Relation> {
        catalog.postgres_version().is_18().then_some(())?;
        self.revised.get(&schema)?.get(name).copied()
    }

    /// The system relation with this name in a schema, as the database of a catalog has it.
    pub fn relation_in(&self, catalog: &Catalog, schema: Oid, name: &str) -> Option<&'static Relation> {
        self.revised(catalog, schema, name)
            .or_else(|| self.relation(schema, name))
    }

    /// All system relations, as the database of a catalog has them.
    pub fn relations_in<'a>(&'a self, catalog: &'a Catalog) -> impl Iterator<Item = &'static Relation> + 'a {
        let kept = self
            .relations()
            .filter(|old| self.revised(catalog, old.schema, old.name).is_none());
        kept.chain(self.all_revised().filter(|_| catalog.postgres_version().is_18()))
    }

    fn all_revised(&self) -> impl Iterator<Item = &'static Relation> {
        self.revised.values().flat_map(BTreeMap::values).copied()
    }

    /// The system relation with this name in a schema.
    pub fn relation(&self, schema: Oid, name: &str) -> Option<&'static Relation> {
        self.relations.get(&schema)?.get(name).copied()
    }

    /// The relation of [`SYS`], [`MERIDIAN`] or an extension that a qualified name means.
    pub fn unlisted_relation(
        &self,
        catalog: &Catalog,
        schema: &str,
        name: &str,
    ) -> Option<&'static Relation> {
        match schema {
            "sys" => self.relation(SYS, name),
            "meridian" if is_shadowed(catalog, name) => None,
            "meridian" | MERIDIAN_ALIAS => self.relation(MERIDIAN, name),
            _ => {
                let (home, _) = extension_home(catalog, name)?;
                let is_free = catalog
                    .schema(schema)
                    .is_ok_and(|schema| catalog.relation_in(schema, name).is_none());
                self.relation(PG_CATALOG, name)
                    .filter(|_| schema == home && is_free)
            }
        }
    }

    /// The system relation with this OID.
    pub fn relation_by_oid(&self, oid: Oid) -> Option<&'static Relation> {
        self.relations()
            .chain(self.all_revised())
            .find(|relation| relation.oid == oid.0)
    }

    /// All system relations, by schema and name.
    pub fn relations(&self) -> impl Iterator<Item = &'static Relation> {
        self.relations.values().flat_map(BTreeMap::values).copied()
    }
}
