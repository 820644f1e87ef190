//! A minimal HTTP server for Prometheus. The listener of the exporter crate would need a runtime of
//! its own, or more of hyper.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Method, Request, Response, StatusCode, header};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use meridian_access::Access;
use meridian_rpc::KvError;
use meridian_tls::{Peer, TLS_FIRST_BYTE};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio_util::either::Either;

use crate::error::Error;
use crate::security::Security;

const PATH: &str = "/metrics";
const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";
/// The limit of concurrent connections. More have to wait.
const CONNECTIONS: usize = 4;
/// A connection carries one request, which must be answered in this time.
const TIMEOUT: Duration = Duration::from_secs(10);
/// How long to wait after the system could not accept a connection.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// The buffer for a request.
const REQUEST_BYTES: usize = 16 << 10;

/// Answers each request with `text`, forever.
pub(super) async fn serve<F>(socket: TcpListener, text: F, security: Option<Security>)
where
    F: Fn() -> Result<String, Error> + Send + Sync + 'static,
{
    let text = Arc::new(text);
    let permits = Arc::new(Semaphore::new(CONNECTIONS));
    loop {
        // The semaphore is never closed.
        let Ok(permit) = permits.clone().acquire_owned().await else {
            return;
        };
        let (stream, address) = match socket.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::debug!(%error, "cannot accept a connection for metrics");
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        let (text, security) = (text.clone(), security.clone());
        tokio::spawn(async move {
            let scraper = Scraper {
                address: address.ip(),
                peer: None,
                access: security.as_ref().map(|security| security.access.clone()),
            };
            if tokio::time::timeout(TIMEOUT, accept(stream, &*text, security, scraper))
                .await
                .is_err()
            {
                tracing::debug!("a request for metrics took too long");
            }
            drop(permit);
        });
    }
}

/// The program that reads the metrics.
struct Scraper {
    address: IpAddr,
    /// `None` without TLS.
    peer: Option<Peer>,
    /// `None`: everyone may read them.
    access: Option<Access>,
}

impl Scraper {
    /// Why it may not read the metrics.
    async fn refusal(&self, request: &Request<Incoming>) -> Option<KvError> {
        let access = self.access.as_ref()?;
        let authorization = request.headers().get(header::AUTHORIZATION);
        let authorization = authorization.and_then(|value| value.to_str().ok());
        access
            .may_scrape(self.peer.as_ref(), authorization, self.address)
            .await
            .err()
    }
}

/// Encrypts the connection if the other end wants that, and answers its request.
async fn accept(
    stream: TcpStream,
    text: &(impl Fn() -> Result<String, Error> + Sync),
    security: Option<Security>,
    mut scraper: Scraper,
) {
    let mut first = [0];
    let is_tls =
        security.is_some() && matches!(stream.peek(&mut first).await, Ok(1)) && first == [TLS_FIRST_BYTE];
    let stream = match security.filter(|_| is_tls) {
        None => Either::Left(stream),
        Some(Security { tls, .. }) => match tls.accept_http1(stream).await {
            Ok((stream, peer)) => {
                scraper.peer = Some(peer);
                Either::Right(stream)
            }
            Err(error) => {
                tracing::debug!(%error, "a TLS handshake for metrics failed");
                return;
            }
        },
    };
    answer(stream, text, &scraper).await;
}

async fn answer(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    text: &(impl Fn() -> Result<String, Error> + Sync),
    scraper: &Scraper,
) {
    let service = service_fn(async |request: Request<Incoming>| {
        let response = match scraper.refusal(&request).await {
            Some(error) => refuse(&error, scraper.peer.is_some()),
            None => respond(request.method(), request.uri().path(), text),
        };
        Ok::<_, !>(response)
    });
    let connection = http1::Builder::new()
        .keep_alive(false)
        .max_buf_size(REQUEST_BYTES)
        .serve_connection(TokioIo::new(stream), service);
    if let Err(error) = connection.await {
        tracing::debug!(%error, "a connection for metrics broke");
    }
}

/// Asks for a user and password, which Prometheus and browsers can send, if the connection is
/// encrypted.
fn refuse(error: &KvError, is_encrypted: bool) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(Bytes::from(format!("{error}\n"))));
    let is_denied = error.reason() == "PERMISSION_DENIED";
    *response.status_mut() = if is_denied {
        StatusCode::FORBIDDEN
    } else {
        StatusCode::UNAUTHORIZED
    };
    if is_encrypted {
        let scheme = header::HeaderValue::from_static("Basic realm=\"Meridian\"");
        response.headers_mut().insert(header::WWW_AUTHENTICATE, scheme);
    }
    response
}

fn respond(method: &Method, path: &str, text: &impl Fn() -> Result<String, Error>) -> Response<Full<Bytes>> {
    let (status, body) = match (path, method) {
        (PATH, &Method::GET) => match text() {
            Ok(text) => (StatusCode::OK, text),
            Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()),
        },
        (PATH, _) => (StatusCode::METHOD_NOT_ALLOWED, "GET only\n".to_owned()),
        _ => (StatusCode::NOT_FOUND, format!("not found: only {PATH} exists\n")),
    };
    let mut response = Response::new(Full::new(Bytes::from(body)));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(
        header::CONTENT_TYPE,
        header::HeaderValue::from_static(CONTENT_TYPE),
    );
    if status == StatusCode::METHOD_NOT_ALLOWED {
        headers.insert(header::ALLOW, header::HeaderValue::from_static("GET"));
    }
    response
}
