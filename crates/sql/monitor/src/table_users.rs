//! Waits for the open transactions of all SQL nodes that have used a table.

use std::collections::{BTreeMap, BTreeSet};

use meridian_sql_executor::{Outlasting, Waiting, lock_timeout};
use meridian_sql_ir::store::Store;
use meridian_sql_types::backends::{Backend, WaitEvent};
use meridian_sql_types::context::backend_pid;
use meridian_sql_types::{Context, SqlError, SqlResult};
use serde::{Deserialize, Serialize};

use super::gather::Asker;
use super::{Monitor, Question};
use crate::peers::Peer;

/// The pauses between two questions double from the first to the longest.
const FIRST_PAUSE_MS: u64 = 5;
const LONGEST_PAUSE_MS: u64 = 200;
/// Even a request for a free lock shows as a wait. A user counts as blocked once so many answers in
/// a row have shown one, which takes at least half a second.
const WAITS_OF_BLOCKED: u32 = 8;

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

    /// The wanted ones of the users that these nodes have, and the nodes that have such a user.
    async fn ask(
        &self,
        asker: &Asker<'_>,
        nodes: Vec<Peer>,
        is_wanted: impl Fn(&User) -> bool,
    ) -> SqlResult<(BTreeSet<User>, Vec<Peer>)> {
        let answers = asker.send(self, nodes).await?;
        let (mut found, mut homes) = (BTreeSet::new(), Vec::new());
        for (node, users) in answers.iter().filter(|(_, users)| users.iter().any(&is_wanted)) {
            homes.push(node.clone());
            found.extend(users.iter().copied().filter(&is_wanted));
        }
        Ok((found, homes))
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
    /// wait, so it then ends when all remaining users are blocked by locks.
    pub async fn outlast_table_users(
        &self,
        context: &Context,
        store: &dyn Store,
        storages: Vec<u32>,
        may_block: bool,
    ) -> SqlResult<()> {
        let asker = Asker::without_run(self, context);
        let [all, running] = [false, true].map(|spares_waiters| Users {
            database: context.database.clone(),
            storages: storages.clone(),
            spares_waiters,
        });
        let (timeout_ms, began) = (Waiting::of(context).timeout_ms, (self.clock)());
        let _shown = context.backend.show_wait(WaitEvent::Relation);
        let mut listed = Outlasting::new(store, context.session_id, Some(began));
        let is_other = |user: &User| user.0 != context.session_id;
        let (mut awaited, mut nodes) = all.ask(&asker, self.nodes(), is_other).await?;
        let (mut waits, mut pause_ms) = (BTreeMap::<User, u32>::new(), FIRST_PAUSE_MS);
        let outcome = loop {
            if may_block {
                let (unblocked, _) = running.ask(&asker, nodes.clone(), is_other).await?;
                let waiting = awaited.difference(&unblocked);
                waits = waiting
                    .map(|user| (*user, waits.get(user).unwrap_or(&0) + 1))
                    .collect();
            }
            let may_end = |user: &&User| waits.get(*user).is_none_or(|count| *count < WAITS_OF_BLOCKED);
            let Some((session, _)) = awaited.iter().find(may_end) else {
                break Ok(());
            };
            let waited_ms = u64::try_from(((self.clock)() - began) / 1_000).unwrap_or(0);
            if (1..=waited_ms).contains(&timeout_ms) {
                break Err(timed_out(*session));
            }
            listed.show(&awaited).await;
            store.sleep(pause_ms).await;
            pause_ms = LONGEST_PAUSE_MS.min(2 * pause_ms);
            (awaited, nodes) = all.ask(&asker, nodes, |user| awaited.contains(user)).await?;
        };
        listed.show(&BTreeSet::new()).await;
        outcome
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
