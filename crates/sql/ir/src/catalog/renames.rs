//! Carries the renames between two catalogs over to a third, or back to one of them.
//!
//! Stored definitions hold names, so a rename rewrites them. An object in which nothing else
//! changes is a *follower*: it means what it did. Definitions from different catalogs can be
//! compared and merged once they all use the same names.
//!
//! Each definition is bound in its own catalog, and printed in a copy with the other names. So it
//! keeps its objects when names are swapped, overloaded or taken again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use meridian_sql_types::Oid;

use super::{Catalog, Object, Table};

/// Takes a catalog and a copy with other names, and returns the copy with definitions that use
/// those. That takes a binder. `None`: a definition would no longer work.
pub type Rewrite = fn(&Catalog, Catalog) -> Option<Catalog>;

/// New names for the things that a definition can name.
#[derive(Default)]
pub struct Renames {
    /// With their schemas.
    objects: BTreeMap<Oid, (Oid, String)>,
    /// The columns of an object by id, or its labels by ordinal.
    parts: BTreeMap<Oid, BTreeMap<i64, String>>,
    /// The schemas of extensions.
    extensions: BTreeMap<String, Oid>,
    /// The schemas that something has moved to, for the catalogs that lack them.
    destinations: Vec<Arc<Object>>,
}

/// A catalog after [`Renames`].
pub struct Renamed {
    /// With the new names everywhere.
    pub whole: Arc<Catalog>,
    /// With the new names only within definitions, which therefore may not bind.
    pub in_definitions: Arc<Catalog>,
}

impl Renames {
    /// Those that give the objects of `from` the names that they have in `to`, or in one of them.
    pub fn between(from: &Catalog, to: &[&Catalog]) -> Self {
        let mut renames = Self::default();
        for to in to {
            for old in from.differing(to) {
                renames.add_extensions(old, to);
                if let Some(new) = to.object(old.oid()) {
                    renames.add_object(old, new, to);
                }
            }
            renames.displace_missing(from, to);
        }
        renames
    }

    /// Whether all names stay.
    pub fn is_empty(&self) -> bool {
        self.objects.is_empty() && self.parts.is_empty() && self.extensions.is_empty()
    }

    /// The objects that get another name or schema, or other names for their parts.
    pub(super) fn renamed_objects(&self) -> BTreeSet<Oid> {
        self.objects.keys().chain(self.parts.keys()).copied().collect()
    }

    fn add_object(&mut self, old: &Object, new: &Object, to: &Catalog) {
        let oid = old.oid();
        if (old.schema(), old.name()) != (new.schema(), new.name()) {
            self.objects.insert(oid, (new.schema(), new.name().to_owned()));
        }
        if old.schema() != new.schema() {
            self.destinations.extend(to.object(new.schema()).cloned());
        }
        let (known, kept) = (parts(old), parts(new));
        let is_taken = |name: &str| {
            kept.iter()
                .any(|(id, other)| *other == name && known.contains_key(id))
        };
        for (id, name) in &known {
            let renamed = match kept.get(id) {
                Some(other) if other != name => (*other).to_owned(),
                None if is_taken(name) => placeholder(*id),
                _ => continue,
            };
            self.parts.entry(oid).or_default().insert(*id, renamed);
        }
    }

    fn add_extensions(&mut self, old: &Object, to: &Catalog) {
        for extension in old.as_schema().into_iter().flat_map(|schema| &schema.extensions) {
            if let Some((home, kept)) = to.extension(&extension.name)
                && kept.oid == extension.oid
                && home != old.oid()
            {
                self.extensions.insert(extension.name.clone(), home);
                self.destinations.extend(to.object(home).cloned());
            }
        }
    }

    /// An object that `to` lacks gives up a name that another one takes.
    fn displace_missing(&mut self, from: &Catalog, to: &Catalog) {
        let mut taken: BTreeSet<String> = self.objects.values().map(|(_, name)| name.clone()).collect();
        taken.extend(self.destinations.iter().map(|schema| schema.name().to_owned()));
        for old in from.differing(to) {
            let oid = old.oid();
            if taken.contains(old.name()) && to.object(oid).is_none() {
                self.objects
                    .insert(oid, (old.schema(), placeholder(oid.0.into())));
            }
        }
    }

