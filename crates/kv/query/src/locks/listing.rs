//! Lists the locks of all ranges, and searches the waits among them for deadlocks.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use meridian_protocol::events;
use meridian_rpc::error::{KvResult, check_limit};
use meridian_rpc::v1::lock_request::Action;
use meridian_rpc::v1::{ListLocksRequest, ListLocksResponse, LockEntry, LockRequest};
use meridian_types::limits;
use meridian_types::mutation::{PATHS, Rule, is_broken};
use prost::Message;
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::{Limits, deadlock};
use crate::processor::Processor;

/// A search leaves out ranges that take longer. A cycle in the others is still one.
const LISTING_TIMEOUT: Duration = Duration::from_millis(500);
/// For how long searches share their first listing.
const LISTING_REUSE: Duration = Duration::from_millis(250);
/// A listing shares its message with other replies.
const MAX_LISTING_BYTES: usize = limits::MAX_MESSAGE_BYTES - (2 << 20);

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

    /// If the request is the victim of a deadlock, leaves its queues and returns the cycle.
    pub(super) async fn leave_deadlock(&self, request: &LockRequest, deadline: Instant) -> Option<Vec<u64>> {
        let locker = request.locker?;
        let first = self.recent_waits().await;
        let (cycle, waits) = if is_broken(Rule::DeadlockCycle) {
            (vec![locker.session], first.to_vec())
        } else {
            deadlock::cycle_ended_by(locker.session, &first)?;
            let waits = deadlock::lasting(&first, self.waits().await);
            (deadlock::cycle_ended_by(locker.session, &waits)?, waits)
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
        tracing::trace!(target: events::TARGET, event = "deadlock", session = locker.session, cycle = ?cycle);
        tracing::trace!(target: PATHS, path = "deadlock-across");
        let now = Instant::now();
        let limits = Limits {
            wait: now,
            steps: now,
            deadline: deadline.min(now + LISTING_TIMEOUT),
        };
        if let Err(error) = self.lock_within(&release, limits).await {
            tracing::debug!(%error, "a deadlocked locker keeps its place until its lease ends");
        }
        Some(cycle)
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
