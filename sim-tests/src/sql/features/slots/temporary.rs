//! A session keeps a temporary slot for a while, and a rival on another node tries to drop it. The
//! next round takes the same name on the rival's node.
//!
//! ```text
//! without faults: the rival is refused, whether the slot's claim is new or rests
//! the name becomes free after the end of the session or its node
//! ```

use meridian_sql::error::state;
use meridian_types::mutation::PATHS;
use rand::RngExt;
use tokio::time::sleep;

use super::{attempt, create_slot, drop_slot};
use crate::sql::Process;
use crate::sql::features::{PAUSE, Verdict, session};
use crate::workload::Phase;

const CREATE: &str = "SELECT pg_create_logical_replication_slot('passing', 'pgoutput', true)";
const DROP: &str = "SELECT pg_drop_replication_slot('passing')";

pub(super) async fn run(process: &Process) -> Verdict {
    let mut owner = session(process, "slot-owner", 0);
    let mut rival = session(process, "slot-rival", 1);
    let mut rng = process.rng(&owner.name);
    while process.control.phase.get() <= Phase::Chaos {
        let created = attempt(process, &mut owner, CREATE, &[state::DUPLICATE_OBJECT]).await;
        if created.is_err() {
            continue;
        }
        sleep(rng.random_range(PAUSE..25 * PAUSE)).await;
        match attempt(process, &mut rival, DROP, &[state::UNDEFINED_OBJECT]).await {
            Err(error) if error.code == state::OBJECT_IN_USE => {
                tracing::trace!(target: PATHS, path = "slot-refused");
            }
            answer if process.notes.is_quiet.get() => {
                return Err(format!("dropping the slot of another session gives {answer:?}"));
            }
            _ => {}
        }
        for session in [&mut owner, &mut rival] {
            session.hang_up();
            session.node += 1;
        }
    }
    owner.hang_up();
    // The record of an ended slot would keep the journal from being trimmed for a minute.
    create_slot(process, &mut rival, "passing").await;
    drop_slot(process, &mut rival, "passing").await;
    Ok(())
}
