//! What a stream's owner reports to the meta stream: that its stream has ended or has arrived in
//! another journal group, or that the range map can drop the bars of former streams.

use std::sync::Arc;
use std::time::Duration;

use meridian_protocol::adjudication::HandedOver;
use meridian_rpc::internal::ChangeRequest;
use meridian_rpc::internal::change_request::Change;
use meridian_rpc::meta::sealed_to_wire;
use meridian_types::{StreamEnd, StreamId};

use crate::context::Context;

/// Between two rounds for a stream that has ended: its keys wait for the new map.
const SEALED_PAUSE: Duration = Duration::from_millis(100);
/// Between two rounds for a stream that has moved: both groups get its log meanwhile.
const ARRIVED_PAUSE: Duration = Duration::from_millis(500);
/// After a refusal.
const REFUSED_PAUSE: Duration = Duration::from_secs(2);
/// Between two rounds for bars: nothing waits for that.
const SETTLED_PAUSE: Duration = Duration::from_secs(5);

/// Reports to the meta stream that the stream has ended, until the range map says so. Its `state`
/// goes out first, because the next streams open as soon as the map names them.
pub(super) fn sealed(ctx: &Arc<Context>, stream: StreamId, end: StreamEnd, state: Option<HandedOver>) {
    let ctx = ctx.clone();
    tokio::spawn(ctx.shutdown.clone().run_until_cancelled_owned(async move {
        ctx.env.reached("adjudicator: sealed").await;
        if let Some(state) = state {
            super::calls::pass_on(&ctx, Arc::new(state)).await;
        }
        change_map(
            &ctx,
            stream,
            || Some(Change::Sealed(sealed_to_wire(stream, &end))),
            SEALED_PAUSE,
        )
        .await;
    }));
}

/// Reports to the meta stream that the stream's own log holds every transaction that its sources
/// have barred, until the range map has dropped them.
pub(super) fn settled(ctx: &Arc<Context>, stream: StreamId) {
    let ctx = ctx.clone();
    tokio::spawn(ctx.shutdown.clone().run_until_cancelled_owned(async move {
        let is_open = || ctx.map.borrow().unsettled().any(|unsettled| unsettled == stream);
        let change = || is_open().then_some(Change::Settled(stream.0));
        // An owner of an earlier version does not know this change.
        change_map(&ctx, stream, change, SETTLED_PAUSE).await;
    }));
}

/// Reports to the meta stream that the log has committed the voters that this version of the map
/// asked for, until the map has ended that move or ordered another.
pub(super) fn arrived(ctx: &Arc<Context>, stream: StreamId, version: u64) {
    let ctx = ctx.clone();
    tokio::spawn(ctx.shutdown.clone().run_until_cancelled_owned(async move {
        ctx.env.reached("adjudicator: arrived").await;
        let request = ChangeRequest {
            known_version: version,
            change: Some(Change::Arrived(stream.0)),
        };
        loop {
            let map = ctx.map.borrow().clone();
            let is_open = map
                .journal
                .moves
                .get(&stream)
                .is_some_and(|order| order.since == version);
            if !is_open
                || meridian_rpc::map_change::request(&ctx.env.network, &map, request.clone()).await
                    == Some(Ok(()))
            {
                return;
            }
            tokio::time::sleep(ARRIVED_PAUSE).await;
        }
    }));
}

/// Asks for a change of the range map until it is done, or until `change` returns none. Waits for
/// `pause` between two rounds.
async fn change_map(ctx: &Context, stream: StreamId, change: impl Fn() -> Option<Change>, pause: Duration) {
    while let Some(change) = change() {
        let map = ctx.map.borrow().clone();
        let request = ChangeRequest {
            known_version: map.version,
            change: Some(change),
        };
        match meridian_rpc::map_change::request(&ctx.env.network, &map, request).await {
            Some(Ok(())) => return,
            Some(Err(why)) => {
                // From this version on a map refuses it only for its size, and there may be room
                // later.
                tracing::warn!(%stream, %why, "a change of the range map that a stream needs is refused; retrying");
                tokio::time::sleep(REFUSED_PAUSE).await;
            }
            None => {}
        }
        tokio::time::sleep(pause).await;
    }
}
