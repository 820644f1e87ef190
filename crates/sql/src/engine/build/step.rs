//! One transaction of a builder.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use meridian_sql_executor::{decode, entry, not_unique, rest_of_key};
use meridian_sql_ir::catalog::{self, Job, JobState, Object, Table, keys};
use meridian_sql_ir::expr::{Env, Row};
use meridian_sql_ir::store::{Begin, KeyValue, Scan, Transaction};
use meridian_sql_types::error::state;
use meridian_sql_types::{Context, Oid, SqlError, SqlResult};

use super::super::Engine;
use super::super::transaction::TransactionState;

/// A step ends with the page that brings its rows to so many bytes.
const STEP_BYTES: usize = 4 << 20;

/// What a step has done.
pub(super) enum Step {
    /// The job is at its end.
    Ended(SqlResult<()>),
    /// There are more rows.
    Advanced(Job),
    /// Another builder has the job.
    Busy(Job),
}

impl Engine {
    /// Adds the entries of the next rows. `takes_over`: even if another builder has the job.
    /// `total`: how many rows there are, if they were counted.
    pub(super) async fn build_step(
        &self,
        index: Oid,
        builder: u64,
        takes_over: bool,
        rows: u64,
        total: Option<u64>,
    ) -> SqlResult<Step> {
        let open = self.open(Begin::default()).await?;
        let txn = &*open.txn;
        let Some(mut job) = Job::load(txn, index).await? else {
            // With a clock beyond its bound, this snapshot can be older than the job's commit.
            let what =
                "the job that builds the index is not visible yet: a clock of the cluster may be wrong";
            return Err(SqlError::new(state::CANNOT_CONNECT_NOW, what));
        };
        if let Some(result) = job.result() {
            return Ok(Step::Ended(result));
        }
        let found = open.catalog.index(index);
        match found {
            // With its table, the old index was built anew, too.
            None if job.is_replacement => job.state = JobState::Done,
            None => job.state = JobState::Dropped,
            // The table was emptied or written anew.
            Some((_, found)) if !found.is_building => job.state = JobState::Done,
            Some(_) if job.builder != builder && job.builder != 0 && !takes_over => {
                return Ok(Step::Busy(job));
            }
            Some((table, _)) => {
                job.builder = builder;
                job.rows_total = total.unwrap_or(job.rows_total);
                self.add_next(&open, table, &mut job, rows).await?;
            }
        }
        job.changed = (self.clock)();
        job.store(txn).await?;
        txn.commit().await?;
        Ok(match job.result() {
            Some(result) => Step::Ended(result),
            None => Step::Advanced(job),
        })
    }

    /// Adds the entries of the next rows. After the last one, readers get the index.
    async fn add_next(
        &self,
        open: &TransactionState,
        table: &Table,
        job: &mut Job,
        limit: u64,
    ) -> SqlResult<()> {
        let txn = &*open.txn;
        // Like writers: the commit fails if the descriptor is no longer this one.
        txn.get(vec![keys::table_version(table.storage)], true).await?;
        let rows = next_rows(txn, table, &job.position, limit).await?;
        let Some((last, _)) = rows.last() else {
            job.state = JobState::Done;
            let mut table = table.clone();
            if let Some(unused) = table.complete(job.index) {
                txn.put(keys::dropped_index(table.storage, unused), Bytes::new())
                    .await?;
            }
            return change(txn, table).await;
        };
        let context = Arc::new(Context {
            database: self.options.database.clone(),
            ..Context::default()
        });
        let env = Env {
            context,
            catalog: open.catalog.clone(),
            params: Arc::new([]),
            outer: Vec::new(),
        };
        let wanted = match entries_of(table, job.index, &rows, &env) {
            Ok(wanted) => wanted,
            Err(error) => return give_up(txn, table, job, &error).await,
        };
        let unique: Vec<Bytes> = wanted
            .iter()
            .filter(|wanted| wanted.is_unique)
            .map(|wanted| wanted.key.clone())
            .collect();
        let mut holders = HashMap::new();
        if !unique.is_empty() {
            let found = txn.get(unique.clone(), false).await?;
            holders.extend(
                unique
                    .into_iter()
                    .zip(found)
                    .filter_map(|(key, row)| Some((key, row?))),
            );
        }
        for wanted in wanted {
            if wanted.is_unique {
                match holders.get(&wanted.key) {
                    // A writer has added it.
                    Some(holder) if *holder == wanted.value => continue,
                    Some(_) => {
                        let error = duplicate(table, job.index, &wanted.row, &env)?;
                        return give_up(txn, table, job, &error).await;
                    }
                    None => holders.insert(wanted.key.clone(), wanted.value.clone()),
                };
            }
            txn.put(wanted.key, wanted.value).await?;
        }
        job.position = last.to_vec();
        job.rows_done += u64::try_from(rows.len()).unwrap_or_default();
        Ok(())
    }

