//! REINDEX: rebuilds indexes, online unless it is part of a larger transaction.
//!
//! A new index is built beside the old one, as for CREATE INDEX. When it is complete, the old one
//! takes over its entries, and keeps its name, OID and constraint. The index that holds the rows
//! has nothing to build, unless its keys have an outdated format: then the table is rewritten.

use meridian_sql_binder::Found;
use meridian_sql_ir::catalog::{Index, Table};
use meridian_sql_ir::privileges::Protected;
use meridian_sql_parser::ast::{self, Ident, Parameter, QualifiedName, ReindexTarget};
use meridian_sql_types::error::state;
use meridian_sql_types::{Oid, SqlError, SqlResult};

use super::backfill::NewValues;
use super::hints::check_tablespace;
use super::names;
use crate::Ddl;

impl Ddl<'_> {
    pub(crate) async fn reindex(&mut self, reindex: &ast::Reindex) -> SqlResult<()> {
        let ast::Reindex {
            target,
            name,
            options,
        } = reindex;
        let (is_concurrent, is_verbose) = self.reindex_options(options)?;
        let standalone = match target {
            _ if is_concurrent => Some("CONCURRENTLY"),
            ReindexTarget::Schema => Some("SCHEMA"),
            ReindexTarget::Database => Some("DATABASE"),
            ReindexTarget::System => Some("SYSTEM"),
            ReindexTarget::Index | ReindexTarget::Table => None,
        };
        if let Some(form) = standalone.filter(|_| !self.may_build) {
            let what = format!("REINDEX {form} cannot run inside a transaction block");
            return Err(SqlError::new(state::ACTIVE_SQL_TRANSACTION, what));
        }
        let is_system_table = *target == ReindexTarget::Table
            && matches!(self.binder().existing_relation(name), Ok(Found::System(_)));
        if is_concurrent && (is_system_table || *target == ReindexTarget::System) {
            return Err(SqlError::no_feature(
                "cannot reindex system catalogs concurrently",
            ));
        }
        // System relations are computed, and have no indexes.
        if is_system_table && self.context.roles.is_superuser(&self.context.user) {
            return Ok(());
        }
        let (tables, only) = self.reindex_targets(*target, name)?;
        let named = only.and_then(|oid| self.catalog.index(oid));
        if is_concurrent && named.is_some_and(|(_, index)| !index.exclusion.is_empty()) {
            return Err(SqlError::unsupported(
                "concurrent index creation for exclusion constraints",
            ));
        }
        self.is_concurrent = is_concurrent && tables.iter().any(|table| self.may_be_concurrent(table));
        let is_named = matches!(target, ReindexTarget::Index | ReindexTarget::Table);
        for table in tables {
            if !table.is_partitioned() {
                self.rebuild(table, only, is_verbose).await?;
                continue;
            }
            let leaves = self
                .catalog
                .leaves(&table)
                .into_iter()
                .filter(|_| is_named)
                .cloned();
            for leaf in Vec::from_iter(leaves) {
                let own = only.map(|index| {
                    self.catalog
                        .inherited_index(&leaf, table.oid, index)
                        .map(|at| leaf.indexes[at].oid)
                });
                if own != Some(None) {
                    self.rebuild(leaf, own.flatten(), is_verbose).await?;
                }
            }
        }
        Ok(())
    }

    /// CONCURRENTLY and VERBOSE.
    pub(crate) fn reindex_options(&self, options: &[Parameter]) -> SqlResult<(bool, bool)> {
        let (mut is_concurrent, mut is_verbose) = (false, false);
        for option in options {
            match option.name.value.as_str() {
                "concurrently" => is_concurrent = option.boolean()?,
                "verbose" => is_verbose = option.boolean()?,
                "tablespace" => check_tablespace(Some(&Ident::new(option.text()?)))?,
                other => {
                    let what = format!("unrecognized REINDEX option \"{other}\"");
                    return Err(self.error_at(state::SYNTAX_ERROR, what, option.name.location));
                }
            }
        }
        Ok((is_concurrent, is_verbose))
    }

    /// The tables, and the index if it is only one.
    pub(crate) fn reindex_targets(
        &self,
        target: ReindexTarget,
        name: &QualifiedName,
    ) -> SqlResult<(Vec<Table>, Option<Oid>)> {
        let is_open = |table: &&Table| !self.catalog.is_of_other_session(table.schema, self.context);
        let tables = match target {
            ReindexTarget::Index => {
                let Some((table, index)) = self.catalog.index(self.maintained_oid(name)?) else {
                    return Err(SqlError::wrong_kind(&name.name, "an index"));
                };
                return Ok((vec![table.clone()], Some(index.oid)));
            }
            ReindexTarget::Table => {
                let Some(table) = self.catalog.table(self.maintained_oid(name)?) else {
                    return Err(SqlError::wrong_kind(&name.name, "a table or materialized view"));
                };
                vec![table.clone()]
            }
            ReindexTarget::Schema => {
                let objects = self.catalog.objects_in(self.owned_schema(name)?);
                let tables = objects.filter_map(|object| object.as_table());
                tables.filter(is_open).cloned().collect()
            }
            ReindexTarget::Database | ReindexTarget::System => {
                if name.name != self.context.database {
                    return Err(SqlError::no_feature(
                        "can only reindex the currently open database",
                    ));
                }
                Protected::database(&self.catalog.database).require_owner(self.context)?;
                let tables = self
                    .catalog
                    .tables()
                    .filter(|_| target == ReindexTarget::Database);
                tables.filter(is_open).cloned().collect()
            }
        };
        Ok((tables, None))
    }

    /// Rebuilds one index of a table, or all.
    async fn rebuild(&mut self, old: Table, only: Option<Oid>, is_verbose: bool) -> SqlResult<()> {
        let is_wanted = |index: &&Index| only.is_none_or(|only| index.oid == only) && !index.is_building;
        let mut wanted: Vec<_> = old.indexes.iter().skip(1).filter(is_wanted).collect();
        let primary = old.primary().filter(is_wanted);
        let moves_rows = primary.map_or(Ok(false), |primary| self.is_outdated(&old, primary))?;
        if self.is_concurrent && !moves_rows {
            for index in wanted.extract_if(.., |index| index.is_exclusion()) {
                let what = format!(
                    "cannot reindex exclusion constraint index \"{}.{}\" concurrently, skipping",
                    self.catalog.schema_name(old.schema),
                    index.name
                );
                self.warn(SqlError::no_feature(what));
            }
        }
        let is_rival = |other: &&Index| wanted.iter().any(|index| other.replaces == Some(index.id));
        let rivals = Vec::from_iter(old.indexes.iter().filter(is_rival));
        if self.may_build {
            // Of two jobs for one index, only the first to end would count.
            self.awaited.extend(rivals.iter().map(|index| index.oid));
        }
        if wanted.is_empty() && !moves_rows || !self.awaited.is_empty() {
            return Ok(());
        }
        for index in wanted.iter().filter(|_| is_verbose) {
            self.notice(format!("rebuilding index \"{}\"", index.name));
        }
        let mut table = old.clone();
        // Without large transactions, only new storage takes any number of entries.
        if moves_rows || !self.may_build && !self.run.may_write_large() {
            self.rewrite(&old, &mut table, &NewValues::new()).await?;
        } else if self.may_build {
            for index in wanted {
                let replacement = Index {
                    name: names::generate(&index.name, "", "ccnew", &|name| self.has_relation(&table, name)),
                    replaces: Some(index.id),
                    is_constraint: false,
                    is_primary: false,
                    is_deferrable: false,
                    is_clustered: false,
                    is_replica_identity: false,
                    ..index.clone()
                };
                self.skip_to_reserved_id(&mut table);
                self.attach_index(&mut table, replacement).await?;
            }
            self.schedule_builds(&mut table, old.indexes.len()).await?;
        } else {
            // A job may be waiting for this transaction, which therefore takes its place.
            for rival in rivals {
                self.remove_index(rival.oid).await?;
            }
            table = self.catalog.table(old.oid).cloned().unwrap_or(table);
            self.replace_entries(&mut table, &wanted).await?;
        }
        self.put_table(table);
        Ok(())
    }

    /// Gives secondary indexes new ids, and writes their entries within the transaction.
    async fn replace_entries(&self, table: &mut Table, wanted: &[&Index]) -> SqlResult<()> {
        let mut loaded = table.clone();
        loaded.indexes.retain(|index| !wanted.contains(&index));
        let first = loaded.indexes.len();
        for old in wanted {
            self.delete_index(table, old.id).await?;
            self.skip_to_reserved_id(table);
            let mut new = Index {
                id: self.next_index_id(table).await?,
                ..(*old).clone()
            };
            self.choose_format(table, &mut new, false)?;
            loaded.indexes.push(new);
        }
        self.train_indexes(&mut loaded, first).await?;
        for new in &loaded.indexes[first..] {
            if let Some(index) = table.indexes.iter_mut().find(|index| index.oid == new.oid) {
                index.clone_from(new);
            }
        }
        self.add_entries(&loaded, first).await
    }
}
