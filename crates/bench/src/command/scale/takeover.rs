//! Measures how long writes wait when the owner of their range is killed, and when it comes back
//! and gets the range again. The new owner must know the outcomes of recent transactions, so their
//! number grows from one measurement to the next.

use std::path::Path;
use std::time::Duration;

use futures::{StreamExt, TryStreamExt, stream};
use meridian_client::Client;
use tokio::time::{Instant, sleep};

use super::args::{ScaleArgs, ascending};
use super::cluster::Cluster;
use super::layout::Layout;
use super::recovery::{seconds, time_to_write};
use super::result::{Measurement, TakeoverTimes};
use crate::error::{Error, Result};
use crate::output::note;
use crate::workload::keys;

/// The owner that the range prefers. There is one other adjudicator.
const OWNER: &str = "adjudicator-1";
/// Transactions that are committed concurrently.
const AT_ONCE: usize = 512;
/// The sessions that they share.
const SESSIONS: usize = 16;
/// The number of keys that they write.
const KEYS: u64 = 10_000;
/// How long writes are measured after the preferred owner restarts. It gets the range back some
/// seconds later.
const UNTIL_RETURNED: Duration = Duration::from_secs(12);
/// The key whose writes are timed.
const KEY: &str = "taken over";
/// The pause between two attempts.
const PAUSE: Duration = Duration::from_millis(5);

/// Measures one cluster with more and more recent transactions.
pub(super) async fn measure_takeover(dir: &Path, args: &ScaleArgs) -> Result<Vec<Measurement>> {
    let layout = Layout {
        ranges: 1,
        adjudicators: 2,
        ..Layout::default()
    };
    let mut cluster = Cluster::start(dir, args, layout).await?;
    let client = cluster.client(SESSIONS)?;
    let (mut committed, mut results) = (0, Vec::new());
    for recent in ascending(&args.recent) {
        note(&format!("committing {recent} transactions"));
        commit(&client, committed..recent, args.value_bytes as usize).await?;
        committed = recent;
        cluster.kill_node(OWNER);
        let killed_s = time_to_write(&client, KEY, PAUSE, Instant::now()).await;
        cluster.start_stopped()?;
        let times = TakeoverTimes {
            recent,
            killed_s,
            moved_s: longest_write(&client, UNTIL_RETURNED).await,
        };
        note(&format!("{times:?}"));
        results.push(Measurement::Takeover(times));
    }
    Ok(results)
}

/// Commits transactions that write one key each.
async fn commit(client: &Client, numbers: std::ops::Range<u64>, value_bytes: usize) -> Result<()> {
    let value = bytes::Bytes::from(vec![b'x'; value_bytes]);
    let puts = stream::iter(numbers).map(|number| client.put(keys::user(number % KEYS), value.clone()));
    let all: Result<(), meridian_client::Error> = puts
        .buffer_unordered(AT_ONCE)
        .try_for_each(|_| async { Ok(()) })
        .await;
    all.map_err(Error::system("meridian", "cannot commit a transaction"))
}

/// Writes again and again for `length`, and returns the time of the longest write.
async fn longest_write(client: &Client, length: Duration) -> f64 {
    let (began, mut longest) = (Instant::now(), 0.0_f64);
    while began.elapsed() < length {
        let write = Instant::now();
        time_to_write(client, KEY, PAUSE, write).await;
        longest = longest.max(seconds(write));
        sleep(PAUSE).await;
    }
    longest
}