    /// Removes an index that is still being built: because of an error, or because its statement
    /// was cancelled.
    pub(super) async fn end_building(&self, index: Oid, error: Option<&SqlError>) -> SqlResult<()> {
        let open = self.open(Begin::default()).await?;
        let txn = &*open.txn;
        if let Some((table, found)) = open.catalog.index(index)
            && found.is_building
        {
            remove(txn, table, index).await?;
            if let Some(mut job) = Job::load(txn, index).await? {
                match error {
                    Some(error) => job.fail(error),
                    None => job.state = JobState::Dropped,
                }
                job.changed = (self.clock)();
                job.store(txn).await?;
            }
        }
        txn.commit().await
    }
}

/// An entry that must exist, with the row that it belongs to.
struct Wanted {
    key: Bytes,
    value: Bytes,
    is_unique: bool,
    row: Row,
}

/// The entries of an index for these rows.
fn entries_of(table: &Table, index: Oid, rows: &[KeyValue], env: &Env) -> SqlResult<Vec<Wanted>> {
    let rules = crate::binder(&env.catalog, &env.context, &[], "", Vec::new()).rules(table)?;
    let position = position_of(table, index);
    let mut all = Vec::with_capacity(rows.len());
    for (key, value) in rows {
        let row = decode(table, value, &env.catalog)?;
        if let Some(found) = entry(table, &rules, position, &rest_of_key(key), &row, env)? {
            all.push(Wanted {
                key: found.key,
                value: found.value,
                is_unique: found.is_unique,
                row,
            });
        }
    }
    Ok(all)
}

fn duplicate(table: &Table, index: Oid, row: &Row, env: &Env) -> SqlResult<SqlError> {
    let rules = crate::binder(&env.catalog, &env.context, &[], "", Vec::new()).rules(table)?;
    Ok(not_unique(table, &rules, position_of(table, index), row, env))
}

fn position_of(table: &Table, index: Oid) -> usize {
    let position = table.indexes.iter().position(|known| known.oid == index);
    position.unwrap_or(table.indexes.len())
}

/// The rows after a position.
async fn next_rows(
    txn: &dyn Transaction,
    table: &Table,
    position: &[u8],
    limit: u64,
) -> SqlResult<Vec<KeyValue>> {
    let primary = table.primary().map_or(0, |index| index.id);
    let (mut start, end) = keys::entries(table.storage, primary);
    if !position.is_empty() {
        start = [position, &[0]].concat().into();
    }
    let scan = Scan {
        start,
        end,
        limit,
        ..Scan::default()
    };
    let mut pages = txn.scan(scan).await?;
    let (mut rows, mut bytes) = (Vec::new(), 0);
    while bytes < STEP_BYTES {
        let page = pages.next().await?;
        if page.is_empty() {
            break;
        }
        bytes += page
            .iter()
            .map(|(key, value)| key.len() + value.len())
            .sum::<usize>();
        rows.extend(page);
    }
    Ok(rows)
}

/// Ends the job and removes the index, because of an error that will not go away.
async fn give_up(txn: &dyn Transaction, table: &Table, job: &mut Job, error: &SqlError) -> SqlResult<()> {
    job.fail(error);
    remove(txn, table, job.index).await
}

async fn remove(txn: &dyn Transaction, table: &Table, index: Oid) -> SqlResult<()> {
    let mut table = table.clone();
    let removed = table.indexes.iter().filter(|known| known.oid == index);
    for id in removed.map(|index| index.id) {
        txn.put(keys::dropped_index(table.storage, id), Bytes::new())
            .await?;
    }
    table.indexes.retain(|known| known.oid != index);
    table.part_comments.retain(|comment| comment.oid != index);
    change(txn, table).await
}

/// Stores the changed descriptor of a table.
async fn change(txn: &dyn Transaction, table: Table) -> SqlResult<()> {
    catalog::touch(txn, 0).await?;
    catalog::store(txn, table.oid, Some(&Object::Table(table))).await
}
