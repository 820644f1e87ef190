//! Serves one reader's stream. A single task owns the input, all reads and the output. If the
//! reader disconnects, its reads are dropped with the task.

use std::sync::Arc;

use futures::{FutureExt, StreamExt};
use meridian_rpc::KvError;
use meridian_rpc::direct::Messages;
use meridian_rpc::dormant::Dormant;
use meridian_rpc::internal::{StorageReadBatch, StorageReadReplyBatch};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};
use tokio_util::task::TaskTracker;
use tonic::Status;

use super::open::{OpenReads, Reading};
use super::prefetch::Prefetcher;
use crate::shared::{Figures, Shared};

/// The most reads in one message. Query processors never send more.
const MAX_BATCH_READS: usize = 16_384;

pub(super) type Output = mpsc::Sender<Result<StorageReadReplyBatch, Status>>;

pub(super) struct Connection {
    shared: Arc<Shared>,
    reads: OpenReads,
    prefetcher: Prefetcher<Reading>,
    out: Output,
}

/// The reader has disconnected.
struct ReaderGone;

impl Connection {
    pub fn new(shared: Arc<Shared>, tasks: TaskTracker, out: Output) -> Self {
        Self {
            prefetcher: Prefetcher::new(shared.clone(), tasks),
            reads: OpenReads::new(shared.clone()),
            shared,
            out,
        }
    }

    /// Answers reads until the reader disconnects, everything is answered, or the node shuts down.
    pub async fn run(mut self, mut input: Messages<StorageReadBatch>) {
        let shutdown = self.shared.shutdown.clone();
        let out = self.out.clone();
        let ended = tokio::select! {
            biased;
            () = Dormant::new(shutdown.cancelled()) => {
                let status = Status::from(KvError::unavailable(format!("storage node {} stops", self.shared.node)));
                // Do not wait for a reader that does not read.
                let _ = out.try_send(Err(status));
                return;
            }
            () = Dormant::new(out.closed()) => Ok(()),
            ended = self.serve(&mut input) => ended,
        };
        if ended.is_err() {
            tracing::debug!(node = %self.shared.node, "reader disconnected");
        }
    }

    async fn serve(&mut self, input: &mut Messages<StorageReadBatch>) -> Result<(), ReaderGone> {
        let mut is_open = true;
        let mut closed = self.shared.closed.subscribe();
        let mut map = self.shared.owners.map_changes();
        loop {
            self.reads.resume_ready();
            self.flush().await?;
            let (has_running, has_waiting) = (self.reads.has_running(), self.reads.has_waiting());
            if !is_open && !has_running && !has_waiting && self.prefetcher.is_empty() {
                return Ok(());
            }
            let wake = self.reads.next_wake();
            let has_room = self.reads.has_room();
            tokio::select! {
                biased;
                changed = closed.changed(), if has_waiting => changed.map_err(|_| ReaderGone)?,
                Ok(()) = map.changed(), if has_waiting => self.reads.follow_map(),
                () = sleep_until(wake.unwrap_or_else(Instant::now)), if wake.is_some() => {}
                message = input.next(), if is_open && has_room => is_open = self.receive(message).await?,
                fetched = self.prefetcher.next(), if !self.prefetcher.is_empty() => self.reads.on_fetched(fetched),
                () = tokio::task::yield_now(), if has_room && has_running => {}
            }
            // A read is not lone if another message has arrived already.
            if is_open
                && has_room
                && self.shared.pace.is_slow()
                && let Some(message) = input.next().now_or_never()
            {
                is_open = self.receive(message).await?;
            }
            // Also if new requests never cease.
            while !self.prefetcher.is_empty()
                && let Some(fetched) = self.prefetcher.next().now_or_never()
            {
                self.reads.on_fetched(fetched);
            }
            self.run_slice();
        }
    }

    /// Works on the running reads, and has the data fetched that they need from the disk.
    fn run_slice(&mut self) {
        self.reads.run_slice();
        let mut on_disk = self.reads.take_on_disk();
        if let [(reading, lookups)] = &on_disk[..]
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
    }

    /// Returns whether more messages may follow.
    async fn receive(
        &mut self,
        message: Option<Result<StorageReadBatch, Status>>,
    ) -> Result<bool, ReaderGone> {
        match message {
            Some(Ok(batch)) => self.admit_all(batch).await.map(|()| true),
            Some(Err(_)) => Err(ReaderGone),
            None => Ok(false),
        }
    }

    async fn admit_all(&mut self, batch: StorageReadBatch) -> Result<(), ReaderGone> {
        if batch.reads.len() > MAX_BATCH_READS {
            let error = KvError::LimitExceeded {
                limit: "reads of one message".to_owned(),
                allowed: MAX_BATCH_READS as u64,
                got: batch.reads.len() as u64,
            };
            let _ = self.out.send(Err(error.into())).await;
            return Err(ReaderGone);
        }
        Figures::add(&self.shared.figures.reads, batch.reads.len() as u64);
        for read in batch.reads {
            if self.reads.admit(read) {
                Figures::add(&self.shared.figures.reads_waited, 1);
            }
        }
        Ok(())
    }

    async fn flush(&mut self) -> Result<(), ReaderGone> {
        let replies = self.reads.take_replies();
        if replies.is_empty() {
            return Ok(());
        }
        self.out
            .send(Ok(StorageReadReplyBatch { replies }))
            .await
            .map_err(|_| ReaderGone)
    }
}

#[cfg(test)]
mod tests;
