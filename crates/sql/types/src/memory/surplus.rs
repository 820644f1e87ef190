//! The prepared statements, portals and cursors that a session has beyond the usual number.
//!
//! Its driver may be leaking them, and then does so on every connection of its pool. So they get
//! only a part of each limit, and the rest stays free for the statements of others.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use super::{Budget, Held};
use crate::error::state;
use crate::{SqlError, SqlResult};

/// One in so many bytes of a limit can be the surplus of all its sessions.
const SHARED_PART: usize = 4;
/// The same for one session.
const SESSION_PART: usize = 16;

/// Counts memory as in use, and as surplus, until it is dropped.
#[derive(Debug)]
pub struct Surplus {
    held: Held,
    has_session_limit: bool,
}

impl Surplus {
    /// Counts so many bytes; 53200 beyond a limit. `what`: of what the session has many.
    pub fn take(budget: &Arc<Budget>, bytes: usize, what: &str) -> SqlResult<Self> {
        Self::count(budget, bytes, what, true)
    }

    /// The same for what a program has asked for in SQL. It may well need that many, so one session
    /// can have the part of all.
    pub fn take_for_sql(budget: &Arc<Budget>, bytes: usize, what: &str) -> SqlResult<Self> {
        Self::count(budget, bytes, what, false)
    }

    fn count(budget: &Arc<Budget>, bytes: usize, what: &str, has_session_limit: bool) -> SqlResult<Self> {
        let surplus = Self {
            held: budget.retain(bytes)?,
            has_session_limit,
        };
        let mut fits = true;
        // Every counter grows, because dropping lowers every one.
        for (limit, used) in counters(budget, has_session_limit) {
            fits &= used.fetch_add(bytes, Relaxed) + bytes <= limit;
        }
        if fits {
            return Ok(surplus);
        }
        let message = format!("out of memory: the session has too many {what}");
        Err(SqlError::new(state::OUT_OF_MEMORY, message)
            .hint("Close those that are no longer needed, or give the server more memory."))
    }
}

impl Drop for Surplus {
    fn drop(&mut self) {
        for (_, used) in counters(&self.held.account.budget, self.has_session_limit) {
            used.fetch_sub(self.held.bytes(), Relaxed);
        }
    }
}

/// The surplus of the user, the database, the process and the session, each after its limit.
fn counters(budget: &Budget, has_session_limit: bool) -> impl Iterator<Item = (usize, &AtomicUsize)> {
    let tenant = budget.tenant();
    let own = tenant.filter(|_| has_session_limit).map(|tenant| {
        let limit = budget.limit().min(tenant.memory.tightest().limit);
        (limit / SESSION_PART, &tenant.session_surplus)
    });
    let shared = tenant.into_iter().flat_map(|tenant| tenant.memory.surpluses());
    shared
        .chain([(budget.limit(), budget.surplus())])
        .map(|(limit, used)| (limit / SHARED_PART, used))
        .chain(own)
}
