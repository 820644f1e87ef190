//! The session pool. One task per session connects, reconnects with exponential backoff, and fails
//! over to the next endpoint when the current one fails.
//!
//! - Far endpoints are used only while no near one answers. The task keeps trying the near ones,
//!   and new transactions fail back to them as soon as one answers.
//! - If a near endpoint accepts sessions but its calls fail or get no answer, the task leaves it
//!   and tries it again after a pause.
//! - An endpoint that says that it is slow is used only while no other one, near or far, is better.
//! - A client within a node keeps all its sessions at the node's own query processor while that
//!   accepts them, so that no other node can slow it down.
//! - A server that is about to stop asks for another session. New transactions then use the new
//!   one; open transactions end in the old one.
//!
//! All callers share these tasks. While no endpoint can be reached the callers wait, and only the
//! tasks try to connect.
//!
//! A router opens a connection of its own to a query processor for each client connection, and
//! closes both together. HTTP/2 bounds unread bytes (256 KiB of one answer, 4 MiB of all), small
//! frames and cancelled calls per connection, so a client can stall only its own calls. When a
//! router is short of file descriptors, clients share connections. A connection gets a GOAWAY at
//! the same age as its sessions get `closing`, so that the client looks up addresses again.

use std::sync::Arc;
use std::time::Duration;

use meridian_rpc::v1::session_op::Op;
use meridian_rpc::v1::session_reply::Reply;
use meridian_rpc::{Backoff, KvError};
use rand::RngExt;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::budget::Random;
use crate::health::Health;
use crate::session::{Failure, Session};
use crate::transport::Target;

const FIRST_DELAY: Duration = Duration::from_millis(20);
const MAX_DELAY: Duration = Duration::from_secs(1);
/// The initial and the maximum backoff between attempts to fail back to a near endpoint.
const FIRST_NEAR_CHECK: Duration = Duration::from_millis(250);
const MAX_NEAR_CHECK: Duration = Duration::from_secs(4);
/// The initial and the maximum time for which near endpoints are avoided after failed calls.
const MIN_NEAR_PAUSE: Duration = Duration::from_secs(2);
const MAX_NEAR_PAUSE: Duration = Duration::from_secs(30);

/// The endpoints that sessions may use.
pub(crate) struct Targets {
    /// At least one.
    pub(crate) near: Vec<Target>,
    pub(crate) far: Vec<Target>,
}

impl Targets {
    /// The index of the near endpoint in this client's own node.
    fn local(&self) -> Option<usize> {
        self.near.iter().position(|target| target.is_local)
    }

    /// All of them, the near ones first.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Target> {
        self.near.iter().chain(&self.far)
    }
}

/// How many sessions to keep open, and their settings.
#[derive(Clone, Copy)]
pub(crate) struct Sessions {
    pub(crate) count: usize,
    pub(crate) lifetime: Duration,
    /// The queue timeout: how long a new transaction may wait for a slot.
    pub(crate) patience: Duration,
}

pub(crate) struct Pool {
    pub(crate) targets: watch::Sender<Arc<Targets>>,
    pub(crate) health: Arc<Health>,
    state: watch::Receiver<OpenSessions>,
    _stop: DropGuard,
}

#[derive(Default)]
struct OpenSessions {
    sessions: Vec<Option<Arc<Session>>>,
    /// How often all endpoints have failed, one after another.
    failed_rounds: u64,
    last_error: Option<KvError>,
}

impl OpenSessions {
    /// The open session with the fewest users. One that its server wants to close is used only if
    /// there is no other.
    fn ready(&self) -> Option<Arc<Session>> {
        let all = || self.sessions.iter().flatten();
        // Each test of a session takes a lock, and nearly always the least used one passes.
        let least_used = all().min_by_key(|session| Arc::strong_count(session))?;
        if !least_used.is_lost() && !least_used.is_closing() {
            return Some(least_used.clone());
        }
        all()
            .filter(|session| !session.is_lost())
            .min_by_key(|session| (session.is_closing(), Arc::strong_count(session)))
            .cloned()
    }
}

impl Pool {
    /// Starts connecting. Must be called within a tokio runtime.
    pub(crate) fn start(targets: Targets, sessions: Sessions, random: &Random) -> Self {
        let targets = watch::Sender::new(Arc::new(targets));
        let health = Arc::new(Health::new());
        let stop = CancellationToken::new();
        let (publish, state) = watch::channel(OpenSessions {
            sessions: vec![None; sessions.count],
            ..OpenSessions::default()
        });
        for slot in 0..sessions.count {
            let task = SessionTask {
                slot,
                targets: targets.subscribe(),
                health: health.clone(),
                publish: publish.clone(),
                sessions,
                random: random.clone(),
            };
            let stop = stop.clone();
            tokio::spawn(async move {
                tokio::select! {
                    biased;
                    () = stop.cancelled() => {}
                    () = task.run() => {}
                }
            });
        }
        Self {
            targets,
            health,
            state,
            _stop: stop.drop_guard(),
        }
    }

