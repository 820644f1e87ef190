//! Loses, delays, duplicates and reorders messages in front of a node's services.
//!
//! Calls are lost before or after they run, or run late or twice. Messages that travel in streams
//! (commit requests, prepares, votes, outcomes) overtake each other and come again much later.
//!
//! turmoil loses whole connections, never single messages. But retries, proxies and healing
//! networks have these effects on single calls, so services must handle them.

mod batches;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::Body;
use futures::FutureExt;
use futures::future::BoxFuture;
use http::{Request, Response};
use http_body_util::BodyExt;
use parking_lot::{Mutex, MutexGuard};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tonic::Status;
use tonic::service::Routes;
use tower::{Layer, Service};

use crate::plan::MessageFaults;
use batches::{Replays, Stream};

/// Idempotent unary calls, which any node may repeat at any time.
const REPEATABLE: [&str; 10] = [
    "/meridian.internal.v1.Journal/Fence",
    "/meridian.internal.v1.Journal/State",
    "/meridian.internal.v1.Adjudicator/Locate",
    "/meridian.internal.v1.Adjudicator/CloseThrough",
    "/meridian.internal.v1.Adjudicator/RaiseFloor",
    "/meridian.internal.v1.Adjudicator/Outcome",
    "/meridian.internal.v1.Adjudicator/AttemptOutcome",
    "/meridian.v1.Kv/Commit",
    "/meridian.v1.Kv/Execute",
    "/meridian.v1.Kv/Outcome",
];
/// Carries the requests of `Adjudicator/CloseThrough`, unless it is refused, as older versions do.
const CLOSE_THROUGH_STREAM: &str = "/meridian.internal.v1.Closures/CloseThrough";
/// A caller notices a lost connection after this time at the latest.
const SILENCE: Duration = Duration::from_secs(3);

/// What happens to a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    Delivered,
    /// It never arrives.
    RequestLost,
    /// It runs, and the caller gets no answer.
    ReplyLost,
    /// It runs after this delay, even if the caller has stopped waiting.
    Late(Duration),
    /// It runs twice, the second time after this delay. The flag says whether the caller gets the
    /// second answer.
    Twice(Duration, bool),
}

impl Fate {
    fn name(self) -> &'static str {
        match self {
            Self::Delivered => "Delivered",
            Self::RequestLost => "RequestLost",
            Self::ReplyLost => "ReplyLost",
            Self::Late(_) => "RequestLate",
            Self::Twice(..) => "RequestTwice",
        }
    }
}

/// The message faults of a run. Clones share them.
#[derive(Clone)]
pub struct Messages {
    faults: Option<MessageFaults>,
    seed: u64,
    /// Whether faults are injected now.
    active: Arc<AtomicBool>,
    counts: Arc<Mutex<BTreeMap<String, u64>>>,
    replays: Replays,
}

impl Messages {
    /// Starts without faults.
    pub fn new(faults: Option<MessageFaults>, seed: u64) -> Self {
        Self {
            faults,
            seed,
            active: Arc::default(),
            counts: Arc::default(),
            replays: Replays::default(),
        }
    }

    /// Starts or stops injecting faults.
    pub fn set_active(&self, active: bool) {
        self.active.store(active, Ordering::Relaxed);
    }

    /// How many faults of each kind were injected.
    pub fn counts(&self) -> BTreeMap<String, u64> {
        self.lock_counts().clone()
    }

    /// Wraps the services of a node.
    pub fn before(&self, routes: Routes, node: &str, start: u64) -> Routes {
        let purpose = format!("messages {node} {start}");
        let injector = MessageFaultInjector {
            messages: self.clone(),
            node: node.into(),
            rng: Arc::new(Mutex::new(StdRng::seed_from_u64(crate::seams::derive(
                self.seed, &purpose,
            )))),
        };
        Routes::from(routes.prepare().into_axum_router().layer(injector))
    }

    fn count(&self, what: &str, node: &str) {
        let role = node.split('-').next().unwrap_or_default();
        *self.lock_counts().entry(format!("{what} {role}")).or_default() += 1;
    }

    fn lock_counts(&self) -> MutexGuard<'_, BTreeMap<String, u64>> {
        self.counts.lock()
    }
}

/// Injects faults into the messages of one process.
#[derive(Clone)]
struct MessageFaultInjector {
    messages: Messages,
    node: Arc<str>,
    rng: Arc<Mutex<StdRng>>,
}

impl MessageFaultInjector {
    /// The present faults; `None` while none are injected.
    fn faults(&self) -> Option<MessageFaults> {
        let is_active = self.messages.active.load(Ordering::Relaxed);
        self.messages.faults.filter(|_| is_active)
    }

