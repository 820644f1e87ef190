//! Runs the operations of a session, in the session's task or in that of a local client.
//!
//! ```text
//! stream ─────────> the session's task: dispatch ─> poll until it ends ─> reply
//!                                                     ^ it has to wait
//! local client ───> its own task: dispatch ───────> poll once ──────────> reply
//! ```
//! An operation that has to wait always continues in the session's task. So a client that stops
//! polling, such as a SQL cursor, holds no permit and delays no commit.
//!
//! Invariant: no operation is polled under the session's lock, because it may read from a disk.

use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{FutureExt, TryStreamExt};
use meridian_access::Rights;
use meridian_rpc::direct::{Inbox, Messages, ReadNow, StatelessReads, ValuesAt};
use meridian_rpc::dormant::Dormant;
use meridian_rpc::running::Running;
use meridian_rpc::v1::session_op::Op;
use meridian_rpc::v1::session_reply::Reply;
use meridian_rpc::v1::{BeginResponse, ScanPage, ScanRequest, SessionClosing, SessionOp, SessionRequest};
use meridian_types::Timestamp;
use meridian_types::mutation::PATHS;
use parking_lot::Mutex;
use tokio::sync::OwnedSemaphorePermit;

use super::ops::Work;
use super::output::Queued;
use super::{Attached, Received, Session};
use crate::processor::Processor;

/// A session that its task shares with the tasks of a local client.
pub(super) struct Driver(Mutex<State>);

struct State {
    session: Session,
    /// Wakes the session's task.
    task: Waker,
    /// How often that task has looked for work.
    polls: u64,
    /// Operations that a client has polled. They wake the task when they can continue.
    waiting: Vec<Work>,
    /// A local client has called since the session last seemed idle.
    was_called: bool,
}

impl State {
    fn needs_task(&self) -> bool {
        let session = &self.session;
        !session.work.is_empty() || (!session.backlog.is_empty() && session.has_room()) || session.is_over()
    }

    /// Ready when a local client has left something to the session's task.
    fn poll_handover(&mut self, cx: &Context<'_>) -> Poll<()> {
        self.polls += 1;
        self.task.clone_from(cx.waker());
        if self.needs_task() || !self.waiting.is_empty() {
            return Poll::Ready(());
        }
        Poll::Pending
    }
}

impl Driver {
    pub(super) fn new(session: Session) -> Arc<Self> {
        Arc::new(Self(Mutex::new(State {
            session,
            task: Waker::noop().clone(),
            polls: 0,
            waiting: Vec::new(),
            was_called: false,
        })))
    }

    /// Takes the operations of a local client. It holds the session weakly, so that the stream of
    /// replies ends with the session's task, which fails the client's unanswered operations.
    pub(super) fn inbox(self: &Arc<Self>) -> Inbox<(SessionOp, Attached, OwnedSemaphorePermit)> {
        tracing::trace!(target: PATHS, path = "local-session");
        let driver = Arc::downgrade(self);
        Arc::new(move |(op, (carried, begin), room)| {
            if let Some(driver) = driver.upgrade() {
                let room = Some(room);
                driver.call(Received {
                    op,
                    carried,
                    begin,
                    room,
                });
            }
        })
    }

    /// Answers the stateless reads of a local client, while its session lasts.
    pub(super) fn reader(self: &Arc<Self>) -> ReadNow {
        let driver = Arc::downgrade(self);
        let rights = self.0.lock().session.client.rights.clone();
        Arc::new(Reader { driver, rights })
    }

    /// Runs an operation in the caller's task, as far as it gets without waiting.
    fn call(&self, received: Received) {
        let mut state = self.0.lock();
        state.was_called = true;
        let session = &mut state.session;
        if session.input_ended {
            return;
        }
        // A request about locks must not overtake one of its locker that the session's task polls.
        // The locker itself keeps a release apart from a call for the same locks in another thread.
        let may_run_here =
            !matches!(&received.op.op, Some(Op::Lock(request)) if session.lock_calls.has_earlier(request));
        let of_others = session.work.len();
        if session.backlog.is_empty() && session.has_room() {
            session.dispatch(received);
        } else {
            session.backlog.push_back(received);
        }
        let mut may_have_missed_wake = false;
        if may_run_here
            && session.work.len() > of_others
            && let Some(mut work) = session.work.pop()
        {
            let task = state.task.clone();
            let polls = state.polls;
            drop(state);
            let mut cx = Context::from_waker(&task);
            let polled = catch_unwind(AssertUnwindSafe(|| work.poll_unpin(&mut cx)));
            state = self.0.lock();
            match polled {
                Ok(Poll::Ready(done)) => {
                    state.session.finish(done);
                }
                Ok(Poll::Pending) => {
                    state.waiting.push(work);
                    may_have_missed_wake = state.polls != polls;
                }
                // A panic ends the session's task, which would wait for this operation for ever.
                Err(panic) => {
                    let panicking: Work = Box::pin(async move { resume_unwind(panic) });
                    state.session.work.push(panicking);
                }
            }
        }
        if may_have_missed_wake || state.needs_task() {
            state.task.wake_by_ref();
        }
    }

