//! Accepts connections, encrypts them, and answers their requests with a page or a call.

use std::net::IpAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use http::header::{CONTENT_TYPE, LOCATION, WWW_AUTHENTICATE};
use http::request::Parts;
use http::{HeaderValue, Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use meridian_tls::{NodeTls, Peer, TLS_FIRST_BYTE};
use serde_json::json;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_util::either::Either;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::api::{Api, Call};
use crate::failure::{Failure, Kind};
use crate::guard::{Guard, require_json};
use crate::limits::{CONNECTIONS, Connections, Place};
use crate::{Config, assets};

/// How long a client may take to read an answer and to send its next request, handshake included.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(30);
/// How long commits and last answers may take after the shutdown.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(3);
/// How long to wait after the system could not accept a connection.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// Browsers also send the cookies of all other programs of the same host.
const HEADER_BYTES: usize = 64 << 10;
/// How much of a refused body is read. A client that is cut off while it sends may miss the answer.
const DISCARDED_BYTES: usize = 8 << 20;

const JSON: &str = "application/json";
const TEXT: &str = "text/plain; charset=utf-8";
/// The headers of every answer.
const HEADERS: [(&str, &str); 7] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
         base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'",
    ),
    ("x-content-type-options", "nosniff"),
    ("x-frame-options", "DENY"),
    ("cache-control", "no-store"),
    ("referrer-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
    ("cross-origin-opener-policy", "same-origin"),
];

type Answer = Response<Full<Bytes>>;

/// What all connections share.
struct Server {
    api: Api,
    guard: Guard,
    tls: Option<Arc<NodeTls>>,
    shutdown: CancellationToken,
}

/// The other end of a connection.
pub(crate) struct Visitor {
    pub(crate) address: IpAddr,
    /// `None` without TLS.
    pub(crate) peer: Option<Peer>,
    pub(crate) place: Arc<Place>,
    /// Whether it waits for the console. Otherwise the console waits for it.
    is_waiting: watch::Sender<bool>,
}

/// Serves the console until `shutdown`. Then its statements are cancelled and its sessions end.
pub fn serve(socket: TcpListener, config: Config, shutdown: CancellationToken) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let tasks = TaskTracker::new();
        let server = Arc::new(Server {
            guard: Guard {
                hosts: config.hosts.clone(),
                is_configurable: config.faults.is_none(),
            },
            tls: config.tls.clone(),
            api: Api::new(config, tasks.clone(), shutdown.clone()),
            shutdown: shutdown.clone(),
        });
        let mut connections = Connections::new(CONNECTIONS);
        while let Some(accepted) = shutdown.run_until_cancelled(socket.accept()).await {
            match accepted {
                Ok((stream, address)) => {
                    let address = address.ip().to_canonical();
                    tasks.spawn(connect(server.clone(), stream, address, connections.add(address)));
                }
                Err(error) => {
                    tracing::debug!(%error, "the console cannot accept a connection");
                    sleep(ACCEPT_PAUSE).await;
                }
            }
        }
        drop(socket);
        tasks.close();
        if timeout(SHUTDOWN_TIMEOUT, tasks.wait()).await.is_err() {
            tracing::debug!("requests of the console did not end in time");
        }
    })
}

/// Serves a connection until it ends, is too slow, or is evicted.
async fn connect(server: Arc<Server>, stream: TcpStream, address: IpAddr, place: Arc<Place>) {
    let (is_waiting, changes) = watch::channel(false);
    let lost = place.lost.clone();
    let visitor = Visitor {
        address,
        peer: None,
        place,
        is_waiting,
    };
    tokio::select! {
        biased;
        ended = converse(server, stream, visitor).boxed() => {
            if let Err(error) = ended {
                tracing::debug!(%address, %error, "a connection of the console broke");
            }
        }
        () = lost.cancelled() => {}
        () = too_slow(changes) => {}
    }
}

/// Returns when the console has waited too long for the client.
async fn too_slow(mut changes: watch::Receiver<bool>) {
    loop {
        let is_waiting = *changes.borrow_and_update();
        match timeout(CLIENT_TIMEOUT, changes.changed()).await {
            Ok(Ok(())) => {}
            Err(_) if is_waiting => {}
            Ok(Err(_)) | Err(_) => return,
        }
    }
}

async fn converse(server: Arc<Server>, stream: TcpStream, mut visitor: Visitor) -> std::io::Result<()> {
    stream.set_nodelay(true)?;
    let shutdown = server.shutdown.clone();
    let mut first = [0];
    let Some(peeked) = shutdown.run_until_cancelled(stream.peek(&mut first)).await else {
        return Ok(());
    };
    peeked?;
    let stream = match &server.tls {
        Some(tls) if first == [TLS_FIRST_BYTE] => {
            let (stream, peer) = tls.accept_http1(stream).await?;
            visitor.peer = Some(peer);
            Either::Right(stream)
        }
        _ => Either::Left(stream),
    };
    let visitor = Arc::new(visitor);
    let service = service_fn(move |request: Request<Incoming>| {
        respond(server.clone(), visitor.clone(), request).boxed()
    });
    // A vectored write keeps the body itself, and so its slot, until the client has taken it.
    let connection = http1::Builder::new()
        .max_buf_size(HEADER_BYTES)
        .writev(true)
        .serve_connection(TokioIo::new(stream), service);
    let mut connection = pin!(connection);
    tokio::select! {
        biased;
        ended = connection.as_mut() => return ended.map_err(std::io::Error::other),
        () = shutdown.cancelled() => {}
    }
    connection.as_mut().graceful_shutdown();
    connection.await.map_err(std::io::Error::other)
}

