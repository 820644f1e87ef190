//! One query processor's connection for commits and locks: a task reads the requests, checks them
//! and hands them to the streams' tasks.

mod check;
mod relay;
mod shortcut;

use std::sync::Arc;

use futures::TryStreamExt;
use meridian_rpc::direct::Messages;
use meridian_rpc::dormant::Dormant;
use meridian_rpc::internal::{DecideBatch, Decision, Refused};
use meridian_types::StreamId;
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TrySendError;

use crate::context::Context;
use crate::registry::Registry;
use crate::request::{CommitWork, LockWork, ReplyTo, Work, overloaded, wrong_epoch};
use crate::request_trace::RequestTrace;
use check::{check_decide, check_locks, check_prepare};
pub(crate) use shortcut::with_shortcut;

/// When to try again after the queue was full, in milliseconds.
const QUEUE_FULL_DELAY_MS: u64 = 50;

/// Reads requests until the connection ends or the process shuts down. Each open request keeps a
/// reserved slot in `answers`.
///
/// `region`: that of the query processor. In this region its journal node does not learn of a
/// commit earlier than the owner, so it gets no early message with the decision, unless the
/// transaction is traced.
pub(crate) async fn run(
    ctx: Arc<Context>,
    registry: Arc<Registry>,
    mut requests: Messages<DecideBatch>,
    answers: mpsc::Sender<Decision>,
    region: String,
) {
    let is_near = !region.is_empty() && region == ctx.env.region;
    let mut shutdown = Dormant::new(ctx.shutdown.cancelled());
    let mut caller_gone = Dormant::new(answers.closed());
    loop {
        let batch = tokio::select! {
            biased;
            () = &mut shutdown => return,
            () = &mut caller_gone => return,
            batch = requests.try_next() => batch,
        };
        let batch = match batch {
            Ok(Some(batch)) => batch,
            Ok(None) => return,
            Err(status) => {
                tracing::debug!(%status, "a query processor's stream ended");
                return;
            }
        };
        tokio::task::coop::consume_budget().await;
        for mut request in batch.locks {
            let Some(mut reply) = reserve(&ctx, &answers, request.id, false, true).await else {
                return;
            };
            relay::after_grant(&ctx, &mut request, &mut reply);
            match check_locks(&ctx, request) {
                Ok((stream, question)) => {
                    enqueue(
                        &registry,
                        stream,
                        Work::Locks(LockWork { question, reply }),
                        &region,
                    );
                }
                Err(refused) => reply.locks_refused(refused),
            }
        }
        for request in batch.requests {
            let Some(reply) = reserve(&ctx, &answers, request.id, request.trace, is_near).await else {
                return;
            };
            admit(&registry, check_decide(&ctx, request), reply, &region);
        }
        for request in batch.prepares {
            let Some(reply) = reserve(&ctx, &answers, request.id, request.trace, is_near).await else {
                return;
            };
            admit(&registry, check_prepare(&ctx, request), reply, &region);
        }
    }
}

/// Reserves a slot for the answer. Waits while too many requests of this connection are open, so
/// that no more are read (backpressure).
async fn reserve(
    ctx: &Context,
    answers: &mpsc::Sender<Decision>,
    id: u64,
    is_traced: bool,
    is_near: bool,
) -> Option<ReplyTo> {
    let trace = is_traced.then(|| Box::new(RequestTrace::new()));
    let early = (is_traced || !is_near).then(|| answers.clone());
    // Awaiting a free slot would use up the task's budget, and so split a batch of requests.
    let permit = match answers.clone().try_reserve_owned() {
        Ok(permit) => permit,
        Err(error) => error.into_inner().reserve_owned().await.ok()?,
    };
    Some(ReplyTo {
        id,
        permit,
        early,
        metrics: ctx.metrics.clone(),
        trace,
        contention: None,
    })
}

/// Passes a commit request on, or refuses it if it has failed its checks.
fn admit(
    registry: &Registry,
    checked: Result<(StreamId, CommitWork), Refused>,
    reply: ReplyTo,
    region: &str,
) {
    match checked {
        Ok((stream, checked)) => enqueue(registry, stream, Work::Commit(checked, reply), region),
        Err(refused) => reply.refused(refused),
    }
}

/// Hands a request to its stream's task.
fn enqueue(registry: &Registry, stream: StreamId, work: Work, region: &str) {
    let Some(stream) = registry.stream(stream) else {
        return work.refuse(wrong_epoch(None));
    };
    let bytes = work.bytes();
    if !stream.budget.reserve(bytes) {
        let what = "too many bytes wait to be decided";
        return work.refuse(overloaded(what, QUEUE_FULL_DELAY_MS));
    }
    if let Work::Commit(commit, _) = &work {
        stream.meter.count(commit, region);
    }
    let (work, refused) = match stream.commits.try_send(work) {
        Ok(()) => return,
        Err(TrySendError::Full(work)) => (
            work,
            overloaded("too many requests wait to be decided", QUEUE_FULL_DELAY_MS),
        ),
        Err(TrySendError::Closed(work)) => (work, wrong_epoch(None)),
    };
    stream.budget.release(bytes);
    work.refuse(refused);
}
