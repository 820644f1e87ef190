//! The catalog: descriptors of schemas, tables, indexes, sequences, views and types.
//!
//! Each object is one record in the store. A [`Catalog`] is the state of all of them in one
//! snapshot; it is immutable, so statements share it without locks. Objects refer to each other by
//! OID.

mod column;
mod constraint;
pub mod databases;
mod definitions;
mod enums;
mod index;
mod jobs;
mod key_form;
pub mod keys;
mod load;
mod materialized;
mod merge;
pub mod notation;
mod object;
pub mod observers;
pub mod old_indexes;
pub mod operator_classes;
mod overlay;
pub mod owned;
mod policy;
mod protection;
mod publication;
pub mod role_settings;
pub mod routine;
mod sequence;
mod stored;
pub mod subscriptions;
mod table;
mod trigger;
mod types;
mod user_type;
mod values;
mod view;
mod view_options;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

pub use column::{Column, Identity, stored_name};
pub use constraint::{Action, Check, ForeignKey};
pub use databases::Database;
pub use definitions::*;
pub(crate) use index::split_covering;
pub use index::{Index, IndexColumn, InvertedMethod, covering_value};
pub use jobs::{Job, JobState};
pub use key_form::KeyForm;
pub use load::{
    Loaded, decode_descriptor, is_current, load, store, take_numbers, touch, touch_at, version_record,
};
pub use materialized::Materialized;
pub use merge::{Mentioned, Survey, created_since, merge};
pub use object::{EnumType, Extension, Object, Schema};
pub use overlay::NewPrivileges;
pub use policy::{Policy, PolicyCommand, RowSecurity};
pub use publication::{Publication, unknown_publication};
pub use routine::Routine;
pub use sequence::Sequence;
pub use table::{PartComment, StorageParameters, Table};
pub use trigger::{Enabled, Event, Timing, Trigger, TriggerConstraint, TriggerFunction};
pub use types::FieldPath;
pub use user_type::{Composite, Domain, DomainCheck, RangeType, TypeDefinition, UserType};
pub use values::Completion;
pub use view::View;

use meridian_sql_types::error::state;
use meridian_sql_types::{Context, Oid, SqlError, SqlResult};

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

/// All objects in one snapshot.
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
    objects: BTreeMap<Oid, Arc<Object>>,
    /// Tables, indexes, views and sequences share a namespace; types have another.
    relations: BTreeMap<(Oid, String), Oid>,
    types: BTreeMap<(Oid, String), Oid>,
    schemas: BTreeMap<String, Oid>,
    /// The functions and procedures of all schemas.
    routines: BTreeMap<String, BTreeSet<Oid>>,
    /// The element types of the arrays of enums and domains.
    elements: BTreeMap<Oid, Oid>,
    domains: BTreeSet<Oid>,
    /// Each index, constraint and extension with the object that has it.
    parts: BTreeSet<(Oid, Oid)>,
    /// Each table with those whose foreign keys refer to it.
    referrers: BTreeSet<(Oid, Oid)>,
    overlay: overlay::Overlay,
}

impl Catalog {
    /// A catalog with these objects and the built-in schemas.
    pub fn new(version: u64, objects: impl IntoIterator<Item = Object>) -> Self {
        let mut catalog = Self {
            version,
            ..Self::default()
        };
        // Dumps leave out the comment that every server has.
        for (oid, name, comment) in [
            (PG_CATALOG, "pg_catalog", "system catalog schema"),
            (INFORMATION_SCHEMA, "information_schema", ""),
            (PUBLIC, "public", "standard public schema"),
        ] {
            catalog.insert(Object::Schema(Schema {
                oid,
                name: name.to_owned(),
                owner: DATABASE_OWNER.to_owned(),
                acl: Acl(vec![Granted::new(
                    acl::PUBLIC,
                    DATABASE_OWNER,
                    [Privilege::Usage].into_iter().collect(),
                )]),
                database_owner: None,
                default_grants: Vec::new(),
                extensions: Vec::new(),
                publications: Vec::new(),
                built_in_grants: Default::default(),
                is_dropped: false,
                comment: Some(comment.to_owned()).filter(|comment| !comment.is_empty()),
            }));
        }
        for object in objects {
            match object {
                Object::Schema(schema) if schema.is_dropped => drop(catalog.remove(schema.oid)),
                object => catalog.insert(object),
            }
        }
        // Stored sequences may have missed an OWNER TO of their table.
        let behind = catalog.objects().filter_map(|object| {
            let Object::Sequence(sequence) = &**object else {
                return None;
            };
            let owner = &catalog.table(sequence.owned_by?.0)?.owner;
            (*owner != sequence.owner).then(|| ((**object).clone(), owner.clone()))
        });
        for (mut sequence, owner) in behind.collect::<Vec<_>>() {
            sequence.set_owner(owner);
            catalog.insert(sequence);
        }
        catalog
    }

