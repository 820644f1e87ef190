//! How partitions, and their parts, depend on those of their parents.

use meridian_sql_ir::catalog::{Catalog, Table};

use super::{Collector, Dependency, Kind, Target};

/// The part of a partitioned table for which a part of one of its partitions stands.
pub fn inherited_from(catalog: &Catalog, part: Target) -> Option<Target> {
    let table = catalog.table(part.object(catalog)?)?;
    let parent = catalog.table(table.listed_parent()?)?;
    if table.pending_detach.is_some() {
        return formerly_inherited_from(table, parent, part);
    }
    let index = |oid| {
        table
            .indexes
            .iter()
            .find(|index| index.oid == oid && index.replaces.is_none())
    };
    Some(match part {
        Target::Column(_, id) => Target::Column(
            parent.oid,
            parent.columns.get(parent.position_like(table, id)?)?.id,
        ),
        Target::Index(oid) => Target::Index(index(oid)?.inherited_from?),
        Target::Trigger(_, oid) => Target::Trigger(
            parent.oid,
            table.triggers.iter().find(|it| it.oid == oid)?.inherited_from?,
        ),
        Target::Constraint(_, oid) => {
            let check = table.checks.iter().find(|check| check.oid == oid);
            let check = check.and_then(|own| parent.checks.iter().find(|check| check.name == own.name));
            let key = table.foreign_keys.iter().find(|key| key.oid == oid);
            let whole = (check.map(|check| check.oid))
                .or_else(|| {
                    let (column, _) = table.not_nulls().find(|(_, found)| found.oid == oid)?;
                    let column = parent.columns.get(parent.position_like(table, column.id)?)?;
                    Some(column.not_null_constraint.as_ref()?.oid)
                })
                .or_else(|| key?.inherited_from)
                .or_else(|| index(oid)?.inherited_from)?;
            match parent
                .indexes
                .iter()
                .any(|index| index.oid == whole && !index.is_constraint)
            {
                true => Target::Index(whole),
                false => Target::Constraint(parent.oid, whole),
            }
        }
        Target::Object(_)
        | Target::Default(..)
        | Target::Policy(..)
        | Target::Published(..)
        | Target::Query(_)
        | Target::Extension(_) => return None,
    })
}

/// The same while the detach of a table is pending. Its columns and checks are its own by then.
fn formerly_inherited_from(table: &Table, parent: &Table, part: Target) -> Option<Target> {
    let (Target::Index(oid) | Target::Trigger(_, oid) | Target::Constraint(_, oid)) = part else {
        return None;
    };
    let whole = table.formerly_inherited_from(oid)?;
    match part {
        Target::Trigger(..) => {
            let exists = parent.triggers.iter().any(|trigger| trigger.oid == whole);
            exists.then_some(Target::Trigger(parent.oid, whole))
        }
        Target::Constraint(..) if parent.constraints().any(|(_, known)| known == whole) => {
            Some(Target::Constraint(parent.oid, whole))
        }
        _ => (parent.indexes.iter().any(|index| index.oid == whole)).then_some(Target::Index(whole)),
    }
}

/// What `pg_depend` shows of an inherited part: the parent's part and the partition, with their
/// letters. Columns and CHECK constraints have no such rows.
pub(super) fn listed(catalog: &Catalog, found: Dependency) -> Vec<(Target, &'static str)> {
    let table = found.dependent.object(catalog).and_then(|oid| catalog.table(oid));
    match (found.dependent, table) {
        (Target::Column(..), _) | (_, None) => Vec::new(),
        (Target::Constraint(_, oid), Some(table))
            if table.checks.iter().any(|it| it.oid == oid)
                || table.not_nulls().any(|(_, it)| it.oid == oid) =>
        {
            Vec::new()
        }
        (_, Some(table)) => vec![(found.referenced, "P"), (Target::Object(table.oid), "S")],
    }
}

/// The foreign keys that need a partition because they refer to one of its ancestors.
pub(super) fn of_references(catalog: &Catalog, partition: &Table) -> Vec<Dependency> {
    let keys = catalog.references_to(partition.oid);
    let keys = keys.filter(|(_, key)| key.to != partition.oid && key.inherited_from.is_none());
    keys.map(|(child, key)| Dependency {
        dependent: Target::Constraint(child.oid, key.oid),
        referenced: Target::Object(partition.oid),
        kind: Kind::Normal,
    })
    .collect()
}

impl Collector<'_> {
    pub(super) fn partitioning(&mut self, table: &Table) {
        let own = Target::Object(table.oid);
        for part in table.partition_key.iter().flat_map(|key| &key.parts) {
            let used = match &part.key.expression {
                Some(text) => self.used_by(text, None),
                None => vec![(table.oid, part.key.column)],
            };
            let (columns, others): (Vec<_>, Vec<_>) =
                used.into_iter().partition(|(oid, _)| *oid == table.oid);
            for (_, id) in columns.into_iter().filter(|(_, id)| *id > 0) {
                self.add(Target::Column(table.oid, id), own, Kind::Internal);
            }
            self.uses(own, &others, Kind::Normal);
        }
        let Some(parent) = table.listed_parent() else {
            return;
        };
        self.add(own, Target::Object(parent), Kind::Automatic);
        let columns = table.visible().map(|column| Target::Column(table.oid, column.id));
        let indexes = table.shown_indexes().map(|index| Target::Index(index.oid));
        let constraints = table
            .constraints()
            .map(|(_, oid)| Target::Constraint(table.oid, oid));
        let triggers = table
            .triggers
            .iter()
            .map(|trigger| Target::Trigger(table.oid, trigger.oid));
        for part in columns.chain(indexes).chain(constraints).chain(triggers) {
            if let Some(whole) = inherited_from(&self.env.catalog, part) {
                self.add(part, whole, Kind::Inherited);
            }
        }
    }
}
