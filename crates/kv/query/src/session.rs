//! A session: many transactions of one client.
//!
//! Operations of one transaction take effect in the order in which they arrive. Its reads run
//! concurrently. A commit or range deletion waits for earlier reads, and later operations wait for
//! it. Transactions do not wait for each other.
//!
//! ```text
//! input ─> backlog ─> dispatch ──writes──> the transaction, at once
//!             ^           ├──reads───> work ──reply──> output
//!             │           └──behind a commit──> the transaction's queue
//!             └── dispatch stops while too many operations run or wait; the client's queue fills up
//! ```
//! [`Session`] never waits. [`driver`] gives it the operations, and runs the work that it starts.

mod driver;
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

use futures::StreamExt;
use meridian_rpc::batch::Batches;
use meridian_rpc::carry;
use meridian_rpc::direct::{self, Inbox, Messages};
use meridian_rpc::v1::session_reply::Reply;
use meridian_rpc::v1::{
    BeginRequest, CheckRequest, SessionHello, SessionOp, SessionReply, SessionRequest, SessionResponse,
};
use meridian_rpc::{FORMAT_VERSION, KvError};
use meridian_types::Write;
use prost::Message;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::Instant;
use tonic::{Request, Response, Status, Streaming};

use crate::client::Client;
use crate::processor::Processor;
use driver::Driver;
use locks::LockCalls;
use ops::Work;
use output::{Output, Queued};
use piggyback::Piggyback;
use table::{CompletedOp, ScanSlot, Table};

/// Most replies that wait to be sent.
const OUTPUT_QUEUE: usize = 256;
/// Approximate limit of a message to the client, in bytes.
const MESSAGE_BYTES: usize = 1 << 20;
/// Most operations of a session that wait behind commits and range deletions.
const MAX_WAITING: usize = 32;
/// An empty backlog keeps its memory for so many operations.
const KEPT_BACKLOG: usize = 128;
/// The retry delay in the error when too many sessions are open.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// Opens a session and returns the stream of replies.
pub(crate) fn open(
    processor: Arc<Processor>,
    request: Request<Streaming<SessionRequest>>,
) -> Result<Response<Messages<SessionResponse>>, Status> {
    let mut client = Client::of(request.extensions());
    let local: Option<Inbox<SessionReply>> = request.extensions().get().cloned();
    let is_local = local.is_some();
    let (input, responder) = direct::accept(request);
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
    let driver = Driver::new(Session {
        output: Arc::new(Output::new(sender, local, processor.clone())),
        lock_calls: LockCalls::new(processor.config.session_operations),
        processor,
        client,
        table: Table::default(),
        scans: BTreeMap::new(),
        backlog: VecDeque::new(),
        work: Vec::new(),
        in_progress: 0,
        input_ended: false,
    });
    let size = |queued: &Queued| queued.reply.encoded_len();
    let batches = Batches::new(replies, OUTPUT_QUEUE, MESSAGE_BYTES, size);
    let messages = Piggyback::new(batches, OUTPUT_QUEUE).map(|replies| Ok(SessionResponse { replies }));
    let mut response = responder.respond(messages.boxed());
    if is_local {
        response.extensions_mut().insert(driver.inbox());
        response.extensions_mut().insert(driver.reader());
    }
    carry::spawn(driver.run(input, permit));
    Ok(response)
}

/// The writes and checks that the commit of a local client carries. A remote client sends each as
/// an operation.
type Carried = (Vec<Write>, Vec<CheckRequest>);

/// The same, with the `Begin` of a transaction whose only operation is that commit.
type Attached = (Carried, Option<Box<BeginRequest>>);

/// An operation that has not started yet.
struct Received {
    op: SessionOp,
    carried: Carried,
    begin: Option<Box<BeginRequest>>,
    /// The room that it takes in the queue of a local client. This bounds the backlog.
    room: Option<OwnedSemaphorePermit>,
}

impl From<SessionOp> for Received {
    fn from(op: SessionOp) -> Self {
        Self {
            op,
            carried: Carried::default(),
            begin: None,
            room: None,
        }
    }
}

struct Session {
    processor: Arc<Processor>,
    client: Client,
    output: Arc<Output>,
    table: Table,
    /// Open scans by the id of the operation that opened them.
    scans: BTreeMap<u64, ScanSlot>,
    /// Operations received but not started yet. From a stream, at most those of one message.
    backlog: VecDeque<Received>,
    /// Started operations that nothing polls yet.
    work: Vec<Work>,
    /// How many started operations have not ended.
    in_progress: usize,
    lock_calls: LockCalls,
    input_ended: bool,
}

impl Session {
    /// Leaves the rest of an operation to the driver.
    fn schedule(&mut self, work: Work) {
        self.in_progress += 1;
        self.work.push(work);
    }

    /// Whether the last operation has ended.
    fn is_over(&self) -> bool {
        self.input_ended && self.in_progress == 0
    }

    /// Whether another operation may start or wait.
    fn has_room(&self) -> bool {
        self.in_progress < self.processor.config.session_operations && self.table.waiting() < MAX_WAITING
    }

    fn dispatch_backlog(&mut self) {
        if self.backlog.is_empty() {
            return;
        }
        let began = Instant::now();
        while self.has_room()
            && let Some(op) = self.backlog.pop_front()
        {
            self.dispatch(op);
        }
        if self.backlog.is_empty() {
            self.backlog.shrink_to(KEPT_BACKLOG);
        }
        self.processor.figures.busy.record(began.elapsed());
    }

    /// Handles the end of an operation and starts those that waited for it. Returns `false` if the
    /// client does not read its answers.
    fn finish(&mut self, done: CompletedOp) -> bool {
        let CompletedOp {
            place,
            page,
            answered,
        } = done;
        self.in_progress -= 1;
        if let Some((id, rest)) = page {
            self.finish_page(place.txn, id, rest);
        }
        self.table.on_done(place);
        self.start_waiting(place.txn);
        answered
    }
}
