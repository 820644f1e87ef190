//! A FOR loop streams its rows, and skips those that its body has changed. They do not count
//! against a LIMIT, so it claims further ones at its end.

use std::sync::Arc;

use meridian_sql_executor::{Demand, LockingQuery, Noting, Rows};
use meridian_sql_ir::expr::Row;
use meridian_sql_types::SqlResult;

use super::origin::Origin;
use super::{LockedRows, plan_with};
use crate::engine::frame::Frame;
use crate::engine::plans::StatementPlan;
use crate::engine::routines::RoutineRuntime;

/// The query of a loop that locks, and has a LIMIT.
pub(crate) struct LoopQuery {
    frame: Frame,
    host: Arc<RoutineRuntime>,
    origin: Origin,
    query: LockingQuery,
}

/// The rows beyond that LIMIT.
pub(in crate::engine) struct FurtherRows {
    frame: Frame,
    host: Arc<RoutineRuntime>,
    locked: LockedRows,
    /// The number of the next candidate.
    next: usize,
}

impl LoopQuery {
    /// Starts the query. The loop fetches as `demand` says. `may_stop`: it may end early, so it
    /// locks few rows at a time.
    pub(in crate::engine) async fn start(
        frame: &Frame,
        planned: &StatementPlan,
        host: Arc<RoutineRuntime>,
        (demand, may_stop): (Demand, bool),
    ) -> SqlResult<(Rows<'static>, Box<Self>)> {
        let env = frame.enter(planned).await?;
        let origin = Origin::new(planned, frame, env, &host.workspace);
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
        let own = Self {
            frame,
            host,
            origin,
            query,
        };
        Ok((rows, Box::new(own)))
    }

    /// Comes after its last row. The loop has skipped so many, for its writes from this epoch on.
    pub(in crate::engine) fn end(self, skipped: usize, epoch: u64) -> Option<FurtherRows> {
        let candidates = self.query.take_candidates().filter(|_| skipped > 0)?;
        let locked = LockedRows::new(&self.frame, candidates, self.origin, self.query, (skipped, epoch));
        Some(FurtherRows {
            next: locked.candidates.keys().len(),
            frame: self.frame,
            host: self.host,
            locked,
        })
    }
}

impl FurtherRows {
    /// Locks and returns so many rows, or fewer if they are the last.
    pub(in crate::engine) async fn take(&mut self, wanted: usize) -> SqlResult<Vec<Row>> {
        let changes = self
            .locked
            .claim(&self.frame, &self.host, (self.next, wanted))
            .await?;
        self.next = self.next.max(changes.end());
        Ok(changes.rows.into_values().flatten().collect())
    }
}
