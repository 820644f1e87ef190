//! The task of one stream: it waits for events and timers, and passes them to the owner if this
//! process owns the stream.

mod handover;
mod peers;
mod placement;
mod status;
mod takeover;

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt};
use meridian_rpc::dormant::Dormant;
use meridian_types::{RangeMap, StreamId};
use rand::rngs::StdRng;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, Sleep, sleep_until};

use super::calls::CallResult;
use super::idle_owner::IdleOwner;
use super::lifecycle::{Handover, Phase, Placement};
use super::owner::Owner;
use super::replica_link::ReplicaLink;
use crate::context::Context;
use crate::peer_message::PeerMessage;
use crate::registry::{Connection, LinkEvent, StreamHandle};
use crate::request::{KnownOwner, Question, Work, wrong_epoch};
use crate::takeover::{StandbyLog, Verdict};

/// Events of one kind that are taken from a queue before records are sent again.
const MAX_TAKEN: usize = 1_024;
/// Questions that may wait for a takeover.
const MAX_PARKED: usize = 1_024;
/// A standby that receives commit requests looks for the owner at most this often.
const LOOK_PAUSE: Duration = Duration::from_millis(200);

/// The queues from which the task takes its events.
pub(super) struct Inbox {
    pub(super) link_events: mpsc::Receiver<(usize, LinkEvent)>,
    pub(super) questions: mpsc::Receiver<Question>,
    pub(super) peer_messages: mpsc::Receiver<PeerMessage>,
    pub(super) commits: mpsc::Receiver<Work>,
}

/// What this process is to the stream.
enum Role {
    Standby,
    /// It looks for the owner, and takes over if there is none.
    Recovering,
    Owner(Box<Owner>),
}

/// One stream's task.
pub(super) struct Task {
    ctx: Arc<Context>,
    stream: StreamId,
    inbox: Inbox,
    handle: StreamHandle,
    /// One for each journal node up to the last that was ever connected.
    links: Vec<ReplicaLink>,
    role: Role,
    /// Has the owner instead of `role` during [`Self::next_event`].
    idle_owner: IdleOwner,
    /// What a standby has read of the stream's log.
    standby_log: StandbyLog,
    /// Reads the log while another node owns the stream.
    following: Option<BoxFuture<'static, ()>>,
    /// A takeover, or another fence of the owner, under way.
    recovery: Option<BoxFuture<'static, Verdict>>,
    /// When to try a failed takeover again.
    retry_at: Option<Instant>,
    /// When this node last looked for the owner.
    looked_at: Option<Instant>,
    /// Questions that wait for a takeover.
    parked: VecDeque<Question>,
    /// This process has sealed the stream, and reports that once the heirs have its state.
    has_sealed: bool,
    known_owner: Option<KnownOwner>,
    map: watch::Receiver<Arc<RangeMap>>,
    handover: Handover,
    placement: Placement,
    slowness_changed: Dormant<'static>,
    /// Shutdown: when handing over must have ended.
    release_until: Option<Instant>,
    /// Outlasts the events, because most of them leave the next deadline as it is.
    timer: Option<Pin<Box<Sleep>>>,
    rng: StdRng,
}

/// What woke the task.
enum Event {
    Shutdown,
    Link(usize, LinkEvent),
    Verdict(Verdict),
    Timer,
    Question(Question),
    Peer(PeerMessage),
    CallResult(CallResult),
    Commit(Work),
    Map,
    Slowness,
    /// The successor has accepted the state, or has not.
    Transferred(bool),
}

