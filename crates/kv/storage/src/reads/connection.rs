//! Serves one reader's stream. A single task owns the input, the reads at all replicas, and the
//! output. If the reader disconnects, its reads are dropped with the task.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;

use futures::{FutureExt, StreamExt};
use meridian_rpc::KvError;
use meridian_rpc::direct::Messages;
use meridian_rpc::dormant::Dormant;
use meridian_rpc::error::check_limit;
use meridian_rpc::internal::storage_read::Read;
use meridian_rpc::internal::storage_read_reply::Result as Answer;
use meridian_rpc::internal::{StorageRead, StorageReadBatch, StorageReadReply, StorageReadReplyBatch};
use tokio::sync::{Semaphore, mpsc};
use tokio::time::{Instant, sleep_until};
use tonic::Status;

use super::dispatch;
use super::lane::{Access, Lane};
use super::open::OUT_BATCH_BYTES;
use super::prefetch::Prefetcher;
use crate::node::Node;
use crate::shared::Figures;

/// The most reads in one message. Query processors never send more.
const MAX_BATCH_READS: usize = 16_384;

pub(super) type Output = mpsc::Sender<Result<StorageReadReplyBatch, Status>>;

pub(super) struct Connection {
    node: Arc<Node>,
    /// One for each replica that runs, or still has reads of this connection.
    lanes: Vec<Lane>,
    /// The threads on which all lanes prefetch.
    threads: Arc<Semaphore>,
    /// The answers that are sent next.
    replies: Vec<StorageReadReply>,
    out: Output,
}

/// What the lanes wait for.
#[derive(Default)]
struct Outlook {
    /// The number of lanes that are not idle.
    busy: usize,
    has_running: bool,
    has_waiting: bool,
    /// Too many answers are in the uncertainty wait (R4).
    is_full: bool,
    wake: Option<Instant>,
}

/// The reader has disconnected.
struct ReaderGone;

impl Connection {
    pub fn new(node: Arc<Node>, out: Output) -> Self {
        Self {
            threads: Arc::new(Semaphore::new(node.config.prefetch_threads.into())),
            node,
            lanes: Vec::new(),
            replies: Vec::new(),
            out,
        }
    }

    /// Answers reads until the reader disconnects, everything is answered, or the node shuts down.
    pub async fn run(mut self, mut input: Messages<StorageReadBatch>) {
        let shutdown = self.node.shutdown.clone();
        let out = self.out.clone();
        let ended = tokio::select! {
            biased;
            () = Dormant::new(shutdown.cancelled()) => {
                let status = Status::from(KvError::unavailable(format!("storage node {} stops", self.node.name)));
                // Do not wait for a reader that does not read.
                let _ = out.try_send(Err(status));
                return;
            }
            () = Dormant::new(out.closed()) => Ok(()),
            ended = self.serve(&mut input) => ended,
        };
        if ended.is_err() {
            tracing::debug!(node = %self.node.name, "reader disconnected");
        }
    }

    async fn serve(&mut self, input: &mut Messages<StorageReadBatch>) -> Result<(), ReaderGone> {
        let mut is_open = true;
        let mut table_change = self.follow_table();
        let mut map = self.node.owners.map_changes();
        loop {
            self.resume_and_send().await?;
            let outlook = self.outlook();
            if !is_open && outlook.busy == 0 {
                return Ok(());
            }
            let (wake, has_room) = (outlook.wake, !outlook.is_full);
            tokio::select! {
                biased;
                () = &mut table_change => table_change = self.follow_table(),
                () = news(&mut self.lanes), if outlook.busy > 0 => {}
                Ok(()) = map.changed(), if outlook.has_waiting => {
                    self.lanes.iter_mut().for_each(|lane| lane.reads.follow_map());
                }
                () = sleep_until(wake.unwrap_or_else(Instant::now)), if wake.is_some() => {}
                message = input.next(), if is_open && has_room => is_open = self.receive(message).await?,
                () = tokio::task::yield_now(), if outlook.has_running => {}
            }
            // A read is not lone if another message has arrived already.
            if is_open
                && has_room
                && self.node.common.pace.is_slow()
                && let Some(message) = input.next().now_or_never()
            {
                is_open = self.receive(message).await?;
            }
            let is_alone =
                self.replies.is_empty() && self.lanes.iter().filter(|lane| !lane.is_idle()).count() == 1;
            for lane in self.lanes.iter_mut().filter(|lane| lane.access != Access::Ended) {
                lane.run_slice(is_alone, &self.node.connections);
            }
        }
    }

