//! Counts and times the calls that a node serves, by method and by error reason.
//!
//! All metrics of a method are registered in advance, so a call costs one look-up and a few atomic
//! operations. A process that publishes no metrics does not have this layer.

use std::collections::HashMap;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use http::HeaderMap;
use http_body::{Body, Frame, SizeHint};
use meridian_metrics::{Counter, Counters, Gauge, Histogram, names};
use prost::Message;
use prost_types::FileDescriptorSet;
use tokio::time::Instant;
use tonic::service::Routes;
use tonic::{Code, Status};
use tonic_types::StatusExt;
use tower::Service;

use crate::DESCRIPTORS;
use crate::error::{DOMAIN, KvError};
use crate::middleware::intercept;

/// Services that every node has besides those of its roles.
const COMMON_SERVICES: [&str; 1] = ["meridian.v1.Node"];
/// The method name for calls outside of our protos.
const OTHER: &str = "other";

/// The services of a role, by their proto names.
fn services_of(role: &str) -> &'static [&'static str] {
    match role {
        "journal" => &[
            "meridian.internal.v1.Journal",
            "meridian.internal.v1.CommitLog",
            "meridian.internal.v1.Divergence",
            "meridian.internal.v1.Disk",
        ],
        "adjudicator" => &[
            "meridian.internal.v1.Adjudicator",
            "meridian.internal.v1.Closures",
            "meridian.internal.v1.Meta",
        ],
        "storage" => &[
            "meridian.internal.v1.Storage",
            "meridian.internal.v1.Archiver",
            "meridian.internal.v1.Disk",
        ],
        "archive" => &["meridian.internal.v1.Archiver"],
        "sql" => &["meridian.internal.v1.SqlPeer"],
        "query" => &["meridian.v1.Kv"],
        "router" => &[
            "meridian.v1.Kv",
            "meridian.v1.Admin",
            "meridian.v1.Access",
            "meridian.v1.Archive",
            "meridian.v1.Verifier",
            "meridian.v1.LostCommits",
            "meridian.internal.v1.Joining",
        ],
        _ => &[],
    }
}

/// Adds the metrics to these routes. `roles`: the node's roles.
pub fn metered(routes: Routes, roles: &[&str]) -> Routes {
    let methods = Arc::new(Methods::of(roles));
    intercept(routes, move |request, route| {
        let mut call = methods.begin(request.uri().path());
        let answer = route.call(request);
        Box::pin(async move {
            let response = answer.await?;
            // An answer without a body has its status in the headers.
            if response.headers().contains_key("grpc-status") {
                call.end(reason(response.headers()));
            }
            Ok(response.map(|inner| MeteredBody { inner, call }))
        })
    })
}

/// The methods that a node serves.
struct Methods {
    by_path: HashMap<String, Arc<Method>>,
    other: Arc<Method>,
}

/// The metrics of one method.
struct Method {
    calls: Counter,
    open: Gauge,
    errors: Counters,
    /// `None` for streams, whose duration says nothing.
    seconds: Option<Histogram>,
}

impl Method {
    fn new(name: &str, is_stream: bool) -> Arc<Self> {
        Arc::new(Self {
            calls: names::RPC_CALLS.counter(&[name]),
            open: names::RPC_OPEN.gauge(&[name]),
            errors: Counters::new(&names::RPC_ERRORS, &[name], REASONS),
            seconds: (!is_stream).then(|| names::RPC_SECONDS.histogram(&[name])),
        })
    }
}

impl Methods {
    fn of(roles: &[&str]) -> Self {
        let mut by_path = HashMap::new();
        for (service, method, is_stream) in methods() {
            let is_served = roles
                .iter()
                .flat_map(|role| services_of(role))
                .chain(&COMMON_SERVICES)
                .any(|served| *served == service);
            if is_served {
                let name = format!("{service}/{method}");
                by_path.insert(format!("/{name}"), Method::new(&name, is_stream));
            }
        }
        Self {
            by_path,
            // Includes health checks and reflection, some of which are streams.
            other: Method::new(OTHER, true),
        }
    }

    fn begin(&self, path: &str) -> Call {
        let method = self.by_path.get(path).unwrap_or(&self.other).clone();
        method.calls.increment(1);
        method.open.increment(1.0);
        Call {
            method,
            began: Instant::now(),
            ended: false,
        }
    }
}

