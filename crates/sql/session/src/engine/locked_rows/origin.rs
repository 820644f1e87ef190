//! A locking query as it began: what others have done to its rows since, and what it returns now.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;
use futures::TryStreamExt;
use meridian_sql_ir::catalog::keys::{self, Move, prefix_end};
use meridian_sql_ir::catalog::{Column, Table};
use meridian_sql_ir::expr::{Env, Expr, Row};
use meridian_sql_ir::features::Feature;
use meridian_sql_ir::logical::{Plan, Query};
use meridian_sql_ir::plan;
use meridian_sql_ir::store::{Transaction, Validation};
use meridian_sql_transaction::{Pinned, Workspace};
use meridian_sql_types::error::Refusal;
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};

use super::deferrable::{Deferrable, LockedScan, Recheck};
use crate::engine::frame::Frame;
use crate::engine::plans::StatementPlan;
use crate::engine::routines::RoutineRuntime;

pub(super) struct Origin {
    /// `None`: no row of it can be evaluated again.
    pub(super) query: Option<Arc<Deferrable>>,
    pub(super) workspace: Weak<Workspace>,
    pub(super) env: Arc<Env>,
    search_path: Arc<[Oid]>,
    snapshot: u64,
    /// What the transaction has seen then.
    pub(super) view: Arc<Pinned>,
    /// Whether a row can be followed to a new primary key. That needs the pointers of all nodes.
    can_follow: bool,
    /// The plan of all rechecks.
    plan: OnceLock<Arc<plan::Plan>>,
}

/// Where the pointers of a row end.
pub(super) enum Trail {
    Found,
    /// Another row has its last key by now.
    Replaced,
    LeftPartition,
}

/// The range of one row or pointer.
fn range_of(key: &Bytes) -> (Bytes, Bytes) {
    (key.clone(), prefix_end(key))
}

impl Origin {
    pub(super) fn new(
        planned: &StatementPlan,
        frame: &Frame,
        env: Arc<Env>,
        workspace: &Arc<Workspace>,
    ) -> Self {
        Self {
            query: planned.properties.deferrable.clone(),
            workspace: Arc::downgrade(workspace),
            view: workspace.pin(),
            env,
            search_path: frame.search_path.clone(),
            snapshot: frame.run.locking.since,
            can_follow: Feature::RowIdentity.is_enabled(&*frame.run.txn),
            plan: OnceLock::new(),
        }
    }

    /// Whether the query may leave all its locks to the fetches.
    pub(super) fn can_defer(&self) -> bool {
        self.is_pure() && self.query.as_ref().is_some_and(|query| !query.locks_first())
    }

    /// Whether nothing can tell how many rows it computes, and how often.
    pub(super) fn is_pure(&self) -> bool {
        (self.query.as_ref()).is_some_and(|query| !query.has_effects && !query.may_write(&self.env.catalog))
    }

    /// Whether it is known that a reader which takes so many rows at once gets all.
    pub(super) async fn is_within(
        &self,
        frame: &Frame,
        planned: &StatementPlan,
        first: Option<usize>,
    ) -> SqlResult<bool> {
        match first.filter(|_| self.can_defer()) {
            Some(first) => frame.run.is_limited_to(&planned.plan, first, &self.env).await,
            None => Ok(false),
        }
    }

    /// Whether others may have written one of these rows since the query began. Their values do not
    /// tell, since a row that has moved may have left its key to an equal one.
    pub(super) async fn may_differ(&self, workspace: &Workspace, keys: &[Bytes]) -> SqlResult<bool> {
        Ok(self.view.left_snapshot().is_some()
            && (!self.can_follow || self.has_writes(workspace, keys, range_of).await?))
    }

    /// Whether one of these rows may have pointers to [follow](Self::follow).
    pub(super) async fn may_have_moved(&self, workspace: &Workspace, keys: &[Bytes]) -> SqlResult<bool> {
        Ok(self.can_follow
            && self
                .has_writes(workspace, keys, |key| Move::range(key, 0))
                .await?)
    }

