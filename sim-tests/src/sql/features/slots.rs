//! A published row counts up. A consumer reads its changes from a slot, confirms some, and often
//! restarts on another node.
//!
//! ```text
//! a read has consecutive values, up to at least the last one that was acknowledged before it
//! it begins after those that are confirmed, and skips none that the consumer has not confirmed
//! ```

use std::cell::Cell;

use meridian_sql::error::state;
use meridian_sql::{Datum, SqlResult};
use meridian_types::mutation::PATHS;
use rand::Rng;
use tokio::time::sleep;

use super::{PAUSE, Verdict, insist, session, until};
use crate::sql::Process;
use crate::sql::session::{Row, Session, integer};
use crate::workload::Phase;

pub(super) const SETUP: &str = "
    CREATE TABLE ticker (id int PRIMARY KEY, n int, label text); INSERT INTO ticker VALUES (0, 0);
    CREATE PUBLICATION ticks FOR TABLE ticker;";
const TICK: &str = "UPDATE ticker SET n = n + 1, label = 'tick ' || n + 1 WHERE id = 0 RETURNING n";
const CREATE: &str = "SELECT pg_create_logical_replication_slot('ticks', 'pgoutput')";
const DROP: &str = "SELECT pg_drop_replication_slot('ticks')";
/// The message of an update ends with the label. Other messages give an empty text.
const PEEK: &str = "
    SELECT lsn, split_part(encode(data, 'escape'), 'tick ', 2)
    FROM pg_logical_slot_peek_binary_changes('ticks', NULL, NULL,
        'proto_version', '1', 'publication_names', 'ticks')";

/// Works until the consumer has read the slot after the faults.
pub(super) async fn run(process: &Process) -> Verdict {
    let mut consumer = session(process, "consumer", 0);
    while attempt(process, &mut consumer, CREATE, &[state::DUPLICATE_OBJECT])
        .await
        .is_err()
    {
        drop_slot(process, &mut consumer).await;
    }
    let acknowledged = Cell::new(0);
    let producer = |node| until(process, Phase::Calm, produce(process, node, &acknowledged));
    futures::try_join!(
        producer(0),
        producer(1),
        consume(process, &mut consumer, &acknowledged)
    )?;
    // The slot would keep the journal from being trimmed.
    drop_slot(process, &mut consumer).await;
    Ok(())
}

/// The slot may be in use at any time, because the lock of a former session can outlast it.
async fn attempt(
    process: &Process,
    session: &mut Session,
    text: &str,
    mistakes: &[&str],
) -> SqlResult<Vec<Row>> {
    let result = session.run(text).await;
    if let Err(error) = &result {
        process.notes.judge(
            &session.name,
            error,
            &[mistakes, &[state::OBJECT_IN_USE]].concat(),
        );
        sleep(PAUSE).await;
    }
    result
}

async fn drop_slot(process: &Process, session: &mut Session) {
    while let Err(error) = attempt(process, session, DROP, &[state::UNDEFINED_OBJECT]).await
        && error.code != state::UNDEFINED_OBJECT
    {}
}

async fn produce(process: &Process, node: usize, acknowledged: &Cell<i64>) -> Verdict {
    let mut session = session(process, "producer", node);
    loop {
        let rows = insist(process, &mut session, TICK, &[]).await.unwrap_or_default();
        acknowledged.set(acknowledged.get().max(integer(&rows, 0)));
        sleep(PAUSE).await;
    }
}

async fn consume(process: &Process, session: &mut Session, acknowledged: &Cell<i64>) -> Verdict {
    let mut rng = process.rng(&session.name);
    let mut confirmed = Confirmed::default();
    loop {
        sleep(2 * PAUSE).await;
        let restarts = rng.random();
        if restarts {
            session.hang_up();
            session.node += 1;
        }
        let is_last = process.control.phase.get() > Phase::Chaos;
        let least = acknowledged.get();
        let Ok(rows) = attempt(process, session, PEEK, &[]).await else {
            continue;
        };
        let values: Vec<i64> = rows.iter().filter_map(|row| row.get(1)?.as_int()).collect();
        if !confirmed.allows(&values, least) {
            return Err(format!(
                "it has {values:?} after {least} changes, with {confirmed:?}"
            ));
        }
        if restarts && confirmed.surely > 0 {
            tracing::trace!(target: PATHS, path = "slot-resumed");
        }
        if is_last {
            return Ok(());
        }
        if let (Some(last), Some([Datum::Text(lsn), _])) = (values.last(), rows.last().map(Vec::as_slice))
            && rng.random_bool(0.7)
        {
            confirmed.possibly = *last;
            let advance = format!("SELECT pg_replication_slot_advance('ticks', '{lsn}')");
            if attempt(process, session, &advance, &[]).await.is_ok() {
                confirmed.surely = *last;
            }
        }
    }
}

/// Up to which value the consumer has confirmed. A confirmation that fails may still be stored.
#[derive(Debug, Default)]
struct Confirmed {
    surely: i64,
    possibly: i64,
}

impl Confirmed {
    /// Whether a read may have these values, if the value `least` was acknowledged before it.
    fn allows(&self, values: &[i64], least: i64) -> bool {
        let before = values.first().map_or(self.possibly, |first| first - 1);
        let last = values.last().copied().unwrap_or(before);
        (self.surely..=self.possibly).contains(&before)
            && values.iter().copied().eq(before + 1..=last)
            && last >= least
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_neither_skips_nor_reorders_nor_repeats_what_is_confirmed() {
        let confirmed = Confirmed {
            surely: 2,
            possibly: 3,
        };
        assert!(confirmed.allows(&[3, 4, 5], 5));
        assert!(confirmed.allows(&[4, 5, 6], 5));
        assert!(confirmed.allows(&[], 3));
        for wrong in [&[][..], &[5], &[3, 4], &[3, 5], &[3, 5, 4, 6], &[2, 3, 4, 5]] {
            assert!(!confirmed.allows(wrong, 5), "{wrong:?}");
        }
    }
}
