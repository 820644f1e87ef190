//! One `Session` stream: multiplexes the operations of many transactions over it and passes each
//! reply to the call that waits for it.
//!
//! Writes are pipelined: the client does not wait for one before it sends the next. What an
//! operation waits for before it is sent is in [`admission`].
//!
//! A query processor of the same process is called directly, and its stream only tells when the
//! session ends.
//!
//! Invariant: an operation gets its number and its position in the queue under one lock, so numbers
//! rise on the wire.

mod admission;
mod cork;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::{FutureExt, StreamExt, TryFutureExt, TryStreamExt};
use meridian_rpc::batch::Batches;
use meridian_rpc::carry;
use meridian_rpc::direct::{self, Inbox, Messages, ReadNow};
use meridian_rpc::network::again_if_unsent;
use meridian_rpc::network::links::SLOW_SESSION;
use meridian_rpc::v1::kv_client::KvClient;
use meridian_rpc::v1::session_op::Op;
use meridian_rpc::v1::session_reply::Reply;
use meridian_rpc::v1::{
    BeginRequest, BeginResponse, CheckRequest, CommitRequest, ExecuteResponse, SessionHello, SessionOp,
    SessionReply, SessionRequest, SessionResponse,
};
use meridian_rpc::{FORMAT_VERSION, KvError};
use meridian_types::{Timestamp, TxnId, Write, limits, millis};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::task::coop::consume_budget;
use tokio::time::{Instant, timeout, timeout_at};
use tokio_util::sync::CancellationToken;
use tonic::Status;

use crate::budget::Random;
use crate::slots::{Slot, Slots};
use crate::transport::Target;

use admission::Admitted;
pub(crate) use admission::Need;
use cork::Cork;

/// Operations that may wait to be sent.
const QUEUE_OPS: usize = 1_024;
/// Bytes that may wait to be sent. One operation of any size always fits.
const QUEUE_BYTES: u32 = 8 << 20;
const BATCH_OPS: usize = 512;
const BATCH_BYTES: usize = 512 << 10;
/// A lone caller that awaits each call gets up to so many replies in one message. It needs no cork.
const REPLIES_OF_ONE_CALLER: usize = 3;
/// The timeout for the server's greeting.
const HELLO_TIMEOUT: Duration = Duration::from_secs(3);
/// How much longer than the server we wait. The server's own error says what it waited for.
const GRACE: Duration = Duration::from_millis(100);

/// Why an operation has no reply.
#[derive(Clone, Debug)]
pub(crate) enum Failure {
    /// The stream broke. Open transactions are gone; the outcome of a commit in flight is unknown.
    Lost(String),
    /// The deadline passed after the operation was sent.
    Timeout,
    /// The deadline passed before the operation was sent.
    NotSent,
    /// The client did not send it, because too many operations are waiting. Holds an `Overloaded`.
    Refused(KvError),
    /// The server replied with this error.
    Kv(KvError),
}

/// Whether this is how a server refuses an operation that is newer than it.
pub(crate) fn is_unknown_operation(error: &KvError) -> bool {
    matches!(error, KvError::Invalid { what } if what == "an operation of the session is empty")
}

/// Receives the replies to one operation.
pub(crate) type Answers = mpsc::Sender<Result<Reply, Failure>>;

/// The last reply to one operation.
pub(crate) type FinalReply = oneshot::Receiver<Result<Reply, Failure>>;

/// The writes and checks that a commit hands to a query processor of this process. The protocol has
/// no message for them.
pub(crate) type Carried = (Vec<Write>, Vec<CheckRequest>);

/// The same, with the `Begin` of a transaction whose only operation is that commit.
type Attached = (Carried, Option<Box<BeginRequest>>);

/// A transaction whose commit was sent.
pub(crate) trait Committer: Send + Sync {
    /// Records a reply that precedes the result.
    fn note_progress(&self, notice: &Reply);
}

/// Where replies to an operation go.
enum ReplyTo {
    /// The only reply.
    Once(oneshot::Sender<Result<Reply, Failure>>),
    /// The result of a commit. The token and the turn that precede it go to the transaction, and
    /// wake no task.
    Commit(oneshot::Sender<Result<Reply, Failure>>, Weak<dyn Committer>),
    /// All replies until the operation is forgotten. The channel has room for as many as the client
    /// has asked for; if the server sends more, the operation is forgotten.
    Many(Answers),
}

