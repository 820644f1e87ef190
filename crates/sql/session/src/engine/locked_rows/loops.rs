//! A FOR loop streams its rows, and skips those that its body has changed. They do not count
//! against a LIMIT, so it claims further ones at its end.

use std::sync::Arc;

use meridian_sql_executor::{Demand, LockingQuery, Noting, Rows};
use meridian_sql_ir::expr::Row;
use meridian_sql_transaction::Workspace;
use meridian_sql_types::SqlResult;

use super::origin::Origin;
use super::{LockedRows, plan_with};
use crate::engine::frame::Frame;
use crate::engine::plans::StatementPlan;
use crate::engine::routines::Spi;

/// The query of a loop that locks, and has a LIMIT.
pub(crate) struct LoopQuery {
    frame: Frame,
    origin: Origin,
    query: LockingQuery,
}

/// The rows beyond that LIMIT.
pub(in crate::engine) struct FurtherRows {
    locked: Arc<LockedRows>,
    /// The number of the next candidate.
    next: usize,
}

impl LoopQuery {
    /// Starts the query. The loop fetches as `demand` says. `may_stop`: it may end early, so it
    /// locks few rows at a time.
    pub(in crate::engine) async fn start(
        frame: &Frame,
        planned: &StatementPlan,
        workspace: &Arc<Workspace>,
        (demand, may_stop): (Demand, bool),
    ) -> SqlResult<(Rows<'static>, Box<Self>)> {
        let env = frame.enter(planned).await?;
        let origin = Origin::new(planned, frame, env, workspace);
        let continues = !origin.is_within(frame, planned, demand.after(0)).await?;
        // It cannot fall back to another plan after its first rows.
        let recheck = origin
            .query
            .as_deref()
            .filter(|query| continues && query.has_certain_partners);
        let (plan, partners) = plan_with(frame, planned, recheck)?;
        let noting = Noting {
            is_deferred: false,
            partners,
            continues,
        };
        if may_stop {
            frame.run.note_demand(&plan, Demand::Loop);
        }
        let run = Arc::new(frame.run.reading(origin.view.clone()));
        let query = LockingQuery::new(run, plan, noting, origin.env.clone());
        let (rows, frame) = (query.part(), frame.clone());
        let own = Self { frame, origin, query };
        Ok((rows, Box::new(own)))
    }

    /// Comes after its last row. The loop's writes have begun with this epoch.
    pub(in crate::engine) fn end(self, epoch: u64) -> Option<Arc<LockedRows>> {
        let candidates = self.query.take_candidates()?;
        let locked = LockedRows::new(&self.frame, candidates, self.origin, self.query, epoch);
        Some(Arc::new(locked))
    }
}

impl FurtherRows {
    /// For a loop that has passed all rows within the LIMIT, and has skipped so many.
    pub(in crate::engine) fn after(locked: Arc<LockedRows>, skipped: usize) -> Option<Self> {
        locked
            .refill
            .as_ref()
            .filter(|_| skipped > 0)?
            .note_skipped(skipped);
        let next = locked.candidates.count();
        Some(Self { locked, next })
    }

    /// Locks and returns so many rows, or fewer if they are the last.
    pub(in crate::engine) async fn take(&mut self, spi: &Spi, wanted: usize) -> SqlResult<Vec<Row>> {
        let changes = spi.claim_current(&self.locked, (self.next, wanted)).await?;
        self.next = self.next.max(changes.end());
        Ok(changes.rows.into_values().flatten().collect())
    }
}