    /// The endpoints at present.
    pub(crate) fn targets(&self) -> Arc<Targets> {
        self.targets.borrow().clone()
    }

    /// An open session. Waits for one until the deadline.
    pub(crate) async fn session(&self, deadline: Instant) -> Result<Arc<Session>, KvError> {
        match self.current() {
            Some(session) => Ok(session),
            None => Box::pin(self.next_session(deadline)).await,
        }
    }

    /// Sends an operation that belongs to no transaction, and waits for its only reply.
    pub(crate) async fn call(&self, deadline: Instant, op: Op) -> Result<Reply, Failure> {
        let session = self.session(deadline).await.map_err(Failure::Kv)?;
        session.call(0, deadline, op).await
    }

    async fn next_session(&self, deadline: Instant) -> Result<Arc<Session>, KvError> {
        let mut state = self.state.clone();
        let waited = timeout_at(deadline, async {
            // A refused login does not become valid by waiting.
            let is_settled = |state: &OpenSessions| {
                let is_refused = matches!(state.last_error, Some(KvError::Invalid { .. }));
                state.ready().is_some() || (state.failed_rounds > 0 && is_refused)
            };
            let state = state.wait_for(is_settled).await.ok()?;
            state.ready()
        });
        match waited.await {
            Ok(Some(session)) => Ok(session),
            // The session was lost in the meantime. The caller's retry finds the next one.
            Ok(None) | Err(_) => Err(self.unreachable()),
        }
    }

    /// Waits until a session is open, or every endpoint has failed once.
    pub(crate) async fn connected(&self, deadline: Instant) -> Result<(), KvError> {
        let mut state = self.state.clone();
        let waited = timeout_at(
            deadline,
            state.wait_for(|state| state.ready().is_some() || state.failed_rounds > 0),
        )
        .await
        .is_ok_and(|result| result.is_ok_and(|state| state.ready().is_some()));
        if waited { Ok(()) } else { Err(self.unreachable()) }
    }

    /// The session that new transactions would get now, if one is open.
    pub(crate) fn current(&self) -> Option<Arc<Session>> {
        self.state.borrow().ready()
    }

    fn unreachable(&self) -> KvError {
        if let Some(error) = self.state.borrow().last_error.clone() {
            return error;
        }
        let targets = self.targets();
        let names: Vec<_> = targets.iter().map(|target| target.name.as_str()).collect();
        KvError::unavailable(format!(
            "no endpoint answered in time (tried {})",
            names.join(", ")
        ))
    }
}

/// Keeps one session open.
struct SessionTask {
    slot: usize,
    targets: watch::Receiver<Arc<Targets>>,
    health: Arc<Health>,
    publish: watch::Sender<OpenSessions>,
    sessions: Sessions,
    random: Random,
}

/// A new session and its endpoint.
struct Opened {
    is_far: bool,
    /// The endpoint's index among the near ones, or among the far ones.
    index: usize,
    session: Session,
}

impl SessionTask {
    async fn run(mut self) {
        // The first session starts with the first endpoint, the others with the following ones.
        let (mut near, mut far) = (self.slot, self.slot);
        let mut backoff = Backoff::full_jitter(FIRST_DELAY, MAX_DELAY);
        let mut next = None;
        let (mut next_near_pause, mut near_pause) = (MIN_NEAR_PAUSE, Duration::ZERO);
        loop {
            if self.targets.has_changed().unwrap_or(false) {
                self.targets.mark_unchanged();
                (near, far, next) = (self.slot, self.slot, None);
            }
            near = self.targets.borrow().local().unwrap_or(near);
            let opened = match next.take() {
                Some(opened) => opened,
                None => match self.open_near_or_far(near, far).await {
                    Ok(opened) => opened,
                    Err(error) => {
                        let retry_after = error.retry_after();
                        self.failed(error, true);
                        self.remove_closing_session();
                        sleep(self.random.delay(&mut backoff, retry_after)).await;
                        continue;
                    }
                },
            };
            backoff = Backoff::full_jitter(FIRST_DELAY, MAX_DELAY);
            let (is_far, index) = (opened.is_far, opened.index);
            let ended = self.keep(opened, near, std::mem::take(&mut near_pause)).await;
            let next_index = if is_far { &mut far } else { &mut near };
            *next_index = index + usize::from(matches!(ended, Ended::Lost));
            match ended {
                Ended::NearAgain(opened) => next = Some(opened),
                Ended::Unhealthy(left) => {
                    if let Ok(opened) = self.open_in_group(true, far).await {
                        next = Some(opened);
                        near_pause = next_near_pause;
                        next_near_pause = (next_near_pause * 2).min(MAX_NEAR_PAUSE);
                        // Calls that wait for a silent session fail now. Their callers retry, or
                        // ask for the outcome, through the new one.
                        if let Some(silent) = left {
                            silent.abandon("the server did not answer for several seconds");
                        }
                    }
                    self.health.reset();
                }
                Ended::Lost | Ended::Expired if !is_far => next_near_pause = MIN_NEAR_PAUSE,
                Ended::Lost | Ended::Expired => {}
            }
        }
    }