impl Task {
    pub(super) fn new(
        ctx: Arc<Context>,
        stream: StreamId,
        inbox: Inbox,
        handle: StreamHandle,
        idle_owner: IdleOwner,
        connections: Vec<Option<Connection>>,
    ) -> Self {
        let mut links: Vec<ReplicaLink> = connections.iter().map(|_| ReplicaLink::default()).collect();
        for (link, connection) in links.iter_mut().zip(connections) {
            if let Some(connection) = connection {
                link.on_connected(connection);
            }
        }
        let rng = ctx.env.rng();
        let map = ctx.map.clone();
        Self {
            slowness_changed: placement::slowness_changed(&ctx),
            ctx,
            stream,
            inbox,
            handle,
            links,
            role: Role::Standby,
            idle_owner,
            standby_log: StandbyLog::default(),
            following: None,
            recovery: None,
            retry_at: None,
            looked_at: None,
            parked: VecDeque::new(),
            has_sealed: false,
            known_owner: None,
            map,
            handover: Handover::default(),
            placement: Placement::default(),
            release_until: None,
            timer: None,
            rng,
        }
    }

    /// Runs until the process shuts down and the range is handed over.
    pub(super) async fn run(mut self) {
        self.open_if_heir();
        self.publish_status();
        self.update_following();
        let mut shutdown = Dormant::new(self.ctx.shutdown.clone().cancelled_owned());
        loop {
            let event = self.next_event(&mut shutdown).await;
            let began = Instant::now();
            match event {
                Event::Shutdown => self.begin_shutdown(),
                Event::Link(replica, event) => self.on_link(replica, event),
                Event::Verdict(verdict) => self.on_verdict(verdict),
                Event::Timer => {}
                Event::Question(question) => self.on_question(question),
                Event::Peer(message) => self.on_peer(message),
                Event::CallResult(result) => self.on_call_result(result),
                Event::Commit(work) => self.on_commit(work),
                Event::Map => self.on_map(),
                Event::Slowness => self.slowness_changed = placement::slowness_changed(&self.ctx),
                Event::Transferred(is_accepted) => self.on_transferred(is_accepted),
            }
            self.take_queued();
            let ends = self.settle().await;
            self.ctx.metrics.busy.record(began.elapsed());
            if ends {
                break;
            }
        }
        self.end();
    }

    /// Not cancel safe: the owner would stay lent.
    async fn next_event(&mut self, shutdown: &mut Dormant<'_>) -> Event {
        match (self.next_wake(), &mut self.timer) {
            (Some(wake), Some(timer)) if timer.deadline() == wake => {}
            (Some(wake), Some(timer)) => timer.as_mut().reset(wake),
            (wake, timer) => *timer = wake.map(|wake| Box::pin(sleep_until(wake))),
        }
        let takes_commits = self.takes_commits();
        let is_awaited = self.is_awaited();
        let Self {
            inbox,
            recovery,
            following,
            release_until,
            map,
            role,
            idle_owner,
            handover,
            slowness_changed,
            timer,
            ..
        } = self;
        match std::mem::replace(role, Role::Standby) {
            Role::Owner(owner) => idle_owner.lend(owner),
            other => *role = other,
        }
        let event = tokio::select! {
            biased;
            () = shutdown, if release_until.is_none() => Event::Shutdown,
            Some((replica, event)) = inbox.link_events.recv() => Event::Link(replica, event),
            verdict = finished(recovery) => Event::Verdict(verdict),
            is_accepted = handover.transferred() => Event::Transferred(is_accepted),
            Ok(()) = map.changed() => Event::Map,
            () = slowness_changed => Event::Slowness,
            () = finished(timer) => Event::Timer,
            Some(question) = inbox.questions.recv() => Event::Question(question),
            Some(message) = inbox.peer_messages.recv(), if !is_awaited => Event::Peer(message),
            result = idle_owner.next_result() => Event::CallResult(result),
            Some(work) = inbox.commits.recv(), if takes_commits => Event::Commit(work),
            // This never ends by itself.
            () = finished(following) => Event::Timer,
        };
        if let Some(owner) = idle_owner.take_back() {
            *role = Role::Owner(owner);
        }
        event
    }