    /// What a process knows of a database before it has read the catalog.
    pub fn unread(database: Database) -> Self {
        Self {
            database,
            ..Self::default()
        }
    }

    /// Replaces the record of its database.
    pub fn set_database(&mut self, database: Database) {
        self.database = database;
        self.overlay.database = None;
        for oid in self.schemas.values() {
            if let Some(Object::Schema(schema)) = self.objects.get_mut(oid).map(Arc::make_mut) {
                schema.database_owner = self.database.owner_of(*oid);
            }
        }
    }

    /// The sequences that belong to columns of a table.
    pub fn sequences_of(&self, table: Oid) -> impl Iterator<Item = &Sequence> {
        self.objects().filter_map(move |object| match &**object {
            Object::Sequence(found) if found.owned_by.is_some_and(|(owner, _)| owner == table) => Some(found),
            _ => None,
        })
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
    pub fn insert(&mut self, mut object: Object) {
        if let Object::Schema(schema) = &mut object {
            schema.database_owner = self.database.owner_of(schema.oid);
        }
        self.share(Arc::new(object));
    }

    /// The same for an object of another catalog of this database, which keeps its identity.
    pub fn share(&mut self, object: Arc<Object>) {
        let oid = object.oid();
        self.remove(oid);
        match &*object {
            Object::Schema(schema) => {
                self.schemas.insert(schema.name.clone(), oid);
            }
            Object::Enum(found) => {
                self.types.insert((found.schema, found.name.clone()), oid);
                self.elements.insert(found.array, oid);
            }
            Object::Type(found) => {
                let names = found
                    .names()
                    .map(|((schema, name), ty)| ((schema, name.to_owned()), ty));
                self.types.extend(names);
                match &found.definition {
                    TypeDefinition::Composite(_) => {
                        self.relations.insert((found.schema, found.name.clone()), oid);
                    }
                    TypeDefinition::Domain(domain) => {
                        self.elements.insert(domain.array, oid);
                        self.domains.insert(oid);
                    }
                    TypeDefinition::Range(_) => {}
                }
            }
            Object::Routine(routine) => {
                self.routines.entry(routine.name.clone()).or_default().insert(oid);
            }
            Object::Table(table) => {
                // The index of a hidden key has no name that statements could use.
                let hidden = table.columns.iter().any(|column| column.is_hidden);
                for index in table.indexes.iter().skip(hidden.into()) {
                    self.relations
                        .insert((table.schema, index.name.clone()), index.oid);
                }
                self.relations.insert((table.schema, table.name.clone()), oid);
            }
            Object::View(View { schema, name, .. }) | Object::Sequence(Sequence { schema, name, .. }) => {
                self.relations.insert((*schema, name.clone()), oid);
            }
        }
        self.parts.extend(parts(&object));
        self.referrers.extend(references(&object));
        self.objects.insert(oid, object);
    }

    /// Removes an object.
    pub fn remove(&mut self, oid: Oid) -> Option<Arc<Object>> {
        let removed = self.objects.remove(&oid)?;
        self.overlay.covered.remove(&oid);
        parts(&removed).for_each(|part| _ = self.parts.remove(&part));
        references(&removed).for_each(|reference| _ = self.referrers.remove(&reference));
        if let Some(named) = self.routines.get_mut(removed.name()) {
            named.remove(&oid);
        }
        self.schemas.retain(|_, known| *known != oid);
        self.types
            .retain(|_, known| known.defining_object().unwrap_or(*known) != oid);
        self.domains.remove(&oid);
        self.elements.retain(|_, known| *known != oid);
        let indexes: Vec<Oid> = match &*removed {
            Object::Table(table) => table.indexes.iter().map(|index| index.oid).collect(),
            _ => Vec::new(),
        };
        self.relations
            .retain(|_, known| *known != oid && !indexes.contains(known));
        Some(removed)
    }

    /// The object with this OID.
    pub fn object(&self, oid: Oid) -> Option<&Arc<Object>> {
        self.objects.get(&oid)
    }

    /// All objects, in the order of their OIDs.
    pub fn objects(&self) -> impl Iterator<Item = &Arc<Object>> {
        self.objects.values()
    }

    /// The highest OID of an object.
    pub fn last_oid(&self) -> Oid {
        self.objects.last_key_value().map_or(Oid(0), |(oid, _)| *oid)
    }

    /// An OID above all that its objects have taken from the counter.
    pub fn unused_number(&self) -> u32 {
        let numbers = self.objects().flat_map(|object| object.numbers());
        numbers
            .max()
            .map_or(0, |last| last.saturating_add(1))
            .max(FIRST_OID)
    }

    /// All tables.
    pub fn tables(&self) -> impl Iterator<Item = &Table> {
        self.objects.values().filter_map(|object| object.as_table())
    }

    /// Whether only the writers of one row and the builder of this index write each of its entries.
    pub fn is_derived_index(&self, storage: u32, index: u32) -> bool {
        let table = self.tables().find(|table| table.storage == storage);
        let mut secondary = table.into_iter().flat_map(|table| table.indexes.iter().skip(1));
        secondary.any(|known| known.id == index && !known.is_unique)
    }

    /// The table with this OID.
    pub fn table(&self, oid: Oid) -> Option<&Table> {
        self.objects.get(&oid)?.as_table()
    }

    /// The enum type with this OID.
    pub fn enum_type(&self, oid: Oid) -> Option<&EnumType> {
        match &**self.objects.get(&oid)? {
            Object::Enum(found) => Some(found),
            _ => None,
        }
    }

    /// The schema with this name.
    pub fn schema(&self, name: &str) -> SqlResult<Oid> {
        let found = self.schemas.get(name).copied();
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
        match temporary.filter(|oid| self.objects.contains_key(oid)) {
            Some(oid) => Ok(oid),
            None => self.schema(name),
        }
    }

    /// The name of a schema.
    pub fn schema_name(&self, oid: Oid) -> &str {
        match self.objects.get(&oid).map(|object| &**object) {
            Some(Object::Schema(schema)) => &schema.name,
            _ => "",
        }
    }

    /// The relation with this name in the schema: a table, view, sequence or index.
    pub fn relation_in(&self, schema: Oid, name: &str) -> Option<Oid> {
        self.relations.get(&(schema, name.to_owned())).copied()
    }

    /// The relations of all schemas whose names begin like this, with their names.
    pub fn relations_from<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = (&'a str, Oid)> {
        self.schemas.values().flat_map(move |schema| {
            let from = self.relations.range((*schema, prefix.to_owned())..);
            from.take_while(move |((of, name), _)| of == schema && name.starts_with(prefix))
                .map(|((_, name), oid)| (name.as_str(), *oid))
        })
    }

    /// The object that has the index, constraint or extension with this OID.
    pub fn holders(&self, part: Oid) -> impl Iterator<Item = &Object> {
        paired(&self.parts, part).filter_map(|oid| self.objects.get(&oid).map(|object| &**object))
    }

    /// The type with this name in the schema.
    pub fn type_in(&self, schema: Oid, name: &str) -> Option<Oid> {
        self.types.get(&(schema, name.to_owned())).copied()
    }

    /// The table of an index, and the index.
    pub fn index(&self, oid: Oid) -> Option<(&Table, &Index)> {
        self.holders(oid).filter_map(Object::as_table).find_map(|table| {
            let index = table.indexes.iter().find(|index| index.oid == oid)?;
            Some((table, index))
        })
    }

    /// The foreign keys of all tables that refer to this one.
    pub fn references_to(&self, table: Oid) -> impl Iterator<Item = (&Table, &ForeignKey)> {
        let referrers = paired(&self.referrers, table).filter_map(|oid| self.table(oid));
        referrers.flat_map(move |from| {
            let keys = from.foreign_keys.iter().filter(move |key| key.to == table);
            keys.map(move |key| (from, key))
        })
    }
}

/// The second numbers of the pairs that begin with this one.
fn paired(pairs: &BTreeSet<(Oid, Oid)>, first: Oid) -> impl Iterator<Item = Oid> {
    pairs
        .range((first, Oid(0))..=(first, Oid(u32::MAX)))
        .map(|(_, second)| *second)
}

fn parts(object: &Object) -> impl Iterator<Item = (Oid, Oid)> {
    let of_table = object.as_table().into_iter().flat_map(|table| {
        let indexes = table.indexes.iter().map(|index| index.oid);
        let policies = table.row_security.policies.iter().map(|policy| policy.oid);
        indexes
            .chain(policies)
            .chain(table.constraints().map(|(_, oid)| oid))
    });
    let extensions = object
        .as_schema()
        .into_iter()
        .flat_map(|schema| &schema.extensions);
    let publications = object
        .as_schema()
        .into_iter()
        .flat_map(|schema| &schema.publications);
    let checks = object.as_type().into_iter().flat_map(UserType::checks);
    of_table
        .chain(object.triggers().iter().map(|trigger| trigger.oid))
        .chain(checks.map(|check| check.oid))
        .chain(extensions.map(|extension| extension.oid))
        .chain(publications.map(|publication| publication.oid))
        .map(|part| (part, object.oid()))
}

fn references(object: &Object) -> impl Iterator<Item = (Oid, Oid)> {
    let keys = object
        .as_table()
        .into_iter()
        .flat_map(|table| &table.foreign_keys);
    keys.map(|key| (key.to, object.oid()))
}