pub(crate) struct Session {
    pub(crate) hello: SessionHello,
    pub(crate) endpoint: String,
    /// Whether the router has said that the session passes through a slow node.
    pub(crate) is_slow: bool,
    opened: Instant,
    queue: mpsc::Sender<Outgoing>,
    /// Takes the operations instead of `queue`, if the query processor is in this process.
    local: Option<Inbox<(SessionOp, Attached, OwnedSemaphorePermit)>>,
    /// Such a query processor also offers this.
    pub(crate) read_now: Option<ReadNow>,
    room: Arc<Semaphore>,
    /// Limits the operations in flight.
    slots: Arc<Slots>,
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    state: Mutex<SessionState>,
    lost: Latch,
    /// The server has asked the client to open another session.
    closing: Latch,
}

/// An event that happens once. Every transaction asks for it, which would lock a mere token.
#[derive(Default)]
struct Latch {
    is_set: AtomicBool,
    waiters: CancellationToken,
}

impl Latch {
    fn set(&self) {
        self.is_set.store(true, Ordering::SeqCst);
        self.waiters.cancel();
    }

    fn is_set(&self) -> bool {
        self.is_set.load(Ordering::SeqCst)
    }

    async fn wait(&self) {
        self.waiters.cancelled().await;
    }
}

#[derive(Default)]
struct SessionState {
    last_op: u64,
    last_txn: u64,
    /// By number. Numbers rise with time, so the first is the oldest.
    pending: BTreeMap<u64, PendingOp>,
    /// The highest start in the server's tokens. Its clock never goes backwards.
    newest_start: u64,
    lost: Option<String>,
}

/// An operation that has no final reply yet.
struct PendingOp {
    reply_to: ReplyTo,
    /// When it was sent. `None` for a scan: that may wait for its reader, so it does not show
    /// whether the server is silent.
    sent: Option<Instant>,
    _slot: Option<Slot>,
}

struct Outgoing {
    op: SessionOp,
    bytes: usize,
    _room: OwnedSemaphorePermit,
}

impl Session {
    /// Opens a session and waits for the server's greeting. In this session a new transaction waits
    /// for a slot for at most `patience`.
    pub(crate) async fn open(target: &Target, patience: Duration) -> Result<Self, KvError> {
        let name = &target.name;
        timeout(HELLO_TIMEOUT, again_if_unsent(|| Self::greet(target, patience)))
            .await
            .map_err(|_| KvError::unavailable(format!("{name} does not answer")))?
            .map_err(|status| {
                KvError::from_status(&status)
                    .unwrap_or_else(|| KvError::unavailable(format!("{name}: {}", describe(&status))))
            })
    }

    /// One attempt of [`Self::open`].
    async fn greet(target: &Target, patience: Duration) -> Result<Self, Status> {
        let (queue, queued) = mpsc::channel(QUEUE_OPS);
        let requests =
            Batches::new(queued, BATCH_OPS, BATCH_BYTES, |item: &Outgoing| item.bytes).map(|batch| {
                SessionRequest {
                    ops: batch.into_iter().map(|item| item.op).collect(),
                }
            });
        let cork = Arc::<Cork>::default();
        let mut request = direct::request(cork.clone().on(requests).boxed());
        let shared = Arc::<Shared>::default();
        let receiver = shared.clone();
        let inbox: Inbox<SessionReply> = Arc::new(move |reply| receiver.dispatch(reply));
        request.extensions_mut().insert(inbox);
        let mut kv = KvClient::new(target.transport())
            .max_decoding_message_size(limits::MAX_MESSAGE_BYTES)
            .max_encoding_message_size(limits::MAX_MESSAGE_BYTES);
        let response = kv.session(request).await?;
        let is_slow = response.metadata().contains_key(SLOW_SESSION);
        let local = response.extensions().get().cloned();
        let read_now = response.extensions().get::<ReadNow>().cloned();
        let mut replies = direct::replies(response);
        let first = replies.try_next().await?;
        let name = &target.name;
        let (hello, rest) = split_hello(name, first)?;
        let slots = match usize::try_from(hello.operations) {
            Ok(slots) if slots > 0 => slots,
            _ => usize::MAX,
        };
        let slots = Slots::new(slots, patience);
        rest.into_iter().for_each(|reply| shared.dispatch(reply));
        carry::spawn(read(replies, shared.clone(), slots.clone(), cork));
        Ok(Self {
            hello,
            endpoint: name.clone(),
            is_slow,
            opened: Instant::now(),
            queue,
            local,
            read_now,
            slots,
            room: Arc::new(Semaphore::new(QUEUE_BYTES as usize)),
            shared,
        })
    }

    /// A lower bound of the snapshot of every later transaction of this session that writes. It
    /// must be recent: of a start older than ten minutes, the cluster cannot say *aborted*.
    pub(crate) fn lower_bound(&self) -> Timestamp {
        Timestamp(self.hello.now.max(self.shared.state.lock().newest_start))
    }

