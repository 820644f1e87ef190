//! A published row counts up. A consumer reads its changes from a slot, confirms some, and often
//! restarts on another node. The table gets new columns beside open writers.
//!
//! ```text
//! a read has consecutive values, up to at least the last one that was acknowledged before it
//! it begins after those that are confirmed, and skips none that the consumer has not confirmed
//! a change has the defaults of all columns that were added before its commit
//! ```

mod initial_copy;
mod temporary;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use meridian_sql::error::state;
use meridian_sql::{Datum, SqlResult};
use meridian_types::mutation::PATHS;
use rand::RngExt;
use tokio::time::{sleep, timeout};

use super::{PAUSE, Verdict, ensure, insist, session, until};
use crate::sql::Process;
use crate::sql::session::{NO_REPLAY, Row, Session, integer};
use crate::workload::Phase;

pub(super) const SETUP: &str = "
    CREATE TABLE ticker (id int PRIMARY KEY, n int, label text); INSERT INTO ticker VALUES (0, 0);
    CREATE PUBLICATION ticks FOR TABLE ticker;
    CREATE TABLE late (label text);";
const TICK: &str = "UPDATE ticker SET n = n + 1, label = 'tick ' || n + 1 || ':' WHERE id = 0 RETURNING n";
/// The message of an update ends with the label and the added columns. Other messages give an
/// empty text.
const PEEK: &str = "
    SELECT lsn, split_part(encode(data, 'escape'), 'tick ', 2)
    FROM pg_logical_slot_peek_binary_changes('ticks', NULL, NULL,
        'proto_version', '1', 'publication_names', 'ticks')";

/// How many columns the table gets at most.
const ADDED_COLUMNS: usize = 12;

/// What the producers know to be committed.
#[derive(Default)]
struct Acknowledged {
    value: Cell<i64>,
    /// For some values, how many columns were added before their commit.
    columns: RefCell<BTreeMap<i64, usize>>,
}

/// Works until the consumer has read the slot after the faults.
pub(super) async fn run(process: &Process) -> Verdict {
    let mut consumer = session(process, "consumer", 0);
    create_slot(process, &mut consumer, "ticks").await;
    let acknowledged = Acknowledged::default();
    let producer = |node| until(process, Phase::Calm, produce(process, node, &acknowledged));
    futures::try_join!(
        producer(0),
        producer(1),
        until(process, Phase::Calm, add_columns(process, &acknowledged)),
        initial_copy::run(process),
        temporary::run(process),
        consume(process, &mut consumer, &acknowledged)
    )?;
    // The slot would keep the journal from being trimmed.
    drop_slot(process, &mut consumer, "ticks").await;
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

async fn create_slot(process: &Process, session: &mut Session, name: &str) {
    let text = format!("SELECT pg_create_logical_replication_slot('{name}', 'pgoutput')");
    while attempt(process, session, &text, &[state::DUPLICATE_OBJECT])
        .await
        .is_err()
    {
        drop_slot(process, session, name).await;
    }
}

async fn drop_slot(process: &Process, session: &mut Session, name: &str) {
    let text = format!("SELECT pg_drop_replication_slot('{name}')");
    while let Err(error) = attempt(process, session, &text, &[state::UNDEFINED_OBJECT]).await
        && error.code != state::UNDEFINED_OBJECT
    {}
}

async fn produce(process: &Process, node: usize, acknowledged: &Acknowledged) -> Verdict {
    let mut session = session(process, "producer", node);
    loop {
        let rows = insist(process, &mut session, TICK, &[]).await.unwrap_or_default();
        acknowledged
            .value
            .set(acknowledged.value.get().max(integer(&rows, 0)));
        sleep(PAUSE).await;
    }
}

/// Adds each column while a writer is open that cannot be replayed.
async fn add_columns(process: &Process, acknowledged: &Acknowledged) -> Verdict {
    let mut writer = session(process, "open-producer", 0);
    let mut migrator = session(process, "widener", 1);
    let begin = format!("BEGIN; {NO_REPLAY}; {TICK}");
    let mut rng = process.rng(&migrator.name);
    for count in 1..=ADDED_COLUMNS {
        sleep(rng.random_range(PAUSE / 2..2 * PAUSE)).await;
        let rows = insist(process, &mut writer, &begin, &[])
            .await
            .unwrap_or_default();
        let add = format!("ALTER TABLE ticker ADD c{count} text DEFAULT 'added'");
        let mut adding = Box::pin(ensure(process, &mut migrator, &add, &[state::DUPLICATE_COLUMN]));
        // After conflicts, the writer may hold a lock for which the change waits.
        let is_added = timeout(3 * PAUSE, &mut adding).await.is_ok();
        if attempt(process, &mut writer, "COMMIT", &[]).await.is_ok() && is_added {
            acknowledged.columns.borrow_mut().insert(integer(&rows, 0), count);
        }
        writer.leave().await;
        if !is_added {
            adding.await;
        }
    }
    Ok(())
}

/// The value of an update in the slot, and how many added columns it has.
fn change(row: &[Datum]) -> Option<(i64, usize)> {
    let [_, Datum::Text(text)] = row else { return None };
    let (value, rest) = text.split_once(':')?;
    Some((value.parse().ok()?, rest.matches("added").count()))
}

async fn consume(process: &Process, session: &mut Session, acknowledged: &Acknowledged) -> Verdict {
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
        let least = acknowledged.value.get();
        let Ok(rows) = attempt(process, session, PEEK, &[]).await else {
            continue;
        };
        let mut values = Vec::new();
        for (value, columns) in rows.iter().map(Vec::as_slice).filter_map(change) {
            let added = acknowledged.columns.borrow().get(&value).copied().unwrap_or(0);
            if columns < added {
                return Err(format!("change {value} has {columns} of {added} added columns"));
            }
            values.push(value);
        }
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
