//! The catalog: descriptors of schemas, tables, indexes, sequences, views and types.
//!
//! Each object is one record in the store. A [`Catalog`] is the state of all of them in one
//! snapshot; it is immutable, so statements share it without locks. Objects refer to each other by
//! OID.

mod basis;
mod change_log;
mod collation;
mod column;
mod compatibility;
mod constraint;
mod contents;
pub mod conversions;
pub mod databases;
mod definitions;
mod dependents;
mod enums;
mod index;
mod jobs;
mod key_form;
pub mod keys;
mod load;
mod materialized;
mod merge;
mod names;
mod object;
pub mod observers;
pub mod old_indexes;
pub mod operator_classes;
pub mod operators_and_casts;
mod overlay;
pub mod owned;
pub mod partition;
mod policy;
mod protection;
mod publication;
mod publication_filter;
mod renames;
pub mod role_settings;
pub mod routine;
mod sequence;
mod stored;
pub mod subscriptions;
mod table;
mod terms;
mod trigger;
mod types;
mod user_type;
mod values;
mod view;
mod view_options;
mod words;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

pub use basis::Basis;
pub use change_log::{log_changes, log_changes_at};
pub use collation::UserCollation;
pub use column::{Column, Identity, stored_name};
pub use compatibility::{Compatibility, TableWrites, WrittenBy};
pub use constraint::{Action, Check, ForeignKey, NotNull};
pub use databases::Database;
pub use definitions::*;
pub(crate) use index::split_covering;
pub use index::{Index, IndexColumn, InvertedMethod, covering_value};
pub use jobs::{Job, JobState};
pub use key_form::{Collated, KeyForm};
pub use load::{
    Loaded, decode_descriptor, encode_descriptor, is_current, is_sufficient, load, load_from, next_version,
    read_naming, read_objects, store, take_index_id, take_numbers, temporary_version_record, touch_at,
    touch_for, version_record,
};
pub use materialized::Materialized;
pub use merge::{
    Mentioned, ObjectLocks, Survey, created_since, is_defined_alike, merge, merge_renamed, merge_roles,
};
pub use names::generated_names;
pub use object::{EnumType, Extension, Object, Schema};
pub use overlay::NewPrivileges;
pub use policy::{Policy, PolicyCommand, RowSecurity};
pub use publication::{Publication, unknown_publication};
pub use publication_filter::{RowFilter, Selection, Uncovered};
pub use renames::{Renamed, Renames, Rewrite};
pub use routine::Routine;
pub use sequence::Sequence;
pub use table::{PartComment, StorageParameters, Table};
pub use trigger::{Enabled, Event, Timing, Trigger, TriggerConstraint, TriggerFunction};
pub use types::FieldPath;
pub use user_type::{Composite, Domain, DomainCheck, RangeType, TypeDefinition, UserType};
pub use values::{Completion, ReadName, names_objects};
pub use view::View;

use meridian_sql_types::error::state;
use meridian_sql_types::version::PostgresVersion;
use meridian_sql_types::{Context, Oid, SqlError, SqlResult};
use meridian_types::mutation::{Rule, is_broken};

use self::contents::{Contents, LAST_OID, Search};
use self::terms::{Group, Term};
use crate::acl::{self, Acl, DATABASE_OWNER, Granted, Privilege};

/// The schema in which new objects are created by default.
pub const PUBLIC: Oid = Oid(2200);
/// The schema of system relations.
pub const PG_CATALOG: Oid = Oid(11);
/// The schema of the standard views.
pub const INFORMATION_SCHEMA: Oid = Oid(13_000);
/// The first OID for user objects.
pub const FIRST_OID: u32 = 16_384;
/// The first storage id for rows that are committed before their table, above the OIDs of objects.
pub const FIRST_AHEAD: u32 = 1 << 31;

/// The schemas that exist without a descriptor. Dumps leave out the comment that every server has.
const BUILT_IN_SCHEMAS: [(Oid, &str, Option<&str>); 3] = [
    (PG_CATALOG, "pg_catalog", Some("system catalog schema")),
    (INFORMATION_SCHEMA, "information_schema", None),
    (PUBLIC, "public", Some("standard public schema")),
];

