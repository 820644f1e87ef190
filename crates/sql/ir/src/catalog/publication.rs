//! Publications: whose changes writers record as [events](crate::events).
//!
//! They belong to no schema, so the descriptor of `pg_catalog` holds those of a database.

use std::collections::BTreeSet;

use meridian_sql_types::{Oid, SqlError};
use serde::{Deserialize, Serialize};

use super::stored::is_false;
use super::{Catalog, Event, Index, PG_CATALOG, Selection, Table};

/// A publication.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Publication {
    /// Its OID.
    pub oid: Oid,
    /// Its name.
    pub name: String,
    /// The user who owns it.
    pub owner: String,
    /// The parameter `publish`, ascending.
    pub events: Vec<Event>,
    /// FOR ALL TABLES.
    #[serde(default, skip_serializing_if = "is_false")]
    pub has_all_tables: bool,
    /// The parameter `publish_via_partition_root`.
    #[serde(default, skip_serializing_if = "is_false")]
    pub is_via_root: bool,
    /// Its tables and schemas, ascending, each with the OID of its membership. A dropped one
    /// stays until the publication is altered; no other object gets its OID.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub members: Vec<(Oid, Oid)>,
    /// The row filters and column lists of the tables among them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub selections: Vec<Selection>,
    /// The text of COMMENT ON.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub comment: Option<String>,
}

impl Publication {
    /// A publication of all kinds of changes, still without tables.
    pub fn new(oid: Oid, name: String, owner: String) -> Self {
        Self {
            oid,
            name,
            owner,
            events: vec![Event::Insert, Event::Delete, Event::Update, Event::Truncate],
            has_all_tables: false,
            is_via_root: false,
            members: Vec::new(),
            selections: Vec::new(),
            comment: None,
        }
    }

    /// The position of a table or schema among its members, or where it would be inserted.
    pub fn position(&self, object: Oid) -> Result<usize, usize> {
        self.members.binary_search_by_key(&object, |(member, _)| *member)
    }

    /// Whether a table or schema is a member.
    pub fn has(&self, object: Oid) -> bool {
        self.position(object).is_ok()
    }

    /// Takes a member out, with its selection.
    pub fn remove(&mut self, object: Oid) {
        self.members.retain(|(member, _)| *member != object);
        self.selections.retain(|selection| selection.table != object);
    }

    fn covers(&self, table: &Table) -> bool {
        self.has_all_tables || self.has(table.oid) || self.has(table.schema)
    }
}

/// The error for a name that no publication has.
pub fn unknown_publication(name: &str) -> SqlError {
    SqlError::undefined_object("publication", name)
}

impl Catalog {
    /// All publications, the oldest first.
    pub fn publications(&self) -> &[Publication] {
        self.object(PG_CATALOG)
            .map_or(&[], |schema| schema.publications())
    }

    /// The publication with this name.
    pub fn publication(&self, name: &str) -> Option<&Publication> {
        self.publications().iter().find(|found| found.name == name)
    }

    /// Whether a publication can include a table.
    pub fn is_publishable(&self, table: &Table) -> bool {
        !table.is_unlogged
            && table.materialized.is_none()
            && !table.stands_for_view()
            && !self.is_temporary_schema(table.schema)
    }

    /// The highest of a table and its ancestors that a publication covers, if it has the table.
    fn highest_covered<'a>(&'a self, publication: &Publication, table: &'a Table) -> Option<&'a Table> {
        let line = [table].into_iter().chain(self.ancestors(table));
        let covered = line.filter(|it| publication.covers(it) && self.is_publishable(it));
        covered.last().filter(|_| self.is_publishable(table))
    }

    /// The table under whose name a publication sends the changes of this one, if it sends them.
    pub fn published_as<'a>(&'a self, publication: &Publication, table: &'a Table) -> Option<&'a Table> {
        let highest = self.highest_covered(publication, table)?;
        match publication.is_via_root {
            true => Some(highest),
            false => Some(table).filter(|table| !table.is_partitioned()),
        }
    }

    /// The publications that get the rows of a table. A partitioned one has no rows of its own.
    pub fn publications_of(&self, table: &Table) -> Vec<&Publication> {
        let all = self.publications().iter().filter(|_| !table.is_partitioned());
        all.filter(|found| self.published_as(found, table).is_some())
            .collect()
    }

    /// The tables under whose names a publication sends changes, and which a subscriber copies.
    pub fn published_tables(&self, publication: &Publication) -> Vec<&Table> {
        let mut tables = self.tables_in([publication]);
        tables.retain(|table| self.is_listed_by(publication, table));
        tables
    }

    /// Whether a table is one of the [`Self::published_tables`].
    pub fn is_listed_by(&self, publication: &Publication, table: &Table) -> bool {
        self.is_publishable(table)
            && self
                .published_as(publication, table)
                .is_some_and(|it| it.oid == table.oid)
    }

