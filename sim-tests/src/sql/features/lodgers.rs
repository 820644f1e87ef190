//! A session under a connection limit stays on each node, so that the node's liveness lease can
//! rest when a fault comes. The auditor checks, after all of them have left:
//!
//! ```text
//! no lease rests for ever: a live node ends its own, and that of a dead one is challenged
//! ```

use futures::future::join_all;
use meridian_sql::error::state;
use tokio::time::sleep;

use super::{PAUSE, Verdict, ensure, session};
use crate::sql::Process;

pub(super) async fn run(process: &Process) -> Verdict {
    if process.notes.is_quiet.get() {
        return Ok(());
    }
    let create = "CREATE ROLE lodger LOGIN CONNECTION LIMIT 1000";
    let mut owner = session(process, "landlord", 0);
    ensure(process, &mut owner, create, &[state::DUPLICATE_OBJECT]).await;
    owner.hang_up();
    join_all((0..process.plan.nodes).map(|node| stay(process, node))).await;
    Ok(())
}

async fn stay(process: &Process, node: usize) {
    let mut lodger = session(process, "lodger", node);
    "lodger".clone_into(&mut lodger.user);
    loop {
        ensure(process, &mut lodger, "SELECT 1", &[]).await;
        sleep(5 * PAUSE).await;
    }
}
