//! One stream of this process: as its standby, as a candidate that takes over, or as its owner.
//!
//! ```text
//! Standby ──a request needs the stream──> Recovering ──owner alive──> Standby
//!    ^                                       └──fence won──> Owner(opening, serving, …)
//!    └──────────────── deposed, released ────────────────────────┘
//! ```
//! Each stream has one task ([`task`]). It never awaits while it decides: it takes what is queued
//! (the journal's replies first), lets the [`owner`] decide, hands the records to the links, and
//! answers what is committed. Imports go one way: task, owner, the owner's parts ([`log`],
//! [`closing`], [`cross`], [`lifecycle`]), and small shared types.

mod calls;
mod closing;
mod cross;
mod idle_owner;
mod lifecycle;
mod log;
mod map_reports;
mod owner;
mod parked;
mod pending_answers;
mod range_status;
mod replica_link;
mod task;

use std::future::Future;
use std::sync::Arc;

use meridian_rpc::v1::OwnedRangeStatus;
use meridian_types::StreamId;
use parking_lot::Mutex;
use tokio::sync::mpsc;

use crate::context::Context;
use crate::log_ahead::LogAhead;
use crate::meter::Meter;
use crate::registry::{Registry, StreamHandle};
use crate::request::Budget;
use idle_owner::IdleOwner;
use task::{Inbox, Task};

/// Events of the journal nodes that may wait. With more, the links wait (backpressure).
const LINK_EVENTS: usize = 1_024;
/// Requests other than commits that may wait. More are refused as overloaded.
const QUESTIONS: usize = 1_024;
/// Messages of other adjudicators that may wait. More are dropped.
const PEER_MESSAGES: usize = 8_192;

/// The task of a stream; `None` if this process has one already. It ends after `ctx.shutdown`.
pub(crate) fn task(
    ctx: &Arc<Context>,
    registry: &Registry,
    stream: StreamId,
) -> Option<impl Future<Output = ()> + Send + 'static> {
    let (link_events, link_inbox) = mpsc::channel(LINK_EVENTS);
    let (questions, question_inbox) = mpsc::channel(QUESTIONS);
    let (commits, commit_inbox) = mpsc::channel(ctx.config.queue_requests);
    let (peer_messages, peer_inbox) = mpsc::channel(PEER_MESSAGES);
    let idle_owner = IdleOwner::default();
    let budget = Arc::new(Budget::new(ctx.config.queue_bytes));
    let handle = StreamHandle {
        link_events,
        questions,
        commits,
        peer_messages,
        close_now: idle_owner.shortcut(),
        lock_now: idle_owner.lock_shortcut(budget.clone()),
        budget,
        status: Arc::new(Mutex::new(OwnedRangeStatus::default())),
        meter: Arc::new(Meter::new(stream, ctx.env.rng())),
        fenced_epoch: Arc::default(),
        ahead: Arc::new(LogAhead::new(
            ctx.env.clone(),
            ctx.config.furthest_ahead(),
            stream,
        )),
        successor: Arc::default(),
    };
    let connections = registry.add(stream, handle.clone())?;
    let inbox = Inbox {
        link_events: link_inbox,
        questions: question_inbox,
        peer_messages: peer_inbox,
        commits: commit_inbox,
    };
    let task = Task::new(ctx.clone(), stream, inbox, handle, idle_owner, connections);
    Some(task.run())
}