/// All objects in one snapshot. A clone shares them and their index.
#[derive(Clone, Debug, Default)]
pub struct Catalog {
    /// The number of the last change.
    pub version: u64,
    /// The jobs, for the relations that show them. Empty elsewhere.
    pub jobs: Vec<Job>,
    /// The database to which it belongs. A change of its record raises the version, too.
    pub database: Database,
    /// All databases, for the relation that shows them. Empty elsewhere.
    pub databases: Vec<Database>,
    /// The settings of all roles, likewise.
    pub role_settings: Vec<role_settings::RoleSettings>,
    /// The statistics of the tables, likewise.
    pub statistics: BTreeMap<Oid, Arc<crate::statistics::TableStatistics>>,
    /// What the sessions of the database are doing, likewise.
    pub progress: Vec<meridian_sql_types::progress::Report>,
    /// The subscriptions of all databases, likewise.
    pub subscriptions: Vec<subscriptions::SubscriptionState>,
    /// The groups of objects of which the open transaction has changed all.
    pub surveys: BTreeSet<Survey>,
    contents: Contents,
    overlay: overlay::Overlay,
}

/// A text that follows all names which begin like this.
fn last_name_from(prefix: &str) -> String {
    // No name is as long as 16 of these characters.
    prefix.chars().chain([char::MAX; 16]).collect()
}

impl Catalog {
    /// A catalog with these objects and the built-in schemas.
    pub fn new(version: u64, objects: impl IntoIterator<Item = Object>) -> Self {
        let mut catalog = Self {
            version,
            ..Self::default()
        };
        catalog.apply_all(objects);
        catalog
    }

    /// Takes over all descriptors of the store.
    fn apply_all(&mut self, objects: impl IntoIterator<Item = Object>) {
        let known = self.objects().map(|object| object.oid());
        let absent = known.chain(BUILT_IN_SCHEMAS.map(|(oid, ..)| oid));
        let mut stored = BTreeMap::from_iter(absent.map(|oid| (oid, None)));
        stored.extend(objects.into_iter().map(|object| (object.oid(), Some(object))));
        self.apply(stored);
    }

    /// Takes over what the store has for some OIDs. An unchanged descriptor keeps its identity.
    pub fn apply(&mut self, stored: impl IntoIterator<Item = (Oid, Option<Object>)>) {
        let mut tables = BTreeSet::new();
        for (oid, object) in stored {
            let mut object = object.or_else(|| built_in_schema(oid));
            object.take_if(|object| object.as_schema().is_some_and(|schema| schema.is_dropped));
            let object = object.map(|object| self.with_database_owner(object));
            if self.object(oid).map(Arc::as_ref) != object.as_ref() {
                let column = object.as_ref().and_then(|object| object.as_sequence()?.owned_by);
                tables.insert(column.map_or(oid, |(table, _)| table));
                self.contents.set(oid, object.map(Arc::new));
            }
        }
        // Stored sequences may have missed an OWNER TO of their table.
        let mut behind = Vec::new();
        for table in tables.into_iter().filter_map(|oid| self.table(oid)) {
            let sequences = self
                .sequences_of(table.oid)
                .filter(|found| found.owner != table.owner);
            behind.extend(sequences.map(|found| (Object::Sequence(found.clone()), table.owner.clone())));
        }
        for (mut sequence, owner) in behind {
            sequence.set_owner(owner);
            self.insert(sequence);
        }
    }

    /// What a process knows of a database before it has read the catalog.
    pub fn unread(database: Database) -> Self {
        Self {
            database,
            ..Self::default()
        }
    }

    /// The version of PostgreSQL that its database presents.
    pub fn postgres_version(&self) -> PostgresVersion {
        self.database.postgres_version()
    }

    /// Replaces the record of its database.
    pub fn set_database(&mut self, database: Database) {
        self.database = database;
        self.overlay.database = None;
        let stale = self
            .schemas()
            .filter(|it| it.database_owner != self.database.owner_of(it.oid));
        for schema in Vec::from_iter(stale.cloned()) {
            let (oid, schema) = (schema.oid, self.with_database_owner(Object::Schema(schema)));
            self.contents.set(oid, Some(Arc::new(schema)));
        }
    }

