//! Multiplexes calls to another node over one long-lived bidirectional stream.
//!
//! ```text
//! call ──id──> queue ──batch──> stream ──> node
//!   ^                                       │
//!   └── waiter[id] <── reader task <────────┘
//! ```
//! A request counts as sent once the outgoing stream has taken it. If a call fails without an
//! answer, the error says whether it was sent. A request that was surely not sent may be retried
//! freely; one that was lost after sending may have taken effect.
//!
//! The calls of a connection share one timer, because nearly all are answered long before their
//! deadlines.
//!
//! Some protocols send an early reply before the final answer. A node of the same process may
//! answer through a shortcut, without the stream.
//!
//! Caveat: requests are sent in order while the route stays, but answers may arrive in any order.

use std::collections::BTreeMap;
use std::mem::DropGuard;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{Stream, StreamExt};
use meridian_rpc::batch::Batches;
use meridian_rpc::carry;
use meridian_rpc::direct::Shortcut;
use meridian_rpc::dormant::Dormant;
use meridian_rpc::{KvError, Transport};
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tonic::Status;

use crate::retry::{Backoff, Retry};

/// How long opening a stream may take.
const OPEN_TIMEOUT: Duration = Duration::from_secs(5);
/// How often a stream on an earlier route checks whether its last call has ended.
const DRAIN_POLL: Duration = Duration::from_millis(500);

/// The outgoing side of a stream. A separate type, because the compiler cannot prove that a future
/// is `Send` if it holds a boxed stream across a generated call.
pub(crate) struct Outgoing<T>(BoxStream<'static, Vec<T>>);

impl<T> Stream for Outgoing<T> {
    type Item = Vec<T>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Vec<T>>> {
        self.0.poll_next_unpin(cx)
    }
}

/// The incoming side: replies with the ids of their requests.
type Incoming<T> = BoxStream<'static, Result<Vec<(u64, T)>, Status>>;

/// An open stream.
pub(crate) struct Opened<P: Protocol> {
    pub(crate) incoming: Incoming<P::Reply>,
    pub(crate) shortcut: Option<Shortcut<P::Request, P::Reply>>,
}

/// A protocol that is multiplexed over a stream.
pub(crate) trait Protocol: Sized + Send + Sync + 'static {
    /// The type of requests.
    type Request: Send + Unpin + 'static;
    /// The type of replies.
    type Reply: Send + 'static;

    /// Sets the request's id.
    fn set_id(request: &mut Self::Request, id: u64);
    /// The request's id.
    fn id(request: &Self::Request) -> u64;
    /// Approximate size of the request in a message, in bytes.
    fn size(request: &Self::Request) -> usize;
    /// Whether this is the final answer and not an early reply.
    fn is_answer(_reply: &Self::Reply) -> bool {
        true
    }
    /// Opens the stream.
    fn open(
        transport: Transport,
        requests: Outgoing<Self::Request>,
    ) -> BoxFuture<'static, Result<Opened<Self>, Status>>;
}

/// Why a call has no answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum CallError {
    /// The other node has not received the request and never will.
    NotSent(String),
    /// The other node may have received it.
    Lost(String),
}

impl CallError {
    /// The description of the error.
    pub(crate) fn what(&self) -> &str {
        match self {
            Self::NotSent(what) | Self::Lost(what) => what,
        }
    }
}

/// The limits of a stream.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MuxLimits {
    /// Most requests that wait to be sent.
    pub(crate) queue: usize,
    /// Most requests in one message.
    pub(crate) batch: usize,
    /// Approximate limit of a message, in bytes.
    pub(crate) batch_bytes: usize,
}

/// Calls to one node. Connects on first use, and reconnects after a break with exponential backoff.
pub(crate) struct Mux<P: Protocol> {
    transport: Transport,
    limits: MuxLimits,
    retry: Retry,
    shutdown: CancellationToken,
    next_id: AtomicU64,
    state: Mutex<MuxState<P>>,
}

struct MuxState<P: Protocol> {
    connection: Option<Arc<Connection<P>>>,
    backoff: Option<Backoff>,
    /// No new connection before this time.
    not_before: Option<Instant>,
}

struct Connection<P: Protocol> {
    queue: mpsc::Sender<P::Request>,
    waiters: Arc<Waiters<P::Reply>>,
    /// Set when the stream is open, if the node offers one.
    shortcut: OnceLock<Shortcut<P::Request, P::Reply>>,
}