    /// Takes what has queued up in the meantime, so that it is decided, sent and synced together.
    fn take_queued(&mut self) {
        for _ in 0..MAX_TAKEN {
            let Ok((replica, event)) = self.inbox.link_events.try_recv() else {
                break;
            };
            self.on_link(replica, event);
        }
        for _ in 0..MAX_TAKEN {
            let Ok(question) = self.inbox.questions.try_recv() else {
                break;
            };
            self.on_question(question);
        }
        for _ in 0..MAX_TAKEN {
            if self.is_awaited() {
                break;
            }
            let Ok(message) = self.inbox.peer_messages.try_recv() else {
                break;
            };
            self.on_peer(message);
        }
        for _ in 0..MAX_TAKEN {
            let Role::Owner(owner) = &mut self.role else {
                break;
            };
            let Some(Some(result)) = owner.calls().next().now_or_never() else {
                break;
            };
            self.on_call_result(result);
        }
        for _ in 0..MAX_TAKEN {
            if !self.takes_commits() {
                break;
            }
            let Ok(work) = self.inbox.commits.try_recv() else {
                break;
            };
            self.on_commit(work);
        }
    }

    /// Whether commit requests are read from the queue now.
    fn takes_commits(&self) -> bool {
        match &self.role {
            _ if self.is_awaited() => false,
            // Requests that arrive now name another epoch than the next one: they are refused.
            Role::Standby | Role::Recovering => true,
            Role::Owner(owner) => owner.takes_requests(),
        }
    }

    /// Whether other nodes already address the epoch that this one is opening. Their requests and
    /// votes wait in the queues.
    fn is_awaited(&self) -> bool {
        let is_opening = match &self.role {
            Role::Standby => false,
            Role::Recovering => true,
            Role::Owner(owner) => owner.phase() == Phase::Opening,
        };
        is_opening && self.handover.holds_requests()
    }

    /// When something is due that no event announces; `None` while the range is idle.
    fn next_wake(&self) -> Option<Instant> {
        let at = Instant::now();
        let (owner_due, unpaused) = match &self.role {
            Role::Owner(owner) => (
                owner.next_due(at, self.recovery.is_none()),
                self.links.iter().filter_map(|link| link.paused_until).min(),
            ),
            Role::Standby | Role::Recovering => (None, None),
        };
        let due = [
            self.retry_at,
            self.release_until,
            self.placement_due(at),
            self.handover.next_due(at),
            owner_due,
            unpaused,
        ];
        due.into_iter().flatten().min()
    }

    fn on_link(&mut self, replica: usize, event: LinkEvent) {
        if self.links.len() <= replica {
            self.links.resize_with(replica + 1, ReplicaLink::default);
        }
        let link = &mut self.links[replica];
        let mut owner = match &mut self.role {
            Role::Owner(owner) => Some(owner),
            Role::Standby | Role::Recovering => None,
        };
        match event {
            LinkEvent::Connected(connection) => {
                if link.on_connected(connection)
                    && let Some(owner) = owner
                {
                    owner.on_connected(replica, link);
                }
            }
            LinkEvent::Disconnected(id) => {
                if link.on_disconnected(id)
                    && let Some(owner) = owner
                {
                    owner.log_mut().on_disconnected(replica);
                }
            }
            LinkEvent::Replies(id, replies) => {
                if link.id() != Some(id) {
                    return;
                }
                match owner {
                    Some(owner) => owner.on_replies(replica, link, replies),
                    None => link.skip_replies(replies.len()),
                }
            }
            LinkEvent::Fetched {
                epoch,
                entries,
                trimmed,
            } => {
                link.is_fetching = false;
                if let Some(owner) = owner.take_if(|owner| owner.epoch() == epoch) {
                    owner.log_mut().send_fetched(replica, link, entries, trimmed);
                }
            }
            LinkEvent::FetchedOlder {
                epoch,
                positions,
                trimmed,
            } => {
                link.is_fetching = false;
                if let Some(owner) = owner.take_if(|owner| owner.epoch() == epoch) {
                    owner.log_mut().on_fetched_older(&positions, trimmed);
                }
            }
        }
    }

