//! Finds the few objects that may depend on another, without binding any definition.
//!
//! A definition reaches an object by its [name or OID](super::words). It reaches a type also
//! through a *carrier*: a relation, routine or type that has values of it. A cast between
//! built-in types has neither a name nor a carrier, so descriptors record their [`conversions`].

use std::collections::BTreeSet;
use std::sync::Arc;

use meridian_sql_types::Oid;

use super::contents::Search;
use super::operators_and_casts::Notation;
use super::owned::Owned;
use super::terms::{Group, Term};
use super::words::{qualified, qualifier, word, words};
use super::{Catalog, FIRST_OID, Index, Object, PUBLIC, Table, UserType, conversions};

impl Catalog {
    /// These objects and at least all that directly depend on a part of one, in the order of OIDs.
    pub fn possible_dependents(&self, on: impl IntoIterator<Item = Oid>) -> Vec<&Arc<Object>> {
        let on = Vec::from_iter(on);
        let referrers = on.iter().flat_map(|oid| self.find(Term::References(*oid)));
        let mut all = Vec::from_iter(referrers);
        all.extend(self.possible_users(on));
        all.sort_by_key(|object| object.oid());
        all.dedup_by_key(|object| object.oid());
        all
    }

    /// The same without the tables that depend only by a foreign key.
    pub fn possible_users(&self, of: impl IntoIterator<Item = Oid>) -> Vec<&Arc<Object>> {
        let search = |term| self.contents.search(Search::of(term));
        let (mut pending, mut found) = (Vec::from_iter(of), BTreeSet::new());
        let (mut searches, mut partitions) = (BTreeSet::new(), Vec::new());
        while let Some(oid) = pending.pop() {
            let Some(carrier) = self.object(oid).filter(|_| found.insert(oid)) else {
                continue;
            };
            let Some((mentions, printed)) = self.mentions(carrier).zip(self.printed_mentions(carrier)) else {
                return self.objects().collect();
            };
            searches.extend(mentions.into_iter().map(Search::of).chain(printed));
            let converted = self.converted_types(carrier);
            if let Some(routine) = carrier.as_routine().filter(|_| converted.is_empty()) {
                searches.extend(conversions::users_of(routine).into_iter().map(Search::of));
            }
            pending.extend(converted);
            if carrier.as_schema().is_some() {
                pending.extend(search(Term::Group(Group::SchemaValues)));
            }
            for extension in carrier.extensions() {
                pending.extend(search(Term::UsesExtension(extension.name.clone())));
                searches.insert(Search::of(Term::Group(Group::Inverted)));
            }
            searches.extend([Term::Uses(oid), Term::InSchema(oid)].map(Search::of));
            if carrier.as_table().is_some_and(Table::is_partitioned) {
                partitions.extend(self.partitions(oid).into_iter().map(|table| table.oid));
                searches.insert(Search::of(Term::PendingDetach(oid)));
            }
            let types = std::iter::once(oid).chain(carrier.stored_array());
            pending.extend(types.map(Term::UsesType).flat_map(search));
        }
        let users = searches.into_iter().flat_map(|it| self.contents.search(it));
        found.extend(users.chain(partitions));
        found.into_iter().filter_map(|oid| self.object(oid)).collect()
    }

    /// At least all objects whose definitions name an index of a table.
    pub fn possible_users_of_index(&self, table: &Table, index: &Index) -> Vec<&Arc<Object>> {
        let printed = qualified(self.schema_name(table.schema), &index.name);
        let Some((printed, written)) = printed.zip(longest_word(&index.name)) else {
            return self.objects().collect();
        };
        let terms = [printed, word(written), word(&index.oid.0.to_string())];
        terms.into_iter().flat_map(|term| self.find(term)).collect()
    }

    /// At least all objects that directly depend on the extension with this OID.
    pub fn possible_users_of_extension(&self, oid: Oid) -> Vec<&Arc<Object>> {
        let installed = self
            .holders(oid)
            .flat_map(Owned::extensions)
            .filter(|found| found.oid == oid);
        let users = installed.flat_map(|found| self.find(Term::UsesExtension(found.name.clone())));
        let mut all = self.possible_users(users.map(|object| object.oid()));
        all.extend(self.find(Term::Group(Group::Inverted)));
        // A constant such as a `regoperator` has no word that tells the extension of its operator.
        let operators = self.holders(oid).filter_map(|home| qualified(home.name(), ""));
        all.extend(operators.flat_map(|term| self.find(term)));
        all
    }

