//! The terms under which the catalog's index lists an object.
//!
//! Invariant: they depend on its descriptor alone. So the index is the same, in whatever order
//! objects were added, replaced and removed.

use std::collections::BTreeSet;

use meridian_sql_functions::extensions;
use meridian_sql_types::Oid;

use super::conversions::Conversion;
use super::operator_classes::OperatorClass;
use super::owned::Owned;
use super::routine::Support;
use super::words::{mentions_in, words};
use super::{Action, FIRST_OID, Index, IndexColumn, Object, Table, Timing, Trigger, TypeDefinition};

/// The operators that can read a literal as `hstore` although nothing else has that type.
const HSTORE_OPERATORS: [&str; 4] = ["%%", "%#", "#=", "->"];

/// A key of the index. Unless a variant says otherwise, its values are the OIDs of objects.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Term {
    Group(Group),
    Schema(String),
    /// A name in a schema. Its value may be an index.
    Relation(String, Oid),
    /// A name in a schema. Its value is the type.
    Type(String, Oid),
    Routine(String),
    /// A name in a schema.
    Collation(String, Oid),
    /// A name in a schema. Its values are tables and domains.
    Constraint(String, Oid),
    /// The name of a trigger or a policy.
    Part(String),
    /// Its value is the schema.
    Extension(String),
    Owner(String),
    /// Any other role that the descriptor names.
    Role(String),
    InSchema(Oid),
    Storage(u32),
    /// An object whose OID a field of the descriptor holds.
    Uses(Oid),
    /// The table to which a foreign key refers.
    References(Oid),
    /// The [class](super::partition::class_of) of a foreign key.
    KeyClass(u32),
    /// The parent of a partition, and a [slot](super::partition::Bound::slots) of its bound.
    Partition(Oid, Vec<u8>),
    /// The parent of a partition whose detach is pending.
    PendingDetach(Oid),
    /// The parent of a partition that is partitioned itself.
    Subpartitioned(Oid),
    /// The parent of a partition with a BEFORE trigger for rows that it has not inherited.
    OwnTrigger(Oid),
    /// The parent of a partition with a check, an expression in its partition key, or a trigger or
    /// the expression of an index that it has not inherited.
    OwnRules(Oid),
    /// An enum, a domain, an array of one, or the object that defines any other type.
    UsesType(Oid),
    /// An extension whose types, functions or views the object may use.
    UsesExtension(String),
    /// A conversion that a definition makes.
    Converts(Conversion),
    /// The hash of a [word](super::words) in a definition.
    Word(u64),
    /// The hashes of the names before and after a dot in a definition.
    Qualified(u64, u64),
    /// A number that the object has taken from the counter.
    Number(u32),
}

/// Objects that are listed together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Group {
    Schemas,
    Routines,
    /// Composite types, domains and range types.
    Types,
    Domains,
    Collations,
    /// Tables with an inverted index whose operator classes may be those of extensions.
    Inverted,
    /// Objects that may have values of `regnamespace`, whose constants are bare names.
    SchemaValues,
    /// Tables that declare a foreign key whose action writes them.
    Cascades,
    /// Enums to which the open transaction has added labels.
    UncommittedEnums,
    /// Objects with definitions, but without a record of their conversions.
    Unrecorded,
}

