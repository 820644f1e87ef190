//! Taking over a stream (R17, R18): find out whether the owner is gone, fence a quorum, read the
//! log.
//!
//! ```text
//! survey ── owner alive? ──yes──> Verdict::OwnedBy
//!    │no
//! random delay, survey again ── fence all, a majority answers ── confirm ── read headers ──> Verdict::Won
//! ```
//! A takeover serves nothing: the stream's task opens with what [`Won`] holds, and serves once its
//! `Opened` record is committed.

mod fence;
mod log_end;
mod recover;
mod standby;
mod survey;

use std::mem::DropGuard;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use meridian_types::{Epoch, NodeName, Position, StreamId, Timestamp};
use rand::RngExt;
use rand::rngs::StdRng;

use crate::context::Context;
use crate::journals::GRACE;
use crate::log_ahead::time_until;
use crate::request::KnownOwner;

pub(crate) use fence::Fence;
pub(crate) use recover::Recovered;
pub(crate) use standby::StandbyLog;
pub(crate) use survey::reaches;
use survey::{ReplicaKnowledge, Survey};

/// The result of a takeover, or of an owner's question whether to fence again.
pub(crate) enum Verdict {
    /// Another node owns the stream and is alive, as far as a majority of the journal nodes knows.
    OwnedBy(KnownOwner),
    /// A majority promised this node's epoch, and the log was read.
    Won(Box<Won>),
    /// The owner that asked should fence again.
    ShouldFence(FencePlan),
    /// The owner has fenced again; it knows the log already.
    Refenced(Fence),
    /// A majority still accepts the owner that asked, and another fence would gain nothing now.
    KeepEpoch,
    /// No node can take over: the log reaches to this timestamp, far ahead of this node's clock.
    LogAhead(Timestamp),
    /// Not now: no majority answered, or another candidate was faster.
    Failed(String),
}

/// A fence that an owner is about to begin.
#[derive(Debug)]
pub(crate) struct FencePlan {
    epoch: Epoch,
    known: ReplicaKnowledge,
}

/// What a stream's task shares with its takeover.
#[derive(Clone)]
pub(crate) struct TakeoverState {
    /// The epoch of the fence while the log is read; 0 otherwise. Other candidates that ask see
    /// that a takeover is under way.
    pub(crate) fenced_epoch: Arc<AtomicU64>,
    /// What this node has read as a standby.
    pub(crate) standby_log: StandbyLog,
}

/// A fence that was won, and the log that is adopted.
pub(crate) struct Won {
    pub(crate) fence: Fence,
    pub(crate) recovered: Recovered,
}

/// Looks for a live owner, and takes over if there is none.
pub(crate) async fn locate_or_take_over(
    ctx: Arc<Context>,
    stream: StreamId,
    state: TakeoverState,
    mut rng: StdRng,
) -> Verdict {
    // Only the probes find an owner that journal nodes hear, but that nobody can call (R39).
    ctx.env.network.activity().note();
    let Some(first) = Survey::take(&ctx, stream, GRACE).await else {
        return no_majority();
    };
    if let Some(owner) = first.live_owner(&ctx, stream).await {
        if owner.node == ctx.env.node {
            return Verdict::Failed("the stream is being handed over to this node".to_owned());
        }
        return Verdict::OwnedBy(owner);
    }
    // After a restart of all journal nodes, they feed the map only once the meta stream is opened.
    if stream != StreamId::META && !ctx.is_map_logged() {
        return Verdict::Failed("the journal has not confirmed this node's range map yet".to_owned());
    }
    if ctx.is_slow() {
        // Any other candidate is the better owner (R41).
        tokio::time::sleep(ctx.config.suspect_after() / 2).await;
    }
    tokio::time::sleep(Duration::from_micros(
        rng.random_range(0..=ctx.config.takeover_delay_ms * 1_000),
    ))
    .await;
    let Some(second) = Survey::take(&ctx, stream, GRACE).await else {
        return no_majority();
    };
    if second.promised() > first.promised() {
        return Verdict::Failed("another candidate has begun to take over".to_owned());
    }
    if second.is_renewed_since(&first) && !second.has_owner_failed(&ctx) {
        return Verdict::Failed("the owner is slow, but has renewed its lease".to_owned());
    }
    let reaches = second.reaches();
    if time_until(&ctx.env, ctx.config.furthest_ahead(), reaches).is_some() {
        return Verdict::LogAhead(reaches);
    }
    let epoch = second.promised().next();
    tracing::info!(%stream, %epoch, "taking over");
    match fence::win(&ctx, stream, epoch, &second.knowledge()).await {
        Ok(fence) => read(&ctx, stream, &state, fence).await,
        Err(why) => Verdict::Failed(why),
    }
}

