//! One request for the locks of a statement and of those that have arrived behind it (R23b).

use meridian_sql_ir::expr::Env;
use meridian_sql_ir::plan::Plan;
use meridian_sql_ir::store::likeliest_key;
use meridian_sql_types::SqlResult;
use meridian_types::limits::{MAX_TXN_READ_BYTES, MAX_TXN_READS};
use meridian_types::{KeyRange, Lock};

use super::speculative::SpeculativeRow;
use super::{Waiting, wait_event, watch_fences};
use crate::ExecutionContext;

/// A request has room for this many bytes with each watched range that it may have.
const RANGE_BYTES: usize = MAX_TXN_READ_BYTES / MAX_TXN_READS;

/// The locks that a statement needs for what it has written.
#[derive(Default)]
pub struct NeededLocks {
    pub(super) locks: Vec<Lock>,
    pub(super) watched: Vec<KeyRange>,
    pub(super) speculative: Vec<SpeculativeRow>,
}

impl NeededLocks {
    /// How many keys and ranges they add to a request. A long range counts as several.
    pub fn size(&self) -> usize {
        let size = |range: &KeyRange| 1 + 2 * range.start.0.len() / RANGE_BYTES;
        self.locks.len() + self.watched.iter().map(size).sum::<usize>()
    }
}

impl ExecutionContext {
    /// Whether the statement has to await another region for its locks. Then [`Self::lock_group`]
    /// must follow. `plan`: as for [`Self::lock_writes`], which comes last in any case.
    pub async fn awaits_far_owner(
        &self,
        own: &NeededLocks,
        plan: Option<&Plan>,
        env: &Env,
    ) -> SqlResult<bool> {
        let NeededLocks {
            locks,
            watched,
            speculative,
        } = own;
        if locks.is_empty()
            || plan.is_some_and(|plan| self.needs_no_grant(plan, locks, watched, &env.catalog))
        {
            return Ok(false);
        }
        if !speculative.is_empty() || self.transaction.held.offer(self.since()).is_some() {
            // Only a request that waits in order tells whether the owners are near.
            return Ok(true);
        }
        let mut watched = watched.clone();
        watch_fences(locks.iter(), &mut watched);
        let _shown = env.context.backend.show_wait(wait_event(locks));
        let (held, waiting) = (&self.transaction.held, Waiting::of(&env.context));
        let Some(grant) = held.take_if_near(locks.clone(), watched, waiting).await? else {
            return Ok(true);
        };
        self.note_grant(&grant, likeliest_key(locks));
        Ok(false)
    }

    /// Tries the locks of this statement and of later ones, and returns for how many later ones it
    /// has them. If any key has changed, this statement is outdated, so all get a newer snapshot.
    pub async fn lock_group(&self, own: NeededLocks, later: Vec<NeededLocks>, env: &Env) -> SqlResult<usize> {
        let _shown = env.context.backend.show_wait(wait_event(&own.locks));
        // The grant does not tell whose key has changed.
        let key = likeliest_key(&own.locks).filter(|_| later.is_empty());
        let (mut statements, mut watched) = (vec![own.locks], own.watched);
        for needed in later {
            statements.push(needed.locks);
            watched.extend(needed.watched);
        }
        watch_fences(statements.iter().flatten(), &mut watched);
        let (held, waiting) = (&self.transaction.held, Waiting::of(&env.context));
        let (granted, grant) = held.try_ahead(statements, watched, waiting).await?;
        if granted > 0 {
            self.note_grant(&grant, key);
        }
        Ok(granted.saturating_sub(1))
    }
}
