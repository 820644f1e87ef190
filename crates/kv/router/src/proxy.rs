//! Forwards the calls of the `Kv` service to query processors. Bodies and trailers stay unchanged.
//!
//! | call | goes to |
//! |---|---|
//! | Session, Watch | the ready query processor with the fewest sessions, until the stream ends |
//! | Begin, Execute, Lease, Outcome | the same choice, for one call |
//! | all others | the query processor that the transaction handle (field 1) names |
//!
//! If no part of a request was forwarded, the router tries another query processor, or refuses the
//! call with UNAVAILABLE and Meridian's error details: the request was not applied. If a call
//! breaks after that, the client gets UNAVAILABLE without details, because a Commit or Execute may
//! have been applied.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use http::{HeaderValue, Request, Response};
use meridian_rpc::error::KvResult;
use meridian_rpc::handle::TxnHandle;
use meridian_rpc::network::links::SLOW_SESSION;
use meridian_rpc::{Connection, KvError, fair, shorten};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::body::Body;
use tonic::server::NamedService;
use tonic::{Code, ConnectError, Status};
use tower::Service;

use crate::answer::{Answer, early_end};
use crate::backends::Backend;
use crate::call::{Call, OpenCall};
use crate::closing_notice::ClosingNotice;
use crate::head::{CallKind, RequestHead};
use crate::peek::{self, Peeked};
use crate::router::Router;
use crate::status::remove_broken_details;
use crate::upload::Upload;

/// Most bytes of a request that are read to find its handle. Usually the first few are enough; this
/// covers any order of fields in all requests but the largest batch reads.
const MAX_AHEAD_BYTES: usize = 2 << 20;
/// How much of an unknown call's name the error repeats.
const MAX_PATH_BYTES: usize = 256;

/// Implements the `Kv` service by forwarding its calls.
#[derive(Clone)]
pub(crate) struct Proxy(pub(crate) Arc<Router>);

impl NamedService for Proxy {
    const NAME: &'static str = "meridian.v1.Kv";
}

impl Service<Request<Body>> for Proxy {
    type Response = Response<Body>;
    type Error = !;
    type Future = BoxFuture<'static, Result<Response<Body>, !>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), !>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let proxy = self.clone();
        async move {
            Ok(proxy
                .route(request)
                .await
                .unwrap_or_else(|status| status.into_http()))
        }
        .boxed()
    }
}

/// Counts a session of a query processor until it ends.
struct SessionCount(Arc<Backend>);

impl SessionCount {
    fn new(backend: &Arc<Backend>) -> Self {
        backend.sessions.fetch_add(1, Ordering::Relaxed);
        Self(backend.clone())
    }
}