/// Every method of our protos: service, name, and whether it is a stream.
fn methods() -> Vec<(String, String, bool)> {
    let files = FileDescriptorSet::decode(DESCRIPTORS).unwrap_or_default().file;
    let mut found = Vec::new();
    for file in files {
        let package = file.package().to_owned();
        for service in file.service {
            let name = format!("{package}.{}", service.name());
            let each = service.method.iter().map(|method| {
                let is_stream = method.client_streaming() || method.server_streaming();
                (name.clone(), method.name().to_owned(), is_stream)
            });
            found.extend(each);
        }
    }
    found
}

/// The values of the label `reason`: Meridian's own reasons, and three for other errors.
pub const REASONS: &[&str] = &{
    let mut reasons = [""; KvError::REASONS.len() + 3];
    let mut next = 0;
    while next < KvError::REASONS.len() {
        reasons[next] = KvError::REASONS[next];
        next += 1;
    }
    reasons[next] = "CANCELLED";
    reasons[next + 1] = "UNIMPLEMENTED";
    // Must be last: see `Counters::count`.
    reasons[next + 2] = "OTHER";
    reasons
};

/// The error reason in a call's trailers; `None` if the call succeeded.
fn reason(trailers: &HeaderMap) -> Option<&'static str> {
    // The common case, decided without parsing the status.
    if trailers.get("grpc-status").is_some_and(|code| code == "0") {
        return None;
    }
    let status = Status::from_header_map(trailers)?;
    let details = status.get_error_details();
    let info = details.error_info().filter(|info| info.domain == DOMAIN);
    let ours = info.and_then(|info| REASONS.iter().copied().find(|reason| *reason == info.reason));
    Some(ours.unwrap_or(match status.code() {
        Code::Cancelled => "CANCELLED",
        Code::Unimplemented => "UNIMPLEMENTED",
        _ => "OTHER",
    }))
}

/// An open call. It ends when it is dropped.
struct Call {
    method: Arc<Method>,
    began: Instant,
    ended: bool,
}

impl Call {
    fn end(&mut self, reason: Option<&str>) {
        if std::mem::replace(&mut self.ended, true) {
            return;
        }
        self.method.open.decrement(1.0);
        if let Some(reason) = reason {
            self.method.errors.count(reason);
        }
        if let Some(seconds) = &self.method.seconds {
            seconds.record(self.began.elapsed());
        }
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        self.end(Some("CANCELLED"));
    }
}

/// The body of an answer, with the call's metrics.
struct MeteredBody<B> {
    inner: B,
    call: Call,
}

impl<B: Body + Unpin> Body for MeteredBody<B> {
    type Data = B::Data;
    type Error = B::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<B::Data>, B::Error>>> {
        let polled = Pin::new(&mut self.inner).poll_frame(cx);
        match &polled {
            Poll::Ready(Some(Ok(frame))) => {
                if let Some(trailers) = frame.trailers_ref() {
                    self.call.end(reason(trailers));
                }
            }
            // Without trailers the result is unknown.
            Poll::Ready(Some(Err(_)) | None) => self.call.end(Some("OTHER")),
            Poll::Pending => {}
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.inner.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.inner.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn every_service_except_faults_belongs_to_a_role() {
        let roles = ["journal", "adjudicator", "storage", "query", "router", "sql"];
        let served: BTreeSet<&str> = roles
            .iter()
            .flat_map(|role| services_of(role))
            .chain(&COMMON_SERVICES)
            .copied()
            .collect();
        let all: BTreeSet<String> = methods().into_iter().map(|(service, ..)| service).collect();
        let missing: Vec<_> = all
            .iter()
            .filter(|service| !served.contains(service.as_str()))
            .collect();
        assert_eq!(missing, ["meridian.v1.Faults"]);
    }

    #[test]
    fn the_reason_of_an_error_is_read_from_its_trailers() {
        let of = |status: Status| {
            let mut trailers = HeaderMap::new();
            status
                .add_header(&mut trailers)
                .expect("a status fits into headers");
            reason(&trailers)
        };
        assert_eq!(of(Status::new(Code::Ok, "")), None);
        assert_eq!(of(KvError::ReadOnly.into()), Some("READ_ONLY"));
        assert_eq!(of(KvError::unavailable("gone").into()), Some("UNAVAILABLE"));
        assert_eq!(of(Status::unavailable("a proxy says so")), Some("OTHER"));
        assert_eq!(of(Status::cancelled("went away")), Some("CANCELLED"));
        assert_eq!(reason(&HeaderMap::new()), None);
    }
}