    fn on_question(&mut self, question: Question) {
        let question = match question {
            Question::HandOver(state, reply) => return self.on_handed_over(state, reply),
            question => question,
        };
        if self.release_until.is_some() {
            question.not_owner(self.stream.0, self.known_owner.as_ref());
            return;
        }
        let must_wait = self.handover.waits_for_successor() || self.is_ahead();
        match &mut self.role {
            Role::Standby if must_wait => {
                question.not_owner(self.stream.0, self.known_owner.as_ref());
            }
            Role::Owner(owner) if owner.is_serving() => {
                owner.on_question(question);
            }
            // The two sources of a merge may wait for each other's outcomes.
            Role::Owner(owner) if owner.is_draining() && matches!(question, Question::AttemptOutcome(..)) => {
                owner.on_question(question);
            }
            _ if self.parked.len() >= MAX_PARKED => question.not_owner(self.stream.0, None),
            _ => {
                self.parked.push_back(question);
                if matches!(self.role, Role::Standby) {
                    self.begin_takeover();
                }
            }
        }
    }

    /// Whether the stream's log is ahead of this node's clock: no node can take it over now.
    fn is_ahead(&self) -> bool {
        self.handle.ahead.left().is_some()
    }

    fn on_commit(&mut self, work: Work) {
        self.handle.budget.release(work.bytes());
        if let Role::Owner(owner) = &mut self.role {
            let is_commit = matches!(work, Work::Commit(..));
            owner.on_request(work);
            if is_commit {
                owner.note_unsent("adjudicator: decided");
            }
            return;
        }
        work.refuse(wrong_epoch(self.known_owner.as_ref()));
        let now = Instant::now();
        let looked_lately = self
            .looked_at
            .is_some_and(|at| now.duration_since(at) < LOOK_PAUSE);
        let must_wait = looked_lately
            || self.release_until.is_some()
            || self.handover.waits_for_successor()
            || self.is_ahead();
        if matches!(self.role, Role::Standby) && !must_wait {
            self.begin_takeover();
        }
    }

    /// After a batch of events: does everything that follows from the new state. Returns whether
    /// the task ends.
    async fn settle(&mut self) -> bool {
        let at = Instant::now();
        self.retry_takeover(at);
        if let Role::Owner(owner) = &mut self.role {
            owner.advance(at, &mut self.links);
            for link in &mut self.links {
                link.paused_until = link.paused_until.filter(|until| at < *until);
            }
            for what in owner.take_unsent() {
                self.ctx.env.reached(what).await;
            }
            owner.send_outbox();
            owner.send_log(&mut self.links);
            if owner.phase() == Phase::Opening {
                self.ctx.env.reached("adjudicator: opened").await;
            }
            owner
                .log_mut()
                .catch_up(&mut self.links, &self.handle.link_events);
            self.fence_again_if_due(at);
        }
        self.answer_parked();
        self.step_down_if_deposed();
        self.ask_preferred_owner(at);
        self.continue_handover(at);
        let ends = self.continue_shutdown(at);
        self.update_following();
        self.publish_status();
        ends
    }

    /// The last thing the task does: it answers every request that still waits.
    fn end(mut self) {
        if let Role::Owner(owner) = &mut self.role {
            owner.stop();
        }
        self.role = Role::Standby;
        self.publish_status();
        self.inbox.commits.close();
        while let Ok(work) = self.inbox.commits.try_recv() {
            work.refuse(wrong_epoch(None));
        }
        self.inbox.questions.close();
        while let Ok(question) = self.inbox.questions.try_recv() {
            question.not_owner(self.stream.0, None);
        }
    }
}

async fn finished<F: Future + Unpin>(work: &mut Option<F>) -> F::Output {
    match work {
        Some(work) => work.await,
        None => std::future::pending().await,
    }
}
