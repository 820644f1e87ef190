//! The dependencies around the targets of a DROP.
//!
//! Finding those of a definition means binding it, so only objects that may matter are looked at.

use std::collections::{BTreeMap, BTreeSet};

use meridian_sql_ir::catalog::Object;
use meridian_sql_ir::expr::Env;
use meridian_sql_types::Oid;

use super::{Dependency, Kind, Target, index_expressions, of_object};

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
            && self.searched.insert(object.oid())
        {
            // Any definition can select a field of such a value.
            let is_type = self.env.catalog.is_used_as_type(object.oid());
            for other in self.env.catalog.objects() {
                if !self.loaded.contains(&other.oid()) && (is_type || may_depend(other, object)) {
                    self.load(other);
                }
            }
        }
        if matches!(target, Target::Extension(_)) {
            self.env.catalog.objects().for_each(|object| self.load(object));
        }
        self.dependents.get(&target).cloned().unwrap_or_default()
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

/// False only if no definition in `object` has a cast to the row type of `on`.
pub fn may_name_type(object: &Object, on: &Object) -> bool {
    let cast = format!(".{}", meridian_sql_types::keywords::quote_identifier(on.name()));
    let defaults = object
        .columns()
        .flat_map(|column| column.default.iter().chain(&column.generated));
    let of_table = object.as_table().into_iter().flat_map(|table| {
        let checks = table.checks.iter().map(|check| &check.condition);
        checks
            .chain(table.materialized.as_ref().map(|view| &view.query))
            .chain(table.row_security.conditions())
            .chain(table.indexes.iter().flat_map(index_expressions))
    });
    let mut texts = defaults
        .chain(of_table)
        .chain(object.as_view().map(|view| &view.query));
    object.as_type().is_some() || texts.any(|text| text.contains(&cast))
}

/// False only if no part of `object` depends on a part of `on`, unless that is used as a type.
pub fn may_depend(object: &Object, on: &Object) -> bool {
    let oid = on.oid();
    // An expression reaches another relation only through a literal with its OID or name.
    let mentions = |text: &String| {
        let name = on.name().split(['"', '\'', '\\']).next().unwrap_or_default();
        text.contains(&oid.to_string()) || text.to_ascii_lowercase().contains(&name.to_ascii_lowercase())
    };
    let in_columns = || {
        object
            .columns()
            .flat_map(|column| column.default.iter().chain(&column.generated))
            .any(mentions)
    };
    let mut triggers = object.triggers().iter();
    if triggers.any(|trigger| {
        trigger.named_objects().any(|named| named == oid) || trigger.condition.iter().any(mentions)
    }) {
        return true;
    }
    match (object, on) {
        (_, Object::Schema(_)) => object.schema() == oid || object.as_type().is_some(),
        (_, Object::Enum(_) | Object::Type(_)) | (Object::Type(_) | Object::Routine(_), _) => true,
        (Object::Schema(_) | Object::Enum(_), _) => false,
        (Object::Sequence(sequence), _) => sequence.owned_by.is_some_and(|(table, _)| table == oid),
        (Object::View(view), _) => {
            view.oid == oid || view.uses.contains(&oid) || mentions(&view.query) || in_columns()
        }
        (Object::Table(table), _) => {
            table.oid == oid
                || table.foreign_keys.iter().any(|key| key.to == oid)
                || table
                    .materialized
                    .iter()
                    .any(|view| view.uses.contains(&oid) || mentions(&view.query))
                || in_columns()
                || table.checks.iter().any(|check| mentions(&check.condition))
                || table.row_security.conditions().any(mentions)
                || table.indexes.iter().flat_map(index_expressions).any(mentions)
        }
    }
}