    fn with_database_owner(&self, mut object: Object) -> Object {
        if let Object::Schema(schema) = &mut object {
            schema.database_owner = self.database.owner_of(schema.oid);
        }
        object
    }

    /// The sequences that belong to columns of a table.
    pub fn sequences_of(&self, table: Oid) -> impl Iterator<Item = &Sequence> {
        self.find(Term::Uses(table))
            .filter_map(|object| object.as_sequence())
    }

    /// Whether a schema holds the temporary relations of a session.
    pub fn is_temporary_schema(&self, schema: Oid) -> bool {
        self.schema_name(schema).starts_with("pg_temp_")
    }

    /// Whether it holds those of another session.
    pub fn is_of_other_session(&self, schema: Oid, context: &Context) -> bool {
        self.is_temporary_schema(schema) && context.temporary_schema != Some(schema)
    }

    /// Adds an object, or replaces the one with its OID.
    pub fn insert(&mut self, object: Object) {
        let (oid, object) = (object.oid(), self.with_database_owner(object));
        self.overlay.covered.remove(&oid);
        self.contents.set(oid, Some(Arc::new(object)));
    }

    /// Adds an object of a later catalog of this database, which keeps its identity.
    pub fn share(&mut self, object: Arc<Object>) {
        self.overlay.is_mixed = true;
        self.contents.set(object.oid(), Some(object));
    }

    /// Removes an object.
    pub fn remove(&mut self, oid: Oid) -> Option<Arc<Object>> {
        self.overlay.covered.remove(&oid);
        self.contents.set(oid, None)
    }

    /// The object with this OID.
    pub fn object(&self, oid: Oid) -> Option<&Arc<Object>> {
        self.contents.get(oid)
    }

    /// All objects, in the order of their OIDs. Not for a statement that concerns only some.
    pub fn objects(&self) -> impl Iterator<Item = &Arc<Object>> {
        self.contents.all()
    }

    /// How many objects it has.
    pub fn object_count(&self) -> usize {
        self.contents.count()
    }

    /// The same for an estimate, whose [`Basis`] holds until the number has doubled or halved.
    pub(crate) fn estimated_size(&self) -> usize {
        self.contents.estimated_size()
    }

    /// The objects that the index lists under a term, in the order of their OIDs.
    fn find(&self, term: Term) -> impl Iterator<Item = &Arc<Object>> {
        let oids = self.contents.search(Search::of(term));
        oids.into_iter().filter_map(|oid| self.object(oid))
    }

    /// The objects that were created, altered or dropped between two catalogs, also if a later
    /// change has undone that. The cost depends on their number.
    pub fn differences(&self, other: &Self) -> BTreeSet<Oid> {
        self.contents.differences(&other.contents)
    }