    /// The session's task.
    pub(super) async fn run(
        self: Arc<Self>,
        mut input: Messages<SessionRequest>,
        _permit: OwnedSemaphorePermit,
    ) {
        let output = self.0.lock().session.output.clone();
        let processor = &output.processor;
        let idle = Duration::from_millis(processor.config.session_idle_ms);
        let mut running = Running::default();
        let mut closing_sent = false;
        let mut closed = Dormant::new(processor.closed.cancelled());
        let mut client_gone = Dormant::new(output.closed());
        let mut draining = Dormant::new(processor.draining.cancelled());
        loop {
            let reads_on = {
                let State { session, waiting, .. } = &mut *self.0.lock();
                session.dispatch_backlog();
                for work in waiting.drain(..).chain(session.work.drain(..)) {
                    running.push(work);
                }
                if session.is_over() {
                    break;
                }
                !session.input_ended && session.backlog.is_empty()
            };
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
                done = running.next(), if !running.is_empty() => {
                    // Operations often end together, so handle all that have ended.
                    let mut takes_more = self.0.lock().session.finish(done);
                    while takes_more && let Some(done) = running.next().now_or_never() {
                        takes_more = self.0.lock().session.finish(done);
                    }
                    if !takes_more {
                        break;
                    }
                }
                () = poll_fn(|cx| self.0.lock().poll_handover(cx)) => {}
                message = input.try_next(), if reads_on => match message {
                    Ok(Some(request)) => {
                        self.0.lock().session.backlog.extend(request.ops.into_iter().map(Received::from));
                    }
                    Ok(None) => self.0.lock().session.input_ended = true,
                    Err(status) => {
                        tracing::debug!(code = ?status.code(), "the session's input broke");
                        break;
                    }
                },
                // In a block, so that a busy session creates no timer.
                () = async { tokio::time::sleep(idle).await }, if running.is_empty() => {
                    let mut state = self.0.lock();
                    if !std::mem::take(&mut state.was_called) && !state.session.table.has_open() {
                        break;
                    }
                }
            }
        }
        // Commits that were sent continue; everything else is rolled back.
        let session = &mut self.0.lock().session;
        session.input_ended = true;
        session.table.roll_back_all();
    }
}

/// The stateless reads of one session.
struct Reader {
    driver: Weak<Driver>,
    rights: Rights,
}

impl Reader {
    /// `None` once the session has ended.
    fn processor(&self) -> Option<Arc<Processor>> {
        let driver = self.driver.upgrade()?;
        let mut state = driver.0.lock();
        state.was_called = true;
        (!state.session.input_ended).then(|| state.session.processor.clone())
    }
}

impl StatelessReads for Reader {
    fn terms(&self) -> Option<BeginResponse> {
        self.rights.change_tables().ok()?;
        Some(self.processor()?.terms())
    }

    fn present(&self, is_first: bool) -> Option<Timestamp> {
        self.processor()?.snapshot_now(is_first)
    }

    fn get(&self, keys: &[Bytes], at: Option<Timestamp>) -> Option<ValuesAt> {
        self.processor()?.read_now(keys, at, &self.rights)
    }

    fn get_soon<'a>(&'a self, keys: &'a [Bytes], at: Timestamp) -> BoxFuture<'a, Option<Vec<Option<Bytes>>>> {
        Box::pin(async move { self.processor()?.read_soon(keys, at, &self.rights).await })
    }

    fn scan(&self, request: ScanRequest, at: Timestamp) -> Option<ScanPage> {
        self.processor()?.scan_now(request, at, &self.rights)
    }
}