    fn rng(&self) -> MutexGuard<'_, StdRng> {
        self.rng.lock()
    }

    fn fate(&self, path: &str) -> Fate {
        let Some(faults) = self.faults().filter(|_| REPEATABLE.contains(&path)) else {
            return Fate::Delivered;
        };
        let mut rng = self.rng();
        let longest = if rng.random_bool(0.3) { 4_000 } else { 200 };
        let later = Duration::from_millis(rng.random_range(0..=longest));
        let fate = if rng.random_bool(faults.lost) {
            match rng.random_bool(0.5) {
                true => Fate::RequestLost,
                false => Fate::ReplyLost,
            }
        } else if rng.random_bool(faults.late) {
            Fate::Late(later)
        } else if rng.random_bool(faults.twice) {
            Fate::Twice(later, rng.random_bool(0.3))
        } else {
            Fate::Delivered
        };
        drop(rng);
        if fate != Fate::Delivered {
            tracing::debug!(node = %self.node, path, ?fate, "fault: a message");
            self.messages.count(fate.name(), &self.node);
        }
        fate
    }
}

impl<S> Layer<S> for MessageFaultInjector {
    type Service = Faulty<S>;

    fn layer(&self, inner: S) -> Faulty<S> {
        let injector = self.clone();
        Faulty { inner, injector }
    }
}

#[derive(Clone)]
struct Faulty<S> {
    inner: S,
    injector: MessageFaultInjector,
}

type Answer = Result<Response<Body>, !>;

impl<S> Service<Request<Body>> for Faulty<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = !> + Clone + Send + 'static,
    S::Future: Send + 'static,
{
    type Response = Response<Body>;
    type Error = !;
    type Future = BoxFuture<'static, Answer>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), !>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let path = request.uri().path();
        if let Some(stream) = Stream::of(path).filter(|_| self.injector.messages.faults.is_some()) {
            let injector = self.injector.clone();
            let request = request.map(|body| batches::disturbed(stream, body, injector));
            return self.inner.call(request).boxed();
        }
        // The unary calls that replace the stream can be lost, late and repeated.
        if path == CLOSE_THROUGH_STREAM
            && self.injector.messages.faults.is_some()
            && self.injector.rng().random_bool(0.7)
        {
            return std::future::ready(Ok(Status::unimplemented("no streams").into_http())).boxed();
        }
        match self.injector.fate(path) {
            Fate::Delivered => self.inner.call(request).boxed(),
            Fate::RequestLost => gone().boxed(),
            Fate::ReplyLost => {
                // In a task of its own, which continues if the caller disconnects.
                let executed = tokio::spawn(self.inner.call(request));
                async move {
                    let _ = executed.await;
                    gone().await
                }
                .boxed()
            }
            Fate::Late(delay) => late(self.inner.clone(), request, delay).boxed(),
            Fate::Twice(delay, hears_last) => twice(self.inner.clone(), request, delay, hears_last).boxed(),
        }
    }
}

/// The caller only notices that its connection is lost.
async fn gone() -> Answer {
    tokio::time::sleep(SILENCE).await;
    Ok(Status::unknown("the connection is gone").into_http())
}

async fn late<S>(mut inner: S, request: Request<Body>, delay: Duration) -> Answer
where
    S: Service<Request<Body>, Response = Response<Body>, Error = !> + Send + 'static,
    S::Future: Send + 'static,
{
    let executed = tokio::spawn(async move {
        tokio::time::sleep(delay).await;
        inner.call(request).await
    });
    match executed.await {
        Ok(answer) => answer,
        Err(_) => gone().await,
    }
}

async fn twice<S>(mut inner: S, request: Request<Body>, delay: Duration, hears_last: bool) -> Answer
where
    S: Service<Request<Body>, Response = Response<Body>, Error = !> + Clone + Send + 'static,
    S::Future: Send + 'static,
{
    let (parts, body) = request.into_parts();
    // The caller disconnected before it had sent the whole request.
    let Ok(body) = body.collect().await.map(http_body_util::Collected::to_bytes) else {
        return gone().await;
    };
    let again = Request::from_parts(parts.clone(), Body::from(body.clone()));
    let last = tokio::spawn(late(inner.clone(), again, delay));
    let first = tokio::spawn(inner.call(Request::from_parts(parts, Body::from(body))));
    let heard = if hears_last { last } else { first };
    match heard.await {
        Ok(answer) => answer,
        Err(_) => gone().await,
    }
}
