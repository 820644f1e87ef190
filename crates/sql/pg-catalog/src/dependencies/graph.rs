//! The dependencies around the targets of a DROP.
//!
//! Finding those of a definition means binding it, so only objects that may matter are looked at.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use meridian_sql_ir::catalog::{Catalog, Object, Table};
use meridian_sql_ir::expr::Env;
use meridian_sql_types::Oid;

use super::{Dependency, Kind, Target, of_object};

/// Finds the dependencies between the objects of a catalog.
pub struct Graph<'a> {
    env: &'a Env,
    /// The objects whose own dependencies are known.
    loaded: BTreeSet<Oid>,
    /// The objects whose dependents are known.
    searched: BTreeSet<Oid>,
    dependents: BTreeMap<Target, Vec<Dependency>>,
    wholes: BTreeMap<Target, Target>,
}

impl<'a> Graph<'a> {
    /// The graph of the catalog of `env`.
    pub fn new(env: &'a Env) -> Self {
        Self {
            env,
            loaded: BTreeSet::new(),
            searched: BTreeSet::new(),
            dependents: BTreeMap::new(),
            wholes: BTreeMap::new(),
        }
    }

    /// What depends on a target, or for a relation on one of its columns.
    pub fn dependents(&mut self, target: Target) -> Vec<Dependency> {
        if let Some(object) = self.object_of(target)
            && !self.searched.contains(&object.oid())
        {
            let catalog: &'a Catalog = &self.env.catalog;
            let of_part = object
                .as_table()
                .and_then(|table| users_of_part(catalog, table, target));
            let others = of_part.unwrap_or_else(|| {
                self.searched.insert(object.oid());
                catalog.possible_dependents([object.oid()])
            });
            for other in others {
                self.load(other);
            }
        }
        if let Target::Extension(oid) = target {
            for user in self.env.catalog.possible_users_of_extension(oid) {
                self.load(user);
            }
        }
        let mut found = self.dependents.get(&target).cloned().unwrap_or_default();
        if let Target::Object(oid) = target
            && let Some(table) = self.env.catalog.table(oid)
        {
            found.extend(super::partitions::of_references(&self.env.catalog, table));
        }
        found
    }

    /// That of which a target is an internal part.
    pub fn whole_of(&mut self, part: Target) -> Option<Target> {
        self.load(self.object_of(part)?);
        self.wholes.get(&part).copied()
    }

    fn object_of(&self, target: Target) -> Option<&'a Object> {
        Some(self.env.catalog.object(target.object(&self.env.catalog)?)?)
    }

    fn load(&mut self, object: &Object) {
        if !self.loaded.insert(object.oid()) {
            return;
        }
        for dependency in of_object(self.env, object) {
            if dependency.kind == Kind::Internal {
                self.wholes.insert(dependency.dependent, dependency.referenced);
            }
            if let Target::Column(relation, _) = dependency.referenced {
                self.dependents
                    .entry(Target::Object(relation))
                    .or_default()
                    .push(dependency);
            }
            self.dependents
                .entry(dependency.referenced)
                .or_default()
                .push(dependency);
        }
    }
}

/// At least the objects that depend on a part of a table, in the order of OIDs. `None`: any that
/// depends on the table may.
fn users_of_part<'c>(catalog: &'c Catalog, table: &Table, part: Target) -> Option<Vec<&'c Arc<Object>>> {
    if table.is_partitioned() {
        return None;
    }
    // Foreign keys and GROUP BY rely only on unique indexes.
    let mut unique = table.indexes.iter().filter(|index| index.is_unique);
    let mut users = match part {
        Target::Index(oid) | Target::Constraint(_, oid) => {
            match table.indexes.iter().find(|index| index.oid == oid) {
                Some(index) if index.is_unique => return None,
                Some(index) => catalog.possible_users_of_index(table, index),
                None => Vec::new(),
            }
        }
        Target::Column(_, id) if unique.any(|index| index.column_ids().contains(&id)) => return None,
        Target::Column(..) => catalog.possible_users([table.oid]),
        Target::Default(..) | Target::Trigger(..) | Target::Policy(..) | Target::Published(..) => Vec::new(),
        Target::Object(_) | Target::Query(_) | Target::Extension(_) => return None,
    };
    users.extend(catalog.object(table.oid));
    users.sort_by_key(|object| object.oid());
    Some(users)
}

/// False only if no definition in `object` has a cast to the row type of `on`.
pub fn may_name_type(object: &Object, on: &Object) -> bool {
    let cast = format!(".{}", meridian_sql_types::keywords::quote_identifier(on.name()));
    object.as_type().is_some() || object.definitions().iter().any(|text| text.contains(&cast))
}