/// The unanswered calls of one connection.
struct Waiters<R> {
    inner: Mutex<WaitersInner<R>>,
    /// Says that `next_check` has become earlier, or that the connection has ended.
    changed: Notify,
}

struct WaitersInner<R> {
    /// Why the connection ended, if it has.
    broken: Option<String>,
    /// Whether the node has ever replied on this connection.
    answered: bool,
    calls: BTreeMap<u64, Waiter<R>>,
    /// No call has an earlier deadline. `None` only without calls.
    next_check: Option<Instant>,
}

struct Waiter<R> {
    sent: bool,
    deadline: Instant,
    /// Receives the first early reply.
    early: Option<oneshot::Sender<R>>,
    answer: oneshot::Sender<Result<R, CallError>>,
}

impl<R> WaitersInner<R> {
    /// Fails the calls that are overdue. Returns when to check again.
    fn expire(&mut self, now: Instant, node: &str) -> Option<Instant> {
        if self.next_check? > now {
            return self.next_check;
        }
        let overdue = self.calls.iter().filter(|(_, waiter)| waiter.deadline <= now);
        let overdue: Vec<u64> = overdue.map(|(id, _)| *id).collect();
        for waiter in overdue.iter().filter_map(|id| self.calls.remove(id)) {
            let error = match waiter.sent {
                true => CallError::Lost(format!("{node}: no answer in time")),
                false => CallError::NotSent(format!("{node}: not sent in time")),
            };
            let _ = waiter.answer.send(Err(error));
        }
        self.next_check = self.calls.values().map(|waiter| waiter.deadline).min();
        self.next_check
    }
}

impl<R> Waiters<R> {
    fn new() -> Self {
        Self {
            inner: Mutex::new(WaitersInner {
                broken: None,
                answered: false,
                calls: BTreeMap::new(),
                next_check: None,
            }),
            changed: Notify::new(),
        }
    }

    /// Adds a call, unless the connection has ended.
    fn add(&self, id: u64, waiter: Waiter<R>) -> Result<(), CallError> {
        let mut inner = self.inner.lock();
        if let Some(why) = &inner.broken {
            return Err(CallError::NotSent(why.clone()));
        }
        if inner.next_check.is_none_or(|check| waiter.deadline < check) {
            inner.next_check = Some(waiter.deadline);
            self.changed.notify_one();
        }
        inner.calls.insert(id, waiter);
        Ok(())
    }

    /// Fails the calls to `node` at their deadlines, until the connection ends.
    async fn enforce_deadlines(self: Arc<Self>, node: String) {
        while self.inner.lock().broken.is_none() {
            let next_check = self.inner.lock().expire(Instant::now(), &node);
            match next_check {
                Some(check) => {
                    let _ = tokio::time::timeout_at(check, self.changed.notified()).await;
                }
                None => self.changed.notified().await,
            }
        }
    }

    /// Marks requests as sent. Removes those whose calls have ended or are overdue.
    fn mark_sent<T>(&self, batch: &mut Vec<T>, id: impl Fn(&T) -> u64) {
        let now = Instant::now();
        let mut inner = self.inner.lock();
        batch.retain(|request| match inner.calls.get_mut(&id(request)) {
            Some(waiter) if now < waiter.deadline => {
                waiter.sent = true;
                true
            }
            _ => false,
        });
    }

    /// Delivers replies. Drops those whose caller is gone.
    fn answer(&self, replies: Vec<(u64, R)>, is_answer: fn(&R) -> bool) {
        let mut inner = self.inner.lock();
        inner.answered = true;
        for (id, reply) in replies {
            if is_answer(&reply) {
                if let Some(waiter) = inner.calls.remove(&id) {
                    let _ = waiter.answer.send(Ok(reply));
                }
            } else if let Some(early) = inner.calls.get_mut(&id).and_then(|waiter| waiter.early.take()) {
                let _ = early.send(reply);
            }
        }
    }

    /// Fails every call. Returns whether the connection ever answered.
    fn fail(&self, why: &str) -> bool {
        let mut inner = self.inner.lock();
        inner.broken = Some(why.to_owned());
        self.changed.notify_one();
        for (_, waiter) in std::mem::take(&mut inner.calls) {
            let error = if waiter.sent {
                CallError::Lost(why.to_owned())
            } else {
                CallError::NotSent(why.to_owned())
            };
            let _ = waiter.answer.send(Err(error));
        }
        inner.answered
    }
}

