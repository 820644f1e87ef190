//! Serves `Watch` from the log of the fake's commits.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use meridian_rpc::KvError;
use meridian_rpc::convert::range_from_bytes;
use meridian_rpc::v1::{Mutation, WatchRequest, WatchResponse, WatchStart, WatchUpdate, WatchedTransaction};
use meridian_types::{Key, KeyRange, Timestamp, watched_spans};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tonic::{Status, Streaming};

use super::FakeCluster;
use super::store::Store;

/// All watches get progress marks as often as any may ask for.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(50);

/// The keys and the position of each watch, by its id.
type Watches = BTreeMap<u64, (Vec<KeyRange>, u64)>;

impl FakeCluster {
    pub(super) async fn serve_watches(
        self,
        mut requests: Streaming<WatchRequest>,
        responses: mpsc::Sender<Result<WatchResponse, Status>>,
        kill: CancellationToken,
    ) {
        let mut commits = self.lock().store.committed.subscribe();
        let (mut watches, mut has_requests) = (Watches::new(), true);
        loop {
            let request = tokio::select! {
                biased;
                () = kill.cancelled() => {
                    let _ = responses.send(Err(Status::unavailable("connection reset by the fake"))).await;
                    return;
                }
                request = requests.message(), if has_requests => {
                    has_requests = matches!(request, Ok(Some(_)));
                    request.ok().flatten()
                }
                _ = commits.changed() => None,
                () = tokio::time::sleep(PROGRESS_INTERVAL) => None,
            };
            let (updates, server_position) =
                step(&mut self.lock().store, &mut watches, request.unwrap_or_default());
            // The last message also tells a client without watches that the server advances.
            for updates in updates.into_iter().map(|update| vec![update]).chain([Vec::new()]) {
                if responses
                    .send(Ok(WatchResponse {
                        updates,
                        server_position,
                    }))
                    .await
                    .is_err()
                {
                    return;
                }
            }
        }
    }
}

fn spans(start: WatchStart) -> Vec<KeyRange> {
    let keys = range_from_bytes(start.start, start.end).intersection(&KeyRange::prefix(Key(start.prefix)));
    keys.map(|keys| watched_spans(&keys, start.with_tables))
        .unwrap_or_default()
}

/// The updates after a request, and the present.
fn step(store: &mut Store, watches: &mut Watches, request: WatchRequest) -> (Vec<WatchUpdate>, u64) {
    let now = store.now();
    let update = |id, through| WatchUpdate {
        ids: vec![id],
        through,
        ..WatchUpdate::default()
    };
    let failure = |id, error: KvError| WatchUpdate {
        error: Some(error.to_proto()),
        ..update(id, 0)
    };
    let mut updates = Vec::new();
    watches.retain(|id, _| !request.cancel.contains(id));
    for start in request.start {
        let (id, after) = (start.id, start.after.unwrap_or(now));
        let spans = spans(start);
        if spans.is_empty() {
            updates.push(failure(
                id,
                KvError::invalid("the range has no key that can be watched"),
            ));
        } else if after < store.horizon {
            let min_start = Timestamp(store.horizon);
            updates.push(failure(id, KvError::SnapshotTooOld { min_start }));
        } else {
            updates.push(update(id, after));
            watches.insert(id, (spans, after));
        }
    }
    for (id, (spans, position)) in watches {
        let first = store.log.partition_point(|(_, commit, _)| *commit <= *position);
        for (txn, commit, writes) in &store.log[first..] {
            let seen = writes
                .iter()
                .filter(|(key, _)| spans.iter().any(|span| span.contains(&key.0)));
            let mutation = |(key, value): (&Key, &Option<Bytes>)| Mutation {
                key: key.0.clone(),
                value: value.clone(),
            };
            let mutations: Vec<Mutation> = seen.map(mutation).collect();
            if !mutations.is_empty() {
                let transactions = vec![WatchedTransaction {
                    txn_id: txn.to_bytes(),
                    commit_timestamp: *commit,
                    cleared: Vec::new(),
                    mutations,
                }];
                updates.push(WatchUpdate {
                    transactions,
                    ..update(*id, *commit)
                });
            }
        }
        *position = now.max(*position);
        updates.push(update(*id, *position));
    }
    (updates, now)
}