    /// Matches the lanes with the replicas that run. The returned future ends when these change.
    fn follow_table(&mut self) -> Dormant<'static> {
        let mut changes = self.node.table.subscribe();
        let running: Vec<_> = changes.borrow_and_update().running().cloned().collect();
        for lane in &mut self.lanes {
            if !running.iter().any(|shared| Arc::ptr_eq(shared, &lane.shared)) {
                lane.access = match lane.shared.shutdown.is_cancelled() {
                    true => Access::Ended,
                    false => Access::Draining,
                };
            }
        }
        for shared in running {
            if !self.lanes.iter().any(|lane| Arc::ptr_eq(&shared, &lane.shared)) {
                let prefetcher = Prefetcher::new(
                    shared.clone(),
                    self.node.connections.clone(),
                    self.threads.clone(),
                );
                self.lanes.push(Lane::new(shared, prefetcher));
            }
        }
        Dormant::new(async move {
            // The connection keeps the sender alive.
            let _ = changes.changed().await;
        })
    }

    fn outlook(&self) -> Outlook {
        let mut outlook = Outlook::default();
        for Lane { reads, .. } in self.lanes.iter().filter(|lane| !lane.is_idle()) {
            outlook.busy += 1;
            outlook.has_running |= reads.has_running() && reads.has_room();
            outlook.has_waiting |= reads.has_waiting();
            outlook.is_full |= !reads.has_room();
            outlook.wake = outlook.wake.into_iter().chain(reads.next_wake()).min();
        }
        outlook
    }

    /// Continues the reads that need not wait any more, and sends all answers: those of several
    /// replicas in one message, as far as they fit.
    async fn resume_and_send(&mut self) -> Result<(), ReaderGone> {
        let mut bytes = 0;
        for lane in &mut self.lanes {
            match lane.access {
                _ if lane.is_idle() => continue,
                Access::Ended => lane.reads.refuse_all(),
                Access::Open | Access::Draining => lane.reads.resume_ready(),
            }
            bytes += lane.reads.reply_bytes();
            if bytes > OUT_BATCH_BYTES {
                send(&self.out, &mut self.replies).await?;
                bytes = lane.reads.reply_bytes();
            }
            match self.replies.is_empty() {
                true => self.replies = lane.reads.take_replies(),
                false => self.replies.extend(lane.reads.take_replies()),
            }
        }
        self.lanes
            .retain(|lane| lane.access == Access::Open || !lane.is_idle());
        send(&self.out, &mut self.replies).await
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
        if let Err(error) = check_limit("reads of one message", batch.reads.len(), MAX_BATCH_READS) {
            let _ = self.out.send(Err(error.into())).await;
            return Err(ReaderGone);
        }
        batch.reads.into_iter().for_each(|read| self.admit(read));
        Ok(())
    }

    fn admit(&mut self, read: StorageRead) {
        let id = read.id;
        if let Some(Read::Pin(pin)) = read.read {
            return self.answer(id, self.node.pin(pin).map(Answer::Pinned));
        }
        let open = self
            .lanes
            .iter()
            .enumerate()
            .filter(|(_, lane)| lane.access == Access::Open);
        let chosen = dispatch::choose(open.map(|(index, lane)| (&*lane.shared, index)), &read);
        let Some(lane) = chosen.and_then(|index| self.lanes.get_mut(index)) else {
            return self.answer(id, Err(dispatch::refusal(&self.node.name, &read)));
        };
        dispatch::count(&lane.shared, &read);
        if lane.reads.admit(read) {
            Figures::add(&lane.shared.figures.reads_waited, 1);
        }
    }

    /// Answers a request that no replica takes.
    fn answer(&mut self, id: u64, answer: Result<Answer, KvError>) {
        Figures::add(&self.node.common.other_requests, 1);
        self.replies.push(StorageReadReply {
            id,
            result: Some(answer.unwrap_or_else(|error| Answer::Error(error.to_proto()))),
            trace: None,
        });
    }
}

/// Ends when a lane can go on.
async fn news(lanes: &mut [Lane]) {
    poll_fn(|cx| {
        let mut has_news = false;
        for lane in lanes.iter_mut() {
            has_news |= lane.has_news(cx);
        }
        if has_news { Poll::Ready(()) } else { Poll::Pending }
    })
    .await;
}

async fn send(out: &Output, replies: &mut Vec<StorageReadReply>) -> Result<(), ReaderGone> {
    if replies.is_empty() {
        return Ok(());
    }
    let replies = std::mem::take(replies);
    let sent = out.send(Ok(StorageReadReplyBatch { replies })).await;
    sent.map_err(|_| ReaderGone)
}

#[cfg(test)]
mod tests;
