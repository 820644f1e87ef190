//! The reads of one connection at one replica.

use std::sync::Arc;
use std::task::{Context, Poll};

use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use meridian_protocol::closing::ClosedMap;
use tokio::sync::watch;
use tokio_util::sync::ReusableBoxFuture;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::open::{OpenReads, Reading};
use super::prefetch::Prefetcher;
use crate::shared::Shared;

type Closed = watch::Receiver<ClosedMap>;

/// Whether a connection may use a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Access {
    Open,
    /// It takes no new reads.
    Draining,
    /// Its reads are refused.
    Ended,
}

pub(super) struct Lane {
    pub shared: Arc<Shared>,
    pub access: Access,
    pub reads: OpenReads,
    prefetcher: Prefetcher<Reading>,
    offloaded: FuturesUnordered<BoxFuture<'static, Reading>>,
    /// Ends when a closed timestamp has risen.
    closed_ts: ReusableBoxFuture<'static, Closed>,
    _reader: TaskTrackerToken,
}

async fn next_closed_ts(mut closed: Closed) -> Closed {
    // The lane keeps the sender alive.
    let _ = closed.changed().await;
    closed
}

impl Lane {
    pub fn new(shared: Arc<Shared>, prefetcher: Prefetcher<Reading>) -> Self {
        Self {
            access: Access::Open,
            reads: OpenReads::new(shared.clone()),
            prefetcher,
            offloaded: FuturesUnordered::new(),
            closed_ts: ReusableBoxFuture::new(next_closed_ts(shared.closed.subscribe())),
            _reader: shared.readers.token(),
            shared,
        }
    }

    /// Whether it has neither a read nor an answer.
    pub fn is_idle(&self) -> bool {
        !self.reads.has_work()
            && !self.reads.has_waiting()
            && self.prefetcher.is_empty()
            && self.offloaded.is_empty()
    }

    /// Whether a closed timestamp that reads wait for has arrived, data from the disk, or an
    /// offloaded page. If not, the task is woken when that happens.
    pub fn has_news(&mut self, cx: &mut Context<'_>) -> bool {
        let mut has_news = false;
        if self.reads.has_waiting()
            && let Poll::Ready(closed) = self.closed_ts.poll(cx)
        {
            self.closed_ts.set(next_closed_ts(closed));
            has_news = true;
        }
        while !self.prefetcher.is_empty()
            && let Poll::Ready(fetched) = self.prefetcher.poll_next(cx)
        {
            self.reads.on_fetched(fetched);
            has_news = true;
        }
        while !self.offloaded.is_empty()
            && let Poll::Ready(computed) = self.offloaded.poll_next_unpin(cx)
        {
            self.reads.on_fetched(computed);
            has_news = true;
        }
        has_news
    }

    /// Works on the running reads, and prefetches the data that they need from the disk.
    /// `is_alone`: no other lane has a read that this would delay.
    pub fn run_slice(&mut self, is_alone: bool, tasks: &TaskTracker) {
        self.reads.run_slice();
        let mut on_disk = self.reads.take_on_disk();
        if let [(reading, lookups)] = &on_disk[..]
            && is_alone
            && !self.reads.has_work()
            && self.prefetcher.fetch_if_lone(lookups, reading.at)
        {
            self.reads.on_fetched(on_disk.pop().map(|(reading, _)| reading));
            self.reads.run_slice();
            on_disk = self.reads.take_on_disk();
        }
        for (reading, lookups) in on_disk {
            let (at, deadline) = (reading.at, reading.deadline);
            self.prefetcher.start(reading, lookups, at, deadline);
        }
        if let Some(offload) = &self.shared.common.offload {
            for reading in self.reads.take_costly() {
                let page = offload.clone().run(reading, self.shared.clone(), tasks.clone());
                self.offloaded.push(Box::pin(page));
            }
        }
    }
}
