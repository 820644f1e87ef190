//! Waits for the open transactions of all SQL nodes that have used a table in their only snapshot.

use std::collections::BTreeSet;

use meridian_sql_executor::{Waiting, lock_timeout};
use meridian_sql_ir::store::Store;
use meridian_sql_types::backends::{Backend, WaitEvent};
use meridian_sql_types::context::backend_pid;
use meridian_sql_types::{Context, SqlError, SqlResult};
use serde::{Deserialize, Serialize};

use super::gather::Asker;
use super::{Monitor, Question};

/// The pauses between two questions double from the first to the longest.
const FIRST_PAUSE_MS: u64 = 5;
const LONGEST_PAUSE_MS: u64 = 200;

/// A session, and the number of one of its transactions.
type User = (u64, u64);

/// Asks a node for the users of any of these tables.
#[derive(Serialize, Deserialize)]
pub(super) struct Users {
    database: String,
    storages: Vec<u32>,
    /// Leaves out those that wait for a lock.
    spares_waiters: bool,
}

impl Users {
    fn in_session(&self, backend: &Backend) -> Option<User> {
        if self.spares_waiters && backend.wait_event().is_some_and(WaitEvent::is_lock) {
            return None;
        }
        let number = backend.transaction_using(&self.storages)?;
        let state = backend.state();
        (state.database == self.database).then_some((state.session, number))
    }
}

impl Question for Users {
    const TOPIC: &'static str = "table users";
    type Answer = Vec<User>;

    fn answer(self, node: &Monitor) -> Vec<User> {
        let all = node.backends.all();
        all.iter()
            .filter_map(|backend| self.in_session(backend))
            .collect()
    }
}

impl Monitor {
    /// Waits until the present users of these tables in other sessions have ended, or until
    /// `lock_timeout`. A node that does not answer is left out, with a warning.
    ///
    /// `may_block`: others may wait for this session. The search for deadlocks does not know this
    /// wait, so it then ends for each user that waits for a lock.
    pub async fn outlast_table_users(
        &self,
        context: &Context,
        store: &dyn Store,
        storages: Vec<u32>,
        may_block: bool,
    ) -> SqlResult<()> {
        let (asker, database) = (Asker::without_run(self, context), context.database.clone());
        let question = Users {
            database,
            storages,
            spares_waiters: may_block,
        };
        let (timeout_ms, began) = (Waiting::of(context).timeout_ms, (self.clock)());
        let (mut nodes, mut pause_ms) = (self.nodes(), FIRST_PAUSE_MS);
        let mut awaited: Option<BTreeSet<User>> = None;
        let _shown = context.backend.show_wait(WaitEvent::Relation);
        loop {
            let answers = asker.send(&question, std::mem::take(&mut nodes)).await?;
            let is_awaited = |user: &User| {
                user.0 != context.session_id && awaited.as_ref().is_none_or(|known| known.contains(user))
            };
            let mut left = BTreeSet::new();
            for (node, users) in answers.iter().filter(|(_, users)| users.iter().any(is_awaited)) {
                nodes.push(node.clone());
                left.extend(users.iter().copied().filter(is_awaited));
            }
            let Some((session, _)) = left.first() else {
                return Ok(());
            };
            let waited_ms = u64::try_from(((self.clock)() - began) / 1_000).unwrap_or(0);
            if (1..=waited_ms).contains(&timeout_ms) {
                return Err(timed_out(*session));
            }
            awaited = Some(left);
            store.sleep(pause_ms).await;
            pause_ms = LONGEST_PAUSE_MS.min(2 * pause_ms);
        }
    }
}

fn timed_out(session: u64) -> SqlError {
    let pid = backend_pid(session);
    lock_timeout()
        .detail(format!(
            "The open transaction of process {pid} has used the table."
        ))
        .hint("Try again when it has ended.")
}
