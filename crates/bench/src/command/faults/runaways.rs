//! Queries that do not end occupy the owner's node: the latency of other clients, and how long a
//! cancel takes.

use std::time::Duration;

use futures::future::try_join_all;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};
use tokio_postgres::NoTls;

use super::cases::Query;
use super::clients::Clients;
use super::cluster::{Cluster, Log};
use super::history::Round;
use super::processors;
use super::result::{Figures, Percentile};
use crate::error::{Error, Result};
use crate::system::{Region, SqlSession, message_of};

const PER_PROCESSOR: usize = 4;
const THINK_TIME: Duration = Duration::from_millis(30);
/// The usual latency is measured for so long.
const BEFORE: Duration = Duration::from_millis(1_500);
/// Longer than it takes to depose an owner that does not answer.
const LASTING: Duration = Duration::from_secs(4);
const CANCEL_TIMEOUT: Duration = Duration::from_secs(3);
/// A query that has ended by itself starts again after this time.
const RESTART_DELAY: Duration = Duration::from_millis(50);

const TEXTS: &str = "
    CREATE TABLE document AS SELECT id, repeat(md5(id::text) || ' ', 30) v FROM generate_series(1, 100) id";
const LOOP: &str = "
    CREATE FUNCTION spin(n bigint) RETURNS bigint IMMUTABLE LANGUAGE plpgsql
        AS 'BEGIN WHILE n > 0 LOOP n := n - 1; END LOOP; RETURN n; END';
    CREATE TABLE spun (n bigint, g bigint GENERATED ALWAYS AS (spin(n)) STORED)";

/// What the query needs, and its text.
fn statements(query: Query) -> (&'static str, String) {
    let search =
        |condition| format!("SELECT count(*) FROM document, generate_series(1, 1000) i WHERE {condition}");
    match query {
        Query::Patterns => (
            TEXTS,
            search("v || i ILIKE ANY (array(SELECT '%z' || g || '%' FROM generate_series(1, 5000) g))"),
        ),
        Query::Search => (TEXTS, search("to_tsvector('english', repeat(v || i, 50)) @@ 'z'")),
        Query::Hashes => (
            "",
            "SELECT count(md5(repeat('x', 20000000 + i))) FROM generate_series(1, 10000) i".to_owned(),
        ),
        Query::Like => (
            "",
            "SELECT repeat('a', 300000) LIKE '%' || repeat('a', 30000) || '_b'".to_owned(),
        ),
        Query::Joins => {
            let joins = (1..900).map(|at| format!("JOIN item t{at} ON t{at}.id = t{}.n", at - 1));
            (
                "",
                format!(
                    "EXPLAIN SELECT 1 FROM item t0 {}",
                    Vec::from_iter(joins).join(" ")
                ),
            )
        }
        Query::Loop => (LOOP, "INSERT INTO spun VALUES (1000000000000)".to_owned()),
        Query::Views => {
            let create = "CREATE OR REPLACE TEMP VIEW";
            let views =
                (1..=22).map(|at| format!("{create} v{at} AS TABLE v{0} UNION ALL TABLE v{0};", at - 1));
            let views = Vec::from_iter(views).join(" ");
            (
                "",
                format!("{create} v0 AS TABLE item; {views} SELECT count(*) FROM v22"),
            )
        }
    }
}

pub(super) async fn measure(cluster: &Cluster, query: Query) -> Result<Figures> {
    let (setup, text) = statements(query);
    cluster.session(Region::A).await?.query_first(setup).await?;
    let sessions =
        try_join_all((0..PER_PROCESSOR * processors()).map(|_| cluster.session(Region::A))).await?;
    let owner = cluster.until_first_node_owns().await?;
    let clients = Clients::start(cluster, THINK_TIME).await?;
    sleep(BEFORE).await;
    let began = Instant::now();
    cluster.log.write("the queries begin");
    let running = sessions
        .iter()
        .map(|session| run_away(session, &text, began + LASTING, &cluster.log));
    let runs = try_join_all(running).await?;
    let history = clients.stop().await;
    let before = began - BEFORE..began;
    let during = began..Instant::now();
    let p99 = |step: fn(&Round) -> Duration| Percentile {
        before_ms: history.p99_ms(step, &before, &before),
        during_ms: history.p99_ms(step, &during, &before),
    };
    let cancel = runs.iter().filter_map(|run| run.cancel).max();
    Ok(Figures::Runaways {
        read_p99: p99(|round| round.read),
        commit_p99: p99(|round| round.commit),
        has_takeover: cluster.owner().await? != Some(owner),
        cancel_s: cancel.map(|took| took.as_secs_f64()),
        is_unstoppable: cancel.is_some_and(|took| took >= CANCEL_TIMEOUT),
        ended_early: runs.iter().map(|run| run.ended_early).sum(),
        errors: history.errors,
    })
}

#[derive(Default)]
struct Run {
    /// How often the query ended by itself, for example at a limit.
    ended_early: usize,
    /// `None` if no query ran at the end.
    cancel: Option<Duration>,
}

/// Keeps the query running until `end`, and cancels it.
async fn run_away(session: &SqlSession, text: &str, end: Instant, log: &Log) -> Result<Run> {
    let mut run = Run::default();
    // A cancel must not overtake its query.
    while Instant::now() + RESTART_DELAY < end {
        let mut query = std::pin::pin!(session.client.batch_execute(text));
        if let Ok(answer) = timeout_at(end, &mut query).await {
            log.write(&format!(
                "a query has ended by itself: {:?}",
                answer.as_ref().map_err(message_of)
            ));
            run.ended_early += 1;
            sleep(RESTART_DELAY).await;
            continue;
        }
        let sent = session.client.cancel_token().cancel_query(NoTls).await;
        sent.map_err(Error::system("sql", "cannot cancel"))?;
        let answer = timeout(CANCEL_TIMEOUT, query).await;
        run.cancel = Some(end.elapsed());
        log.write(&format!(
            "after the cancel: {:?}",
            answer.map(|answer| answer.map_err(|error| message_of(&error)))
        ));
    }
    sleep_until(end).await;
    Ok(run)
}