    /// The server's time at the greeting plus what the local monotonic clock has measured since.
    pub(crate) fn now(&self) -> Timestamp {
        Timestamp(self.hello.now).saturating_add(self.opened.elapsed())
    }

    /// A new transaction id (UUID version 7).
    pub(crate) fn new_txn_id(&self, random: &Random) -> TxnId {
        let now = Duration::from_nanos(self.now().0);
        let mut noise = [0; 10];
        random.with(|rng| rand::Rng::fill_bytes(rng, &mut noise));
        TxnId(uuid::Builder::from_unix_timestamp_millis(millis(now), &noise).into_uuid())
    }

    /// The number of a new transaction within this session.
    pub(crate) fn new_txn_number(&self) -> u64 {
        let mut state = self.shared.state.lock();
        state.last_txn += 1;
        state.last_txn
    }

    /// Whether its query processor is in this process.
    pub(crate) fn is_local(&self) -> bool {
        self.local.is_some()
    }

    /// Whether a commit may carry its `Begin`. Under overload that waits for a slot by itself, so
    /// that it can be refused or cancelled.
    pub(crate) fn may_carry_begin(&self) -> bool {
        self.is_local() && self.slots.has_free()
    }

    pub(crate) fn is_lost(&self) -> bool {
        self.shared.lost.is_set()
    }

    /// Returns when the stream has broken.
    pub(crate) async fn lost(&self) {
        self.shared.lost.wait().await;
    }

    /// Whether the server has asked the client to open another session. Open transactions may end
    /// in this one, but no new ones should begin.
    pub(crate) fn is_closing(&self) -> bool {
        self.shared.closing.is_set()
    }

    /// Returns when the server asks the client to open another session.
    pub(crate) async fn closing(&self) {
        self.shared.closing.wait().await;
    }

    /// How long the oldest unanswered operation has been waiting.
    pub(crate) fn silent_for(&self) -> Duration {
        let state = self.shared.state.lock();
        let oldest = state.pending.values().find_map(|op| op.sent);
        oldest.map_or(Duration::ZERO, |sent| sent.elapsed())
    }

    /// Fails all pending operations, as if the stream had broken.
    pub(crate) fn abandon(&self, why: &str) {
        self.shared.lose(why.to_owned(), &self.slots);
    }

    /// Sends an operation and waits for its only reply.
    pub(crate) fn call(
        &self,
        txn: u64,
        deadline: Instant,
        op: Op,
    ) -> impl Future<Output = Result<Reply, Failure>> {
        self.call_numbered(txn, deadline, op).map(|(_, answer)| answer)
    }

    /// Like [`Self::call`], but also returns the operation's number; 0 if it was not sent.
    pub(crate) async fn call_numbered(
        &self,
        txn: u64,
        deadline: Instant,
        op: Op,
    ) -> (u64, Result<Reply, Failure>) {
        let admitted = self.admit(Need::of(&op, true), deadline).await;
        match admitted.and_then(|admitted| self.call_admitted(admitted, txn, deadline, op)) {
            Ok(pending) => (pending.id, pending.answer(deadline).await),
            Err(failure) => (0, Err(failure)),
        }
    }