impl Drop for SessionCount {
    fn drop(&mut self) {
        self.0.sessions.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Why a query processor did not answer.
enum ForwardError {
    /// It received nothing of the request, so another one may be tried.
    NotSent(KvError),
    /// It may have applied the request.
    Lost(Status),
}

impl From<ForwardError> for Status {
    fn from(error: ForwardError) -> Self {
        match error {
            ForwardError::NotSent(error) => error.into(),
            ForwardError::Lost(status) => status,
        }
    }
}

/// What an open call holds until it ends.
type CallGuards = (OwnedSemaphorePermit, Option<SessionCount>);

impl Proxy {
    /// Forwards a call, and returns the answer.
    async fn route(&self, request: Request<Body>) -> Result<Response<Body>, Status> {
        let router = &self.0;
        let (parts, body) = request.into_parts();
        let kind = CallKind::of(parts.uri.path())
            .ok_or_else(|| Status::unimplemented(no_such_call(parts.uri.path())))?;
        let head = RequestHead::new(kind, parts);
        let permit = self.admit(&head)?;
        let open = OpenCall::new(match kind {
            // It never ends by itself, and loses nothing by continuing elsewhere.
            CallKind::Watch => &router.shutdown,
            _ => &router.cut,
        });
        let upload = Upload::new(open.0.clone(), body);
        let (mut response, count) = tokio::select! {
            biased;
            () = open.0.ended() => return Err(self.ended_early(kind, &open.0, &upload)),
            status = self.request_timeout(kind, &upload) => return Err(status),
            passed = self.forward(&head, &upload) => {
                if open.0.why().is_some() {
                    // The request itself was invalid or broke, which also caused the query
                    // processor's answer.
                    return Err(self.ended_early(kind, &open.0, &upload));
                }
                passed?
            }
        };
        let figures = &router.figures;
        let served = if kind.is_lasting() {
            &figures.sessions_served
        } else {
            &figures.requests_served
        };
        served.fetch_add(1, Ordering::Relaxed);
        let mut notice = None;
        let links = router.env.network.links();
        match &count {
            Some(SessionCount(backend)) if kind == CallKind::Session => {
                notice = Some(ClosingNotice::new(router, &backend.node, &open.0));
                if links.is_slow(&router.env.node) || links.is_slow(&backend.node) {
                    response
                        .headers_mut()
                        .insert(SLOW_SESSION, HeaderValue::from_static("1"));
                }
            }
            // A watch has no notice. Its client resumes it, at a faster query processor.
            Some(SessionCount(backend))
                if backend.node != router.env.node && !links.is_slow(&backend.node) =>
            {
                let slowed = links.slowness_changed(std::slice::from_ref(&backend.node));
                open.0
                    .end_after(slowed, "the query processor has become slow; resume the watch");
            }
            _ => {}
        }
        let guards: CallGuards = (permit, count);
        let broken = figures.answers_broken.clone();
        Ok(Answer::wrap(response, open, guards, notice, broken))
    }

    /// Admission control: refuses a call before its body is read.
    fn admit(&self, head: &RequestHead) -> KvResult<OwnedSemaphorePermit> {
        let router = &self.0;
        let kind = head.kind;
        let retry_after = || {
            router
                .backends
                .jitter(Duration::from_millis(router.config.retry_after_ms))
        };
        if router.cut.is_cancelled() || (router.shutdown.is_cancelled() && kind.begins_work()) {
            router.figures.refused_draining.fetch_add(1, Ordering::Relaxed);
            return Err(KvError::Unavailable {
                what: format!("router {} is shutting down", router.env.node),
                retry_after: retry_after(),
            });
        }
        if router.is_drained() && kind.begins_work() {
            router.figures.refused_draining.fetch_add(1, Ordering::Relaxed);
            return Err(KvError::Unavailable {
                what: format!("region {} is drained: use another one", router.env.region),
                retry_after: retry_after(),
            });
        }
        let (what, limit, semaphore): (_, _, &Arc<Semaphore>) = if kind.is_lasting() {
            ("sessions", router.config.max_sessions, &router.sessions)
        } else {
            ("requests", router.config.max_requests, &router.requests)
        };
        let refused = |what| {
            router.figures.refused_overloaded.fetch_add(1, Ordering::Relaxed);
            KvError::overloaded(what, retry_after())
        };
        let own = head.client.as_ref().map_or(0, Connection::calls);
        let free = semaphore.available_permits();
        if free > 0 && !fair::leaves_room(limit, free, own) {
            return Err(refused(format!(
                "{own} calls are open on this connection, and this router reserves its remaining capacity for others"
            )));
        }
        let permit = semaphore.clone().try_acquire_owned();
        permit.map_err(|_| refused(format!("{limit} {what} are open, the limit of this router")))
    }

    /// The status of a call that ended before its answer began.
    fn ended_early(&self, kind: CallKind, call: &Call, upload: &Upload) -> Status {
        match call.why() {
            // An incomplete request is not applied, so its details may be sent. A session may
            // contain earlier requests that were.
            Some(why) if kind != CallKind::Session => why.clone(),
            None if upload.is_unsent() => {
                KvError::unavailable(format!("router {} was shut down", self.0.env.node)).into()
            }
            _ => early_end(call),
        }
    }

    /// Returns when the client has taken too long to send its request, so that it cannot hold a
    /// permit forever.
    async fn request_timeout(&self, kind: CallKind, upload: &Upload) -> Status {
        if !kind.is_lasting() {
            tokio::time::sleep(Duration::from_millis(self.0.config.request_timeout_ms)).await;
            if !upload.is_complete() {
                return too_slow();
            }
        }
        std::future::pending().await
    }

    /// Forwards a request to a suitable query processor.
    async fn forward(
        &self,
        head: &RequestHead,
        upload: &Upload,
    ) -> Result<(Response<Body>, Option<SessionCount>), Status> {
        if head.kind == CallKind::InTransaction {
            let backend = self.read_handle(upload).await?;
            return Ok((self.send(&backend, head, upload).await?, None));
        }
        let mut last = KvError::unavailable("no query processor is configured");
        for backend in self.0.backends.by_preference() {
            let count = head.kind.is_lasting().then(|| SessionCount::new(&backend));
            match self.send(&backend, head, upload).await {
                Ok(response) => return Ok((response, count)),
                Err(ForwardError::NotSent(error)) => last = error,
                Err(ForwardError::Lost(status)) => return Err(status),
            }
        }
        Err(last.into())
    }

    /// Reads the request until its transaction handle is found, and returns the query processor
    /// that it names.
    async fn read_handle(&self, upload: &Upload) -> Result<Arc<Backend>, Status> {
        let enough = |bytes: &[u8]| {
            Some(match peek::handle(bytes) {
                Peeked::Handle(range) => {
                    TxnHandle::decode(bytes.get(range).unwrap_or_default()).map_err(Status::from)
                }
                Peeked::More if bytes.len() < MAX_AHEAD_BYTES => return None,
                Peeked::More => Err(invalid(
                    "the transaction handle does not come early enough in the request",
                )),
                Peeked::None => Err(invalid("the request has no transaction handle")),
                Peeked::Invalid(what) => Err(what.into()),
                Peeked::Malformed => Err(invalid("not a protobuf message")),
            })
        };
        let timeout = Duration::from_millis(self.0.config.header_timeout_ms);
        let handle = tokio::time::timeout(timeout, upload.read_ahead(enough))
            .await
            .map_err(|_| too_slow())?
            .unwrap_or_else(|| Err(invalid("the request ended in the middle of its message")))?;
        self.0.backends.named(&handle.node).ok_or_else(|| {
            tracing::debug!(txn = %handle.txn, node = %handle.node, "the handle names an unknown query processor");
            let txn = handle.txn.to_string();
            KvError::TransactionNotFound { txn }.into()
        })
    }

    /// Forwards a request to this query processor.
    async fn send(
        &self,
        backend: &Backend,
        head: &RequestHead,
        upload: &Upload,
    ) -> Result<Response<Body>, ForwardError> {
        let request = head.with(upload.lend());
        let mut response = match backend.transport_for(head.client.as_ref()).call(request).await {
            Ok(response) => response,
            Err(error) => return Err(self.no_answer(backend, upload, &error)),
        };
        remove_broken_details(response.headers_mut());
        if let Some(error) = refusal(response.headers()) {
            let unsent = upload.is_unsent();
            if unsent || head.kind.shows_readiness() {
                backend.mark_down(&error.to_string());
            }
            if unsent {
                return Err(ForwardError::NotSent(error));
            }
        }
        Ok(response)
    }

    fn no_answer(
        &self,
        backend: &Backend,
        upload: &Upload,
        error: &(dyn std::error::Error + 'static),
    ) -> ForwardError {
        if let Some(why) = upload.failure() {
            // The request broke, not the query processor.
            return ForwardError::Lost(why);
        }
        let node = &backend.node;
        let what = format!("query processor {node} could not be reached: {}", chain(error));
        // A broken connection does not affect other clients: only this client used it, and may have
        // caused the break.
        if is_connect_error(error) {
            backend.mark_down(&what);
        }
        if upload.is_unsent() {
            return ForwardError::NotSent(KvError::unavailable(what));
        }
        self.0.figures.answers_broken.fetch_add(1, Ordering::Relaxed);
        // No details, because the request may have been applied.
        ForwardError::Lost(Status::unavailable(format!(
            "the connection to query processor {node} broke; whether the request was applied is not known"
        )))
    }
}

fn no_such_call(path: &str) -> String {
    format!("unknown call {}", shorten::text(path, MAX_PATH_BYTES))
}

fn invalid(what: &str) -> Status {
    KvError::invalid(what).into()
}

fn too_slow() -> Status {
    let waiting_for = "waiting for the client to send its request".to_owned();
    KvError::DeadlineExceeded { waiting_for }.into()
}

/// The error, if the query processor refused the call with UNAVAILABLE and Meridian's details
/// before it began an answer.
fn refusal(headers: &http::HeaderMap) -> Option<KvError> {
    let status = Status::from_header_map(headers).filter(|status| status.code() == Code::Unavailable)?;
    KvError::from_status(&status)
}

/// Whether no connection could be opened.
fn is_connect_error(error: &(dyn std::error::Error + 'static)) -> bool {
    error.is::<ConnectError>() || error.source().is_some_and(is_connect_error)
}

/// An error with its causes. The first line alone is just "transport error".
fn chain(error: &dyn std::error::Error) -> String {
    let causes = std::iter::successors(error.source(), |cause| cause.source());
    causes.fold(error.to_string(), |text, cause| format!("{text}: {cause}"))
}
