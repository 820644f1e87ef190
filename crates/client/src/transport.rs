//! An endpoint to call: its name and a boxed transport (TCP, or a service of this process).

use std::sync::Arc;

use bytes::Bytes;
use http::{Request, Response};
use meridian_rpc::{Encryption, KvError, network};
use parking_lot::Mutex;
use tonic::body::Body;
use tonic::transport::Endpoint as TonicEndpoint;
use tower::util::BoxCloneService;
use tower::{BoxError, Service, ServiceExt};

use crate::login::{LoggedIn, Login};

pub(crate) type BoxTransport = BoxCloneService<Request<Body>, Response<Body>, TransportError>;

/// The error of any transport. A separate type, because the compiler cannot prove that a future
/// which holds a bare boxed error is `Send`.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub(crate) struct TransportError(BoxError);

/// How connections are encrypted, and who uses them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Security {
    pub(crate) encryption: Option<Encryption>,
    pub(crate) login: Option<Arc<Login>>,
}

/// One endpoint.
pub(crate) struct Target {
    pub(crate) name: String,
    /// Whether it is the query processor of the node that this client runs in.
    pub(crate) is_local: bool,
    // A boxed service is not `Sync`; it is only ever cloned out of here.
    transport: Mutex<BoxTransport>,
}

impl Target {
    /// A router's address: `host:port` or `http://host:port`; with TLS also `https://host:port`.
    pub(crate) fn tcp(address: &str, security: &Security) -> Result<Self, KvError> {
        let bare = match (address.strip_prefix("https://"), &security.encryption) {
            (Some(_), None) => {
                return Err(KvError::invalid(format!(
                    "endpoint {address:?} needs TLS: name the certificate of the cluster's authority (Builder::tls, kv-cli --ca FILE)"
                )));
            }
            (Some(rest), Some(_)) => rest,
            (None, _) => address,
        };
        let url = if bare.contains("://") {
            bare.to_owned()
        } else {
            format!("http://{bare}")
        };
        let endpoint = TonicEndpoint::from_shared(url)
            .ok()
            .filter(|endpoint| endpoint.uri().host().is_some_and(|host| !host.is_empty()))
            .ok_or_else(|| KvError::invalid(format!("endpoint {address:?} is not of the form host:port")))?;
        let endpoint = network::tuned(endpoint);
        let channel = match &security.encryption {
            Some(encryption) => encryption.channel(&endpoint),
            None => endpoint.connect_lazy(),
        };
        let name = address.to_owned();
        Ok(match security.login.clone() {
            Some(login) => Self::new(name, LoggedIn { channel, login }),
            None => Self::new(name, channel),
        })
    }

    /// An endpoint behind any transport on which generated clients run.
    pub(crate) fn new<T, B>(name: String, transport: T) -> Self
    where
        T: Service<Request<Body>, Response = Response<B>> + Clone + Send + 'static,
        T::Future: Send + 'static,
        T::Error: Into<BoxError>,
        B: http_body::Body<Data = Bytes> + Send + 'static,
        B::Error: Into<BoxError>,
    {
        let boxed = transport
            .map_response(|response: Response<B>| response.map(Body::new))
            .map_err(|error| TransportError(error.into()));
        Self {
            name,
            is_local: false,
            transport: Mutex::new(BoxCloneService::new(boxed)),
        }
    }

    pub(crate) fn transport(&self) -> BoxTransport {
        self.transport.lock().clone()
    }
}