    /// Sends an admitted operation; the result waits for its only reply.
    pub(crate) fn call_admitted(
        &self,
        admitted: Admitted,
        txn: u64,
        deadline: Instant,
        op: Op,
    ) -> Result<PendingReply<'_>, Failure> {
        let (sender, answer) = oneshot::channel();
        let reply_to = Some(ReplyTo::Once(sender));
        let id = self.submit(admitted, txn, Some(deadline), op, None, reply_to)?;
        let shared = &self.shared;
        Ok(PendingReply { shared, id, answer })
    }

    /// Sends an operation whose only reply the caller may read later.
    pub(crate) fn start_call(
        &self,
        txn: u64,
        deadline: Instant,
        op: Op,
    ) -> impl Future<Output = Result<FinalReply, Failure>> {
        let (sender, receiver) = oneshot::channel();
        self.send(txn, deadline, op, Some(ReplyTo::Once(sender)))
            .map_ok(|_| receiver)
    }

    /// Sends an operation whose replies go to `answers` until `forget` is called.
    pub(crate) fn stream(
        &self,
        txn: u64,
        deadline: Instant,
        op: Op,
        answers: Answers,
    ) -> impl Future<Output = Result<u64, Failure>> {
        self.send(txn, deadline, op, Some(ReplyTo::Many(answers)))
    }

    /// Sends a commit, and returns its number. Only in a local session can it carry anything.
    pub(crate) async fn commit(
        &self,
        txn: u64,
        deadline: Instant,
        request: CommitRequest,
        carried: Option<Attached>,
        committer: Weak<dyn Committer>,
    ) -> Result<(u64, FinalReply), Failure> {
        assert!(
            self.is_local() || carried.is_none(),
            "a remote commit would lose the writes that it carries"
        );
        let op = Op::Commit(request);
        let admitted = self.admit(Need::of(&op, true), deadline).await?;
        let (sender, result) = oneshot::channel();
        let reply_to = Some(ReplyTo::Commit(sender, committer));
        let id = self.submit(admitted, txn, Some(deadline), op, carried, reply_to)?;
        Ok((id, result))
    }

    /// Sends an operation that has no reply. Waits only while the queue is full.
    pub(crate) fn post(
        &self,
        txn: u64,
        deadline: Instant,
        op: Op,
    ) -> impl Future<Output = Result<u64, Failure>> {
        self.send(txn, deadline, op, None)
    }

    /// Sends an operation that has no reply, if the queue has room; returns false if not.
    pub(crate) fn try_post(&self, txn: u64, op: Op) -> bool {
        let admitted = self.try_admit(Need::of(&op, false));
        admitted.is_some_and(|admitted| self.submit(admitted, txn, None, op, None, None).is_ok())
    }

    /// Drops all further replies to this operation.
    pub(crate) fn forget(&self, id: u64) {
        self.shared.state.lock().pending.remove(&id);
    }

    async fn send(
        &self,
        txn: u64,
        deadline: Instant,
        op: Op,
        reply_to: Option<ReplyTo>,
    ) -> Result<u64, Failure> {
        // Local writes fill no queue, so a loop of them would never yield. A scan must not yield
        // here: it holds a received page, which would be lost if its future were dropped.
        if self.local.is_some() && !matches!(op, Op::ScanNext(_)) {
            consume_budget().await;
        }
        let admitted = self.admit(Need::of(&op, reply_to.is_some()), deadline).await?;
        self.submit(admitted, txn, Some(deadline), op, None, reply_to)
    }

    /// Numbers an operation, and gives it to the query processor or the queue.
    fn submit(
        &self,
        admitted: Admitted,
        txn: u64,
        deadline: Option<Instant>,
        op: Op,
        carried: Option<Attached>,
        reply_to: Option<ReplyTo>,
    ) -> Result<u64, Failure> {
        let now = Instant::now();
        let left = |deadline: Instant| millis(deadline.saturating_duration_since(now)).max(1);
        let mut state = self.shared.state.lock();
        if let Some(why) = &state.lost {
            return Err(Failure::Lost(why.clone()));
        }
        state.last_op += 1;
        let id = state.last_op;
        if let Some(reply_to) = reply_to {
            let pending = PendingOp {
                reply_to,
                sent: (!matches!(op, Op::Scan(_))).then_some(now),
                _slot: admitted.slot,
            };
            state.pending.insert(id, pending);
        }
        let op = SessionOp {
            id,
            txn,
            timeout_ms: deadline.map_or(0, left),
            op: Some(op),
        };
        if let Some(local) = &self.local {
            // The reply may arrive during the call, and needs the lock.
            drop(state);
            local((op, carried.unwrap_or_default(), admitted.room));
            return Ok(id);
        }
        let outgoing = Outgoing {
            op,
            bytes: admitted.bytes,
            _room: admitted.room,
        };
        // An admitted operation has room, so only a closed queue refuses it.
        if self.queue.try_send(outgoing).is_err() {
            state.pending.remove(&id);
            drop(state);
            return Err(self.shared.failure());
        }
        Ok(id)
    }
}

impl Shared {
    /// Passes a reply to the call that waits for it. A reply without a waiting call is dropped.
    fn dispatch(&self, reply: SessionReply) {
        let answer = match reply.reply {
            Some(Reply::Closing(_)) => return self.closing.set(),
            Some(Reply::Error(error)) => Err(Failure::Kv(KvError::from_proto(&error))),
            Some(reply) => Ok(reply),
            None => Err(Failure::Kv(KvError::internal(
                "the server sent an unknown kind of reply",
            ))),
        };
        let mut state = self.state.lock();
        if let Ok(
            Reply::Began(BeginResponse {
                token: Some(token), ..
            })
            | Reply::Executed(ExecuteResponse {
                token: Some(token), ..
            })
            | Reply::Committing(token),
        ) = &answer
        {
            state.newest_start = state.newest_start.max(token.start);
        }
        let Entry::Occupied(pending) = state.pending.entry(reply.id) else {
            return;
        };
        if let ReplyTo::Commit(_, txn) = &pending.get().reply_to
            && let Ok(notice @ (Reply::Committing(_) | Reply::Turn(_))) = &answer
        {
            let txn = txn.upgrade();
            drop(state);
            if let Some(txn) = txn {
                txn.note_progress(notice);
            }
            return;
        }
        if let ReplyTo::Many(sender) = &pending.get().reply_to {
            if sender.try_send(answer).is_err() {
                pending.remove();
            }
        } else if let ReplyTo::Once(sender) | ReplyTo::Commit(sender, _) = pending.remove().reply_to {
            let _ = sender.send(answer);
        }
    }