    /// `None`: there are none, or the definitions cannot follow them.
    pub fn apply(&self, catalog: &Catalog, rewrite: Rewrite) -> Option<Renamed> {
        if self.is_empty() {
            return None;
        }
        let named = self.with_names(catalog);
        let whole = rewrite(catalog, named.clone())?;
        let mut in_definitions = catalog.clone();
        for rewritten in whole.differing(&named) {
            let (own, mut object) = (catalog.object(rewritten.oid())?, (**rewritten).clone());
            object.set_schema(own.schema());
            object.set_name(own.name().to_owned());
            for (id, name) in parts(own) {
                rename_part(&mut object, id, name);
            }
            in_definitions.insert(object);
        }
        Some(Renamed {
            whole: Arc::new(whole),
            in_definitions: Arc::new(in_definitions),
        })
    }

    /// The catalog with these names, and its definitions as they are.
    fn with_names(&self, catalog: &Catalog) -> Catalog {
        let mut named = catalog.clone();
        for schema in &self.destinations {
            if named.object(schema.oid()).is_none() {
                named.share(schema.clone());
            }
        }
        for (oid, (schema, name)) in &self.objects {
            change(&mut named, *oid, |object| {
                object.set_schema(*schema);
                object.set_name(name.clone());
            });
        }
        for (oid, names) in &self.parts {
            change(&mut named, *oid, |object| {
                names.iter().for_each(|(id, name)| rename_part(object, *id, name));
            });
        }
        for (name, destination) in &self.extensions {
            let Some((home, moved)) = catalog.extension(name).filter(|(home, _)| home != destination) else {
                continue;
            };
            for (oid, added) in [(home, None), (*destination, Some(moved))] {
                change(&mut named, oid, |object| {
                    if let Object::Schema(schema) = object {
                        schema.extensions.retain(|known| known.name != *name);
                        schema.extensions.extend(added.cloned());
                    }
                });
            }
        }
        named
    }
}

impl Table {
    /// The descriptor with empty definitions. While a table is open to other changes, a
    /// transaction can have changed their text only by a rename.
    pub fn without_definitions(&self) -> Self {
        let mut table = self.clone();
        let mut texts = Vec::from_iter(table.checks.iter_mut().map(|check| &mut check.condition));
        for column in &mut table.columns {
            texts.extend(column.default.iter_mut().chain(&mut column.generated));
        }
        for index in &mut table.indexes {
            texts.extend(index.columns.iter_mut().filter_map(|key| key.expression.as_mut()));
            texts.extend(index.predicate.as_mut());
        }
        for policy in &mut table.row_security.policies {
            texts.extend(policy.using.iter_mut().chain(&mut policy.check));
        }
        texts.extend(
            table
                .triggers
                .iter_mut()
                .filter_map(|trigger| trigger.condition.as_mut()),
        );
        texts.extend(table.materialized.as_mut().map(|view| &mut view.query));
        texts.into_iter().for_each(String::clear);
        table
    }
}

fn change(catalog: &mut Catalog, oid: Oid, edit: impl FnOnce(&mut Object)) {
    let Some(old) = catalog.object(oid) else { return };
    let mut new = (**old).clone();
    edit(&mut new);
    if new != **old {
        catalog.insert(new);
    }
}

fn parts(object: &Object) -> BTreeMap<i64, &str> {
    let labels = object.as_enum().into_iter().flat_map(|found| &found.labels);
    let columns = object
        .columns()
        .map(|column| (i64::from(column.id), column.name.as_str()));
    columns
        .chain(labels.map(|(id, label)| (*id, label.as_str())))
        .collect()
}

fn rename_part(object: &mut Object, id: i64, name: &str) {
    if let Object::Enum(found) = object {
        let labels = found.labels.iter_mut().filter(|(ordinal, _)| *ordinal == id);
        labels.for_each(|(_, label)| name.clone_into(label));
    } else if let Ok(id) = u32::try_from(id)
        && let Some(column) = object.column_mut(id)
    {
        name.clone_into(&mut column.name);
    }
}

/// A name that is never stored: a merge refuses the definitions that need something dropped.
fn placeholder(number: i64) -> String {
    format!("........dropped.{number}........")
}
