//! The headers of a request: which call it is, and what is sent on to the query processor.

use http::{Request, Uri, Version, header};
use meridian_rpc::Connection;
use tonic::body::Body;

/// The kinds of calls, by where they go.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CallKind {
    Session,
    /// Goes to any query processor, and lasts like a session.
    Watch,
    /// Goes to any query processor and begins a transaction.
    Begin,
    /// Goes to any query processor and runs a whole transaction.
    Execute,
    /// Goes to any query processor and asks for an outcome.
    Outcome,
    /// Goes to the query processor that the transaction handle names.
    InTransaction,
}

impl CallKind {
    pub(crate) fn of(path: &str) -> Option<Self> {
        Some(match path.rsplit('/').next()? {
            "Session" => Self::Session,
            "Watch" => Self::Watch,
            "Begin" => Self::Begin,
            "Execute" | "Lease" => Self::Execute,
            "Outcome" => Self::Outcome,
            "Get" | "BatchGet" | "Scan" | "Put" | "Delete" | "DeleteRange" | "ClearRange" | "Atomic"
            | "Expire" | "Savepoint" | "RollbackTo" | "Commit" | "Rollback" => Self::InTransaction,
            _ => return None,
        })
    }

    /// Whether the client may send requests for as long as it likes. Such calls count as sessions.
    pub(crate) fn is_lasting(self) -> bool {
        matches!(self, Self::Session | Self::Watch)
    }

    /// Whether the call begins new work, which a stopping router refuses.
    pub(crate) fn begins_work(self) -> bool {
        match self {
            Self::Session | Self::Watch | Self::Begin | Self::Execute => true,
            Self::Outcome | Self::InTransaction => false,
        }
    }

    /// Whether UNAVAILABLE as an answer means that the query processor is not ready. Other calls
    /// also need storage nodes or adjudicators, which may be the cause.
    pub(crate) fn shows_readiness(self) -> bool {
        match self {
            Self::Session | Self::Watch | Self::Begin => true,
            Self::Execute | Self::Outcome | Self::InTransaction => false,
        }
    }
}

/// A request without its body, which can be sent more than once.
pub(crate) struct RequestHead {
    pub(crate) kind: CallKind,
    /// The client's connection.
    pub(crate) client: Option<Connection>,
    parts: http::request::Parts,
}

impl RequestHead {
    pub(crate) fn new(kind: CallKind, mut parts: http::request::Parts) -> Self {
        // The connection to the query processor sets its own host.
        parts.headers.remove(header::HOST);
        let path = parts.uri.path_and_query().cloned();
        parts.uri = path.map_or_else(Uri::default, Uri::from);
        parts.version = Version::HTTP_2;
        let client = parts.extensions.remove();
        Self { kind, client, parts }
    }

    pub(crate) fn with(&self, body: Body) -> Request<Body> {
        let mut request = Request::new(body);
        *request.method_mut() = self.parts.method.clone();
        *request.uri_mut() = self.parts.uri.clone();
        *request.version_mut() = self.parts.version;
        *request.headers_mut() = self.parts.headers.clone();
        request
    }
}