    /// Whether [`Self::first_write`] finds anything in the ranges of these rows.
    async fn has_writes(
        &self,
        workspace: &Workspace,
        keys: &[Bytes],
        range: fn(&Bytes) -> (Bytes, Bytes),
    ) -> SqlResult<bool> {
        let ranges = Vec::from_iter(keys.iter().map(range).collect::<BTreeSet<_>>());
        Ok(self.first_write(workspace, ranges).await?.is_some())
    }

    /// The first key of ascending ranges that others have written since the query began, or in a
    /// layer that was not folded by then.
    async fn first_write(
        &self,
        workspace: &Workspace,
        ranges: Vec<(Bytes, Bytes)>,
    ) -> SqlResult<Option<Bytes>> {
        let tables: Vec<&[(Bytes, Bytes)]> = ranges
            .chunk_by(|a, b| keys::storage(&a.0) == keys::storage(&b.0))
            .collect();
        let mut layered = Vec::new();
        for ranges in tables {
            layered.extend(workspace.first_in_layer(ranges).await?);
        }
        let stored = workspace.first_change(self.snapshot, Vec::new(), ranges).await?;
        Ok(layered.into_iter().chain(stored.map(|(key, _)| key)).min())
    }

    /// Changes the key of a row into its last one.
    pub(super) async fn follow(&self, workspace: &Workspace, key: &mut Bytes) -> SqlResult<Trail> {
        let mut range = Move::range(key, 0);
        while let Some(pointer) = self.first_write(workspace, vec![range.clone()]).await? {
            let reader = self.view.reader().await?;
            if reader.first_in_layer(&[range_of(&pointer)]).await?.is_some() {
                // The query has seen this move.
                range.0 = prefix_end(&pointer);
                continue;
            }
            let mut found =
                Move::read(key, &pointer).ok_or_else(|| SqlError::internal("a pointer is malformed"))?;
            if !self.resolve(workspace, key, &mut found).await? {
                break;
            }
            match found {
                Move::To(new, step) => (range, *key) = (Move::range(&new, step + 1), new),
                Move::Replaced => return Ok(Trail::Replaced),
                Move::Left => return Ok(Trail::LeftPartition),
            }
        }
        Ok(Trail::Found)
    }

    /// A pointer has only the beginnings of long keys, but a move also writes the keys themselves.
    /// Completes the new key from those. Returns `false` if the pointer is that of another row.
    async fn resolve(&self, workspace: &Workspace, key: &Bytes, found: &mut Move) -> SqlResult<bool> {
        let mut others = self.written_alike(workspace, key).await?;
        if Move::alike(key).is_some()
            && !self
                .has_writes(workspace, std::slice::from_ref(key), range_of)
                .await?
        {
            return Ok(false);
        }
        others.retain(|other| other != key);
        let is_certain = match found {
            Move::To(new, _) if Move::alike(new).is_some() => {
                let is_near = Move::alike(new) == Move::alike(key);
                let places = match is_near {
                    true => std::mem::take(&mut others),
                    false => self.written_alike(workspace, new).await?,
                };
                // If the query has seen a row there, the pointer may lead the other way.
                let seen = self
                    .view
                    .reader()
                    .await?
                    .committed()
                    .get(places.clone(), false)
                    .await?;
                *new = places.first().cloned().unwrap_or_default();
                matches!((&seen[..], is_near), ([None], _) | ([_], false))
            }
            _ => true,
        };
        if !is_certain || !others.is_empty() {
            let cause =
                "Others have changed several rows whose primary keys begin with the same 2,000 bytes.";
            return Err(Refusal::Outdated.error().detail(cause));
        }
        Ok(true)
    }

    /// The first three keys that others have written, and that no pointer can tell from a long one.
    async fn written_alike(&self, workspace: &Workspace, key: &[u8]) -> SqlResult<Vec<Bytes>> {
        let (mut found, mut rest) = (Vec::new(), Move::alike(key));
        while let Some((start, end)) = rest.take().filter(|_| found.len() < 3)
            && let Some(written) = self.first_write(workspace, vec![(start, end.clone())]).await?
        {
            rest = Some((prefix_end(&written), end)).filter(|(start, end)| start < end);
            found.push(written);
        }
        Ok(found)
    }