    /// Its own descriptors of the [differences](Self::differences).
    pub fn differing<'a>(&'a self, other: &Self) -> impl Iterator<Item = &'a Arc<Object>> + use<'a> {
        self.differences(other)
            .into_iter()
            .filter_map(|oid| self.object(oid))
    }

    /// The tables among [those](Self::differing).
    pub fn differing_tables<'a>(&'a self, other: &Self) -> impl Iterator<Item = &'a Table> + use<'a> {
        self.differing(other).filter_map(|object| object.as_table())
    }

    /// Whether both have equal databases, and equal objects apart from temporary ones.
    pub fn has_permanent_objects_of(&self, other: &Self) -> bool {
        let is_alike = |oid: Oid| self.permanent_object(oid) == other.permanent_object(oid);
        self.database == other.database && self.differences(other).into_iter().all(is_alike)
    }

    fn permanent_object(&self, oid: Oid) -> Option<&Arc<Object>> {
        self.object(oid)
            .filter(|object| !self.is_temporary_schema(object.schema()))
    }

    /// Whether both have equal descriptors, indexes and databases.
    pub fn has_contents_of(&self, other: &Self) -> bool {
        self.contents == other.contents && self.database == other.database
    }

    /// The highest OID of an object.
    pub fn last_oid(&self) -> Oid {
        self.contents
            .all()
            .next_back()
            .map_or(Oid(0), |object| object.oid())
    }

    /// An OID above all that its objects have taken from the counter.
    pub fn unused_number(&self) -> u32 {
        match self.contents.term_up_to(Term::Number(u32::MAX)) {
            Some(Term::Number(last)) => last.saturating_add(1).max(FIRST_OID),
            _ => FIRST_OID,
        }
    }

    /// All tables.
    pub fn tables(&self) -> impl Iterator<Item = &Table> {
        self.objects().filter_map(|object| object.as_table())
    }

    /// All schemas.
    pub fn schemas(&self) -> impl Iterator<Item = &Schema> {
        self.find(Term::Group(Group::Schemas))
            .filter_map(|object| object.as_schema())
    }

    /// All routines, operators and casts.
    pub fn routines(&self) -> impl Iterator<Item = &Arc<Routine>> {
        self.find(Term::Group(Group::Routines))
            .filter_map(|object| object.as_routine())
    }

    /// All composite types, domains and range types.
    pub fn user_types(&self) -> impl Iterator<Item = &UserType> {
        self.find(Term::Group(Group::Types))
            .filter_map(|object| object.as_type())
    }

    /// A schema and its objects.
    pub fn objects_in(&self, schema: Oid) -> impl Iterator<Item = &Arc<Object>> {
        self.find(Term::InSchema(schema))
    }

    /// The table with this storage id.
    pub fn table_stored_at(&self, storage: u32) -> Option<&Table> {
        // Until a table is rewritten, its storage id is its OID, which is much cheaper to look up.
        let original = self.table(Oid(storage)).filter(|table| table.storage == storage);
        original
            .or_else(|| crate::large_objects::table_stored_at(storage))
            .or_else(|| self.table(self.contents.last(Term::Storage(storage))?))
    }

    /// The table or view with this [`Object::lock_id`].
    pub fn relation_locked_as(&self, id: u32) -> Option<Oid> {
        let oid = self.contents.last(Term::Storage(id)).unwrap_or(Oid(id));
        (self.object(oid)?.lock_id() == Some(id)).then_some(oid)
    }

    /// The tables of a schema that have a constraint with this name.
    pub fn tables_with_constraint(&self, schema: Oid, name: &str) -> impl Iterator<Item = &Table> {
        self.find(Term::Constraint(name.to_owned(), schema))
            .filter_map(|object| object.as_table())
    }

    /// The tables and domains of all schemas that have a constraint with this name.
    pub fn constraint_holders(&self, name: &str) -> Vec<Oid> {
        self.contents.search(Search::everywhere(Term::Constraint, name))
    }

    /// Whether only the writers of one row and the builder of this index write each of its entries.
    /// A dropped index counts too, because its entries protect nothing.
    pub fn is_derived_index(&self, storage: u32, index: u32) -> bool {
        self.table_stored_at(storage).is_some_and(|table| {
            match table
                .indexes
                .iter()
                .enumerate()
                .find(|(_, known)| known.id == index)
            {
                Some((position, known)) => position > 0 && !known.is_unique,
                None => (1..table.next_index).contains(&index),
            }
        })
    }

    /// The table with this OID.
    pub fn table(&self, oid: Oid) -> Option<&Table> {
        self.object(oid)?.as_table()
    }

    /// The sequence with this OID.
    pub fn sequence(&self, oid: Oid) -> Option<&Sequence> {
        self.object(oid)?.as_sequence()
    }

    /// The composite type, domain or range type that the object with this OID is.
    pub fn user_type(&self, oid: Oid) -> Option<&UserType> {
        self.object(oid)?.as_type()
    }

    /// The enum type with this OID.
    pub fn enum_type(&self, oid: Oid) -> Option<&EnumType> {
        self.object(oid)?.as_enum()
    }

    /// The schema with this name.
    pub fn schema(&self, name: &str) -> SqlResult<Oid> {
        let found = self.contents.last(Term::Schema(name.to_owned()));
        found.ok_or_else(|| {
            SqlError::new(
                state::INVALID_SCHEMA_NAME,
                format!("schema \"{name}\" does not exist"),
            )
        })
    }

    /// The schema that a session means by a name. `pg_temp` is that of its temporary tables.
    pub fn schema_for(&self, name: &str, context: &Context) -> SqlResult<Oid> {
        let temporary = context.temporary_schema.filter(|_| name == "pg_temp");
        match temporary.filter(|oid| self.object(*oid).is_some()) {
            Some(oid) => Ok(oid),
            None => self.schema(name),
        }
    }

    /// The name of a schema.
    pub fn schema_name(&self, oid: Oid) -> &str {
        match self.object(oid).map(|object| &**object) {
            Some(Object::Schema(schema)) => &schema.name,
            _ => "",
        }
    }

    /// The relation with this name in the schema: a table, view, sequence or index.
    pub fn relation_in(&self, schema: Oid, name: &str) -> Option<Oid> {
        self.contents.last(Term::Relation(name.to_owned(), schema))
    }

    /// The relations of all schemas that have this name.
    pub fn relations_named(&self, name: &str) -> Vec<Oid> {
        self.contents.search(Search::everywhere(Term::Relation, name))
    }

    /// The relations of all schemas whose names begin like this.
    pub fn relations_from(&self, prefix: &str) -> Vec<Oid> {
        let first = Term::Relation(prefix.to_owned(), Oid(0));
        let last = Term::Relation(last_name_from(prefix), LAST_OID);
        self.contents.search(Search::between(first, last))
    }

    /// The routines and operators of all schemas whose names begin like this.
    pub fn routines_from(&self, prefix: &str) -> Vec<Oid> {
        let [first, last] = [prefix.to_owned(), last_name_from(prefix)].map(Term::Routine);
        self.contents.search(Search::between(first, last))
    }

    /// The relations that have a trigger or a policy with this name.
    pub fn part_holders(&self, name: &str) -> Vec<Oid> {
        self.contents.search(Search::of(Term::Part(name.to_owned())))
    }

    /// The object that has this OID, or an index, a constraint or another part with it.
    pub fn holders(&self, part: Oid) -> impl Iterator<Item = &Object> {
        self.find(Term::Number(part.0)).map(Arc::as_ref)
    }

    /// The type with this name in the schema.
    pub fn type_in(&self, schema: Oid, name: &str) -> Option<Oid> {
        self.contents.last(Term::Type(name.to_owned(), schema))
    }

    /// The table of an index, and the index.
    pub fn index(&self, oid: Oid) -> Option<(&Table, &Index)> {
        self.holders(oid).filter_map(Object::as_table).find_map(|table| {
            let index = table.indexes.iter().find(|index| index.oid == oid)?;
            Some((table, index))
        })
    }

    /// The foreign keys of all tables that refer to this one, or to one of its ancestors.
    pub fn references_to(&self, table: Oid) -> impl Iterator<Item = (&Table, &ForeignKey)> {
        let parent = |table: &Oid| {
            self.table(*table)?
                .parent()
                .filter(|_| !is_broken(Rule::PartitionReference))
        };
        std::iter::successors(Some(table), parent).flat_map(|table| self.direct_references_to(table))
    }

    fn direct_references_to(&self, table: Oid) -> impl Iterator<Item = (&Table, &ForeignKey)> {
        let referrers = self
            .find(Term::References(table))
            .filter_map(|object| object.as_table());
        referrers.flat_map(move |from| {
            let keys = from.foreign_keys.iter().filter(move |key| key.to == table);
            keys.map(move |key| (from, key))
        })
    }
}

fn built_in_schema(oid: Oid) -> Option<Object> {
    let (_, name, comment) = BUILT_IN_SCHEMAS.into_iter().find(|(known, ..)| *known == oid)?;
    let usage = [Privilege::Usage].into_iter().collect();
    Some(Object::Schema(Schema {
        acl: Acl(vec![Granted::new(acl::PUBLIC, DATABASE_OWNER, usage)]),
        comment: comment.map(str::to_owned),
        ..Schema::new(oid, name.to_owned(), DATABASE_OWNER.to_owned())
    }))
}