/// The entries of the index for an object.
pub(super) fn entries(object: &Object) -> BTreeSet<(Term, Oid)> {
    let (schema, name) = (object.schema(), object.name().to_owned());
    let constraint = |name: &str| Term::Constraint(name.to_owned(), schema);
    let mut entries = BTreeSet::new();
    let mut terms = vec![Term::Owner(object.owner().to_owned()), Term::InSchema(schema)];
    let others = object.roles().filter(|role| *role != object.owner());
    terms.extend(others.map(|role| Term::Role(role.to_owned())));
    terms.extend(object.triggers().iter().map(|it| Term::Part(it.name.clone())));
    terms.extend(object.policies().iter().map(|it| Term::Part(it.name.clone())));
    let mut types = Vec::from_iter(object.used_types());
    let mut uses = Vec::from_iter(object.triggers().iter().flat_map(Trigger::named_objects));
    uses.extend(object.used_collations());
    match object {
        Object::Collation(_) => terms.extend([Term::Group(Group::Collations), Term::Collation(name, schema)]),
        Object::Schema(found) => {
            terms.extend([Term::Group(Group::Schemas), Term::Schema(name)]);
            terms.extend(found.extensions.iter().map(|it| Term::Extension(it.name.clone())));
        }
        Object::Routine(routine) => {
            terms.extend([Term::Group(Group::Routines), Term::Routine(name)]);
            types.extend(routine.types());
            uses.extend(routine.supports());
        }
        Object::Table(table) => {
            for index in table.shown_indexes() {
                entries.insert((Term::Relation(index.name.clone(), schema), index.oid));
            }
            terms.extend([Term::Relation(name, schema), Term::Storage(table.storage)]);
            terms.extend(table.constraints().map(|(name, _)| constraint(name)));
            terms.extend(table.foreign_keys.iter().map(|key| Term::References(key.to)));
            let declared = table
                .foreign_keys
                .iter()
                .filter(|key| key.inherited_from.is_none());
            let writes = |action| !matches!(action, Action::Restrict | Action::NoAction);
            if (declared.clone()).any(|key| writes(key.on_delete) || writes(key.on_update)) {
                terms.push(Term::Group(Group::Cascades));
            }
            terms.extend(declared.map(super::partition::class_of));
            terms.extend(
                table
                    .pending_detach
                    .iter()
                    .map(|it| Term::PendingDetach(it.of.parent)),
            );
            if let Some(of) = &table.partition_of {
                terms.extend(
                    of.bound
                        .slots()
                        .into_iter()
                        .map(|slot| Term::Partition(of.parent, slot)),
                );
                terms.extend(table.is_partitioned().then_some(Term::Subpartitioned(of.parent)));
                let mut own_indexes = table.indexes.iter().filter(|it| it.inherited_from.is_none());
                if !table.checks.is_empty()
                    || table.triggers.iter().any(|it| it.inherited_from.is_none())
                    || own_indexes.any(|it| it.expressions().next().is_some())
                    || (table.partition_key.iter()).any(|it| it.expressions().next().is_some())
                {
                    terms.push(Term::OwnRules(of.parent));
                }
                let is_own = |it: &Trigger| {
                    it.inherited_from.is_none() && it.is_for_rows && it.timing == Timing::Before
                };
                terms.extend(
                    table
                        .triggers
                        .iter()
                        .any(is_own)
                        .then_some(Term::OwnTrigger(of.parent)),
                );
            }
            if table.indexes.iter().any(|index| may_need_extension(table, index)) {
                terms.push(Term::Group(Group::Inverted));
            }
            uses.extend(table.of_type.and_then(Oid::defining_object));
            uses.extend(table.materialized.iter().flat_map(|view| &view.uses));
        }
        Object::View(view) => {
            terms.push(Term::Relation(name, schema));
            uses.extend(&view.uses);
        }
        Object::Sequence(sequence) => {
            terms.push(Term::Relation(name, schema));
            uses.extend(sequence.owned_by.map(|(table, _)| table));
        }
        Object::Enum(found) => {
            terms.push(Term::Type(name, schema));
            if !found.uncommitted.is_empty() {
                terms.push(Term::Group(Group::UncommittedEnums));
            }
        }
        Object::Type(found) => {
            for ((schema, name), ty) in found.names() {
                entries.insert((Term::Type(name.to_owned(), schema), ty));
            }
            terms.push(Term::Group(Group::Types));
            terms.extend(found.checks().iter().map(|check| constraint(&check.name)));
            match &found.definition {
                TypeDefinition::Composite(_) => terms.push(Term::Relation(name, schema)),
                TypeDefinition::Domain(_) => terms.push(Term::Group(Group::Domains)),
                TypeDefinition::Range(range) => {
                    uses.extend(range.multirange_schema);
                    if let Some(Support::Routine(oid)) = range.difference {
                        uses.push(oid);
                    }
                }
            }
        }
    }
    let mut needed = BTreeSet::from_iter(types.iter().filter_map(|ty| ty.extension()));
    let mut has_schema_values = types
        .iter()
        .any(|ty| ty.element().unwrap_or(*ty) == Oid::REGNAMESPACE);
    let definitions = object.definitions();
    match object.conversions() {
        Some(recorded) => terms.extend(recorded.iter().copied().map(Term::Converts)),
        None => terms.extend((!definitions.is_empty()).then_some(Term::Group(Group::Unrecorded))),
    }
    for text in definitions {
        terms.extend(mentions_in(object, text));
        has_schema_values |= text.to_ascii_lowercase().contains("regnamespace");
        needed.extend(words(text).filter_map(extension_of));
        // These take bit strings, so nothing else need name the extension.
        if text.contains("<~>") || text.contains("<%>") {
            needed.insert("vector");
        }
        if HSTORE_OPERATORS.into_iter().any(|symbol| text.contains(symbol)) {
            needed.insert("hstore");
        }
    }
    terms.extend(has_schema_values.then_some(Term::Group(Group::SchemaValues)));
    terms.extend(needed.into_iter().map(str::to_owned).map(Term::UsesExtension));
    let types = types.into_iter().filter(|ty| ty.0 >= FIRST_OID);
    terms.extend(types.map(|ty| Term::UsesType(ty.defining_object().unwrap_or(ty))));
    terms.extend(uses.into_iter().map(Term::Uses));
    terms.extend(object.numbers().into_iter().map(Term::Number));
    entries.extend(terms.into_iter().map(|term| (term, object.oid())));
    entries
}

