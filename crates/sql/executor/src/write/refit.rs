//! Applies a table's new indexes and constraints to rows that were written without them.
//!
//! Each row counts as one change, from its committed version to its last written one.

mod lost_columns;
mod net_changes;
mod session_state;

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use bytes::Bytes;
use meridian_sql_ir::catalog::{Catalog, Index, Table, keys};
use meridian_sql_ir::events::Redescription;
use meridian_sql_ir::expr::{Env, Row};
use meridian_sql_ir::store::Transaction;
use meridian_sql_types::error::Refusal;
use meridian_sql_types::{Datum, SqlError, SqlResult};

use self::lost_columns::LostColumns;
pub use self::net_changes::NetPass;
use super::Writer;
use crate::foreign_keys::{referenced_in, values};
use crate::key_types::unpad;
use crate::locks::written_in::WrittenIn;
use crate::referential_actions::is_identical;
use crate::rows::Entry;
use crate::{Acting, CheckKind, ExecutionContext, LargeReader, PendingCheck, check_entry, pace};

/// One pass over all written rows.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum RefitPass {
    /// Deletes the entries of the committed versions.
    Remove,
    /// Writes those of the new versions.
    Add,
    /// Checks the new constraints and the lost columns.
    Check,
}

impl RefitPass {
    /// In order: rows may have swapped unique keys, and checks read the indexes of any table.
    pub const ALL: [Self; 3] = [Self::Remove, Self::Add, Self::Check];
}

/// A reader for all large values of these rows.
fn reader_of<'a, 'b>(
    txn: &'a dyn Transaction,
    table: &'a Table,
    rows: impl Iterator<Item = &'b Option<Bytes>>,
) -> LargeReader<'a> {
    let mut reader = LargeReader::new(txn, table);
    for stored in rows.flatten() {
        reader.announce_row(stored, &|_| true);
    }
    reader
}

/// Refits the written rows of one table.
pub struct Refit<'r> {
    writer: Writer<'r>,
    /// The catalog for which they were written, and its descriptor of the table.
    earlier: &'r Catalog,
    known: &'r Table,
    lost: Option<LostColumns>,
}

impl<'r> Refit<'r> {
    /// The writer has not chosen to trust the new expressions, so they run as the table's owner.
    /// Errors may therefore show values that the session must not see.
    pub fn new(run: &'r ExecutionContext, table: &Table, earlier: &'r Catalog, env: &Env) -> SqlResult<Self> {
        let known = earlier.table(table.oid);
        let known = known.ok_or_else(|| SqlError::internal("rows were written for an unknown table"))?;
        let written_in = run.transaction.locks.written_in(table.storage);
        let written_in = written_in.unwrap_or_else(|| WrittenIn::new(&env.context));
        let env = &written_in.restored(env);
        let owner = Acting::restricted_owner(table, env);
        let mut rules = run.session.definitions.rules(table, &owner)?;
        let checks_domains = earlier.has_new_domain_rules(&env.catalog, known, table);
        let checks_all = known.has_redeclared_columns(table);
        rules.checks.retain(|(name, _)| {
            let check = table.checks.iter().find(|check| check.name == *name);
            // The check for empty ranges has the name of its key.
            let is_of_key = table.indexes.iter().any(|it| it.is_temporal && it.name == *name);
            checks_all
                || check.map_or(checks_domains || is_of_key, |check| {
                    known.checks.iter().all(|old| old.oid != check.oid)
                })
        });
        let writer = Writer::unregistered(run, owner, Arc::new(table.clone()), Arc::new(rules));
        let refit = Self {
            writer,
            earlier,
            known,
            lost: LostColumns::new(run, known, table, earlier, env),
        };
        if refit.may_notice(written_in.drift) {
            return Err(Refusal::Outdated.error().detail(format!(
                "Another transaction has added a rule to table \"{}\" that may depend on settings.",
                table.name
            )));
        }
        Ok(refit)
    }

    /// Takes some rows through a pass. `written`: their keys, and their values unless deleted.
    pub async fn apply(
        &mut self,
        pass: RefitPass,
        written: Vec<(Bytes, Option<Bytes>)>,
        committed: &dyn Transaction,
    ) -> SqlResult<()> {
        if pass != RefitPass::Check && !self.writer.table.indexes.iter().any(|index| self.is_new(index)) {
            return Ok(());
        }
        let run = self.writer.run;
        let row_keys: Vec<Bytes> = written.iter().map(|(key, _)| key.clone()).collect();
        let stored = committed.get(row_keys, false).await?;
        let (table, mut unique) = (self.writer.table.clone(), Vec::new());
        let mut old_values = reader_of(committed, &table, stored.iter());
        let mut new_values = reader_of(&*run.txn, &table, written.iter().map(|(_, new)| new));
        for ((key, new), old) in written.into_iter().zip(stored) {
            pace(1).await;
            if let (RefitPass::Check, Some(lost), Some(new)) = (pass, &self.lost, &new) {
                lost.check(run, committed, old.clone(), new.clone()).await?;
            }
            let old = self.decode(&mut old_values, old).await?;
            let new = self.decode(&mut new_values, new).await?;
            let entries = match pass {
                RefitPass::Remove => self.entries_only_of(&key, old.as_ref(), new.as_ref())?,
                RefitPass::Add => self.entries_only_of(&key, new.as_ref(), old.as_ref())?,
                RefitPass::Check => {
                    self.check_row(old.as_ref(), new.as_ref()).await?;
                    if old.is_some_and(|old| self.check_children(&old, new.as_ref())) {
                        run.txn.delete(keys::guard(&key)).await?;
                    }
                    continue;
                }
            };
            for entry in entries {
                pace(1).await;
                check_entry(&self.writer.table, &entry)?;
                match pass {
                    _ if entry.is_unique => unique.push(entry),
                    RefitPass::Remove => self.writer.remove(entry).await?,
                    _ => self.writer.put(entry, true).await?,
                }
            }
        }
        match pass {
            RefitPass::Check => self.run_checks().await,
            _ => self.write_unique(pass, unique).await,
        }
    }

