//! How `deadlock_timeout` changes the duration of a deadlock across ranges.

use std::time::Duration;

use futures::future::join;
use meridian_sql::error::state;

use super::{Outcome, SIMPLE, connect, pause};
use crate::cluster::Shared;
use crate::cluster::postgres::Port;

/// Half of the default timeout.
const MARGIN: Duration = Duration::from_millis(500);
/// Only waits that are well apart have an order.
const WAITS_APART: Duration = Duration::from_millis(300);
const IN_FIRST_RANGE: &str = "SELECT id FROM scattered WHERE id = 0 FOR UPDATE";
const IN_LAST_RANGE: &str = "SELECT id FROM stock WHERE id = 1 FOR UPDATE";

/// Returns a line unless a short timeout ends the deadlock sooner, and a long one no later.
pub(super) async fn judge(shared: &Shared, port: &Port) -> Outcome<Option<String>> {
    let insert = "INSERT INTO scattered VALUES (0)";
    connect(port, "off").await?.exchange(insert, SIMPLE).await??;
    let usual = duration(shared, port, "1s").await?;
    let short = duration(shared, port, "10ms").await?;
    let long = duration(shared, port, "100s").await?;
    let line =
        format!("a deadlock takes {usual:?}, with a short timeout {short:?}, with a long one {long:?}");
    println!("\n{line}");
    Ok((short + MARGIN > usual || long > usual + MARGIN).then_some(line))
}

/// For how long the session that closes a cycle waits for its error.
async fn duration(shared: &Shared, port: &Port, timeout: &str) -> Outcome<Duration> {
    let (mut first, mut last) = (connect(port, "on").await?, connect(port, "on").await?);
    first
        .exchange(&format!("BEGIN; {IN_FIRST_RANGE}"), SIMPLE)
        .await??;
    let begin = format!("BEGIN; SET deadlock_timeout = '{timeout}'; {IN_LAST_RANGE}");
    last.exchange(&begin, SIMPLE).await??;
    let closing = async {
        pause(shared, WAITS_APART).await;
        let began = shared.time.elapsed();
        let answer = last.exchange(IN_FIRST_RANGE, SIMPLE).await;
        (answer, shared.time.elapsed() - began)
    };
    let waiting = format!("{IN_LAST_RANGE}; ROLLBACK");
    let (resumed, (answer, time)) = join(first.exchange(&waiting, SIMPLE), closing).await;
    resumed??;
    match answer? {
        Err(error) if error.code == state::DEADLOCK_DETECTED => Ok(time),
        other => Err(format!("the last member of a deadlock has got {other:?}").into()),
    }
}
