//! The change feed of a cluster, for replication slots, and the journal's hold for them.

use std::fmt;
use std::time::Duration;

use futures::future::join_all;
use futures::stream::{self, BoxStream, FuturesUnordered};
use futures::{StreamExt, TryStreamExt};
use meridian_client::{Client, Error, Key, KeyRange, Timestamp, Watch, WatchEvent, WatchOptions};
use meridian_rpc::Transport;
use meridian_rpc::internal::commit_log_client::CommitLogClient;
use meridian_rpc::internal::{MeasureHoldsRequest, SlotHoldRequest, StateRequest, StreamState};
use meridian_rpc::journals::{JournalNodes, journal_client};
use meridian_rpc::network::Network;
use meridian_rpc::timeout::answer_within;
use meridian_sql::SqlResult;
use meridian_sql::catalog::keys;
use meridian_sql::engine::SlotHold;
use meridian_sql::store::{Committed, LogHold};
use meridian_types::{NodeName, RangeMap, StreamId};

use crate::store::read_error;

/// A journal node that is down delays `pg_replication_slots` by at most this.
const MEASURE_TIMEOUT: Duration = Duration::from_secs(1);
/// The holder of an advisory lock must have time left to read its lease instead.
const PROOF_TIMEOUT: Duration = Duration::from_secs(1);
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);

/// See [`meridian_sql::store::Store::changes`].
pub(crate) fn follow(
    client: Client,
    after: u64,
    progress: Duration,
) -> BoxStream<'static, SqlResult<Committed>> {
    let (start, end) = keys::wal();
    let keys = KeyRange::new(Key(start), Key(end));
    let options = WatchOptions::after(Timestamp(after))
        .with_tables()
        .progress_every(progress);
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
            let commit = transaction.commit.0;
            let head = keys::wal_head();
            let items = transaction.writes.iter().filter_map(|write| {
                let value = write.value.as_ref()?;
                match keys::outbox_database(&write.key.0) {
                    Some(database) => Some(Committed::Events(commit, database, value.clone())),
                    None => (write.key.0 == head).then_some(Committed::Head(commit)),
                }
            });
            items.collect()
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
    fn nodes(&self) -> Vec<NodeName> {
        let map = self.network.map().borrow().clone();
        JournalNodes::new(&self.network, self.founders.clone()).all(&map)
    }

    fn clients(&self) -> Vec<(NodeName, CommitLogClient<Transport>)> {
        let client = |node: &NodeName| (node.clone(), CommitLogClient::new(self.network.transport(node)));
        self.nodes().iter().map(client).collect()
    }

    /// The timestamp of the cluster's newest commit, if all of them answer.
    pub(crate) async fn last_commit(&self) -> Option<u64> {
        let mut calls = Vec::new();
        for node in self.nodes() {
            let mut client = journal_client(&self.network, &node);
            calls.push(async move {
                answer_within(REPORT_TIMEOUT, &node, client.state(StateRequest::default())).await
            });
        }
        let states: Vec<_> = join_all(calls).await.into_iter().collect::<Option<_>>()?;
        let streams = states.iter().flat_map(|state| &state.streams);
        streams.map(|stream| stream.last_commit).max()
    }

    /// See [`meridian_sql::store::Store::unwritten_since`]. The key's range is the home of such a
    /// commit, so a majority of that range's voters has it.
    pub(crate) async fn unwritten_since(&self, key: &[u8]) -> Option<u64> {
        let map = self.network.map().borrow().clone();
        let stream = map.lookup_bytes(key)?.stream;
        let nodes = JournalNodes::new(&self.network, self.founders.clone());
        let mut calls = FuturesUnordered::new();
        for node in nodes.voters(&map, stream) {
            let mut client = journal_client(&self.network, &node);
            let request = StateRequest {
                streams: vec![stream.0],
                ..StateRequest::default()
            };
            calls.push(async move { answer_within(PROOF_TIMEOUT, &node, client.state(request)).await });
        }
        let mut states = Vec::new();
        while let Some(answer) = calls.next().await {
            states.extend(answer.and_then(|mut answer| answer.streams.pop()));
            if let Some(bound) = commit_bound(&nodes, &map, &states) {
                return Some(bound);
            }
        }
        None
    }

    /// Tells all of them. One that misses it goes by an earlier report.
    pub(crate) async fn report(&self, hold: SlotHold) {
        let report = SlotHoldRequest {
            snapshot: hold.snapshot,
            confirmed: hold.valid_slots.values().min().map(|from| from.saturating_sub(1)),
            valid_slots: hold.valid_slots.into_iter().collect(),
            lost_slots: hold.lost_slots,
            failing_subscriptions: hold.failing_subscriptions,
        };
        let mut reports = Vec::new();
        for (node, mut client) in self.clients() {
            let report = report.clone();
            reports.push(
                async move { answer_within(REPORT_TIMEOUT, &node, client.hold_for_slots(report)).await },
            );
        }
        join_all(reports).await;
    }

    /// See [`meridian_sql::store::Store::log_holds`].
    pub(crate) async fn holds(&self, needed_from: Vec<u64>) -> Vec<LogHold> {
        let request = MeasureHoldsRequest { needed_from };
        let mut calls = Vec::new();
        for (node, mut client) in self.clients() {
            let request = request.clone();
            calls.push(
                async move { answer_within(MEASURE_TIMEOUT, &node, client.measure_holds(request)).await },
            );
        }
        let answers = Vec::from_iter(join_all(calls).await.into_iter().flatten());
        let tightest = |slot: usize| {
            let holds = answers.iter().filter_map(|answer| {
                let held_bytes = *answer.held_bytes.get(slot)?;
                let safe_bytes = answer.limit_bytes.saturating_sub(held_bytes);
                Some(LogHold {
                    held_bytes,
                    safe_bytes,
                })
            });
            holds.min_by_key(|hold| hold.safe_bytes)
        };
        (0..request.needed_from.len()).map_while(tightest).collect()
    }
}

