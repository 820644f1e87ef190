//! Finds out whether the cluster commits anything, without keeping it awake.
//!
//! A read or a watch of keys counts as a use of their range, whose owner then appends leases to the
//! journal. So this asks only the journal nodes. A lasting doubt counts as activity, under which
//! those who follow stored data poll it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use meridian_types::NodeName;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};
use tonic::Status;

use crate::internal::journal_client::JournalClient;
use crate::internal::{StateRequest, StateResponse, StreamState, WatchRequest};
use crate::journals::{JournalNodes, journal_client};
use crate::timeout::in_time;
use crate::{Network, Transport, direct};

/// The cluster is idle when its last commit is this old. An active one is checked this often.
const IDLE_AFTER: Duration = Duration::from_secs(2);
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// All streams are checked this often: an owner may have died before it announced a commit.
const RECHECK: Duration = Duration::from_secs(10);
/// A journal node whose calls fail is asked again for this long, because a busy machine lets calls
/// time out. Meanwhile the others of its group report the commits.
const PATIENCE: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// Limits the calls while readers make many ranges renew their leases.
const PAUSE: Duration = Duration::from_millis(50);
const MAX_BATCHES: usize = 1_000;
/// So many leases in one stream count as activity: only a newer report on the replication slots
/// lets the journal trim them.
const MAX_LEASES: u64 = 1_000;

type Client = JournalClient<Transport>;

/// Keeps `is_active` current, for ever.
pub async fn observe(network: &Network, founders: Vec<NodeName>, is_active: &watch::Sender<bool>) {
    let journals = JournalNodes::new(network, founders);
    loop {
        sleep(IDLE_AFTER).await;
        if let Err(status) = rest(network, &journals, is_active).await {
            tracing::debug!(%status, "cannot tell whether the cluster is idle");
        }
        is_active.send_replace(true);
    }
}

/// If the cluster is idle, says so, and waits until that may have changed.
async fn rest(
    network: &Network,
    journals: &JournalNodes,
    is_active: &watch::Sender<bool>,
) -> Result<(), Status> {
    let mut map = network.map();
    let nodes = journals.all(&map.borrow_and_update());
    let mut commits = FuturesUnordered::new();
    for node in &nodes {
        let mut client = journal_client(network, node);
        let found = state(&mut client, BTreeSet::new()).await?;
        let recent = found.now_earliest.saturating_sub(IDLE_AFTER.as_nanos() as u64);
        if found.streams.iter().any(|stream| stream.last_commit > recent) {
            return Ok(());
        }
        commits.push(next_commit(client, found.streams));
    }
    is_active.send_replace(false);
    tokio::select! {
        biased;
        ended = commits.next() => ended.unwrap_or(Ok(())),
        // The new map may name other journal nodes.
        Ok(()) = map.changed() => Ok(()),
    }
}

/// Returns when a journal node has a commit that `before` lacks.
async fn next_commit(mut client: Client, before: Vec<StreamState>) -> Result<(), Status> {
    let ends = before
        .into_iter()
        .map(|old| (old.stream, (old.last_commit, old.committed_lsn)));
    let before = BTreeMap::from_iter(ends);
    let has_changed = |now: &StreamState| {
        let (commit, lsn) = before.get(&now.stream).copied().unwrap_or_default();
        now.last_commit != commit || now.committed_lsn.saturating_sub(lsn) >= MAX_LEASES
    };
    let mut failing_since = None;
    loop {
        match follow(&mut client, &has_changed, &mut failing_since).await {
            Err(status) if failing_since.get_or_insert_with(Instant::now).elapsed() < PATIENCE => {
                tracing::debug!(%status, "a journal node does not tell of its commits");
                sleep(RETRY_PAUSE).await;
            }
            ended => return ended,
        }
    }
}

/// Returns when a stream has changed. Each answer of the journal node clears `failing_since`.
async fn follow(
    client: &mut Client,
    has_changed: &(dyn Fn(&StreamState) -> bool + Sync),
    failing_since: &mut Option<Instant>,
) -> Result<(), Status> {
    let opened = in_time(
        CALL_TIMEOUT,
        client.watch(direct::subscription(WatchRequest::default())),
    )
    .await?;
    let mut positions = direct::replies(opened).ready_chunks(MAX_BATCHES);
    // A commit may have arrived while no watch was open.
    let mut recheck_at = Instant::now();
    loop {
        let mut moved = BTreeSet::new();
        if let Ok(batches) = timeout_at(recheck_at, positions.next()).await {
            for batch in batches.ok_or_else(|| Status::unavailable("the watch has ended"))? {
                moved.extend(batch?.committed.iter().map(|position| position.stream));
            }
        }
        if Instant::now() >= recheck_at {
            moved.clear();
            recheck_at = Instant::now() + RECHECK;
        }
        if state(client, moved).await?.streams.iter().any(has_changed) {
            return Ok(());
        }
        *failing_since = None;
        sleep(PAUSE).await;
    }
}

/// The state of these streams, or of all if none is named.
async fn state(client: &mut Client, streams: BTreeSet<u64>) -> Result<StateResponse, Status> {
    let request = StateRequest {
        streams: streams.into_iter().collect(),
        ..StateRequest::default()
    };
    Ok(in_time(CALL_TIMEOUT, client.state(request)).await?.into_inner())
}