    /// The form that older records of the table need, if it is published.
    pub fn redescription(&self) -> SqlResult<Option<Redescription>> {
        self.writer.redescription()
    }

    /// An announced index is left to its backfill, which begins with a new version of the table. It
    /// has no entry of these rows: whoever has added one has written the row, which is a conflict.
    fn is_new(&self, index: &Index) -> bool {
        !index.is_announced && self.known.indexes.iter().all(|known| known.id != index.id)
    }

    async fn decode(&self, reader: &mut LargeReader<'_>, stored: Option<Bytes>) -> SqlResult<Option<Row>> {
        let Some(stored) = stored else { return Ok(None) };
        let Writer { run, env, .. } = &self.writer;
        run.read_announced(reader, stored, &|_| true, env).await.map(Some)
    }

    /// The entries of new indexes that one version of a row has, and the other lacks.
    fn entries_only_of(&self, key: &Bytes, row: Option<&Row>, other: Option<&Row>) -> SqlResult<Vec<Entry>> {
        let Some(row) = row else { return Ok(Vec::new()) };
        let mut all = Vec::new();
        for (position, index) in self.writer.table.indexes.iter().enumerate() {
            if !self.is_new(index) {
                continue;
            }
            let mut entries = self.writer.item_entries(position, (key, row))?;
            // Concurrent checks of an exclusion must notice other values under the same entry.
            if let Some(other) = other.filter(|_| !index.is_exclusion()) {
                let kept = self.writer.item_entries(position, (key, other))?.into_iter();
                let kept: HashSet<_> = kept.map(|entry| (entry.key, entry.value)).collect();
                entries.retain(|entry| !kept.contains(&(entry.key.clone(), entry.value.clone())));
            }
            all.append(&mut entries);
        }
        Ok(all)
    }

    /// As in `claims`, a row gives up only its own entry, and each key is written. But a row may
    /// hold its entry already, from a later statement or an earlier refit.
    async fn write_unique(&self, pass: RefitPass, entries: Vec<Entry>) -> SqlResult<()> {
        let txn = &*self.writer.run.txn;
        let wanted: Vec<Bytes> = entries.iter().map(|entry| entry.key.clone()).collect();
        let found = txn.get(wanted.clone(), false).await?;
        let mut holders: BTreeMap<Bytes, Option<Bytes>> = wanted.into_iter().zip(found).collect();
        for entry in entries {
            let holder = holders.entry(entry.key.clone()).or_default();
            holder.take_if(|row| *row == entry.value);
            if pass == RefitPass::Add && holder.replace(entry.value).is_some() {
                let index = self.writer.table.indexes.get(entry.index);
                return Err(self
                    .writer
                    .unique_violation(index.map_or("", |index| index.name.as_str())));
            }
        }
        for (key, holder) in holders {
            match holder {
                Some(row) => txn.put(key, row).await?,
                None => txn.delete(key).await?,
            }
        }
        Ok(())
    }

    /// Checks a new version, and queues the checks that read other rows.
    async fn check_row(&mut self, old: Option<&Row>, new: Option<&Row>) -> SqlResult<()> {
        let Some(new) = new else { return Ok(()) };
        self.writer.check_parents(old, new, crate::Place::default());
        let writer = &self.writer;
        writer.check_constraints(new)?;
        for (name, condition) in &writer.rules.checks {
            if condition.can_wait() {
                let result = writer.run.eval_stored(condition, new, &writer.env).await?;
                writer.require(name, &result, new)?;
            }
        }
        Ok(())
    }

    /// Queues a check for each new foreign key whose referenced values the row has lost, and
    /// returns whether there is one. No action runs: it would change rows behind the client's back.
    fn check_children(&mut self, old: &Row, new: Option<&Row>) -> bool {
        let (table, catalog) = (self.writer.table.clone(), self.writer.env.catalog.clone());
        let queued = self.writer.checks.len();
        for (child, key) in catalog.references_to(table.oid) {
            let (named, referenced) = referenced_in(&table, key, &catalog);
            let mut gone = values(old, &referenced);
            if self
                .earlier
                .references_to(table.oid)
                .all(|(_, known)| known.oid != key.oid)
                && self.writer.enforces(key)
                && !gone.iter().any(Datum::is_null)
                && new.is_none_or(|new| !is_identical(&gone, &values(new, &referenced)))
            {
                unpad(named, key, &mut gone);
                let check = PendingCheck::new(CheckKind::Children, (child.oid, key.oid), gone);
                self.writer.checks.push(check);
            }
        }
        self.writer.checks.len() > queued
    }

    /// Runs the queued checks, except those that the statements have made.
    async fn run_checks(&mut self) -> SqlResult<()> {
        let mut checks = std::mem::take(&mut self.writer.checks).recent;
        checks.retain(|check| {
            let mut indexes = self.writer.table.indexes.iter();
            self.known.foreign_keys.iter().all(|key| key.oid != check.id.1)
                && indexes.all(|index| index.oid != check.id.1 || self.is_new(index))
        });
        Box::pin(self.writer.run.check(checks, &self.writer.env)).await
    }
}