    /// The tables that any of these publications includes, in the order of their OIDs.
    fn tables_in<'p>(&self, publications: impl IntoIterator<Item = &'p Publication>) -> Vec<&Table> {
        let mut oids = BTreeSet::new();
        for publication in publications {
            if publication.has_all_tables {
                oids.extend(self.tables().map(|table| table.oid));
            }
            for (member, _) in &publication.members {
                let in_schema = self.objects_in(*member).filter_map(|object| object.as_table());
                for table in in_schema.chain(self.table(*member)) {
                    oids.insert(table.oid);
                    oids.extend(self.descendants(table).iter().map(|below| below.oid));
                }
            }
        }
        let tables = oids.into_iter().filter_map(|oid| self.table(oid));
        tables.filter(|table| self.is_publishable(table)).collect()
    }

    /// Its tables whose publications differ in a later catalog.
    pub fn republished_tables(&self, later: &Self) -> Vec<&Table> {
        let (old, new) = (self.publications(), later.publications());
        let is_changed = |found: &&Publication| !old.contains(found) || !new.contains(found);
        let mut tables = self.tables_in(old.iter().chain(new).filter(is_changed));
        tables.retain(|table| !table.is_partitioned() && !self.publishes_like(later, table));
        tables
    }

    /// The commands that a later catalog begins to publish, and whose earlier rows a writer cannot
    /// send. Without a replica identity it has no records of them. Net changes would replace the
    /// records that other subscribers need, and a subscriber must compare all their columns. The
    /// same goes for the commands that a new row filter or column list forbids.
    pub fn unsendable_commands(&self, later: &Self, table: &Table) -> Vec<Event> {
        let (old, new) = (self.publications_of(table), later.publications_of(table));
        let can_identify = table.has_replica_identity()
            || old.is_empty() && table.columns.iter().all(|column| later.has_order(column.ty.oid));
        let mut commands = vec![Event::Update, Event::Delete];
        commands.retain(|command| {
            let is_forbidden = |catalog: &Self, all: &[&Publication]| {
                let mut sending = all.iter().filter(|found| found.events.contains(command));
                sending.any(|found| !can_identify || catalog.uncovered(found, table).is_some())
            };
            is_forbidden(later, &new) && !is_forbidden(self, &old)
        });
        commands
    }

    /// Whether a later catalog has a table in a further publication.
    pub fn gains_publication(&self, later: &Self, table: &Table) -> bool {
        let known = self.publications_of(table);
        let mut all = later.publications_of(table).into_iter();
        all.any(|new| known.iter().all(|old| old.oid != new.oid))
    }

    /// Whether the writers of a table record the same events under both catalogs.
    pub fn publishes_like(&self, other: &Self, table: &Table) -> bool {
        self.labels_of(table).eq(other.labels_of(table))
    }

    /// For each publication that includes a table: its name, its commands, and what it sends.
    fn labels_of<'a>(
        &'a self,
        table: &'a Table,
    ) -> impl Iterator<Item = (&'a str, &'a [Event], Oid, Option<&'a Selection>)> {
        self.publications().iter().filter_map(move |found| {
            let highest = self.highest_covered(found, table)?;
            let sent = if found.is_via_root { highest } else { table };
            Some((
                found.name.as_str(),
                &found.events[..],
                sent.oid,
                found.selection_for(sent),
            ))
        })
    }
}

impl Table {
    /// Whether a subscriber can find its rows.
    pub fn has_replica_identity(&self) -> bool {
        self.replica_identity == Some('f') || self.identity_index().is_some()
    }

    /// The index by which a subscriber finds its rows.
    pub fn identity_index(&self) -> Option<&Index> {
        let found = match self.replica_identity {
            None => self.primary_key(),
            Some('i') => self.indexes.iter().find(|index| index.is_replica_identity),
            Some(_) => None,
        };
        found.filter(|index| !index.is_deferrable && !index.is_building && !index.is_temporal)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::Object;

    #[test]
    fn the_stored_form_stays_readable() {
        let stored = r#"{"kind":"schema","oid":11,"name":"pg_catalog","owner":"me","publications":[{"oid":16400,"name":"p","owner":"ann","events":["insert","update"],"members":[[2200,16402],[16390,16401]]},{"oid":16404,"name":"r","owner":"me","events":[],"members":[[16395,16405]],"selections":[{"table":16395,"columns":[1,2],"filter":{"condition":"/*2*/id > 0","inputs":[]}}]},{"oid":16403,"name":"q","owner":"me","events":[],"has_all_tables":true,"is_via_root":true,"comment":"all"}]}"#;
        let object: Object = serde_json::from_str(stored).unwrap();
        assert_eq!(serde_json::to_string(&object).unwrap(), stored);

        let catalog = Catalog::new(1, [object]);
        let table = |oid, schema| Table::new(Oid(oid), Oid(schema), "t".to_owned(), "me".to_owned());
        let count = |table: Table| catalog.publications_of(&table).len();
        let unlogged = Table {
            is_unlogged: true,
            ..table(16_391, 2_200)
        };
        let tables = [
            table(16_390, 20_000),
            table(16_391, 2_200),
            table(16_391, 20_000),
            unlogged,
        ];
        assert_eq!(tables.map(count), [2, 2, 1, 0]);
    }
}
