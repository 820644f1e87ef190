//! A session: many transactions of one client over one stream.
//!
//! One task reads the stream and runs the operations. Operations of one transaction take effect in
//! the order in which they arrive. Its reads run concurrently. A commit or range deletion waits for
//! earlier reads, and later operations wait for it. Transactions do not wait for each other.
//!
//! ```text
//! input ─> backlog ─> dispatch ──writes──> the transaction, at once
//!             ^           ├──reads───> running ──reply──> output
//!             │           └──behind a commit──> the transaction's queue
//!             └── reading stops while too many operations run or wait; the client's connection fills up
//! ```

mod locks;
mod ops;
mod output;
mod piggyback;
mod pins;
mod started;
mod table;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt, TryStreamExt};
use meridian_rpc::batch::Batches;
use meridian_rpc::carry;
use meridian_rpc::direct::Messages;
use meridian_rpc::dormant::Dormant;
use meridian_rpc::error::KvResult;
use meridian_rpc::running::Running;
use meridian_rpc::v1::session_reply::Reply;
use meridian_rpc::v1::{SessionClosing, SessionHello, SessionOp, SessionRequest, SessionResponse};
use meridian_rpc::{FORMAT_VERSION, KvError};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::Instant;
use tonic::Status;

use crate::client::Client;
use crate::processor::Processor;
use locks::LockCalls;
use output::{Output, Queued};
use piggyback::Piggyback;
use table::{CompletedOp, ScanSlot, Table};

/// Most replies that wait to be sent.
const OUTPUT_QUEUE: usize = 256;
/// Approximate limit of a message to the client, in bytes.
const MESSAGE_BYTES: usize = 1 << 20;
/// Most operations of a session that wait behind commits and range deletions.
const MAX_WAITING: usize = 32;
/// The retry delay in the error when too many sessions are open.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// Opens a session and returns the stream of replies.
pub(crate) fn open(
    processor: Arc<Processor>,
    mut client: Client,
    input: Messages<SessionRequest>,
) -> KvResult<BoxStream<'static, Result<SessionResponse, Status>>> {
    processor.check_ready()?;
    let permit = processor.sessions.clone().try_acquire_owned().map_err(|_| {
        let what = format!(
            "{} sessions are open, the limit of this node",
            processor.config.max_sessions
        );
        KvError::overloaded(what, processor.retry.jitter(RETRY_AFTER))
    })?;
    processor.figures.sessions.fetch_add(1, Ordering::Relaxed);
    let (sender, replies) = mpsc::channel(OUTPUT_QUEUE);
    let hello = SessionHello {
        node: processor.env.node.to_string(),
        region: processor.env.region.clone(),
        now: processor.env.clock.now().latest.0,
        format: FORMAT_VERSION,
        operations: u32::try_from(processor.config.session_operations).unwrap_or(u32::MAX),
        knows_expiries: true,
    };
    // The queue is still empty, so this cannot fail.
    let _ = sender.try_send(Queued::new(0, Reply::Hello(hello)));
    let waits = Semaphore::new(processor.config.session_operations / 2);
    client.session_waits = Some(Arc::new(waits));
    let session = Session {
        output: Arc::new(Output::new(sender, processor.clone())),
        lock_calls: LockCalls::new(processor.config.session_operations),
        processor,
        client,
        table: Table::default(),
        scans: BTreeMap::new(),
        backlog: VecDeque::new(),
        running: Running::default(),
        input_ended: false,
    };
    carry::spawn(session.run(input, permit));
    let batches = Batches::new(replies, OUTPUT_QUEUE, MESSAGE_BYTES, output::size);
    let messages = Piggyback::new(batches, OUTPUT_QUEUE);
    Ok(messages.map(|replies| Ok(SessionResponse { replies })).boxed())
}

struct Session {
    processor: Arc<Processor>,
    client: Client,
    output: Arc<Output>,
    table: Table,
    /// Open scans by the id of the operation that opened them.
    scans: BTreeMap<u64, ScanSlot>,
    /// Operations received but not started yet: at most those of one message.
    backlog: VecDeque<SessionOp>,
    running: Running<CompletedOp>,
    lock_calls: LockCalls,
    input_ended: bool,
}

impl Session {
    async fn run(mut self, mut input: Messages<SessionRequest>, _permit: OwnedSemaphorePermit) {
        let processor = self.processor.clone();
        let output = self.output.clone();
        let idle = Duration::from_millis(processor.config.session_idle_ms);
        let mut closing_sent = false;
        let mut closed = Dormant::new(processor.closed.cancelled());
        let mut client_gone = Dormant::new(output.closed());
        let mut draining = Dormant::new(processor.draining.cancelled());
        loop {
            let began = Instant::now();
            self.dispatch_backlog();
            self.processor.figures.busy.record(began.elapsed());
            if self.input_ended && self.running.is_empty() {
                break;
            }
            let reads_on = !self.input_ended && self.backlog.is_empty();
            tokio::select! {
                biased;
                () = &mut closed => break,
                () = &mut client_gone => break,
                () = &mut draining, if !closing_sent => {
                    closing_sent = true;
                    if !output.send(Queued::new(0, Reply::Closing(SessionClosing {}))).await {
                        break;
                    }
                }
                done = self.running.next(), if !self.running.is_empty() => {
                    // Operations often end together, so handle all that have ended.
                    let mut takes_more = self.finish(done);
                    while takes_more && let Some(done) = self.running.next().now_or_never() {
                        takes_more = self.finish(done);
                    }
                    if !takes_more {
                        break;
                    }
                }
                message = input.try_next(), if reads_on => match message {
                    Ok(Some(request)) => self.backlog = request.ops.into(),
                    Ok(None) => self.input_ended = true,
                    Err(status) => {
                        tracing::debug!(code = ?status.code(), "the session's input broke");
                        break;
                    }
                },
                // In a block, so that a busy session creates no timer.
                () = async { tokio::time::sleep(idle).await }, if self.running.is_empty() => {
                    if !self.table.has_open() {
                        break;
                    }
                }
            }
        }
        // Commits that were sent continue; everything else is rolled back.
        self.table.roll_back_all();
    }

    /// Whether another operation may start or wait.
    fn has_room(&self) -> bool {
        self.running.len() < self.processor.config.session_operations && self.table.waiting() < MAX_WAITING
    }

    fn dispatch_backlog(&mut self) {
        while self.has_room() {
            let Some(op) = self.backlog.pop_front() else {
                return;
            };
            self.dispatch(op);
        }
    }

    /// Handles the end of an operation and starts those that waited for it. Returns `false` if the
    /// client does not read its answers.
    fn finish(&mut self, done: CompletedOp) -> bool {
        let CompletedOp {
            place,
            kind,
            answered,
        } = done;
        self.finish_page(place.txn, kind);
        self.table.on_done(place);
        self.start_waiting(place.txn);
        answered
    }
}