impl<P: Protocol> Mux<P> {
    pub(crate) fn new(
        transport: Transport,
        limits: MuxLimits,
        retry: Retry,
        shutdown: CancellationToken,
    ) -> Arc<Self> {
        Arc::new(Self {
            transport,
            limits,
            retry,
            shutdown,
            next_id: AtomicU64::new(1),
            state: Mutex::new(MuxState {
                connection: None,
                backoff: None,
                not_before: None,
            }),
        })
    }

    /// The shortcut of the open stream, if its node is in this process and offers one.
    pub(crate) fn shortcut(&self) -> Option<Shortcut<P::Request, P::Reply>> {
        self.state.lock().connection.as_ref()?.shortcut.get().cloned()
    }

    /// The same, but only if the stream has taken all earlier requests.
    pub(crate) fn shortcut_in_order(&self) -> Option<Shortcut<P::Request, P::Reply>> {
        let state = self.state.lock();
        let Connection { queue, shortcut, .. } = state.connection.as_deref()?;
        shortcut
            .get()
            .filter(|_| queue.capacity() == queue.max_capacity())
            .cloned()
    }

    /// Makes a call. Waits for room in the queue and for the answer, both until `deadline`.
    pub(crate) async fn call(
        self: &Arc<Self>,
        request: P::Request,
        deadline: Instant,
    ) -> Result<P::Reply, CallError> {
        self.call_with(request, deadline, None, true).await
    }

    /// Makes a call; `early` receives a reply sent before the final answer. Without
    /// `waits_for_room`, the first poll queues the request or fails, so no later call overtakes it.
    pub(crate) async fn call_with(
        self: &Arc<Self>,
        mut request: P::Request,
        deadline: Instant,
        early: Option<oneshot::Sender<P::Reply>>,
        waits_for_room: bool,
    ) -> Result<P::Reply, CallError> {
        let connection = self.connection()?;
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        P::set_id(&mut request, id);
        let permit = match connection.queue.try_reserve() {
            Ok(permit) => permit,
            Err(_) if !waits_for_room => return Err(CallError::NotSent(self.named("the queue is full"))),
            // Boxed because few calls need it.
            Err(_) => Box::pin(self.wait_for_room(&connection, deadline)).await?,
        };
        let (answer, answered) = oneshot::channel();
        let waiter = Waiter {
            sent: false,
            deadline,
            early,
            answer,
        };
        connection.waiters.add(id, waiter)?;
        // The caller may be gone before the answer comes.
        let call = DropGuard::new(&connection.waiters, |waiters| {
            waiters.inner.lock().calls.remove(&id);
        });
        permit.send(request);
        // One task takes all answers of a message. If they used up its budget, it would pass them
        // on in several messages. It has yielded while it waited.
        let result = tokio::task::coop::unconstrained(answered).await;
        // Delivering the result has removed the call.
        std::mem::forget(call);
        result.unwrap_or_else(|_| Err(CallError::Lost(self.named("the stream ended"))))
    }

