//! Sessions that compute without end, beside one that must get its answers.

use std::error::Error;
use std::time::Duration;

use futures::future::{join_all, try_join, try_join_all};
use meridian_sql::error::state;

use super::connection::{Connection, Request};
use crate::cluster::Shared;

const LOOP: &str = "DO $$ DECLARE n bigint := 0; BEGIN LOOP n := n + 1; END LOOP; END $$";
const JOIN: &str = "SELECT sum(a + b) FROM generate_series(1, 100000) a, generate_series(1, 100000) b";
const SETUP: &str = "CREATE TABLE t (id int PRIMARY KEY, n int); INSERT INTO t VALUES (1, 0)";
const POINTS: [&str; 2] = [
    "SELECT n FROM t WHERE id = 1",
    "UPDATE t SET n = n + 1 WHERE id = 1",
];
const SIMPLE: Request<'static> = Request::Simple { data: "" };
/// Three leases. Each second costs about one of a real processor.
const LASTING: Duration = Duration::from_secs(3);
/// With only one thread, each message of a point statement waits for a slice of every runaway.
const POINT_LIMIT: Duration = Duration::from_millis(200);
const CANCEL_LIMIT: Duration = Duration::from_millis(500);

/// Returns what was measured, if it is within the limits. It uses no timer, so it needs no runtime.
pub async fn run(shared: &Shared) -> Result<String, Box<dyn Error>> {
    let port = shared
        .postgres
        .beginning_with(0, &shared.plan)
        .pop()
        .ok_or("no SQL node")?;
    let settings = [("user", "meridian"), ("database", "meridian")];
    let mut bystander = Connection::open(port.clone(), &settings).await?;
    bystander.exchange(SETUP, SIMPLE).await??;
    let (mut runaways, mut cancels) = (Vec::new(), Vec::new());
    for text in [LOOP, JOIN, LOOP, JOIN] {
        let mut connection = Connection::open(port.clone(), &settings).await?;
        cancels.push(connection.cancel());
        runaways.push(async move {
            match connection.exchange(text, SIMPLE).await {
                Ok(Err(error)) if error.code == state::QUERY_CANCELED => Ok(()),
                other => Err(Box::<dyn Error>::from(format!("{text}: {other:?}"))),
            }
        });
    }
    let now = || shared.time.elapsed();
    let beside = async {
        let (end, mut slowest) = (now() + LASTING, Duration::ZERO);
        while now() < end {
            for text in POINTS {
                let began = now();
                bystander.exchange(text, SIMPLE).await??;
                slowest = slowest.max(now() - began);
            }
        }
        let cancelled = now();
        join_all(cancels).await;
        Ok::<_, Box<dyn Error>>((slowest, cancelled))
    };
    let (_, (slowest, cancelled)) = try_join(try_join_all(runaways), beside).await?;
    let cancel = now() - cancelled;
    let measured = format!("the slowest point statement took {slowest:?}, cancelling {cancel:?}");
    if slowest > POINT_LIMIT || cancel > CANCEL_LIMIT {
        return Err(measured.into());
    }
    Ok(measured)
}
