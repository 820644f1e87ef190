//! Opens encrypted TCP connections.

use std::io;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::FutureExt;
use futures::future::BoxFuture;
use http::Uri;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioIo;
use meridian_tls::{ClientTls, NodeTls};
use tokio::net::TcpStream;
use tonic::transport::{Channel, Endpoint};
use tower::{BoxError, Service, ServiceExt};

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
        let mut tcp = HttpConnector::new();
        tcp.set_nodelay(true);
        tcp.enforce_http(false);
        endpoint.connect_with_connector_lazy(Connector {
            tcp,
            encryption: self.clone(),
        })
    }

    async fn encrypt(&self, host: &str, stream: TcpStream) -> io::Result<Io> {
        Ok(match self {
            Self::Client(tls) => Box::pin(tls.connect(host, stream).await?),
            Self::Node { tls, .. } => Box::pin(tls.connect(host, stream).await?),
        })
    }
}

#[derive(Clone)]
struct Connector {
    tcp: HttpConnector,
    encryption: Encryption,
}

impl Connector {
    async fn connect(self, uri: Uri) -> Result<TokioIo<Io>, BoxError> {
        let host = uri.host().unwrap_or_default().to_owned();
        let stream = self.tcp.clone().oneshot(uri.clone()).await?.into_inner();
        let error = match self.encryption.encrypt(&host, stream).await {
            Ok(encrypted) => return Ok(TokioIo::new(encrypted)),
            Err(error) => error,
        };
        if let Encryption::Node {
            is_required: false, ..
        } = &self.encryption
        {
            tracing::info!(%uri, %error, "the node cannot be called with TLS yet; using an open connection");
            let stream = self.tcp.oneshot(uri).await?.into_inner();
            return Ok(TokioIo::new(Box::pin(stream)));
        }
        Err(format!("TLS with {host} failed: {error}").into())
    }
}

impl Service<Uri> for Connector {
    type Response = TokioIo<Io>;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<Self::Response, BoxError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        self.clone().connect(uri).boxed()
    }
}
