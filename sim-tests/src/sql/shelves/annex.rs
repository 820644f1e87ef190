//! A partition of the shelves that is detached concurrently beside two older transactions, again
//! and again (R36a). The statement is often cancelled, and then finalized.
//!
//! ```text
//! writer   BEGIN, adds a shelf ....................... may add a label, COMMIT
//! late     BEGIN, reads ...................................................... adds one, COMMIT
//! author                   DETACH CONCURRENTLY ....... FINALIZE ...............
//! watcher                     sees it pending, cancels
//!
//! no label refers to a shelf of the annex once its detach is pending
//! the annex has the writer's shelf if that has committed, and never the late one
//! ```

use std::time::Duration;

use meridian_sql::SqlResult;
use meridian_sql::error::state;
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::time::sleep;

use super::{OBSTACLES, RULE, check};
use crate::sql::Process;
use crate::sql::notes::Notes;
use crate::sql::session::{Level, Session, integer};
use crate::workload::Phase;

const CREATE: &str = "CREATE TABLE annex PARTITION OF shelf_rest FOR VALUES FROM (10) TO (20)";
/// With this, the detach does not change the parent of the leaf.
const NESTED: &str = "PARTITION BY LIST (id); CREATE TABLE annex_all PARTITION OF annex DEFAULT";
const DETACH: &str = "ALTER TABLE shelf_rest DETACH PARTITION annex";
const PLACE: &str = "SELECT count(*), count(*) FILTER (WHERE inhdetachpending)
    FROM pg_inherits WHERE inhrelid = to_regclass('annex')";

/// How often the watcher looks whether the detach is pending, and the pause after each time.
const LOOKS: u32 = 30;
const PAUSE: Duration = Duration::from_millis(50);

struct Clients<'a> {
    writer: Session,
    late: Session,
    author: Session,
    watcher: Session,
    notes: &'a Notes,
    rng: StdRng,
}

pub(in crate::sql) async fn run(process: &Process) {
    let notes = &process.notes;
    let session = |name: &str| {
        let mut session = Session::new(&format!("sql-annex-{name}"), process, Level::Snapshot);
        session.may_hang_up = false;
        session
    };
    let mut clients = Clients {
        writer: session("writer"),
        late: session("late"),
        author: session("author"),
        watcher: session("watcher"),
        notes,
        rng: process.rng("sql-annex"),
    };
    clients.author.node += 1;
    notes.ready().await;
    notes.changers.set(notes.changers.get() + 1);
    while process.control.phase.get() < Phase::Finish {
        match clients.round().await {
            Ok(None) => {}
            Ok(Some(what)) => notes.report(RULE, what),
            Err(error) => judge(notes, &Err(error)),
        }
        clients.writer.leave().await;
        clients.late.leave().await;
        sleep(PAUSE).await;
    }
    notes.changers.set(notes.changers.get() - 1);
}

/// A detach that was cancelled early has left nothing to finalize.
fn judge(notes: &Notes, result: &SqlResult<()>) {
    if let Err(error) = result {
        let expected = [OBSTACLES, &[state::OBJECT_NOT_IN_PREREQUISITE_STATE]].concat();
        notes.judge("sql-annex", error, &expected);
    }
}

impl Clients<'_> {
    async fn round(&mut self) -> SqlResult<Option<String>> {
        self.rebuild().await?;
        let Self {
            writer,
            late,
            author,
            watcher,
            notes,
            rng,
        } = self;
        let level = if rng.random_bool(0.3) { "on" } else { "off" };
        writer
            .run(&format!("SET meridian.read_committed = {level}"))
            .await?;
        writer.run("BEGIN; INSERT INTO shelf VALUES (11, 0)").await?;
        late.run("BEGIN; SELECT count(*) FROM ledger").await?;
        let (id, shelf) = (rng.random::<u32>(), rng.random_range(10..=11));
        let label = (rng.random_bool(0.5)).then(|| format!("INSERT INTO label VALUES ({id}, {shelf})"));
        let pid = integer(&author.run("SELECT pg_backend_pid()::bigint").await?, 0);
        let (looks, cancelled) = match rng.random_range(0..5) {
            // The writer races the first transaction of the detach.
            0 => (0, None),
            1 | 2 => (LOOKS, None),
            _ => (LOOKS, Some(pid)),
        };
        let write = async {
            judge(notes, &watch(watcher, looks, cancelled).await);
            let written = finish(writer, label.as_deref()).await;
            writer.leave().await;
            written
        };
        let (written, detached) = futures::join!(write, detach(author));
        judge(notes, &written);
        if let Some(what) = check(writer).await? {
            return Ok(Some(what));
        }
        detached?;
        judge(
            notes,
            &finish(late, Some("INSERT INTO shelf VALUES (12, 0)")).await,
        );
        let counts = "SELECT count(*) FILTER (WHERE id = 11), count(*) FILTER (WHERE id = 12) FROM annex";
        let rows = author.run(counts).await?;
        if written.is_ok() && integer(&rows, 0) == 0 && !notes.may_miss_commits.get() {
            return Ok(Some("the detached annex has lost a committed shelf".to_owned()));
        }
        Ok((integer(&rows, 1) > 0).then(|| "a shelf has reached the annex after its detach".to_owned()))
    }

    /// Replaces what the last round has left by an attached annex with one shelf.
    async fn rebuild(&mut self) -> SqlResult<()> {
        let author = &mut self.author;
        let place = author.run(PLACE).await?;
        if integer(&place, 1) > 0 {
            author.run(&format!("{DETACH} FINALIZE")).await?;
        } else if integer(&place, 0) > 0 {
            let text = format!("DELETE FROM label WHERE shelf >= 10; {DETACH}");
            author.run(&text).await?;
        }
        author.run("DROP TABLE IF EXISTS annex").await?;
        let below = if self.rng.random() { NESTED } else { "" };
        let text = format!("{CREATE} {below}; INSERT INTO annex VALUES (10, 0)");
        author.run(&text).await.map(drop)
    }
}

/// Waits for the detach to become pending, and then cancels the statement of this process.
async fn watch(watcher: &mut Session, looks: u32, cancelled: Option<i64>) -> SqlResult<()> {
    for _ in 0..looks {
        if integer(&watcher.run(PLACE).await?, 1) > 0 {
            break;
        }
        sleep(PAUSE).await;
    }
    if let Some(pid) = cancelled {
        watcher
            .run(&format!("SELECT pg_cancel_backend({pid})::text"))
            .await?;
    }
    Ok(())
}

/// Commits an open transaction after a last statement.
async fn finish(session: &mut Session, last: Option<&str>) -> SqlResult<()> {
    session.think().await;
    if let Some(text) = last {
        session.run(text).await?;
    }
    session.commit().await
}

async fn detach(author: &mut Session) -> SqlResult<()> {
    match author.run(&format!("{DETACH} CONCURRENTLY")).await {
        Err(error) if error.code == state::QUERY_CANCELED => {
            author.run(&format!("{DETACH} FINALIZE")).await.map(drop)
        }
        other => other.map(drop),
    }
}
