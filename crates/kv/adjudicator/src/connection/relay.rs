//! R36: sends the requests that must follow a grant, for a query processor in another region.
//!
//! If any of them is not done soon, the grant is answered as usual, and the query processor sends
//! them itself. So nothing here is retried.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use futures::{StreamExt, stream};
use meridian_rpc::direct;
use meridian_rpc::internal::adjudicator_client::AdjudicatorClient;
use meridian_rpc::internal::range_lock_request::Request;
use meridian_rpc::internal::{DecideBatch, Decision, RangeLockRequest, RelayedLockRequest, decision};
use meridian_rpc::locks::MAX_RELAYED;
use meridian_rpc::v1::lock_request::Action;
use meridian_rpc::v1::lock_response::Status;
use meridian_types::NodeName;
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::context::Context;
use crate::request::ReplyTo;

/// How long another owner may wait for open votes.
const WAIT_MS: u64 = 200;
/// How long a grant is held back at most.
const TIMEOUT: Duration = Duration::from_millis(2 * WAIT_MS);

/// Diverts the answer to a task that relays after a grant, if the request asks for that.
pub(super) fn after_grant(ctx: &Arc<Context>, request: &mut RangeLockRequest, reply: &mut ReplyTo) {
    if !(1..=MAX_RELAYED).contains(&request.relayed.len()) {
        return;
    }
    let (sender, mut diverted) = mpsc::channel::<Decision>(1);
    let (Some(Request::Lock(lock)), Ok(permit)) = (&request.request, sender.try_reserve_owned()) else {
        return;
    };
    // A try that chooses among its locks is complete with any of them, unless they need copies.
    let is_watch = |next: &RelayedLockRequest| next.lock.as_ref().is_some_and(|next| next.locks.is_empty());
    let chooses = (lock.wanted as usize) < lock.locks.len() && request.relayed.iter().all(is_watch);
    let tried = (lock.action() == Action::Try && !chooses).then_some(lock.locks.len());
    let (ctx, relayed) = (ctx.clone(), std::mem::take(&mut request.relayed));
    let caller = std::mem::replace(&mut reply.permit, permit);
    tokio::spawn(async move {
        let Some(mut answer) = diverted.recv().await else {
            return;
        };
        if let Some(decision::Result::Locked(grant)) = &mut answer.result
            && grant.status() == Status::Done
            && tried.is_none_or(|all| grant.taken.len() == all)
            && let Some(newest) = ask_all(&ctx, relayed).await
        {
            grant.newest = grant.newest.max(newest);
            answer.result = Some(decision::Result::Relayed(std::mem::take(grant)));
        }
        caller.send(answer);
    });
}

/// The newest write that their answers name. `None`: one is not done.
async fn ask_all(ctx: &Context, relayed: Vec<RelayedLockRequest>) -> Option<u64> {
    let calls = join_all(relayed.into_iter().map(|request| ask(ctx, request)));
    let Ok(answers) = timeout(TIMEOUT, calls).await else {
        tracing::debug!("a relayed lock request got no answer in time");
        return None;
    };
    answers
        .into_iter()
        .try_fold(0, |all: u64, newest| Some(all.max(newest?)))
}

async fn ask(ctx: &Context, relayed: RelayedLockRequest) -> Option<u64> {
    let (node, lock) = (NodeName::from(relayed.node.as_str()), relayed.lock?);
    let is_member = ctx.map.borrow().adjudicators().contains(&node);
    if !is_member {
        return None;
    }
    // Older owners, and those in a grace period, ignore what a renewal watches, and answer 0.
    let needs_newest = lock.action() == Action::Renew && !lock.watched.is_empty();
    let batch = DecideBatch {
        locks: vec![RangeLockRequest {
            id: 1,
            stream: relayed.stream,
            wait_ms: WAIT_MS,
            request: Some(Request::Lock(lock)),
            relayed: Vec::new(),
        }],
        ..DecideBatch::default()
    };
    let mut client = AdjudicatorClient::new(ctx.env.network.transport(&node));
    let request = direct::request(stream::iter([batch]).boxed());
    let log = |error: &tonic::Status| tracing::debug!(%node, %error, "a relayed lock request failed");
    let mut replies = direct::replies(client.decide(request).await.inspect_err(log).ok()?);
    let decisions = replies.next().await?.inspect_err(log).ok()?.decisions;
    let decision::Result::Locked(answer) = decisions.into_iter().find(|one| one.id == 1)?.result? else {
        return None;
    };
    // A renewal names the copies that it has skipped.
    let is_done = answer.status() == Status::Done && answer.taken.is_empty();
    (is_done && (answer.newest != 0 || !needs_newest)).then_some(answer.newest)
}
