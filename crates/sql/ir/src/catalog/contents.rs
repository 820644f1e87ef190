//! The descriptors of a catalog and their index, in persistent maps: a copy shares all that it has
//! not changed.
//!
//! Invariant: every read is [noted](super::basis), so that cached plans know what they depend on.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;

use meridian_sql_types::Oid;
use rpds::{RedBlackTreeMapSync, RedBlackTreeSetSync};

use super::Object;
use super::basis::{Reads, note};
use super::terms::{Term, entries};

/// Copies that are further apart than this many changes are compared object by object.
const HISTORY: u64 = 4_096;

pub(super) const LAST_OID: Oid = Oid(u32::MAX);

/// A question to the index.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Search {
    first: (Term, Oid),
    last: (Term, Oid),
    wants_only_last: bool,
}

impl Search {
    /// For the values of these two terms and of all between them.
    pub(super) fn between(first: Term, last: Term) -> Self {
        Self {
            first: (first, Oid(0)),
            last: (last, LAST_OID),
            wants_only_last: false,
        }
    }

    /// For only the last of its values.
    pub(super) fn only_last(self) -> Self {
        Self {
            wants_only_last: true,
            ..self
        }
    }

    /// For the values of one term.
    pub(super) fn of(term: Term) -> Self {
        Self::between(term.clone(), term)
    }

    /// For the values of a name in all schemas.
    pub(super) fn everywhere(term: fn(String, Oid) -> Term, name: &str) -> Self {
        Self::between(term(name.to_owned(), Oid(0)), term(name.to_owned(), LAST_OID))
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Contents {
    objects: RedBlackTreeMapSync<Oid, Arc<Object>>,
    index: RedBlackTreeSetSync<(Term, Oid)>,
    /// The objects of the last changes, numbered from 1. Two copies that have the same allocation
    /// under a number were equal after that change.
    history: RedBlackTreeMapSync<u64, Arc<Oid>>,
}

impl Contents {
    /// Adds, replaces or removes an object. Returns its former descriptor.
    pub(super) fn set(&mut self, oid: Oid, new: Option<Arc<Object>>) -> Option<Arc<Object>> {
        let old = self.get(oid).cloned();
        let [mut stale, fresh] =
            [&old, &new].map(|object| object.as_deref().map(entries).unwrap_or_default());
        for entry in fresh {
            if !stale.remove(&entry) {
                self.index.insert_mut(entry);
            }
        }
        for entry in &stale {
            self.index.remove_mut(entry);
        }
        match new {
            Some(new) => self.objects.insert_mut(oid, new),
            None => _ = self.objects.remove_mut(&oid),
        }
        let number = self.last_change() + 1;
        self.history.insert_mut(number, Arc::new(oid));
        if number > HISTORY {
            self.history.remove_mut(&(number - HISTORY));
        }
        old
    }

    pub(super) fn get(&self, oid: Oid) -> Option<&Arc<Object>> {
        let found = self.objects.get(&oid);
        note(|reads| reads.add_object(oid, found));
        found
    }

    pub(super) fn all(&self) -> impl DoubleEndedIterator<Item = &Arc<Object>> {
        self.objects.values().inspect(|_| note(Reads::add_unlisted))
    }

    pub(super) fn count(&self) -> usize {
        note(Reads::add_unlisted);
        self.objects.size()
    }

    pub(super) fn estimated_size(&self) -> usize {
        let size = self.objects.size();
        note(|reads| reads.add_size(size));
        size
    }

    pub(super) fn search(&self, search: Search) -> Vec<Oid> {
        let bounds = (Bound::Included(&search.first), Bound::Included(&search.last));
        let mut values = self.index.range::<(Term, Oid), _>(bounds).map(|(_, oid)| *oid);
        let found = match search.wants_only_last {
            true => Vec::from_iter(values.next_back()),
            false => Vec::from_iter(&mut values),
        };
        drop(values);
        note(|reads| reads.add_search(search, &found));
        found
    }

    /// The highest value of a term.
    pub(super) fn last(&self, term: Term) -> Option<Oid> {
        self.search(Search::of(term).only_last()).pop()
    }

    /// The highest term of the index up to this one.
    pub(super) fn term_up_to(&self, term: Term) -> Option<&Term> {
        note(Reads::add_unlisted);
        Some(&self.index.range(..=(term, LAST_OID)).next_back()?.0)
    }

    /// The lowest term of the index above this one.
    pub(super) fn term_after(&self, term: Term) -> Option<&Term> {
        note(Reads::add_unlisted);
        Some(&self.index.range((term, LAST_OID)..).next()?.0)
    }

    /// The objects that only one of the two has, or whose descriptors they do not share.
    pub(super) fn differences(&self, other: &Self) -> BTreeSet<Oid> {
        let all = || self.all().chain(other.all()).map(|object| object.oid()).collect();
        let mut oids = self.changes_since_fork(other).unwrap_or_else(all);
        oids.retain(|oid| self.get(*oid).map(Arc::as_ptr) != other.get(*oid).map(Arc::as_ptr));
        oids
    }

    /// `None`: their histories have no change in common.
    fn changes_since_fork(&self, other: &Self) -> Option<BTreeSet<Oid>> {
        let mut fork = self.last_change().min(other.last_change());
        while !Arc::ptr_eq(self.history.get(&fork)?, other.history.get(&fork)?) {
            fork -= 1;
        }
        let later = self
            .history
            .range(fork + 1..)
            .chain(other.history.range(fork + 1..));
        Some(later.map(|(_, oid)| **oid).collect())
    }

    fn last_change(&self) -> u64 {
        self.history.last().map_or(0, |(number, _)| *number)
    }
}

impl PartialEq for Contents {
    fn eq(&self, other: &Self) -> bool {
        self.objects == other.objects && self.index == other.index
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::{Catalog, PUBLIC};

    #[test]
    fn a_difference_is_found_after_it_has_left_the_history() {
        let old = Catalog::new(1, []).contents;
        let mut new = old.clone();
        new.set(PUBLIC, None);
        for _ in 0..HISTORY {
            new.set(LAST_OID, None);
        }
        assert_eq!(new.history.size() as u64, HISTORY);
        assert_eq!(new.differences(&old), [PUBLIC].into());
        assert_eq!(old.differences(&new), [PUBLIC].into());
    }
}
