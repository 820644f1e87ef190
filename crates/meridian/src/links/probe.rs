//! One round of probes of a peer. A probe and its answer consist of headers, so flow control does
//! not hold them back behind unread data.

use std::future::pending;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use http::{HeaderMap, HeaderValue, Method, Request, Uri};
use meridian_rpc::Env;
use meridian_rpc::network::links::{Fitness, PROBE_PATH, Route};
use meridian_types::{Interval, NodeName, Timestamp};
use tokio::time::{Instant, sleep};
use tonic::body::Body;

use super::outliers::{Report, Timing};
use super::peers::{Group, is_majority};

/// A relay adds this to the answer of the target, which sets it apart from the relay's own refusal.
pub(super) const RELAYED: &str = "meridian-relayed";
const PROCESS: &str = "meridian-process";
const FITNESS: &str = "meridian-fitness";
/// Comes with the fitness `unsteady`, for which an older program avoids the node too.
const SLOW: &str = "meridian-slow";
const DELAY: &str = "meridian-delay-us";
const USUAL_DELAY: &str = "meridian-usual-delay-us";
const EARLIEST: &str = "meridian-earliest";
const LATEST: &str = "meridian-latest";

/// A direct probe has this long before the relays are asked, and again after one has answered.
const DIRECT_PATIENCE: Duration = Duration::from_millis(500);
/// The time for a probe through a relay, which may have to connect first.
const RELAY_PATIENCE: Duration = Duration::from_secs(1);
/// The most that the usual delay of other links adds to the patience.
const MAX_ALLOWANCE: Duration = Duration::from_secs(2);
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
    pub(super) report: Report,
    /// Its clock. `None` from an older program.
    pub(super) now: Option<Interval>,
}

impl Answer {
    pub(super) fn write(self, headers: &mut HeaderMap) {
        let micros = |time: Duration| u64::try_from(time.as_micros()).ok();
        for (name, number) in [
            (PROCESS, self.process),
            (SLOW, (self.fitness == Fitness::Slow).then_some(1)),
            (DELAY, micros(self.report.delay)),
            (USUAL_DELAY, self.report.usual.and_then(micros)),
            (EARLIEST, self.now.map(|now| now.earliest.0)),
            (LATEST, self.now.map(|now| now.latest.0)),
        ] {
            if let Some(number) = number {
                headers.insert(name, number.into());
            }
        }
        let fitness = match self.fitness {
            Fitness::Steady => "steady",
            Fitness::Unsteady | Fitness::Slow => "unsteady",
            Fitness::Failed => "failed",
        };
        headers.insert(FITNESS, HeaderValue::from_static(fitness));
    }