/// At or above every commit that has written the keys of a stream, by the states that its voters
/// report. `None`: too few of them rule out that the keys or the stream have moved since this map.
fn commit_bound(nodes: &JournalNodes, map: &RangeMap, states: &[StreamState]) -> Option<u64> {
    let majority = nodes.majority(map, StreamId(states.first()?.stream));
    let counts = |state: &&StreamState| !state.rejoining && !state.sealed && nodes.is_settled(map, state);
    let commits = Vec::from_iter(states.iter().filter(counts).map(|state| state.last_commit));
    if commits.len() < majority {
        return None;
    }
    // Earlier streams may have ordered the keys.
    let floors = map.reshaping.retired.values().map(|retired| retired.floor.0);
    commits.into_iter().chain(floors).max()
}

#[cfg(test)]
mod tests {
    use meridian_rpc::internal::Voters;
    use meridian_types::{KeySet, Lsn, RangeId, RetiredStream};

    use super::*;

    #[test]
    fn only_a_majority_that_still_orders_the_keys_bounds_their_commits() {
        let founders = ["a", "b", "c"].map(NodeName::from).into();
        let nodes = JournalNodes::seen_from("a".into(), String::new(), founders);
        let mut map = RangeMap::single(Vec::new());
        let at = |last_commit| StreamState {
            stream: 1,
            last_commit,
            ..StreamState::default()
        };
        assert_eq!(commit_bound(&nodes, &map, &[at(5)]), None);
        assert_eq!(commit_bound(&nodes, &map, &[at(7), at(5)]), Some(7));
        let doubts: [fn(&mut StreamState); 4] = [
            |state| state.sealed = true,
            |state| state.rejoining = true,
            |state| state.voters_unknown = true,
            |state| {
                let [current, next] =
                    [["a", "b", "c"], ["d", "e", "f"]].map(|all| all.map(String::from).into());
                state.voters = Some(Voters { current, next });
            },
        ];
        for doubt in doubts {
            let mut states = [at(5), at(5)];
            doubt(&mut states[1]);
            assert_eq!(commit_bound(&nodes, &map, &states), None, "{states:?}");
        }
        let retired = RetiredStream {
            range: RangeId(9),
            keys: KeyRange::all(),
            set: KeySet::all(),
            candidates: Vec::new(),
            last: Lsn(1),
            floor: Timestamp(8),
        };
        map.reshaping.retired.insert(StreamId(9), retired);
        assert_eq!(commit_bound(&nodes, &map, &[at(0), at(0)]), Some(8));
    }
}
