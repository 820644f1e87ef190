//! A table is published beside an open writer. A subscriber with an older slot then copies it.
//!
//! ```text
//! every row of the table is in that copy or in the slot
//! ```

use meridian_sql::error::state;
use rand::RngExt;
use tokio::time::timeout;

use super::{attempt, create_slot, drop_slot};
use crate::sql::Process;
use crate::sql::features::{PAUSE, Verdict, ensure, insist, session};
use crate::sql::session::{NO_REPLAY, Row, Session, integer};
use crate::workload::Phase;

const ROUNDS: usize = 6;
const PUBLISH: &str = "CREATE PUBLICATION late FOR TABLE late";
const CHANGES: &str = "pg_logical_slot_peek_binary_changes('late', NULL, NULL,
    'proto_version', '1', 'publication_names', 'late')";

pub(super) async fn run(process: &Process) -> Verdict {
    let mut subscriber = session(process, "subscriber", 1);
    let mut rng = process.rng(&subscriber.name);
    for round in 0..ROUNDS {
        if process.control.phase.get() > Phase::Chaos {
            break;
        }
        let mut writer = session(process, "early-writer", round);
        let first = if rng.random() { NO_REPLAY } else { "SELECT 1" };
        let begin = format!("BEGIN; {first}; INSERT INTO late VALUES ('round {round}')");
        let stored = format!("SELECT count(*) FROM late WHERE label = 'round {round}'");
        create_slot(process, &mut subscriber, "late").await;
        ensure(process, &mut writer, &begin, &[]).await;
        let mut subscribing = Box::pin(async {
            ensure(process, &mut subscriber, PUBLISH, &[state::DUPLICATE_OBJECT]).await;
            count(process, &mut subscriber, &stored).await
        });
        // Below cluster version 13, the publication may wait for the writer.
        let early = timeout(10 * PAUSE, &mut subscribing).await;
        drop(attempt(process, &mut writer, "COMMIT", &[]).await);
        writer.leave().await;
        let copied = match early {
            Ok(copied) => copied,
            Err(_) => subscribing.as_mut().await,
        };
        drop(subscribing);
        let present = count(process, &mut subscriber, &stored).await;
        let sent =
            format!("SELECT count(*) FROM {CHANGES} WHERE encode(data, 'escape') LIKE '%round {round}'");
        let streamed = attempt(process, &mut subscriber, &sent, &[]).await;
        drop_slot(process, &mut subscriber, "late").await;
        if streamed.is_ok_and(|rows| copied + integer(&rows, 0) < present) {
            return Err(format!(
                "the row of round {round} is neither in the initial copy nor in the slot"
            ));
        }
        ensure(
            process,
            &mut subscriber,
            "DROP PUBLICATION late",
            &[state::UNDEFINED_OBJECT],
        )
        .await;
    }
    Ok(())
}

async fn count(process: &Process, session: &mut Session, query: &str) -> i64 {
    let rows: Vec<Row> = insist(process, session, query, &[]).await.unwrap_or_default();
    integer(&rows, 0)
}