/// Takes over immediately, as the successor that the previous owner named: there is no owner to
/// look for. If another candidate was faster, this one continues like any other.
/// `acknowledged` comes from that owner, so that older disks are detected without a survey.
pub(crate) async fn take_handed_over(
    ctx: Arc<Context>,
    stream: StreamId,
    epoch: Epoch,
    acknowledged: Vec<(NodeName, Position)>,
    state: TakeoverState,
    rng: StdRng,
) -> Verdict {
    tracing::info!(%stream, %epoch, "taking over from an owner that hands over");
    let mut known = ReplicaKnowledge::default();
    known.note_acknowledged(acknowledged);
    match fence::win(&ctx, stream, epoch, &known).await {
        Ok(fence) => read(&ctx, stream, &state, fence).await,
        Err(why) => {
            tracing::info!(%stream, why, "not taken over at once");
            locate_or_take_over(ctx, stream, state, rng).await
        }
    }
}

async fn read(ctx: &Context, stream: StreamId, state: &TakeoverState, fence: Fence) -> Verdict {
    state.fenced_epoch.store(fence.epoch.0, Ordering::Relaxed);
    // The takeover may be cancelled.
    let _reset = DropGuard::new(&state.fenced_epoch, |epoch| epoch.store(0, Ordering::Relaxed));
    ctx.env.reached("adjudicator: fenced").await;
    match recover::read(ctx, stream, &fence, &state.standby_log).await {
        Ok(recovered) => Verdict::Won(Box::new(Won { fence, recovered })),
        Err(status) => Verdict::Failed(format!("the adopted log could not be read: {status}")),
    }
}

/// Whether the owner of epoch `current` should fence again, because a replica refuses it or came
/// back with a new disk. Only while a majority still promises its epoch: otherwise it was deposed,
/// and must not depose its successor. `refusing`: the replicas that accept nothing of it.
pub(crate) async fn consider_fencing_again(
    ctx: Arc<Context>,
    stream: StreamId,
    current: Epoch,
    refusing: Vec<usize>,
) -> Verdict {
    // Replicas that are far away get time to answer as well.
    let Some(survey) = Survey::take(&ctx, stream, ctx.config.call_timeout()).await else {
        return Verdict::KeepEpoch;
    };
    let highest = survey.promised();
    if !survey.has_quorum_for(current) {
        return if highest > current {
            Verdict::Failed("a majority has promised another epoch".to_owned())
        } else {
            Verdict::KeepEpoch
        };
    }
    let would_accept = |replica: &usize| survey.would_accept_after_fence(*replica, current);
    if highest > current || refusing.iter().any(would_accept) {
        let (epoch, known) = (highest.next(), survey.knowledge());
        Verdict::ShouldFence(FencePlan { epoch, known })
    } else {
        Verdict::KeepEpoch
    }
}

/// Fences as the stream's owner, to which the replicas have `acknowledged` these positions.
pub(crate) async fn fence_again(
    ctx: Arc<Context>,
    stream: StreamId,
    plan: FencePlan,
    acknowledged: Vec<(NodeName, Position)>,
) -> Verdict {
    let FencePlan { epoch, mut known } = plan;
    known.note_acknowledged(acknowledged);
    tracing::info!(%stream, %epoch, "fencing again");
    match fence::win(&ctx, stream, epoch, &known).await {
        Ok(fence) => Verdict::Refenced(fence),
        Err(why) => Verdict::Failed(why),
    }
}

fn no_majority() -> Verdict {
    Verdict::Failed("no majority of the journal nodes answers".to_owned())
}
