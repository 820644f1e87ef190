//! What a node knows about its links to the others: the route of its calls to each, and which nodes
//! should get work (R38, R39, R41). The node's failure detector writes both. They are hints, on
//! which safety does not depend.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures::FutureExt;
use http::{HeaderValue, Request, Response};
use http_body::{Body as HttpBody, Frame};
use meridian_types::NodeName;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tonic::body::Body;

use crate::dormant::Dormant;

/// The path of a probe. The refusal of an older program shows as well that the link works.
pub const PROBE_PATH: &str = "/meridian.internal.v1.Links/Probe";
/// Comes before the path of a relayed call. An older program therefore refuses the call, instead of
/// answering it in the place of another node.
const RELAY_PATH: &str = "/meridian.internal.v1.Links/Relay";
/// The node that a relayed call is meant for.
const TARGET: &str = "meridian-target";
/// A router sets this header on a session that passes through a slow node.
pub const SLOW_SESSION: &str = "meridian-slow";
/// Calls that never end by themselves, and that their callers resume without any loss.
const RESUMABLE: [&str; 5] = [
    "/meridian.internal.v1.Journal/Append",
    "/meridian.internal.v1.Journal/Feed",
    "/meridian.internal.v1.Journal/Watch",
    "/meridian.internal.v1.Closures/CloseThrough",
    "/meridian.v1.Kv/Watch",
];

/// How calls reach a node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Route {
    /// Over a connection to the node.
    #[default]
    Direct,
    /// Through this relay.
    Via(NodeName),
    /// Not at all: they fail at once, because they would only wait for their timeouts.
    Closed,
}

/// How fit a node is for work, the best first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fitness {
    /// No fault is known.
    #[default]
    Steady,
    /// It has had a network fault lately, which may return.
    Unsteady,
    /// It answers much later than other nodes do.
    Slow,
    /// It cannot call a majority of the journal nodes, or they cannot call it.
    Failed,
}

struct Link {
    route: Route,
    /// Cancelled to end the calls that are open, also those on earlier routes.
    calls: CancellationToken,
    /// Cancelled with `calls`, and when new calls take another route.
    outdated: CancellationToken,
}

impl Link {
    fn new(route: Route, calls: CancellationToken) -> Self {
        Self {
            route,
            outdated: calls.child_token(),
            calls,
        }
    }
}

impl Default for Link {
    fn default() -> Self {
        Self::new(Route::Direct, CancellationToken::new())
    }
}

/// The links of one node.
#[derive(Default)]
pub struct Links {
    own: NodeName,
    called: Mutex<BTreeMap<NodeName, Link>>,
    /// Has only the nodes that are not steady.
    fitness: watch::Sender<BTreeMap<NodeName, Fitness>>,
}

impl Links {
    pub(super) fn new(own: NodeName) -> Self {
        Self {
            own,
            ..Self::default()
        }
    }

    /// The route of a call, and the token that ends it.
    pub(super) fn for_call(&self, node: &NodeName, path: &str) -> (Route, CancellationToken) {
        let mut called = self.called.lock();
        let link = called.entry(node.clone()).or_default();
        let stop = if RESUMABLE.contains(&path) {
            &link.outdated
        } else {
            &link.calls
        };
        (link.route.clone(), stop.clone())
    }

    pub(super) fn outdated(&self, node: &NodeName) -> CancellationToken {
        self.called
            .lock()
            .entry(node.clone())
            .or_default()
            .outdated
            .clone()
    }

    /// The nodes that this one has called.
    pub fn called(&self) -> Vec<NodeName> {
        self.called.lock().keys().cloned().collect()
    }

    /// Ends the open calls to the node as a broken connection would. New ones take this route.
    pub fn reroute(&self, node: &NodeName, route: Route) {
        let link = Link::new(route, CancellationToken::new());
        let before = self.called.lock().insert(node.clone(), link);
        if let Some(before) = before {
            before.calls.cancel();
        }
    }

    /// New calls to the node take this route. Open ones go on, unless they are resumable.
    pub fn redirect(&self, node: &NodeName, route: Route) {
        let mut called = self.called.lock();
        let link = called.entry(node.clone()).or_default();
        let next = Link::new(route, link.calls.clone());
        let before = std::mem::replace(link, next);
        drop(called);
        before.outdated.cancel();
    }

    /// The fitness of a node, which may be this one.
    pub fn fitness(&self, node: &NodeName) -> Fitness {
        self.fitness.borrow().get(node).copied().unwrap_or_default()
    }

