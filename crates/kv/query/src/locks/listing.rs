//! Lists the locks of all ranges, and searches the waits among them for deadlocks.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use meridian_protocol::events;
use meridian_rpc::error::{KvResult, check_limit};
use meridian_rpc::v1::lock_request::Action;
use meridian_rpc::v1::{ListLocksRequest, ListLocksResponse, LockEntry, LockRequest};
use meridian_types::mutation::{PATHS, Rule, is_broken};
use meridian_types::{Key, StreamId, limits};
use prost::Message;
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::Limits;
use super::deadlock::{self, Remedy};
use crate::processor::Processor;

/// A search leaves out ranges that take longer. A cycle in the others is still one.
const LISTING_TIMEOUT: Duration = Duration::from_millis(500);
/// For how long searches share their first listing.
const LISTING_REUSE: Duration = Duration::from_millis(250);
/// A listing shares its message with other replies.
const MAX_LISTING_BYTES: usize = limits::MAX_MESSAGE_BYTES - (2 << 20);
/// An owner cuts its listing off at 4 MiB without saying so. It counts an entry as up to three
/// times its encoded length.
const WHOLE_LISTING_BYTES: usize = 1 << 20;

/// The last listing of all waits, and when it ended. Without it, each of many waiters would list
/// all the others.
#[derive(Default)]
pub(crate) struct RecentWaits(Mutex<Option<(Instant, Arc<[LockEntry]>)>>);

impl Processor {
    /// The locks of all ranges.
    pub(crate) async fn list_locks(
        &self,
        request: ListLocksRequest,
        deadline: Instant,
    ) -> KvResult<ListLocksResponse> {
        if !self.has_locks() {
            return Ok(ListLocksResponse::default());
        }
        let mut backoff = self.retry.backoff();
        let entries = loop {
            let map = self.owners.map();
            let ranges = map.entries.iter();
            let calls = ranges.map(|range| self.ask_to_list(range.stream, request, deadline));
            match join_all(calls).await.into_iter().collect::<Result<Vec<_>, _>>() {
                Ok(parts) => break parts.into_iter().flatten().collect(),
                Err(failed) => failed.pause(&mut backoff, deadline).await?,
            }
        };
        let response = ListLocksResponse { entries };
        check_limit(
            "bytes of the list of locks",
            response.encoded_len(),
            MAX_LISTING_BYTES,
        )?;
        Ok(response)
    }

    /// If the request is the victim of a deadlock, leaves its queues and returns the cycle. It also
    /// leaves them if that resolves a cycle without a victim.
    pub(super) async fn leave_deadlock(&self, request: &LockRequest, deadline: Instant) -> Option<Vec<u64>> {
        let locker = request.locker?;
        let first = self.recent_waits().await;
        let (remedy, waits) = if is_broken(Rule::DeadlockCycle) {
            (Remedy::GiveUp(vec![locker.session]), first.to_vec())
        } else if deadlock::is_in_cycle(locker.session, &first) {
            let contested = self.contested_locks(&first).await;
            let waits = deadlock::lasting(&first, self.waits().await);
            (deadlock::remedy(locker.session, &waits, &contested)?, waits)
        } else {
            return None;
        };
        let own = waits.into_iter().filter(|wait| wait.locker == Some(locker));
        let release = LockRequest {
            locker: Some(locker),
            action: Action::Release.into(),
            locks: own.filter_map(|wait| wait.lock).collect(),
            ..LockRequest::default()
        };
        if release.locks.is_empty() {
            return None;
        }
        let cycle = match remedy {
            Remedy::GiveUp(cycle) => {
                tracing::trace!(target: events::TARGET, event = "deadlock", session = locker.session, cycle = ?cycle);
                tracing::trace!(target: PATHS, path = "deadlock-across");
                Some(cycle)
            }
            Remedy::Requeue => None,
        };
        let now = Instant::now();
        let limits = Limits {
            wait: now,
            steps: now,
            deadline: deadline.min(now + LISTING_TIMEOUT),
        };
        if let Err(error) = self.lock_within(&release, limits).await {
            tracing::debug!(%error, "a deadlocked locker keeps its place until its lease ends");
        }
        cycle
    }

    /// The holders and waiters of the keys with several waiters, where all of them are known.
    async fn contested_locks(&self, waits: &[LockEntry]) -> Vec<LockEntry> {
        let (keys, map) = (deadlock::contested_keys(waits), self.owners.map());
        let streams: BTreeSet<StreamId> = keys
            .iter()
            .filter_map(|key| Some(map.lookup(&Key::from(*key))?.stream))
            .collect();
        let (request, deadline) = (ListLocksRequest::default(), Instant::now() + LISTING_TIMEOUT);
        let calls = streams
            .into_iter()
            .map(|stream| self.ask_to_list(stream, request, deadline));
        let mut all = Vec::new();
        for listed in join_all(calls).await {
            match listed {
                Ok(entries)
                    if entries.iter().map(Message::encoded_len).sum::<usize>() < WHOLE_LISTING_BYTES =>
                {
                    all.extend(entries)
                }
                _ => tracing::debug!("a search for deadlocks lacks the holders of a range"),
            }
        }
        all.retain(|entry: &LockEntry| {
            entry
                .lock
                .as_ref()
                .is_some_and(|lock| keys.contains(&lock.key[..]))
        });
        all
    }

    async fn recent_waits(&self) -> Arc<[LockEntry]> {
        let mut recent = self.recent_waits.0.lock().await;
        if let Some((_, waits)) = recent.as_ref().filter(|(at, _)| at.elapsed() < LISTING_REUSE) {
            return waits.clone();
        }
        let waits: Arc<[LockEntry]> = self.waits().await.into();
        *recent = Some((Instant::now(), waits.clone()));
        waits
    }

    /// The waits of all ranges that answer, with their durations as of now.
    async fn waits(&self) -> Vec<LockEntry> {
        let began = Instant::now();
        let list = |stream| async move {
            let request = ListLocksRequest { only_waiting: true };
            let waits = self.ask_to_list(stream, request, began + LISTING_TIMEOUT).await;
            // The owner has measured about halfway through the call.
            (began + began.elapsed() / 2, waits.unwrap_or_default())
        };
        let map = self.owners.map();
        let parts = join_all(map.entries.iter().map(|range| list(range.stream))).await;
        let as_of_now = |(measured, waits): (Instant, Vec<LockEntry>)| {
            let since_ms = u64::try_from(measured.elapsed().as_millis()).unwrap_or_default();
            waits.into_iter().map(move |wait| LockEntry {
                waited_ms: wait.waited_ms.saturating_add(since_ms),
                ..wait
            })
        };
        parts.into_iter().flat_map(as_of_now).collect()
    }
}
