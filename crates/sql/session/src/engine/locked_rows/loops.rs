//! A FOR loop streams its rows, and skips those that its body has changed. They do not count
//! against a LIMIT, so it claims as many further ones at its end.

use std::ops::Range;
use std::sync::Arc;

use meridian_sql_executor::{Candidates, Noting};
use meridian_sql_ir::expr::Row;
use meridian_sql_types::SqlResult;

use super::LockedRows;
use super::origin::Origin;
use super::refill::Refill;
use crate::engine::frame::Frame;
use crate::engine::plans::StatementPlan;
use crate::engine::routines::RoutineRuntime;

/// The query of a loop that locks, and has a LIMIT.
pub(crate) struct LoopQuery {
    frame: Frame,
    host: Arc<RoutineRuntime>,
    origin: Origin,
}

/// The rows beyond that LIMIT.
pub(in crate::engine) struct FurtherRows {
    frame: Frame,
    host: Arc<RoutineRuntime>,
    locked: LockedRows,
    /// The numbers of those that the loop has yet to get.
    places: Range<usize>,
}

impl LoopQuery {
    /// Comes before the query starts.
    pub(in crate::engine) async fn of(
        frame: &Frame,
        planned: &StatementPlan,
        host: Arc<RoutineRuntime>,
    ) -> SqlResult<Option<Box<Self>>> {
        let query = planned.properties.deferrable.as_ref();
        let query = query.filter(|query| query.is_limited());
        let Some(query) = query.filter(|query| query.can_run_again(&frame.env.catalog, &host.workspace))
        else {
            return Ok(None);
        };
        let env = frame.enter(planned).await?;
        frame.run.note_candidates(&planned.plan, Noting::default());
        Ok(Some(Box::new(Self {
            origin: Origin::new(query.clone(), frame, env, &host.workspace),
            frame: frame.clone(),
            host,
        })))
    }

    /// Comes after its last row. The loop has skipped so many, for its writes from this epoch on.
    pub(in crate::engine) fn end(self, skipped: usize, epoch: u64) -> Option<FurtherRows> {
        let Self { frame, host, origin } = self;
        let candidates = Arc::<Candidates>::from(frame.run.take_candidates()?);
        if skipped == 0 || candidates.is_cut() {
            return None;
        }
        let locked = LockedRows {
            origin: Some(origin),
            refill: Some(Refill::new(candidates.clone(), candidates.keys().len())),
            candidates,
            workspace: Arc::downgrade(&host.workspace),
            epoch,
            prepared: frame.prepared.clone(),
        };
        Some(FurtherRows {
            frame,
            host,
            locked,
            places: 0..skipped,
        })
    }
}

impl FurtherRows {
    /// Locks and returns so many rows, or fewer if they are the last.
    pub(in crate::engine) async fn take(&mut self, wanted: usize) -> SqlResult<Vec<Row>> {
        let part = (self.places.start, wanted.min(self.places.len()));
        let changes = self.locked.claim(&self.frame, &self.host, part).await?;
        self.places.start += part.1;
        Ok(changes.rows.into_values().flatten().collect())
    }
}