    async fn wait_for_room<'a>(
        &self,
        connection: &'a Connection<P>,
        deadline: Instant,
    ) -> Result<mpsc::Permit<'a, P::Request>, CallError> {
        match tokio::time::timeout_at(deadline, connection.queue.reserve()).await {
            Ok(Ok(permit)) => Ok(permit),
            Ok(Err(_)) => Err(CallError::NotSent(self.named("the stream ended"))),
            Err(_) => Err(CallError::NotSent(self.named("its queue stayed full"))),
        }
    }

    fn named(&self, what: &str) -> String {
        format!("{}: {what}", self.transport.target())
    }

    /// The open connection or a new one. Fails if the last one broke a moment ago.
    fn connection(self: &Arc<Self>) -> Result<Arc<Connection<P>>, CallError> {
        let mut state = self.state.lock();
        if let Some(connection) = &state.connection {
            return Ok(connection.clone());
        }
        if self.shutdown.is_cancelled() {
            return Err(CallError::NotSent("this node is shutting down".to_owned()));
        }
        if state
            .not_before
            .is_some_and(|not_before| Instant::now() < not_before)
        {
            return Err(CallError::NotSent(
                self.named("the last connection failed a moment ago"),
            ));
        }
        let (queue, requests) = mpsc::channel(self.limits.queue.max(1));
        let connection = Arc::new(Connection {
            queue,
            waiters: Arc::new(Waiters::new()),
            shortcut: OnceLock::new(),
        });
        state.connection = Some(connection.clone());
        // Not carried, so that deadlines also hold while the stream's thread is blocked.
        let node = self.transport.target().to_string();
        tokio::spawn(connection.waiters.clone().enforce_deadlines(node));
        carry::spawn(self.clone().run(requests, connection.clone()));
        Ok(connection)
    }

    /// Runs one connection until it ends.
    async fn run(self: Arc<Self>, requests: mpsc::Receiver<P::Request>, connection: Arc<Connection<P>>) {
        let waiters = &connection.waiters;
        let mut is_current = true;
        let route_changed = self.transport.route_changed();
        let drained = async {
            route_changed.await;
            self.state.lock().connection = None;
            is_current = false;
            // Each call holds its connection.
            while Arc::strong_count(&connection) > 1 {
                tokio::time::sleep(DRAIN_POLL).await;
            }
        };
        let ended = tokio::select! {
            biased;
            () = Dormant::new(self.shutdown.cancelled()) => "this node is shutting down".to_owned(),
            why = self.exchange(requests, &connection) => self.named(&why),
            () = Dormant::new(drained) => self.named("calls take another route"),
        };
        if is_current {
            let mut state = self.state.lock();
            state.connection = None;
            // Reconnect soon if the connection worked, and with exponential backoff if it never
            // did.
            if waiters.inner.lock().answered {
                state.backoff = None;
            }
            let pause = state.backoff.get_or_insert_with(|| self.retry.backoff()).next();
            state.not_before = Some(Instant::now() + pause);
        }
        let answered = waiters.fail(&ended);
        tracing::debug!(node = %self.transport.target(), answered, why = %ended, "stream ended");
    }

    async fn exchange(&self, requests: mpsc::Receiver<P::Request>, connection: &Connection<P>) -> String {
        let waiters = &connection.waiters;
        let batches = Batches::new(requests, self.limits.batch, self.limits.batch_bytes, P::size);
        let marking = waiters.clone();
        let outgoing = batches.filter_map(move |mut batch| {
            marking.mark_sent(&mut batch, P::id);
            std::future::ready((!batch.is_empty()).then_some(batch))
        });
        let open = P::open(self.transport.clone(), Outgoing(outgoing.boxed()));
        let Opened {
            mut incoming,
            shortcut,
        } = match tokio::time::timeout(OPEN_TIMEOUT, open).await {
            Ok(Ok(opened)) => opened,
            Ok(Err(status)) => return describe(&status),
            Err(_) => return format!("did not open the stream in {OPEN_TIMEOUT:?}"),
        };
        if let Some(shortcut) = shortcut {
            let _ = connection.shortcut.set(shortcut);
        }
        loop {
            match incoming.next().await {
                Some(Ok(replies)) => waiters.answer(replies, P::is_answer),
                Some(Err(status)) => return describe(&status),
                None => return "ended the stream".to_owned(),
            }
        }
    }
}

/// Describes a status. Errors of Meridian are clear by themselves; for others the code helps.
fn describe(status: &Status) -> String {
    match KvError::from_status(status) {
        Some(error) => error.to_string(),
        None => format!("{:?} {}", status.code(), status.message()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn each_call_fails_at_its_own_deadline_and_is_not_sent_afterwards() {
        let waiters = Arc::new(Waiters::<()>::new());
        let timer = tokio::spawn(waiters.clone().enforce_deadlines("n".to_owned()));
        let began = Instant::now();
        let call = |seconds: u64| {
            let (answer, answered) = oneshot::channel();
            let deadline = began + Duration::from_secs(seconds);
            let waiter = Waiter {
                sent: false,
                deadline,
                early: None,
                answer,
            };
            waiters.add(seconds, waiter).unwrap();
            answered
        };
        let late = call(9);
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert!(matches!(call(2).await, Ok(Err(CallError::NotSent(_)))));
        assert_eq!(began.elapsed().as_secs(), 2);
        let overdue = call(1);
        let mut batch = vec![9_u64, 2, 1];
        waiters.mark_sent(&mut batch, |id| *id);
        assert_eq!(batch, [9]);
        assert!(matches!(overdue.await, Ok(Err(CallError::NotSent(_)))));
        assert!(matches!(late.await, Ok(Err(CallError::Lost(_)))));
        assert_eq!(began.elapsed().as_secs(), 9);
        assert!(matches!(call(12).await, Ok(Err(CallError::NotSent(_)))));
        waiters.fail("ended");
        timer.await.unwrap();
    }
}