    /// The stream has ended: fails all pending operations.
    fn lose(&self, why: String, slots: &Slots) {
        let pending = {
            let mut state = self.state.lock();
            state.lost.get_or_insert_with(|| why.clone());
            std::mem::take(&mut state.pending)
        };
        self.lost.set();
        slots.close();
        for op in pending.into_values() {
            let failure = Err(Failure::Lost(why.clone()));
            match op.reply_to {
                ReplyTo::Once(sender) | ReplyTo::Commit(sender, _) => drop(sender.send(failure)),
                ReplyTo::Many(sender) => drop(sender.try_send(failure)),
            }
        }
    }

    fn failure(&self) -> Failure {
        let why = self.state.lock().lost.clone();
        Failure::Lost(why.unwrap_or_else(|| "the connection is closing".to_owned()))
    }
}

/// A sent operation with one reply. Dropping it forgets the operation.
pub(crate) struct PendingReply<'a> {
    shared: &'a Shared,
    id: u64,
    answer: FinalReply,
}

impl PendingReply<'_> {
    pub(crate) async fn answer(mut self, deadline: Instant) -> Result<Reply, Failure> {
        match timeout_at(deadline + GRACE, &mut self.answer).await {
            Ok(Ok(answer)) => answer,
            Ok(Err(_)) => Err(self.shared.failure()),
            Err(_) => Err(Failure::Timeout),
        }
    }
}

impl Drop for PendingReply<'_> {
    fn drop(&mut self) {
        // Delivering the reply has removed the operation.
        if !self.answer.is_terminated() {
            self.shared.state.lock().pending.remove(&self.id);
        }
    }
}

/// Reads replies until the stream ends. That also happens after the session is dropped, because the
/// server closes its side when ours is closed.
async fn read(
    mut replies: Messages<SessionResponse>,
    shared: Arc<Shared>,
    slots: Arc<Slots>,
    cork: Arc<Cork>,
) {
    let why = loop {
        match replies.try_next().await {
            Ok(Some(SessionResponse { replies })) => {
                let wakes_several = replies.len() > REPLIES_OF_ONE_CALLER;
                let dispatch = || replies.into_iter().for_each(|reply| shared.dispatch(reply));
                match wakes_several {
                    true => cork.while_waking(dispatch),
                    false => dispatch(),
                }
            }
            Ok(None) => break "the server closed the session".to_owned(),
            Err(status) => break describe(&status),
        }
    };
    tracing::debug!(%why, "session ended");
    shared.lose(why, &slots);
}

fn split_hello(
    name: &str,
    first: Option<SessionResponse>,
) -> Result<(SessionHello, Vec<SessionReply>), KvError> {
    let mut replies = first.map(|batch| batch.replies).unwrap_or_default().into_iter();
    match replies.next().and_then(|reply| reply.reply) {
        Some(Reply::Hello(hello)) if hello.format == FORMAT_VERSION => Ok((hello, replies.collect())),
        Some(Reply::Hello(hello)) => Err(KvError::UnsupportedFormat {
            node: hello.node,
            ours: hello.format,
            theirs: FORMAT_VERSION.to_string(),
        }),
        Some(Reply::Error(error)) => Err(KvError::from_proto(&error)),
        _ => Err(KvError::unavailable(format!(
            "{name} closed the session without a greeting"
        ))),
    }
}

/// A transport's error in one line, with the causes that tonic hides behind "transport error".
pub(crate) fn describe(status: &Status) -> String {
    if let Some(error) = KvError::from_status(status) {
        return error.to_string();
    }
    let mut text = status.message().to_owned();
    let mut cause = std::error::Error::source(status);
    while let Some(error) = cause {
        let more = error.to_string();
        if !text.contains(&more) {
            text = format!("{text}: {more}");
        }
        cause = error.source();
    }
    if text.is_empty() {
        text = status.code().to_string();
    }
    text
}