    fn read(headers: &HeaderMap) -> Self {
        let text = |name| headers.get(name)?.to_str().ok();
        let number = |name| text(name)?.parse::<u64>().ok();
        Self {
            process: number(PROCESS),
            report: Report {
                delay: Duration::from_micros(number(DELAY).unwrap_or_default()),
                usual: number(USUAL_DELAY).map(Duration::from_micros),
            },
            now: number(EARLIEST)
                .zip(number(LATEST))
                .map(|(earliest, latest)| Interval {
                    earliest: Timestamp(earliest),
                    latest: Timestamp(latest),
                }),
            fitness: match text(FITNESS) {
                Some("unsteady") if headers.contains_key(SLOW) => Fitness::Slow,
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
    Direct(Answer, Timing),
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

/// Probes a peer that is called on `route`. Where other links have a `usual` delay, all nodes may
/// be short of processor time, and the peer gets longer.
pub(super) async fn examine(
    env: &Env,
    peer: &NodeName,
    route: &Route,
    relays: &Group,
    usual: Duration,
) -> Finding {
    let patience = DIRECT_PATIENCE + usual.saturating_mul(4).min(MAX_ALLOWANCE);
    if let Route::Via(relay) = route {
        let direct = within(patience, probe(env, peer, &Route::Direct));
        let relayed = within(patience + RELAY_PATIENCE, probe(env, peer, route));
        let (direct, relayed) = futures::future::join(direct, relayed).await;
        return match (direct.flatten(), relayed.flatten()) {
            (_, None) => Finding::RelayLost,
            (Some((answer, timing)), Some(_)) => Finding::Direct(answer, timing),
            (None, Some((answer, _))) => {
                let faster = replace_slow_relay(env, peer, relay, relays).await;
                faster.unwrap_or_else(|| Finding::Relayed(relay.clone(), answer))
            }
        };
    }
    let mut refusals = 0;
    let direct = async {
        loop {
            if let Some(answer) = probe(env, peer, &Route::Direct).await {
                return answer;
            }
            refusals += 1;
            sleep(STEP).await;
        }
    };
    let mut witnesses = vec![&env.node];
    let indirect = async {
        wait(patience).await;
        let found = within(RELAY_PATIENCE, find_relay(env, peer, relays, &mut witnesses)).await?;
        // A peer that has just started or woken up answers on both routes.
        wait(patience).await;
        Some(found)
    };
    let found = tokio::select! {
        biased;
        (answer, timing) = direct => Some(Finding::Direct(answer, timing)),
        found = indirect => found,
    };
    found.unwrap_or_else(|| Finding::Lost {
        is_silent: refusals <= MAX_TIMEOUTS,
        is_confirmed: is_majority(relays, |relay| witnesses.contains(&relay)),
    })
}

async fn replace_slow_relay(env: &Env, peer: &NodeName, relay: &NodeName, relays: &Group) -> Option<Finding> {
    let links = env.network.links();
    if !links.is_slow(relay) {
        return None;
    }
    let others = relays
        .iter()
        .filter(|other| !links.is_slow(other))
        .cloned()
        .collect();
    within(DIRECT_PATIENCE, find_relay(env, peer, &others, &mut Vec::new())).await
}

/// Waits for the first relay through which the peer answers. Meanwhile it adds those to `witnesses`
/// through which this node reaches itself.
async fn find_relay<'a>(
    env: &Env,
    peer: &NodeName,
    relays: &'a Group,
    witnesses: &mut Vec<&'a NodeName>,
) -> Finding {
    let mut probes = FuturesUnordered::new();
    for relay in relays {
        if relay == peer || *relay == env.node {
            continue;
        }
        for target in [peer, &env.node] {
            probes.push(async move {
                (
                    relay,
                    target,
                    probe(env, target, &Route::Via(relay.clone())).await,
                )
            });
        }
    }
    while let Some((relay, target, answer)) = probes.next().await {
        match answer {
            Some((answer, _)) if target == peer => return Finding::Relayed(relay.clone(), answer),
            Some(_) => witnesses.push(relay),
            None => {}
        }
    }
    pending().await
}

async fn probe(env: &Env, target: &NodeName, route: &Route) -> Option<(Answer, Timing)> {
    let mut request = Request::new(Body::empty());
    *request.method_mut() = Method::POST;
    *request.uri_mut() = Uri::from_static(PROBE_PATH);
    env.network.identify(request.headers_mut());
    let began = Instant::now();
    let sent = env.clock.now();
    let response = env.network.transport(target).send(route, request)?.await;
    let response = response
        .inspect_err(|error| tracing::debug!(node = %target, ?route, ?error, "a probe has failed"))
        .ok()?;
    let is_from_target = *route == Route::Direct || response.headers().contains_key(RELAYED);
    let answer = Answer::read(response.headers());
    let received = env.clock.now();
    let one_way = |there: Interval| {
        there
            .latest
            .since(sent.earliest)
            .min(received.latest.since(there.earliest))
    };
    let timing = Timing {
        round_trip: began.elapsed(),
        one_way: answer.now.map(one_way),
    };
    is_from_target.then_some((answer, timing))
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
