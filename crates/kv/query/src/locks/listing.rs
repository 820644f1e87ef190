//! Lists the locks of all ranges, and searches the waits among them for deadlocks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use meridian_protocol::events;
use meridian_protocol::locks::is_version_key;
use meridian_rpc::error::{KvResult, check_limit};
use meridian_rpc::v1::lock_request::Action;
use meridian_rpc::v1::{ListLocksRequest, ListLocksResponse, LockEntry, LockRequest};
use meridian_types::mutation::{PATHS, Rule, is_broken};
use meridian_types::{Key, StreamId, limits, millis};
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
                Ok(parts) => break joined(parts.into_iter().flatten()),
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

    /// The holders and waiters of the keys with several waiters. A range that does not list all of
    /// its own is left out, so those of a table may be incomplete.
    async fn contested_locks(&self, waits: &[LockEntry]) -> Vec<LockEntry> {
        let (keys, map) = (deadlock::contested_keys(waits), self.owners.map());
        let streams: BTreeSet<StreamId> = keys
            .iter()
            .flat_map(|key| {
                let key = Key::from(*key);
                let ranges = map.lookup(&key).into_iter().chain(map.mirrors_of(&key));
                Vec::from_iter(ranges.map(|entry| entry.stream))
            })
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
            let since_ms = millis(measured.elapsed());
            waits.into_iter().map(move |wait| LockEntry {
                waited_ms: wait.waited_ms.saturating_add(since_ms),
                ..wait
            })
        };
        joined(parts.into_iter().flat_map(as_of_now))
    }
}

/// R36: names a table lock once, even if it is held or awaited at several ranges.
fn joined(entries: impl Iterator<Item = LockEntry>) -> Vec<LockEntry> {
    let (mut all, mut positions) = (Vec::<LockEntry>::new(), BTreeMap::new());
    for entry in entries {
        let on_table = entry.lock.as_ref().filter(|lock| is_version_key(&lock.key));
        let known = on_table.zip(entry.locker).and_then(|(lock, locker)| {
            let name = (
                lock.key.clone(),
                lock.mode,
                locker.session,
                locker.scope,
                entry.is_waiting,
            );
            let position = *positions.entry(name).or_insert(all.len());
            all.get_mut(position)
        });
        let Some(known) = known else {
            all.push(entry);
            continue;
        };
        known.waited_ms = known.waited_ms.max(entry.waited_ms);
        for (sessions, more) in [
            (&mut known.blocked_by, entry.blocked_by),
            (&mut known.waits_for, entry.waits_for),
        ] {
            sessions.extend(more);
            sessions.sort_unstable();
            sessions.dedup();
        }
    }
    all
}

#[cfg(test)]
mod tests {
    use meridian_rpc::v1::{Lock, Locker};

    use super::*;

    #[test]
    fn the_waits_of_one_request_at_several_mirrors_are_one_entry() {
        let wait = |session, waited_ms, sessions: &[u64]| LockEntry {
            lock: Some(Lock {
                key: b"\xffSt\0\0\x40\0"[..].into(),
                mode: 8,
            }),
            locker: Some(Locker { session, scope: 1 }),
            is_waiting: true,
            waited_ms,
            blocked_by: sessions.to_vec(),
            waits_for: sessions.to_vec(),
        };
        let listed = [wait(1, 5, &[4]), wait(2, 1, &[1]), wait(1, 7, &[3, 4])];
        assert_eq!(
            joined(listed.into_iter()),
            [wait(1, 7, &[3, 4]), wait(2, 1, &[1])]
        );
    }
}
