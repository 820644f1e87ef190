//! A FOR loop of PL/pgSQL skips the locked rows that its transaction has changed since it began.

use std::sync::Arc;

use futures::lock::Mutex;
use futures::stream::Fuse;
use futures::{StreamExt, TryStreamExt};
use meridian_sql_executor::{Demand, Rows, Spool, row_key};
use meridian_sql_ir::expr::Row;
use meridian_sql_plpgsql::Spi as _;
use meridian_sql_transaction::Workspace;
use meridian_sql_types::SqlResult;

use super::CursorPlan;
use super::current::KeyedTable;
use crate::engine::locked_rows::{FurtherRows, LockedRows, LoopQuery};
use crate::engine::routines::{Opened, Spi};

/// The rows that the query of a FOR loop locks.
pub(in crate::engine) struct LoopRows(Mutex<State>);

struct State {
    rows: Fuse<Rows<'static>>,
    /// The rest of their last batch.
    batch: std::vec::IntoIter<Row>,
    /// `None`: their transaction has ended, so they stay as they are.
    workspace: Option<Arc<Workspace>>,
    tables: Vec<KeyedTable>,
    /// The first epoch of the writes of its body.
    epoch: u64,
    /// How many columns are not hidden.
    width: usize,
    demand: Demand,
    sent: usize,
    skipped: usize,
    /// A query with a LIMIT, while it streams its rows or once it has computed them.
    limited: Option<Box<LoopQuery>>,
    locked: Option<Arc<LockedRows>>,
    /// Follow the last of `rows`, in the place of the skipped ones.
    further: Option<FurtherRows>,
}

impl LoopRows {
    pub(in crate::engine) fn new(
        opened: Opened,
        plan: &CursorPlan,
        workspace: Arc<Workspace>,
        demand: Demand,
    ) -> Self {
        let tables = plan.keys.is_locking.then(|| plan.keys.tables.clone());
        Self(Mutex::new(State {
            rows: opened.rows.fuse(),
            batch: Vec::new().into_iter(),
            tables: tables.unwrap_or_default(),
            epoch: workspace.begin_epoch(),
            workspace: Some(workspace),
            width: plan.fields.len(),
            demand,
            sent: 0,
            skipped: 0,
            limited: opened.limited,
            locked: opened.locked,
            further: None,
        }))
    }

    /// The next rows that are unchanged by now, without their hidden columns. Empty at the end.
    pub(in crate::engine) async fn fetch(&self, spi: &Spi) -> SqlResult<Vec<Row>> {
        let mut state = self.0.lock().await;
        let wanted = state.demand.after(state.sent).unwrap_or(usize::MAX);
        let mut rows = state.take(spi, wanted).await?;
        state.sent += rows.len();
        rows.iter_mut().for_each(|row| row.truncate(state.width));
        Ok(rows)
    }

    /// Comes before its transaction ends. As in PostgreSQL, it reads the rest of its rows now.
    pub(super) async fn settle(&self, spi: &Spi) -> SqlResult<()> {
        let (mut state, level, env) = (self.0.lock().await, spi.level(), spi.env()?);
        let mut rest = Spool::new(&level.run);
        // The rows may be large, so they go singly.
        while let Some(row) = state.take(spi, 1).await?.pop() {
            rest.append(vec![row], &level.run, &env).await?;
        }
        state.rows = rest.share().await?.rows().fuse();
        (state.workspace, state.further) = (None, None);
        Ok(())
    }
}

impl State {
    /// So many unchanged rows, or fewer if they are the last.
    async fn take(&mut self, spi: &Spi, wanted: usize) -> SqlResult<Vec<Row>> {
        let mut taken = Vec::new();
        while taken.len() < wanted {
            if self.batch.len() == 0 {
                let Some(batch) = self.rows.try_next().await? else {
                    taken.extend(Box::pin(self.take_further(spi, wanted - taken.len())).await?);
                    break;
                };
                self.batch = batch.into_iter();
            }
            let mut part: Vec<Row> = self.batch.by_ref().take(wanted - taken.len()).collect();
            self.skip_changed(&mut part).await?;
            taken.append(&mut part);
        }
        Ok(taken)
    }

    async fn skip_changed(&mut self, rows: &mut Vec<Row>) -> SqlResult<()> {
        let Some(workspace) = &self.workspace else {
            return Ok(());
        };
        let count = rows.len();
        for KeyedTable { table, key } in &self.tables {
            let values = rows.iter().map(|row| row.get(key.clone()).unwrap_or_default());
            let keys: Vec<_> = values.map(|values| row_key(table, values)).collect();
            let mut written = workspace.written_from(&keys, self.epoch).await?.into_iter();
            rows.retain(|_| written.next() != Some(true));
        }
        self.skipped += count - rows.len();
        Ok(())
    }

    async fn take_further(&mut self, spi: &Spi, wanted: usize) -> SqlResult<Vec<Row>> {
        let ended = self.limited.take().and_then(|query| query.end(self.epoch));
        if let Some(locked) = ended.or(self.locked.take()) {
            self.further = FurtherRows::after(locked, self.skipped);
        }
        match &mut self.further {
            Some(further) => further.take(spi, wanted).await,
            None => Ok(Vec::new()),
        }
    }
}
