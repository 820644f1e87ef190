//! The change feed of a cluster, for replication slots, and the journal's hold for them.

use std::fmt;
use std::time::Duration;

use futures::future::join_all;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use meridian_client::{Client, Error, KeyRange, Timestamp, Watch, WatchEvent, WatchOptions};
use meridian_rpc::internal::SlotHoldRequest;
use meridian_rpc::internal::commit_log_client::CommitLogClient;
use meridian_rpc::journals::JournalNodes;
use meridian_rpc::network::Network;
use meridian_sql::SqlResult;
use meridian_sql::engine::SlotHold;
use meridian_sql::store::Committed;
use meridian_types::NodeName;
use tokio::time::timeout;

use crate::store::read_error;

/// How often the position of an idle feed advances.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);

/// See [`meridian_sql::store::Store::changes`].
pub(crate) fn follow(client: Client, keys: KeyRange, after: u64) -> BoxStream<'static, SqlResult<Committed>> {
    let options = WatchOptions::after(Timestamp(after))
        .with_tables()
        .progress_every(PROGRESS_INTERVAL);
    stream::once(async move { client.watch(keys, options).await })
        .map_ok(|watch| stream::try_unfold(watch, next_event))
        .try_flatten()
        .map_ok(|items| stream::iter(items).map(Ok::<_, Error>))
        .try_flatten()
        .map_err(read_error)
        .boxed()
}

async fn next_event(mut watch: Watch) -> Result<Option<(Vec<Committed>, Watch)>, Error> {
    let items = match watch.next().await? {
        WatchEvent::Transaction(transaction) => {
            let values = transaction.writes.iter().filter_map(|write| write.value.clone());
            values
                .map(|value| Committed::Value(transaction.commit.0, value))
                .collect()
        }
        WatchEvent::Progress(through) => vec![Committed::Through(through.0)],
        _ => Vec::new(),
    };
    Ok(Some((items, watch)))
}

/// The journal nodes, which keep the commits that slots need.
#[derive(Clone)]
pub(crate) struct Journals {
    pub(crate) network: Network,
    pub(crate) founders: Vec<NodeName>,
}

impl fmt::Debug for Journals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Journals").field(&self.founders).finish()
    }
}

impl Journals {
    /// Tells all of them. One that misses it goes by an earlier report.
    pub(crate) async fn report(&self, hold: SlotHold) {
        let SlotHold { snapshot, confirmed } = hold;
        let map = self.network.map().borrow().clone();
        let nodes = JournalNodes::new(&self.network, self.founders.clone()).all(&map);
        let mut reports = Vec::new();
        for node in &nodes {
            let mut client = CommitLogClient::new(self.network.transport(node));
            let report = SlotHoldRequest { snapshot, confirmed };
            reports.push(async move {
                timeout(REPORT_TIMEOUT, client.hold_for_slots(report))
                    .await
                    .is_ok()
            });
        }
        join_all(reports).await;
    }
}