    /// The tables among the [possible users](Self::possible_users) of one object.
    pub fn possibly_dependent_tables(&self, on: Oid) -> impl Iterator<Item = &Table> {
        let objects = self.possible_users([on]).into_iter();
        objects.filter_map(|object| object.as_table())
    }

    /// False only if no definition of `dependent` has the name of `object`.
    pub(super) fn may_name(&self, dependent: &Object, object: &Object) -> bool {
        self.mentions(object).is_none_or(|mentions| {
            let mut texts = dependent.definitions().into_iter();
            texts.any(|text| words(text).any(|found| mentions.contains(&word(found))))
        })
    }

    /// False only if a definition lacks the name of `object`.
    pub(super) fn may_be_named_in(&self, text: &str, object: &Object) -> bool {
        self.mentions(object)
            .is_none_or(|mentions| words(text).any(|found| mentions.contains(&word(found))))
    }

    /// For a cast, the objects that define its types. Whatever uses it has values of them.
    fn converted_types(&self, object: &Object) -> Vec<Oid> {
        let cast = object.as_routine().filter(|found| found.as_cast().is_some());
        let types = cast.into_iter().flat_map(|cast| cast.types());
        types.filter_map(|ty| Some(self.type_object(ty)?.oid())).collect()
    }

    /// Words of which a definition has one if it names this object or a part of it. `None`: it
    /// needs no word, as for a system schema.
    fn mentions(&self, object: &Object) -> Option<Vec<Term>> {
        if object.oid().0 < FIRST_OID && object.oid() != PUBLIC {
            return None;
        }
        let indexes = object.as_table().into_iter().flat_map(|table| &table.indexes);
        let mut names = match object.as_routine().and_then(|found| found.notation.as_ref()) {
            // A stored definition reaches a user's operator only as `OPERATOR(schema.symbol)`.
            Some(Notation::Operator(_)) => vec!["operator"],
            Some(Notation::Cast(_)) => Vec::new(),
            None => vec![object.name()],
        };
        names.extend(
            indexes
                .map(|index| index.name.as_str())
                .filter(|name| !name.is_empty()),
        );
        names.extend(
            object
                .as_type()
                .and_then(UserType::multirange)
                .map(|(_, name)| name),
        );
        let mut numbers = object.numbers();
        for ty in object
            .ty()
            .into_iter()
            .chain(object.ty().and_then(Oid::multirange))
        {
            numbers.push(ty.0);
            numbers.extend(self.type_descriptor(ty).and_then(|found| Some(found.array?.0)));
        }
        let longest = names.into_iter().map(|name| longest_word(name).map(word));
        longest
            .chain(numbers.iter().map(|number| Some(word(&number.to_string()))))
            .collect()
    }

    /// Finds the [printed](super::words) definitions that have a name of this object or of a part
    /// of it. `None`: any may have one.
    fn printed_mentions(&self, object: &Object) -> Option<Vec<Search>> {
        if object.as_schema().is_some() {
            let schema = qualifier(object.name())?;
            let [first, last] = [0, u64::MAX].map(|name| Term::Qualified(schema, name));
            return Some(vec![Search::between(first, last)]);
        }
        let schema = object.schema();
        let mut names = match object.as_routine().and_then(|found| found.notation.as_ref()) {
            Some(Notation::Operator(_)) => vec![(schema, "")],
            Some(Notation::Cast(_)) => Vec::new(),
            None => vec![(schema, object.name())],
        };
        names.extend(object.as_type().and_then(UserType::multirange));
        let indexes = object.as_table().into_iter().flat_map(|table| &table.indexes);
        let named = indexes.filter(|index| !index.name.is_empty());
        names.extend(named.map(|index| (schema, index.name.as_str())));
        let search = |(schema, name)| qualified(self.schema_name(schema), name).map(Search::of);
        names.into_iter().map(search).collect()
    }
}

fn longest_word(name: &str) -> Option<&str> {
    words(name).max_by_key(|word| word.len())
}
