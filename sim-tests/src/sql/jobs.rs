//! A queue of jobs, which workers take with SKIP LOCKED.
//!
//! ```text
//! in every snapshot: a job has at most one result, and none while it is in the queue
//! without faults: no job is granted twice
//! ```

use meridian_sql::{Datum, SqlResult};
use rand::RngExt;
use rand::rngs::StdRng;

use super::notes::Notes;
use super::session::{Session, integer};

pub(super) const SETUP: &str = "
    CREATE TABLE job (id bigint PRIMARY KEY, priority int NOT NULL);
    CREATE TABLE result (id bigint PRIMARY KEY, job bigint NOT NULL);";

/// Takes a job and removes it in one statement.
const TAKE: &str = "
    DELETE FROM job WHERE id = (SELECT id FROM job ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED) RETURNING id";

pub(super) async fn step(session: &mut Session, rng: &mut StdRng, notes: &Notes) -> SqlResult<()> {
    let take = match rng.random_range(0..6) {
        0 | 1 => return enqueue(session, rng).await,
        2 => TAKE,
        3 => "SELECT id FROM job ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED",
        4 => "DECLARE k CURSOR FOR SELECT id FROM job ORDER BY id FOR UPDATE SKIP LOCKED; FETCH 2 k",
        _ => "SELECT id FROM job ORDER BY priority, id LIMIT 2 FOR UPDATE SKIP LOCKED",
    };
    session.run("BEGIN").await?;
    let rows = session.run(take).await?;
    let jobs: Vec<i64> = rows.iter().filter_map(|row| row.first()?.as_int()).collect();
    for job in &jobs {
        if !notes.granted_jobs.borrow_mut().insert(*job) && notes.is_quiet.get() {
            let what = format!("{} gets job {job}, which another session has got", session.name);
            notes.report("SQL: without faults, no job is granted twice", what);
        }
    }
    session.think().await;
    // A quiet run cancels no prepared statement, which would put the jobs back.
    for job in jobs.into_iter().map(Datum::Int8) {
        let id = Datum::Int8(rng.random::<u32>().into());
        let text = "INSERT INTO result VALUES ($1, $2)";
        session.repeat(text, vec![id, job.clone()]).await?;
        session.repeat("DELETE FROM job WHERE id = $1", vec![job]).await?;
    }
    session.run("COMMIT").await.map(|_| ())
}

async fn enqueue(session: &mut Session, rng: &mut StdRng) -> SqlResult<()> {
    let mut job = || format!("({}, {})", rng.random::<u64>() >> 1, rng.random_range(0..3));
    let text = format!("INSERT INTO job VALUES {}, {}", job(), job());
    session.run(&text).await.map(|_| ())
}

pub(super) async fn check(session: &mut Session) -> SqlResult<Option<String>> {
    let text = "SELECT id, count(*) FROM (SELECT id FROM job UNION ALL SELECT job FROM result) AS known
                GROUP BY id HAVING count(*) > 1";
    let rows = session.run(text).await?;
    let (job, times) = (integer(&rows, 0), integer(&rows, 1));
    Ok((times > 1).then(|| format!("job {job} is queued or done {times} times")))
}
