//! Decides when the node is ready: when it can answer reads of its keys as of its start. Otherwise
//! an emptied node would count as ready immediately, and operators might stop the node that has the
//! data.
//!
//! The node is ready when it has applied the last commit of each stream that a majority of the
//! journal nodes holds, because one of them has every committed entry (I7). But such a commit may
//! never have become committed, and restarted journal nodes do not feed old entries until the
//! stream has an owner. So the node also asks the owners to close its ranges, as reads do (R15),
//! and is ready when they are closed through its start.
//!
//! With journal groups only the owners count. A majority of one group says nothing about a stream
//! that has left it, or about streams that an old map lacks.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use meridian_rpc::Network;
use meridian_rpc::internal::StateRequest;
use meridian_rpc::journals::journal_client;
use meridian_rpc::timeout::answer_within;
use meridian_types::{NodeName, RangeId, StreamId, Timestamp};
use tokio::time::{Instant, sleep};

use crate::error::StoreError;
use crate::shared::Shared;

/// The timeout of a state request to a journal node.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause between two checks.
const PAUSE: Duration = Duration::from_millis(20);
/// Usually the feed delivers what is missing within this time, so that no owner needs to be asked.
const FEED_TIMEOUT: Duration = Duration::from_millis(200);
/// How long a request to close a range stays active after each check.
const ASKED: Duration = Duration::from_secs(1);
/// A placed replica is ready when catching up has taken less than this, or after so many rounds.
const CLOSE_BEHIND: Duration = Duration::from_secs(1);
const MAX_ROUNDS: usize = 8;

/// The last commit of each stream.
type Commits = BTreeMap<StreamId, Timestamp>;

/// Runs until the node has caught up, or until shutdown.
pub(crate) async fn run(shared: Arc<Shared>, network: Network, journals: Vec<NodeName>) {
    let shutdown = shared.shutdown.clone();
    let caught_up = tokio::select! {
        biased;
        () = shutdown.cancelled() => return,
        caught_up = come_close(&shared, &network, &journals) => caught_up,
    };
    match caught_up {
        Ok(()) => shared.figures.caught_up.store(true, Ordering::Relaxed),
        Err(error) => shared.fail(error.to_string()),
    }
}

/// A placed replica gets reads as soon as it is ready, and may have copied for an hour. So it also
/// catches up with what was written meanwhile.
async fn come_close(shared: &Shared, network: &Network, journals: &[NodeName]) -> Result<(), StoreError> {
    for _ in 0..MAX_ROUNDS {
        let began = Instant::now();
        catch_up(shared, network, journals).await?;
        if !shared.is_placed() || began.elapsed() < CLOSE_BEHIND {
            break;
        }
    }
    Ok(())
}

async fn catch_up(shared: &Shared, network: &Network, journals: &[NodeName]) -> Result<(), StoreError> {
    let start = shared.clock.now().latest;
    let began = Instant::now();
    let mut wanted = None;
    loop {
        let has_groups = || !shared.owners.map().journal.groups.is_empty();
        if wanted.is_none() && !has_groups() {
            wanted = last_commits(network, journals).await;
        }
        // Until it follows a feed, the node has not checked that the journal matches its store.
        let is_following = shared.figures.feed_connected.load(Ordering::Relaxed);
        let is_filled = is_following && shared.restore_status().is_none() && !shared.store.is_incomplete()?;
        if let Some(wanted) = &wanted
            && is_filled
            && !has_groups()
            && has(shared, wanted)?
        {
            return Ok(());
        }
        let open = open_ranges(shared, start);
        if open.as_ref().is_some_and(Vec::is_empty) {
            return Ok(());
        }
        if is_filled && (began.elapsed() >= FEED_TIMEOUT || has_groups()) {
            for range in open.into_iter().flatten() {
                shared.wanted.add(range, start, Instant::now() + ASKED);
            }
        }
        sleep(PAUSE).await;
    }
}

fn has(shared: &Shared, wanted: &Commits) -> Result<bool, StoreError> {
    let progress = shared.store.progress()?;
    let last = |stream| progress.get(stream).copied().unwrap_or_default().last_commit;
    Ok(wanted.iter().all(|(stream, commit)| last(stream) >= *commit))
}

/// The ranges with keys of this node that are not closed through `at`. `None` while no range is
/// known.
fn open_ranges(shared: &Shared, at: Timestamp) -> Option<Vec<RangeId>> {
    let map = shared.owners.map();
    let open = map
        .overlapping(&shared.config.keys)
        .map(|range| range.id)
        .filter(|range| shared.closed(*range) < at);
    (!map.entries.is_empty()).then(|| open.collect())
}

/// The last commits that a majority of the journal nodes holds, committed or not. `None` if too few
/// answer.
async fn last_commits(network: &Network, journals: &[NodeName]) -> Option<Commits> {
    let asked = journals.iter().map(|journal| ask(network, journal));
    let mut answers: FuturesUnordered<_> = asked.collect();
    let (mut highest, mut count) = (Commits::new(), 0);
    while count <= journals.len() / 2 {
        let Some(answer) = answers.next().await? else {
            continue;
        };
        count += 1;
        for (stream, commit) in answer {
            let known = highest.entry(stream).or_default();
            *known = commit.max(*known);
        }
    }
    Some(highest)
}

/// The last commits of one journal node. `None` if it does not answer or its replaced disk is being
/// rebuilt.
async fn ask(network: &Network, journal: &NodeName) -> Option<Commits> {
    let mut client = journal_client(network, journal);
    // Ask for all streams, because this node's range map may be old.
    let state = answer_within(ANSWER_TIMEOUT, journal, client.state(StateRequest::default())).await?;
    let commits = (!state.rejoining).then_some(state.streams)?.into_iter();
    Some(
        commits
            .map(|state| (StreamId(state.stream), Timestamp(state.last_commit)))
            .collect(),
    )
}
