//! Asks the candidates of a stream which of them owns it.
//!
//! ```text
//! all candidates                   ── passive: "who owns it?" ──> one names the owner: done
//! first candidate that answered    ── active: "take it over if needed" ──> the owner, perhaps itself
//! ```
//! The passive question has no side effects, so all candidates get it in parallel. The active one
//! may cause a takeover, so only one candidate at a time gets it. A candidate that is cut off or
//! paused is skipped as soon as another one has answered.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::OptionFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use meridian_types::{Epoch, NodeName, StreamId};
use tokio::time::{Instant, sleep_until, timeout};

use super::Owner;
use crate::error::KvError;
use crate::internal::LocateRequest;
use crate::internal::adjudicator_client::AdjudicatorClient;
use crate::network::Network;

/// How long one candidate may take to answer. It may have to take over first.
const LOCATE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a later candidate waits for an earlier one to answer before it is asked in its place.
/// Longer than a round trip between regions.
const PREFERENCE_WINDOW: Duration = Duration::from_millis(200);

/// Why no owner was found.
pub(super) struct NotFound {
    /// The reason as text.
    pub(super) why: String,
    /// How long to wait before a retry, if a candidate named a time.
    pub(super) retry_after: Option<Duration>,
}

impl From<String> for NotFound {
    fn from(why: String) -> Self {
        Self {
            why,
            retry_after: None,
        }
    }
}

/// Finds the owner that one of the candidates names, in order of preference.
pub(super) async fn find(
    network: &Network,
    stream: StreamId,
    candidates: &[NodeName],
) -> Result<Owner, NotFound> {
    let ask = |index: usize, passive: bool| async move {
        let node = candidates.get(index).cloned().unwrap_or_default();
        (index, locate(network, stream, &node, passive).await)
    };
    let mut last = NotFound::from("the range map lists no adjudicator for it".to_owned());
    let mut unanswered: BTreeSet<usize> = (0..candidates.len()).collect();
    let mut available: BTreeSet<usize> = BTreeSet::new();
    let mut passive: FuturesUnordered<_> = (0..candidates.len()).map(|index| ask(index, true)).collect();
    let preference_end = Instant::now() + PREFERENCE_WINDOW;
    let mut active = OptionFuture::default();
    let mut is_asking = false;
    loop {
        let may_wait = Instant::now() < preference_end;
        if !is_asking && let Some(next) = next_to_ask(&available, &unanswered, may_wait) {
            available.remove(&next);
            (active, is_asking) = (Some(ask(next, false).boxed()).into(), true);
        }
        if !is_asking && unanswered.is_empty() {
            return Err(last);
        }
        let answer = tokio::select! {
            biased;
            Some(answer) = &mut active, if is_asking => {
                is_asking = false;
                answer.1
            }
            Some((index, answer)) = passive.next() => {
                unanswered.remove(&index);
                if matches!(answer, Ok(None)) {
                    available.insert(index);
                }
                answer
            }
            () = sleep_until(preference_end), if may_wait => continue,
        };
        match answer {
            Ok(Some(owner)) => return Ok(owner),
            Ok(None) => last = "none of its candidates knows an owner".to_owned().into(),
            Err(not_found) => last = not_found,
        }
    }
}

/// The candidate to ask actively: the first that answered, unless an earlier one may still answer
/// in time.
fn next_to_ask(available: &BTreeSet<usize>, unanswered: &BTreeSet<usize>, may_wait: bool) -> Option<usize> {
    let first = *available.first()?;
    let waits = may_wait && unanswered.first().is_some_and(|earlier| *earlier < first);
    (!waits).then_some(first)
}

async fn locate(
    network: &Network,
    stream: StreamId,
    node: &NodeName,
    passive: bool,
) -> Result<Option<Owner>, NotFound> {
    let mut client = AdjudicatorClient::new(network.transport(node));
    let call = client.locate(LocateRequest {
        stream: stream.0,
        passive,
    });
    match timeout(LOCATE_TIMEOUT, call).await {
        Ok(Ok(answer)) => {
            let answer = answer.into_inner();
            let owner = Owner {
                node: NodeName(answer.owner),
                epoch: Epoch(answer.epoch),
            };
            Ok(Some(owner).filter(|owner| !owner.node.0.is_empty()))
        }
        Ok(Err(status)) => Err(NotFound {
            why: format!("{node}: {}", status.message()),
            retry_after: KvError::from_status(&status).and_then(|error| error.retry_after()),
        }),
        Err(_) => Err(format!("{node} did not answer in {LOCATE_TIMEOUT:?}").into()),
    }
}
