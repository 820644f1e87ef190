//! Counts the open calls of each connection.

use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use http_body::{Body as HttpBody, Frame, SizeHint};
use tonic::body::Body;

use super::connection::Connection;

/// Counts a call as open on its connection until it is dropped.
pub(super) struct OpenCall(Connection);

impl OpenCall {
    pub(super) fn new(connection: Connection) -> Self {
        connection.on_call();
        Self(connection)
    }

    /// Keeps the call open while its answer is sent.
    pub(super) fn until_end_of(self, body: Body) -> CountedBody {
        CountedBody { body, _open: self }
    }
}

impl Drop for OpenCall {
    fn drop(&mut self) {
        self.0.on_call_end();
    }
}

/// The body of an answer. The call is open until the body is dropped.
pub(super) struct CountedBody {
    body: Body,
    _open: OpenCall,
}

impl HttpBody for CountedBody {
    type Data = Bytes;
    type Error = tonic::Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, tonic::Status>>> {
        Pin::new(&mut self.body).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
