//! One round of probes of a peer. A probe and its answer consist of headers, so flow control does
//! not hold them back behind unread data.

use std::future::pending;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use http::{HeaderMap, HeaderValue, Method, Request, Uri};
use meridian_rpc::Network;
use meridian_rpc::network::links::{Fitness, Route};
use meridian_types::NodeName;
use tokio::time::sleep;
use tonic::body::Body;

use super::peers::{Group, is_majority};

/// The path of a probe. The refusal of an older program shows as well that the link works.
pub(super) const PROBE_PATH: &str = "/meridian.internal.v1.Links/Probe";
/// A relay adds this to the answer of the target, which sets it apart from the relay's own refusal.
pub(super) const RELAYED: &str = "meridian-relayed";
const PROCESS: &str = "meridian-process";
const FITNESS: &str = "meridian-fitness";

/// A direct probe has this long before the relays are asked, and again after one has answered.
const DIRECT_PATIENCE: Duration = Duration::from_millis(500);
/// The time for a probe through a relay, which may have to connect first.
const RELAY_PATIENCE: Duration = Duration::from_secs(1);
/// The pause after a refused probe, and the step in which patience is counted.
const STEP: Duration = Duration::from_millis(100);
/// So many probes of a round may fail although nothing refuses them: silent connections time out.
const MAX_TIMEOUTS: u32 = 3;

/// What a node says about itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Answer {
    /// Differs after a restart. `None` from an older program.
    pub(super) process: Option<u64>,
    pub(super) fitness: Fitness,
}

impl Answer {
    pub(super) fn write(self, headers: &mut HeaderMap) {
        if let Some(process) = self.process {
            headers.insert(PROCESS, process.into());
        }
        let fitness = match self.fitness {
            Fitness::Steady => "steady",
            Fitness::Unsteady => "unsteady",
            Fitness::Failed => "failed",
        };
        headers.insert(FITNESS, HeaderValue::from_static(fitness));
    }

    fn read(headers: &HeaderMap) -> Self {
        let text = |name| headers.get(name)?.to_str().ok();
        Self {
            process: text(PROCESS).and_then(|process| process.parse().ok()),
            fitness: match text(FITNESS) {
                Some("unsteady") => Fitness::Unsteady,
                Some("failed") => Fitness::Failed,
                _ => Fitness::Steady,
            },
        }
    }
}

/// The result of a round.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Finding {
    /// The peer has answered directly.
    Direct(Answer),
    /// It has answered only through this relay.
    Relayed(NodeName, Answer),
    /// The relay that calls take does not work any more.
    RelayLost,
    /// It has answered on no route.
    Lost {
        /// Calls to it hang, instead of being refused.
        is_silent: bool,
        /// A majority of the relays can call this node, so the fault lies with the peer. Two nodes
        /// cannot find that of each other for long, because their majorities share a relay.
        is_confirmed: bool,
    },
}

/// Probes a peer that is called on `route`.
pub(super) async fn examine(network: &Network, peer: &NodeName, route: &Route, relays: &Group) -> Finding {
    if let Route::Via(relay) = route {
        let direct = within(DIRECT_PATIENCE, probe(network, peer, &Route::Direct));
        let relayed = within(DIRECT_PATIENCE + RELAY_PATIENCE, probe(network, peer, route));
        let (direct, relayed) = futures::future::join(direct, relayed).await;
        return match (direct.flatten(), relayed.flatten()) {
            (_, None) => Finding::RelayLost,
            (Some(answer), Some(_)) => Finding::Direct(answer),
            (None, Some(answer)) => Finding::Relayed(relay.clone(), answer),
        };
    }
    let mut refusals = 0;
    let direct = async {
        loop {
            if let Some(answer) = probe(network, peer, &Route::Direct).await {
                return answer;
            }
            refusals += 1;
            sleep(STEP).await;
        }
    };
    let mut witnesses = vec![network.node()];
    let indirect = async {
        wait(DIRECT_PATIENCE).await;
        let found = within(RELAY_PATIENCE, find_relay(network, peer, relays, &mut witnesses)).await?;
        // A peer that has just started or woken up answers on both routes.
        wait(DIRECT_PATIENCE).await;
        Some(found)
    };
    let found = tokio::select! {
        biased;
        answer = direct => Some(Finding::Direct(answer)),
        found = indirect => found,
    };
    found.unwrap_or_else(|| Finding::Lost {
        is_silent: refusals <= MAX_TIMEOUTS,
        is_confirmed: is_majority(relays, |relay| witnesses.contains(&relay)),
    })
}

/// Waits for the first relay through which the peer answers. Meanwhile it adds those to `witnesses`
/// through which this node reaches itself.
async fn find_relay<'a>(
    network: &Network,
    peer: &NodeName,
    relays: &'a Group,
    witnesses: &mut Vec<&'a NodeName>,
) -> Finding {
    let mut probes = FuturesUnordered::new();
    for relay in relays {
        if relay == peer || relay == network.node() {
            continue;
        }
        for target in [peer, network.node()] {
            probes.push(async move {
                (
                    relay,
                    target,
                    probe(network, target, &Route::Via(relay.clone())).await,
                )
            });
        }
    }
    while let Some((relay, target, answer)) = probes.next().await {
        match answer {
            Some(answer) if target == peer => return Finding::Relayed(relay.clone(), answer),
            Some(_) => witnesses.push(relay),
            None => {}
        }
    }
    pending().await
}

async fn probe(network: &Network, target: &NodeName, route: &Route) -> Option<Answer> {
    let mut request = Request::new(Body::empty());
    *request.method_mut() = Method::POST;
    *request.uri_mut() = Uri::from_static(PROBE_PATH);
    network.identify(request.headers_mut());
    let response = network.transport(target).send(route, request)?.await.ok()?;
    let is_from_target = *route == Route::Direct || response.headers().contains_key(RELAYED);
    is_from_target.then(|| Answer::read(response.headers()))
}

/// Waits in steps, so that a time in which this process does not run counts as one step. A starved
/// node is thus more patient, and reads the answers that have arrived before it judges.
async fn wait(patience: Duration) {
    for _ in 0..patience.as_millis() / STEP.as_millis() {
        sleep(STEP).await;
    }
}

async fn within<T>(patience: Duration, work: impl Future<Output = T>) -> Option<T> {
    tokio::select! {
        biased;
        done = work => Some(done),
        () = wait(patience) => None,
    }
}