    /// Whether the node's fitness is [`Fitness::Failed`].
    pub fn has_failed(&self, node: &NodeName) -> bool {
        self.fitness(node) == Fitness::Failed
    }

    /// Whether the node's fitness is [`Fitness::Slow`].
    pub fn is_slow(&self, node: &NodeName) -> bool {
        self.fitness(node) == Fitness::Slow
    }

    /// Whether it is another node, and slow. A slow node gains nothing by avoiding itself.
    pub fn is_slow_peer(&self, node: &NodeName) -> bool {
        self.is_slow(node) && *node != self.own
    }

    /// The slow nodes, which may include this one.
    pub fn slow_nodes(&self) -> Vec<NodeName> {
        let all = self.fitness.borrow();
        let slow = all.iter().filter(|(_, fitness)| **fitness == Fitness::Slow);
        slow.map(|(node, _)| node.clone()).collect()
    }

    /// Moves the slow peers to the end of a list.
    pub(super) fn slow_last(&self, mut nodes: Vec<NodeName>) -> Vec<NodeName> {
        nodes.sort_by_cached_key(|node| self.is_slow_peer(node));
        nodes
    }

    /// Returns when one of these nodes has become slow since this call, or is so no longer.
    pub fn slowness_changed(&self, nodes: &[NodeName]) -> impl Future<Output = ()> + Send + use<> {
        let before = Vec::from_iter(nodes.iter().map(|node| (node.clone(), self.is_slow(node))));
        let mut changes = self.fitness_changes();
        async move {
            let differs = |all: &BTreeMap<NodeName, Fitness>| {
                before
                    .iter()
                    .any(|(node, was_slow)| (all.get(node) == Some(&Fitness::Slow)) != *was_slow)
            };
            if changes.wait_for(differs).await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }

    /// Records the fitness of a node. Returns whether it has changed.
    pub fn set_fitness(&self, node: &NodeName, fitness: Fitness) -> bool {
        self.fitness.send_if_modified(|all| {
            let before = match fitness {
                Fitness::Steady => all.remove(node),
                Fitness::Unsteady | Fitness::Slow | Fitness::Failed => all.insert(node.clone(), fitness),
            };
            before.unwrap_or_default() != fitness
        })
    }

    /// A receiver that wakes when the fitness of a node changes.
    pub fn fitness_changes(&self) -> watch::Receiver<BTreeMap<NodeName, Fitness>> {
        self.fitness.subscribe()
    }
}

/// Turns a call to `target` into one that asks a relay to pass it on.
pub(super) fn wrap_for_relay(request: &mut Request<Body>, target: &NodeName) -> Option<()> {
    *request.uri_mut() = format!("{RELAY_PATH}{}", request.uri().path()).parse().ok()?;
    request
        .headers_mut()
        .insert(TARGET, HeaderValue::from_str(&target.0).ok()?);
    Some(())
}

/// Restores the call that a relay is to pass on, and returns its target. `None` for other calls.
pub fn unwrap_at_relay(request: &mut Request<Body>) -> Option<NodeName> {
    *request.uri_mut() = request.uri().path().strip_prefix(RELAY_PATH)?.parse().ok()?;
    Some(request.headers_mut().remove(TARGET)?.to_str().ok()?.into())
}

/// The status of a call whose link has failed. It has no details, because those would promise that
/// nothing was applied.
pub fn broken() -> Status {
    Status::unavailable(
        "the link between two nodes was given up; whether the request was applied is not known",
    )
}

/// Waits for the answer to a call. The call ends with [`broken`] when `stop` is cancelled, also
/// while the answer is read.
pub async fn until_stopped<E>(
    answer: impl Future<Output = Result<Response<Body>, E>>,
    stop: CancellationToken,
) -> Result<Response<Body>, E> {
    let mut stopped = Dormant::new(stop.cancelled_owned());
    let response = tokio::select! {
        biased;
        () = &mut stopped => return Ok(broken().into_http()),
        response = answer => response?,
    };
    Ok(response.map(|body| Body::new(Stoppable { body, stopped })))
}

struct Stoppable {
    body: Body,
    stopped: Dormant<'static>,
}

impl HttpBody for Stoppable {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let frame = Pin::new(&mut self.body).poll_frame(cx);
        if frame.is_pending() && self.stopped.poll_unpin(cx).is_ready() {
            return Poll::Ready(Some(Err(broken())));
        }
        frame
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
}
