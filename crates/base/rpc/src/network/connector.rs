//! Opens the connections of a channel: plain, encrypted, embedded or simulated ones.

use std::io;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::future::BoxFuture;
use futures::{FutureExt, TryFutureExt};
use http::Uri;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioIo;
use meridian_tls::{ClientTls, NodeTls};
use tokio::net::TcpStream;
use tonic::Status;
use tonic::transport::{Channel, Endpoint};
use tower::{BoxError, Service, ServiceExt};

use super::CONNECT_TIMEOUT;
use crate::listen::Io;

/// How connections are encrypted.
#[derive(Clone, Debug)]
pub enum Encryption {
    /// As a client.
    Client(Arc<ClientTls>),
    /// As a node.
    Node {
        /// The node's certificates.
        tls: Arc<NodeTls>,
        /// Whether connections must be encrypted. Otherwise a node that cannot do it, because it
        /// does not have the new configuration yet, is called without.
        is_required: bool,
    },
}

impl Encryption {
    /// A channel that connects on first use.
    pub fn channel(&self, endpoint: &Endpoint) -> Channel {
        channel_over(endpoint, tcp(Some(self.clone())))
    }

    async fn encrypt(&self, host: &str, stream: TcpStream) -> io::Result<Io> {
        Ok(match self {
            Self::Client(tls) => Box::pin(tls.connect(host, stream).await?),
            Self::Node { tls, .. } => Box::pin(tls.connect(host, stream).await?),
        })
    }

    async fn connect(self, tcp: HttpConnector, uri: Uri) -> Result<Io, BoxError> {
        let host = uri.host().unwrap_or_default().to_owned();
        let stream = tcp.clone().oneshot(uri.clone()).await?.into_inner();
        let error = match self.encrypt(&host, stream).await {
            Ok(encrypted) => return Ok(encrypted),
            Err(error) => error,
        };
        if let Self::Node {
            is_required: false, ..
        } = &self
        {
            tracing::info!(%uri, %error, "the node cannot be called with TLS yet; using an open connection");
            let stream = tcp.oneshot(uri).await?.into_inner();
            return Ok(Box::pin(stream));
        }
        Err(format!("TLS with {host} failed: {error}").into())
    }
}

/// Opens a connection for a channel.
pub type Connect = Box<dyn Fn(Uri) -> BoxFuture<'static, Result<Io, BoxError>> + Send>;

/// Opens connections over TCP.
pub(super) fn tcp(encryption: Option<Encryption>) -> Connect {
    let mut tcp = HttpConnector::new();
    tcp.set_nodelay(true);
    tcp.enforce_http(false);
    // With encryption, the endpoint's timeout covers this and the handshake.
    tcp.set_connect_timeout(encryption.is_none().then_some(CONNECT_TIMEOUT));
    Box::new(move |uri| match encryption.clone() {
        Some(encryption) => encryption.connect(tcp.clone(), uri).boxed(),
        None => {
            let stream = tcp.clone().oneshot(uri);
            async { Ok(Box::pin(stream.await?.into_inner()) as Io) }.boxed()
        }
    })
}

/// A channel that calls `connect` on first use, and again after its connection breaks. It is not
/// generic, because tonic compiles its client again for each type of connector.
pub fn channel_over(endpoint: &Endpoint, connect: Connect) -> Channel {
    endpoint.connect_with_connector_lazy(Connector(connect))
}

/// Makes a call, and repeats it once if it was not sent. A channel notices only at its next call
/// that the server has asked for a new connection, and then fails that call.
pub async fn again_if_unsent<T, F>(call: impl Fn() -> F) -> Result<T, Status>
where
    F: Future<Output = Result<T, Status>>,
{
    match call().await {
        Err(status) if is_unsent(&status) => {}
        answer => return answer,
    }
    call().await
}

fn is_unsent(status: &Status) -> bool {
    let causes = std::iter::successors(std::error::Error::source(status), |error| error.source());
    causes
        .filter_map(|error| error.downcast_ref())
        .any(hyper::Error::is_canceled)
}

struct Connector(Connect);

impl Service<Uri> for Connector {
    type Response = TokioIo<Io>;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<Self::Response, BoxError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        (self.0)(uri).map_ok(TokioIo::new).boxed()
    }
}
