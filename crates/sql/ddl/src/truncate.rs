//! TRUNCATE. A table gets new storage, and garbage collection removes the old rows.

use std::collections::BTreeSet;

use meridian_sql_ir::catalog::{Event, FIRST_OID, Object, Table, Timing};
use meridian_sql_ir::events::{Published, truncate_record};
use meridian_sql_ir::privileges::Privilege;
use meridian_sql_parser::ast::{self, ObjectKind};
use meridian_sql_types::{Oid, SqlError, SqlResult};

use super::Ddl;

impl Ddl<'_> {
    pub(super) async fn truncate(&mut self, truncate: &ast::Truncate) -> SqlResult<()> {
        let ast::Truncate {
            tables: names,
            restart_identity,
            cascade,
            is_on_commit,
        } = truncate;
        let (mut tables, mut seen) = (Vec::<Table>::new(), BTreeSet::new());
        for ast::Relation { name, only } in names {
            let oid = self.relation_named(name)?;
            self.require_kind(oid, &name.name, ObjectKind::Table)?;
            if oid.0 < FIRST_OID {
                self.require_owner(oid)?;
            }
            if !is_on_commit {
                self.require(oid, Privilege::Truncate)?;
            }
            let table = self.binder().table(name)?;
            if *only && table.is_partitioned() {
                return Err(
                    SqlError::wrong_object("cannot truncate only a partitioned table").hint(
                        "Do not specify the ONLY keyword, or use TRUNCATE ONLY on the partitions directly.",
                    ),
                );
            }
            let tree = [&*table].into_iter().chain(self.catalog.descendants(&table));
            tables.extend(tree.filter(|table| seen.insert(table.oid)).cloned());
        }
        self.add_referring_tables(&mut tables, *cascade)?;
        let mut sequences = Vec::new();
        for table in &tables {
            self.refuse_pending_checks(table, "TRUNCATE")?;
            for sequence in self.catalog.sequences_of(table.oid).filter(|_| *restart_identity) {
                self.require_owner(sequence.oid)?;
                sequences.push(sequence.clone());
            }
        }
        let triggered = tables
            .iter()
            .filter(|table| !table.triggers.is_empty() && !is_on_commit);
        let triggered: Vec<Oid> = triggered.map(|table| table.oid).collect();
        self.fire_truncate(&triggered, Timing::Before).await?;
        let mut published = Vec::new();
        for table in &tables {
            published.extend(Published::of_truncated(&self.catalog, table)?);
        }
        for mut table in tables {
            if table.is_partitioned() {
                self.revise(table.oid).await?;
                continue;
            }
            self.discard(table.storage).await?;
            table.storage = self.oid().await?.0;
            self.renew_indexes(&mut table)?;
            self.put(Object::Table(table));
        }
        published.retain(|table: &Published| table.includes(Event::Truncate));
        if !published.is_empty() {
            let record = truncate_record(&published, *cascade, *restart_identity)?;
            self.run.append_events(&record).await?;
        }
        for sequence in sequences {
            self.restart(sequence, None).await?;
        }
        self.fire_truncate(&triggered, Timing::After).await
    }

    /// Fires the triggers of tables, which see the statement's changes so far.
    async fn fire_truncate(&mut self, tables: &[Oid], timing: Timing) -> SqlResult<()> {
        for table in tables {
            self.store(None).await?;
            Box::pin(self.run.fire_truncate(*table, timing, &self.env())).await?;
        }
        Ok(())
    }

    /// Adds the tables whose foreign keys reference these, or without CASCADE refuses them.
    fn add_referring_tables(&mut self, tables: &mut Vec<Table>, cascade: bool) -> SqlResult<()> {
        let catalog = self.before.clone();
        let mut next = 0;
        while let Some((oid, name)) = tables.get(next).map(|table| (table.oid, table.name.clone())) {
            for (other, key) in catalog.references_to(oid) {
                if tables.iter().any(|known| known.oid == other.oid) {
                    continue;
                }
                if !cascade {
                    let what = "cannot truncate a table referenced in a foreign key constraint";
                    return Err(SqlError::no_feature(what)
                        .detail(format!("Table \"{}\" references \"{name}\".", other.name))
                        .hint(format!(
                            "Truncate table \"{}\" at the same time, or use TRUNCATE ... CASCADE.",
                            other.name
                        )));
                }
                if key.inherited_from.is_none() {
                    self.require(other.oid, Privilege::Truncate)?;
                }
                self.notice(format!("truncate cascades to table \"{}\"", other.name));
                tables.push(other.clone());
            }
            next += 1;
        }
        Ok(())
    }
}
