//! Keeps up the meta stream, which holds the range map.

use std::sync::Arc;
use std::time::Duration;

use meridian_rpc::internal::StreamState;
use meridian_types::StreamId;
use tokio::sync::oneshot;

use crate::context::Context;
use crate::journals::{self, GRACE};
use crate::registry::Registry;
use crate::request::Question;

/// How often to check the meta stream while its state is unknown.
const PAUSE: Duration = Duration::from_millis(200);
/// How often to check it otherwise.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Takes the meta stream over when no journal node knows how much of its log is committed.
///
/// That happens when all journal nodes were restarted: they learn it only from an owner, and the
/// meta stream may have none, since no client asks for it. Nodes that start then would use the
/// configured map for ever. The check repeats, because journal nodes may restart at any time. A
/// meta stream that was never used stays unopened.
pub(crate) async fn open_if_unknown(ctx: Arc<Context>, registry: Arc<Registry>) {
    ctx.shutdown.run_until_cancelled(open(&ctx, &registry)).await;
}

async fn open(ctx: &Context, registry: &Registry) {
    loop {
        let pause = match is_unknown(ctx).await {
            Some(false) => CHECK_INTERVAL,
            Some(true) if has_owner(registry).await => CHECK_INTERVAL,
            _ => {
                ctx.env.network.activity().note();
                PAUSE
            }
        };
        ctx.env.network.activity().sleep(pause).await;
    }
}

/// Whether a journal node does not know how much of the meta stream is committed. `None`: too few
/// answer.
async fn is_unknown(ctx: &Context) -> Option<bool> {
    let heard = journals::states(ctx, StreamId::META, GRACE).await;
    let answers = heard.answers.values().filter(|answer| !answer.rejoining);
    let is_unknown = |state: &StreamState| state.last.is_some_and(|last| last.lsn > state.committed_lsn);
    let mut states = answers.flat_map(|answer| &answer.streams);
    heard.has_quorum().then(|| states.any(is_unknown))
}

/// Whether the meta stream has an owner. If not, the question makes this node take it over.
async fn has_owner(registry: &Registry) -> bool {
    let Some(handle) = registry.stream(StreamId::META) else {
        return false;
    };
    let (reply, answer) = oneshot::channel();
    let asked = handle.questions.try_send(Question::Locate(reply)).is_ok();
    asked && answer.await.is_ok_and(|located| !located.owner.is_empty())
}