    /// What the query returns for these partners, and the newest rows with these primary keys.
    pub(super) async fn recheck(
        &self,
        fetching: &Frame,
        host: &RoutineRuntime,
        recheck: &Recheck,
        mut keys: &[Datum],
        partners: &[Datum],
    ) -> SqlResult<Option<Row>> {
        let mut params = partners.to_vec();
        for scan in &recheck.locked {
            let key = keys.split_off(..scan.key.len()).unwrap_or_default();
            if key.iter().any(Datum::is_null) {
                params.resize(params.len() + scan.used.len(), Datum::Null);
                continue;
            }
            let Some(row) = self.newest(fetching, scan, key).await? else {
                return Ok(None);
            };
            params.extend(row);
        }
        params.extend_from_slice(&self.env.params);
        let mut frame = Frame {
            run: Arc::new(fetching.run.reading(self.view.clone())),
            search_path: self.search_path.clone(),
            ..fetching.clone()
        };
        let plan = match self.plan.get() {
            Some(plan) => plan,
            None => {
                // Without parameters, the optimizer makes a plan for all of their values.
                frame.env = Arc::new(Env::new(self.env.context.clone(), self.env.catalog.clone()));
                let (plan, _) = frame.optimize(recheck.query.clone())?;
                self.plan.get_or_init(|| plan)
            }
        };
        // The row may name what is newer than the query, such as a label of an enum. But only the
        // old catalog has the partitions of the old snapshot.
        let known = if recheck.reads_tables {
            &self.env
        } else {
            &fetching.env
        };
        let env = Env {
            catalog: known.catalog.clone(),
            params: params.into(),
            ..Env::clone(&self.env)
        };
        let _kept = host.keep_catalogs();
        let rows: Vec<Row> = frame.run.rows(plan, Arc::new(env)).try_concat().await?;
        Ok(rows.into_iter().next())
    }

    /// The used columns of the row that has a primary key now.
    async fn newest(&self, fetching: &Frame, scan: &LockedScan, key: &[Datum]) -> SqlResult<Option<Row>> {
        let env = Env {
            catalog: fetching.env.catalog.clone(),
            ..Env::clone(&self.env)
        };
        let frame = Frame {
            run: Arc::new(fetching.run.nested()),
            env: Arc::new(env),
            search_path: self.search_path.clone(),
            ..fetching.clone()
        };
        let (plan, _) = frame.optimize(lookup(scan, key, &frame)?)?;
        let rows: Vec<Row> = frame.run.rows(&plan, frame.env.clone()).try_concat().await?;
        Ok(rows.into_iter().next())
    }
}

/// The query for one row of a locked table.
fn lookup(scan: &LockedScan, key: &[Datum], frame: &Frame) -> SqlResult<Query> {
    // Others may have rebuilt an index, and a portal stops no change of its transaction.
    let now = frame.env.catalog.table(scan.table.oid);
    let now = now.map(|now| match scan.table.xmin_position() {
        Some(_) => now.with_xmin(),
        None => now.clone(),
    });
    let now = now.filter(|now| is_stored_alike(&scan.table, now));
    let cause = "The table of the query has been altered since its first row.";
    let table = now.ok_or_else(|| Refusal::Outdated.error().detail(cause))?;
    let mut binder = frame.binder("");
    let conditions = scan.key.iter().zip(key).map(|(column, value)| {
        let value = Expr::constant(value.clone(), column.ty);
        binder.operator("=", Some(column.clone()), value)
    });
    let condition = Expr::all(conditions.collect::<SqlResult<_>>()?);
    Ok(Query {
        plan: Plan::Scan(Arc::new(table), scan.ids.clone()).filter(condition),
        columns: scan.used.clone(),
    })
}

/// Whether two definitions of a table have the same rows and columns.
fn is_stored_alike(one: &Table, other: &Table) -> bool {
    let shape = |column: &Column| (column.id, column.ty);
    one.storage == other.storage && one.columns.iter().map(shape).eq(other.columns.iter().map(shape))
}