/// Answers a request. It is dropped when the browser goes away.
async fn respond(
    server: Arc<Server>,
    visitor: Arc<Visitor>,
    request: Request<Incoming>,
) -> Result<Answer, !> {
    let (head, body) = request.into_parts();
    let answer = match head.uri.path().strip_prefix("/api/") {
        Some(name) => {
            let admitted = server.admit(name, &head, &visitor);
            match server.call(admitted, body, &visitor).await {
                Ok(json) => answer(StatusCode::OK, JSON, json),
                Err(failure) => refuse_call(&failure),
            }
        }
        None => server
            .page(&head, &visitor)
            .unwrap_or_else(|failure| refuse_page(&failure)),
    };
    visitor.is_waiting.send_replace(false);
    Ok(answer)
}

impl Server {
    /// Returns where to go instead, if the connection has to be encrypted and is not.
    fn check(&self, head: &Parts, visitor: &Visitor) -> Result<Option<String>, Failure> {
        let is_encrypted = visitor.peer.is_some();
        let host = self.guard.check(&head.method, &head.headers, is_encrypted)?;
        Ok((self.api.has_users() && !is_encrypted).then(|| format!("https://{host}/")))
    }

    fn page(&self, head: &Parts, visitor: &Visitor) -> Result<Answer, Failure> {
        let encrypted = self.check(head, visitor)?;
        if head.method != Method::GET && head.method != Method::HEAD {
            return Err(Failure::request(
                StatusCode::METHOD_NOT_ALLOWED,
                "pages need the method GET",
            ));
        }
        if let Some(url) = encrypted {
            let mut answer = refuse_page(&needs_tls(StatusCode::TEMPORARY_REDIRECT, &url));
            if let Ok(url) = HeaderValue::from_str(&url) {
                answer.headers_mut().insert(LOCATION, url);
            }
            return Ok(answer);
        }
        let (media_type, text) = assets::find(head.uri.path())
            .ok_or_else(|| Failure::request(StatusCode::NOT_FOUND, "there is no such page"))?;
        Ok(answer(
            StatusCode::OK,
            media_type,
            Bytes::from_static(text.as_bytes()),
        ))
    }

    /// Decides by the headers alone, so that a body takes memory only if it will be used.
    fn admit(&self, name: &str, head: &Parts, visitor: &Visitor) -> Result<Call, Failure> {
        if let Some(url) = self.check(head, visitor)? {
            return Err(needs_tls(StatusCode::FORBIDDEN, &url));
        }
        if head.method != Method::POST {
            return Err(Failure::request(
                StatusCode::METHOD_NOT_ALLOWED,
                "calls need the method POST",
            ));
        }
        require_json(&head.headers)?;
        self.api.admit(name, &head.headers, visitor)
    }

    async fn call(
        &self,
        admitted: Result<Call, Failure>,
        body: Incoming,
        visitor: &Visitor,
    ) -> Result<Bytes, Failure> {
        let limit = admitted.as_ref().map_or(0, Call::body_bytes);
        let body = read(body, limit).await;
        let (call, body) = (admitted?, body?);
        visitor.is_waiting.send_replace(true);
        self.api.answer(call, &body, visitor).boxed().await
    }
}

async fn read(mut body: Incoming, limit: usize) -> Result<Vec<u8>, Failure> {
    let (mut kept, mut length) = (Vec::new(), 0);
    while length <= limit + DISCARDED_BYTES {
        let Some(frame) = body.frame().await else { break };
        let frame = frame.map_err(|error| Failure::new(Kind::Request, error.to_string()))?;
        let Some(data) = frame.data_ref() else { continue };
        length += data.len();
        if length <= limit {
            kept.extend_from_slice(data);
        }
    }
    if length > limit {
        let what = format!("the request is longer than {} KiB", limit >> 10);
        return Err(Failure::request(StatusCode::PAYLOAD_TOO_LARGE, what).hint("Run long scripts with psql."));
    }
    Ok(kept)
}

fn needs_tls(status: StatusCode, url: &str) -> Failure {
    Failure::request(status, "this cluster accepts only encrypted connections").hint(format!("Use {url}"))
}

fn refuse_page(failure: &Failure) -> Answer {
    let hint = failure.hint.as_deref().unwrap_or_default();
    answer(
        failure.status,
        TEXT,
        format!("{}\n{hint}\n", failure.message).into(),
    )
}

fn refuse_call(failure: &Failure) -> Answer {
    let mut answer = answer(
        failure.status,
        JSON,
        json!({ "error": failure }).to_string().into(),
    );
    if failure.kind == Kind::Login {
        let scheme = HeaderValue::from_static("Bearer");
        answer.headers_mut().insert(WWW_AUTHENTICATE, scheme);
    }
    answer
}

fn answer(status: StatusCode, media_type: &'static str, body: Bytes) -> Answer {
    let mut answer = Response::new(Full::new(body));
    *answer.status_mut() = status;
    let headers = answer.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(media_type));
    for (name, value) in HEADERS {
        headers.insert(name, HeaderValue::from_static(value));
    }
    answer
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_the_time_of_the_client_is_limited() {
        let (is_waiting, changes) = watch::channel(false);
        let watching = tokio::spawn(too_slow(changes));
        for (state, time) in [
            (false, CLIENT_TIMEOUT * 2 / 3),
            (false, CLIENT_TIMEOUT * 2 / 3),
            (true, CLIENT_TIMEOUT * 10),
            (false, CLIENT_TIMEOUT * 2 / 3),
        ] {
            is_waiting.send_replace(state);
            sleep(time).await;
            assert!(!watching.is_finished());
        }
        sleep(CLIENT_TIMEOUT).await;
        assert!(watching.is_finished());
    }
}
