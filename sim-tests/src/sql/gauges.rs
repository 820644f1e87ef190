//! Increments that fire triggers, which write audit rows and notify. Increments conflict, so the
//! engine often replays them.
//!
//! ```text
//! in every snapshot: for the immediate and the deferred trigger, the audit rows are 1 … n
//! at the end: n = the acknowledged increments, plus some of those in doubt
//! always: a listener gets each value of n once, in order, and at the end the last one
//! ```

use std::collections::BTreeMap;
use std::time::Duration;

use meridian_sql::error::state;
use meridian_sql::{Datum, SqlResult};
use meridian_types::mutation::PATHS;
use rand::RngExt;
use rand::rngs::StdRng;

use super::Process;
use super::notes::Notes;
use super::session::{Row, Session};
use crate::workload::Phase;

pub(super) const RULE: &str = "SQL: triggers fire once for each committed change";
const NOTIFY_RULE: &str = "SQL: notifications arrive once and in order";
const GAUGES: i64 = 2;
const INCREMENT: &str = "UPDATE gauge SET n = n + 1 WHERE id = $1";
const PAUSE: Duration = Duration::from_millis(100);

pub(super) const SETUP: &str = "
    CREATE TABLE gauge (id int PRIMARY KEY, n int NOT NULL);
    INSERT INTO gauge VALUES (0, 0), (1, 0);
    CREATE TABLE gauge_audit (gauge int NOT NULL, n int NOT NULL, fired text NOT NULL);
    CREATE FUNCTION audit_gauge() RETURNS trigger LANGUAGE plpgsql AS $$
    BEGIN
        INSERT INTO gauge_audit VALUES (NEW.id, NEW.n, TG_NAME);
        IF TG_NAME = 'at_once' THEN
            PERFORM pg_notify('gauge', NEW.id || ' ' || NEW.n || repeat(' ', NEW.n % 16 / 15 * 7500));
        END IF;
        RETURN NULL;
    END $$;
    CREATE TRIGGER at_once AFTER UPDATE ON gauge FOR EACH ROW EXECUTE FUNCTION audit_gauge();
    CREATE CONSTRAINT TRIGGER at_commit AFTER UPDATE ON gauge DEFERRABLE INITIALLY DEFERRED
        FOR EACH ROW EXECUTE FUNCTION audit_gauge();";

pub(super) async fn step(session: &mut Session, rng: &mut StdRng, notes: &Notes) -> SqlResult<()> {
    let id = rng.random_range(0..GAUGES);
    let increment = || vec![Datum::Int8(id)];
    let result = if rng.random_bool(0.3) {
        session.repeat(INCREMENT, increment()).await
    } else {
        session.run("BEGIN").await?;
        session.repeat(INCREMENT, increment()).await?;
        if rng.random_bool(0.3) {
            // What is rolled back leaves neither rows nor notifications, and the first event of
            // the deferred trigger waits again.
            session.run("SAVEPOINT before").await?;
            session.repeat(INCREMENT, increment()).await?;
            if rng.random() {
                session.run("SET CONSTRAINTS ALL IMMEDIATE").await?;
            }
            session.run("ROLLBACK TO before").await?;
        }
        session.think().await;
        session.run("COMMIT").await
    };
    let result = result.map(|_| ());
    notes.gauges.add(id, &result);
    result
}

pub(super) async fn check(session: &mut Session) -> SqlResult<Option<String>> {
    let values = values(session).await?;
    let text = "SELECT gauge, count(*), count(DISTINCT n), max(n) FROM gauge_audit GROUP BY gauge, fired";
    let mut found: Vec<Vec<i64>> = session.run(text).await?.iter().map(integers).collect();
    found.sort();
    let changed = values.iter().filter(|(_, n)| **n > 0);
    let expected = changed.flat_map(|(id, n)| std::iter::repeat_n(vec![*id, *n, *n, *n], 2));
    let is_right = found.iter().cloned().eq(expected);
    Ok((!is_right).then(|| format!("the gauges are {values:?}; `{text}` gives {found:?}")))
}

/// Compares the gauges with what clients were told.
pub(super) async fn check_end(session: &mut Session, notes: &Notes) -> SqlResult<Option<String>> {
    Ok(notes.gauges.refute(&values(session).await?))
}

fn integers(row: &Row) -> Vec<i64> {
    row.iter().filter_map(Datum::as_int).collect()
}

async fn values(session: &mut Session) -> SqlResult<BTreeMap<i64, i64>> {
    let rows = session.run("SELECT id, n FROM gauge").await?;
    let pair = |row: &Row| Some((row.first()?.as_int()?, row.get(1)?.as_int()?));
    Ok(rows.iter().filter_map(pair).collect())
}

/// Listens until the audit.
pub(super) async fn listen(process: &Process, mut session: Session) {
    let notes = &process.notes;
    notes.listeners.set(notes.listeners.get() + 1);
    notes.ready().await;
    if let Err(what) = follow(process, &mut session).await {
        notes.report(NOTIFY_RULE, format!("{}: {what}", session.name));
    }
    notes.listeners.set(notes.listeners.get() - 1);
}

async fn follow(process: &Process, session: &mut Session) -> Result<(), String> {
    let notes = &process.notes;
    let mut first = BTreeMap::new();
    let mut listening = None;
    let mut heard: BTreeMap<i64, i64> = BTreeMap::new();
    let mut last = None;
    loop {
        // A new connection has missed what was sent before its LISTEN.
        if listening.is_none() || listening != session.connection_number() {
            first = listen_and_read(session, notes).await;
            listening = session.connection_number();
            heard.clear();
        }
        let payloads = match session.notifications() {
            Ok(payloads) => payloads,
            Err(error) if error.code == state::CONNECTION_FAILURE => continue,
            // The session is told, and closed.
            Err(_) if notes.may_lose_snapshots.get() => continue,
            Err(error) => return Err(error.to_string()),
        };
        for payload in payloads {
            let numbers = payload.trim_end().split_once(' ');
            let numbers = numbers.and_then(|(id, n)| id.parse::<i64>().ok().zip(n.parse::<i64>().ok()));
            let (id, n) = numbers.ok_or_else(|| format!("nobody has sent {payload:?}"))?;
            let before = heard.insert(id, n);
            let is_next = match before {
                Some(before) => n == before + 1,
                None => notes.may_miss_commits.get() || first.get(&id).is_some_and(|first| n <= first + 1),
            };
            if !is_next {
                return Err(format!(
                    "gauge {id} is {n} after {before:?}; at first they were {first:?}"
                ));
            }
            tracing::trace!(target: PATHS, path = "notification");
        }
        // If the last one never arrives, the audit does not end in time.
        let has_arrived = |(id, n): (&i64, &i64)| heard.get(id).or(first.get(id)) == Some(n);
        let is_complete =
            |last: &BTreeMap<i64, i64>| notes.may_miss_commits.get() || last.iter().all(has_arrived);
        if last.as_ref().is_some_and(is_complete) {
            return Ok(());
        }
        if last.is_none() && process.control.phase.get() >= Phase::Audit {
            last = Some(listen_and_read(session, notes).await);
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// The gauges after a LISTEN. Tries until it has them.
async fn listen_and_read(session: &mut Session, notes: &Notes) -> BTreeMap<i64, i64> {
    loop {
        let read = match session.run("LISTEN gauge").await {
            Ok(_) => values(session).await,
            Err(error) => Err(error),
        };
        match read {
            Ok(values) => return values,
            Err(error) => notes.judge(&session.name, &error, &[]),
        }
        tokio::time::sleep(PAUSE).await;
    }
}
