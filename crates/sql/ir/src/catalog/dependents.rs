//! Finds the few objects that may depend on another, without binding any definition.
//!
//! A definition reaches an object by its name or OID. It reaches a type also through a *carrier*:
//! a relation, routine or type that has values of it.

use std::collections::BTreeSet;
use std::sync::Arc;

use meridian_sql_types::Oid;

use super::contents::Search;
use super::operators_and_casts::Notation;
use super::owned::Owned;
use super::terms::{Group, Term, word, words};
use super::{Catalog, FIRST_OID, Object, Table, UserType};

impl Catalog {
    /// These objects and at least all that directly depend on a part of one, in the order of OIDs.
    pub fn possible_dependents(&self, on: impl IntoIterator<Item = Oid>) -> Vec<&Arc<Object>> {
        let search = |term| self.contents.search(Search::of(term));
        let (mut pending, mut found) = (Vec::from_iter(on), BTreeSet::new());
        let (mut terms, mut partitions) = (BTreeSet::new(), Vec::new());
        while let Some(oid) = pending.pop() {
            let Some(carrier) = self.object(oid).filter(|_| found.insert(oid)) else {
                continue;
            };
            let Some(mentions) = self.mentions(carrier) else {
                return self.objects().collect();
            };
            terms.extend(mentions);
            pending.extend(self.converted_types(carrier));
            for extension in carrier.extensions() {
                pending.extend(search(Term::UsesExtension(extension.name.clone())));
                terms.insert(Term::Group(Group::Inverted));
            }
            terms.extend([Term::Uses(oid), Term::References(oid), Term::InSchema(oid)]);
            if carrier.as_table().is_some_and(Table::is_partitioned) {
                partitions.extend(self.partitions(oid).into_iter().map(|table| table.oid));
                terms.insert(Term::PendingDetach(oid));
            }
            let types = std::iter::once(oid).chain(carrier.stored_array());
            pending.extend(types.map(Term::UsesType).flat_map(search));
        }
        found.extend(terms.into_iter().flat_map(search).chain(partitions));
        found.into_iter().filter_map(|oid| self.object(oid)).collect()
    }

    /// At least all objects that directly depend on the extension with this OID.
    pub fn possible_users_of_extension(&self, oid: Oid) -> Vec<&Arc<Object>> {
        let installed = self
            .holders(oid)
            .flat_map(Owned::extensions)
            .filter(|found| found.oid == oid);
        let users = installed.flat_map(|found| self.find(Term::UsesExtension(found.name.clone())));
        let mut all = self.possible_dependents(users.map(|object| object.oid()));
        all.extend(self.find(Term::Group(Group::Inverted)));
        all
    }

    /// The tables among the possible dependents of one object.
    pub fn possibly_dependent_tables(&self, on: Oid) -> impl Iterator<Item = &Table> {
        let objects = self.possible_dependents([on]).into_iter();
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
    /// needs no word, as for a cast between built-in types or for a built-in schema.
    fn mentions(&self, object: &Object) -> Option<Vec<Term>> {
        if object.oid().0 < FIRST_OID {
            return None;
        }
        let indexes = object.as_table().into_iter().flat_map(|table| &table.indexes);
        let mut names = match object.as_routine().and_then(|found| found.notation.as_ref()) {
            // A stored definition reaches a user's operator only as `OPERATOR(schema.symbol)`.
            Some(Notation::Operator(_)) => vec!["operator"],
            Some(Notation::Cast(_)) if self.converted_types(object).is_empty() => return None,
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
        let longest = names
            .into_iter()
            .map(|name| words(name).max_by_key(|word| word.len()).map(word));
        longest
            .chain(numbers.iter().map(|number| Some(word(&number.to_string()))))
            .collect()
    }
}