/// False only if an index is not inverted, or all its operator classes are built in.
fn may_need_extension(table: &Table, index: &Index) -> bool {
    let has_built_in_default = |ty: Oid| matches!(ty, Oid::JSONB | Oid::TSVECTOR) || ty.element().is_some();
    let is_built_in = |key: &IndexColumn| match &key.operator_class {
        Some(name) => OperatorClass::named(index.method(), name).is_some_and(|it| it.extension.is_none()),
        None => {
            let column = table.column(key.column);
            index.method() == "gin" && column.is_some_and(|column| has_built_in_default(column.ty.oid))
        }
    };
    index.is_inverted() && !index.columns.iter().all(is_built_in)
}

/// The extension that has a function or view with this name, or a type with this name or OID.
fn extension_of(word: &str) -> Option<&'static str> {
    let name = word.trim_start_matches('_').to_ascii_lowercase();
    if let Ok(number) = name.parse() {
        return Oid(number).extension();
    }
    if matches!(name.as_str(), "vector" | "halfvec" | "sparsevec") {
        return Some("vector");
    }
    let of_type = ["citext", "hstore"].into_iter().find(|ty| *ty == name);
    let of_type = of_type.or(["ltree", "lquery", "ltxtquery"]
        .contains(&name.as_str())
        .then_some("ltree"));
    let of_function = |name: &str| Some(extensions::of_function(name)?.0);
    of_type
        .or_else(|| of_function(&name))
        .or_else(|| of_function(word))
}

impl Object {
    /// All resolved SQL in its descriptor. The body of a routine that is a string is not resolved.
    pub fn definitions(&self) -> Vec<&String> {
        let mut all = Vec::new();
        for column in self.columns() {
            all.extend(column.default.iter().chain(&column.generated));
        }
        all.extend(self.triggers().iter().flat_map(|trigger| &trigger.condition));
        match self {
            Self::Table(table) => {
                all.extend(table.checks.iter().map(|check| &check.condition));
                all.extend(table.indexes.iter().flat_map(Index::expressions));
                all.extend(table.partition_key.iter().flat_map(|key| key.expressions()));
                all.extend(table.row_security.conditions());
                all.extend(table.materialized.iter().map(|view| &view.query));
            }
            Self::View(view) => all.push(&view.query),
            Self::Routine(routine) => all.extend(routine.definitions()),
            Self::Type(found) => {
                all.extend(found.as_domain().and_then(|domain| domain.default.as_ref()));
                all.extend(found.checks().iter().map(|check| &check.condition));
            }
            Self::Schema(_) | Self::Sequence(_) | Self::Enum(_) | Self::Collation(_) => {}
        }
        all
    }
}