    /// Tries every endpoint once: first the near ones, then the far ones, each group from the given
    /// index on.
    async fn open_near_or_far(&self, near: usize, far: usize) -> Result<Opened, KvError> {
        match self.open_in_group(false, near).await {
            Err(error) if self.targets.borrow().far.is_empty() => Err(error),
            Err(_) => self.open_in_group(true, far).await,
            Ok(slow) if slow.session.is_slow => match self.open_in_group(true, far).await {
                Ok(opened) if !opened.session.is_slow => Ok(opened),
                Ok(_) | Err(_) => Ok(slow),
            },
            opened => opened,
        }
    }

    /// Tries each near endpoint once, or each far one, until one is not slow.
    async fn open_in_group(&self, is_far: bool, first: usize) -> Result<Opened, KvError> {
        let targets = self.targets.borrow().clone();
        let group = if is_far { &targets.far } else { &targets.near };
        let mut last = KvError::unavailable("there is no endpoint");
        let mut slow = None;
        for offset in 0..group.len() {
            let index = (first + offset) % group.len();
            let Some(target) = group.get(index) else { continue };
            match Session::open(target, self.sessions.patience).await {
                Ok(session) => {
                    let opened = Opened {
                        is_far,
                        index,
                        session,
                    };
                    if !opened.session.is_slow {
                        return Ok(opened);
                    }
                    slow.get_or_insert(opened);
                }
                Err(error) => {
                    tracing::debug!(endpoint = %target.name, %error, "cannot open a session");
                    last = error.clone();
                    self.failed(error, false);
                }
            }
        }
        slow.ok_or(last)
    }

    /// Publishes the error, for callers that find no session.
    fn failed(&self, error: KvError, is_round: bool) {
        self.publish.send_modify(|state| {
            state.failed_rounds += u64::from(is_round);
            state.last_error = Some(error);
        });
    }

    /// Offers the session to new transactions until there is a reason to replace it. Transactions
    /// that use it keep it until they end.
    async fn keep(&self, opened: Opened, near: usize, near_pause: Duration) -> Ended {
        let session = Arc::new(opened.session);
        self.publish.send_modify(|state| {
            state.failed_rounds = 0;
            state.last_error = None;
            if let Some(slot) = state.sessions.get_mut(self.slot) {
                *slot = Some(session.clone());
            }
        });
        let jitter = self.random.with(|rng| rng.random_range(0.8..1.0));
        let can_go_far = !opened.is_far && !self.targets.borrow().far.is_empty();
        let mut targets = self.targets.clone();
        let local = targets
            .borrow()
            .local()
            .filter(|local| !opened.is_far && *local != opened.index);
        let may_improve = opened.is_far || local.is_some() || session.is_slow;
        let ended = tokio::select! {
            biased;
            () = session.lost() => Ended::Lost,
            () = session.closing() => Ended::Expired,
            Ok(()) = targets.changed() => Ended::Expired,
            opened = self.wait_for_near(near, local, near_pause), if may_improve => Ended::NearAgain(opened),
            () = self.health.failing(), if can_go_far => Ended::Unhealthy(None),
            () = self.health.silent(&session), if can_go_far => Ended::Unhealthy(Some(session.clone())),
            () = sleep(self.sessions.lifetime.mul_f64(jitter)) => Ended::Expired,
        };
        if matches!(ended, Ended::Lost) {
            self.publish.send_modify(|state| {
                if let Some(slot) = state.sessions.get_mut(self.slot) {
                    *slot = None;
                }
            });
        }
        ended
    }

    /// Stops offering a session that its server wants to close, although there is no other. It ends
    /// when its open transactions have ended.
    fn remove_closing_session(&self) {
        self.publish.send_if_modified(|state| {
            let slot = state.sessions.get_mut(self.slot);
            let left = slot.and_then(|slot| slot.take_if(|session| session.is_closing()));
            left.is_some()
        });
    }

    /// Waits for `near_pause`, then until a near endpoint answers again: any, or `only` this one.
    async fn wait_for_near(&self, near: usize, only: Option<usize>, near_pause: Duration) -> Opened {
        sleep(near_pause).await;
        let mut backoff = Backoff::full_jitter(FIRST_NEAR_CHECK, MAX_NEAR_CHECK);
        loop {
            sleep(self.random.delay(&mut backoff, Some(FIRST_NEAR_CHECK))).await;
            if let Ok(opened) = self.open_in_group(false, near).await
                && !opened.session.is_slow
                && only.is_none_or(|only| only == opened.index)
            {
                self.health.reset();
                return opened;
            }
        }
    }
}

/// Why a session is no longer offered to new transactions.
enum Ended {
    /// The connection broke.
    Lost,
    /// It has reached its lifetime, its server wants to close it, or the endpoints have changed.
    Expired,
    /// A nearer or faster endpoint answers again.
    NearAgain(Opened),
    /// It is open, but its calls fail. Holds the session if its calls get no answer at all.
    Unhealthy(Option<Arc<Session>>),
}
