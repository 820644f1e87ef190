//! Gives the roles in the three catalogs of a merge the names that its result will have.
//!
//! Descriptors hold roles by name, so `pg_catalog` lists the latest renames. A rename that it lacks
//! is not followed, and then the commit refuses the old name.
//!
//! Invariant: a listed role was the first holder of its old name. So what a transaction has given
//! to a role that was dropped meanwhile never passes to a later one.

use std::sync::Arc;

use crate::catalog::owned::Owned;
use crate::catalog::{Catalog, Object, PG_CATALOG, Schema};

/// How many renames a database lists.
const MAX_LISTED: usize = 64;

/// The old and the new name.
type Rename = (String, String);

impl Schema {
    /// Lists the rename of a role whose old name no other has had.
    pub fn list_renamed_role(&mut self, old: &str, new: &str) {
        self.renamed_roles.push((old.to_owned(), new.to_owned()));
        trim(&mut self.renamed_roles);
    }
}

fn trim(list: &mut Vec<Rename>) {
    list.drain(..list.len().saturating_sub(MAX_LISTED));
}

fn listed(catalog: &Catalog) -> &[Rename] {
    match catalog.object(PG_CATALOG).and_then(|found| found.as_schema()) {
        Some(schema) => &schema.renamed_roles,
        None => &[],
    }
}

/// The base, ours and theirs with the renames of both sides. `None`: there are none.
/// Unless `follows`, they only get the same list, so that this is no conflict by itself.
pub(super) fn align(
    base: &Catalog,
    ours: &Catalog,
    theirs: &Catalog,
    follows: bool,
) -> Option<[Arc<Catalog>; 3]> {
    let [own, other] = [ours, theirs].map(|side| {
        let new = listed(side)
            .iter()
            .filter(|rename| !listed(base).contains(rename));
        Vec::from_iter(new.cloned())
    });
    if own.is_empty() && other.is_empty() {
        return None;
    }
    let mut list = [listed(theirs), own.as_slice()].concat();
    trim(&mut list);
    let both = [other.as_slice(), own.as_slice()].concat();
    let [new_base, mut ours, theirs] =
        [(base, both), (ours, other), (theirs, own)].map(|(catalog, renames)| {
            let mut catalog = with_list(catalog, &list);
            for (old, new) in renames.iter().filter(|_| follows) {
                let naming: Vec<Object> = catalog.objects_naming(old).cloned().collect();
                for mut object in naming {
                    object.rename_role(old, new);
                    catalog.insert(object);
                }
            }
            catalog
        });
    // Ours counts as changed unless it shares the descriptor.
    for follower in new_base.differing(base) {
        if ours.object(follower.oid()) == Some(follower) {
            ours.share(follower.clone());
        }
    }
    Some([new_base, ours, theirs].map(Arc::new))
}

fn with_list(catalog: &Catalog, list: &[Rename]) -> Catalog {
    let mut changed = catalog.clone();
    if let Some(schema) = catalog.object(PG_CATALOG).and_then(|found| found.as_schema())
        && schema.renamed_roles != list
    {
        changed.insert(Object::Schema(Schema {
            renamed_roles: list.to_vec(),
            ..schema.clone()
        }));
    }
    changed
}
