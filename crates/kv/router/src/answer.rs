//! Passes a response's body to the client. Whatever happens, the client gets a status at the end.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};

use bytes::Bytes;
use http::{HeaderMap, Response, StatusCode};
use http_body::{Body as HttpBody, Frame};
use meridian_rpc::dormant::Dormant;
use tonic::Status;
use tonic::body::Body;

use crate::call::{Call, OpenCall};
use crate::closing_notice::ClosingNotice;
use crate::status::{self, GRPC_STATUS};

/// An answer that holds resources, such as a permit or a count, until it ends.
pub(crate) struct Answer<T> {
    body: Body,
    /// The headers contain the status, so no trailers are needed.
    head_has_status: bool,
    broken: Arc<AtomicU64>,
    /// Wakes the answer when the call ends while there is nothing to pass on.
    ended: Option<Dormant<'static>>,
    /// `None` if the call is not a session.
    notice: Option<ClosingNotice>,
    /// `None` once the answer has ended.
    open: Option<(OpenCall, T)>,
}

impl<T: Send + Unpin + 'static> Answer<T> {
    /// Passes `response` on. Counts the answer as broken if the query processor does not finish it.
    pub(crate) fn wrap(
        response: Response<Body>,
        call: OpenCall,
        held: T,
        notice: Option<ClosingNotice>,
        broken: Arc<AtomicU64>,
    ) -> Response<Body> {
        // A response that is not gRPC has no gRPC status.
        let head_has_status =
            response.headers().contains_key(GRPC_STATUS) || response.status() != StatusCode::OK;
        response.map(|body| {
            Body::new(Self {
                body,
                head_has_status,
                broken,
                ended: None,
                // An answer without messages has no place for the notice.
                notice: notice.filter(|_| !head_has_status),
                open: Some((call, held)),
            })
        })
    }
}

impl<T> Answer<T> {
    /// Releases all resources.
    fn end(&mut self) {
        self.body = Body::empty();
        self.ended = None;
        self.notice = None;
        self.open = None;
    }

    /// Ends the answer with this status, unless the client already has one.
    fn end_with(&mut self, status: &Status) -> Option<Result<Frame<Bytes>, Status>> {
        self.end();
        if self.head_has_status {
            return None;
        }
        let mut trailers = HeaderMap::new();
        // Details that do not fit into a header are left out. The code always fits.
        let _ = status.add_header(&mut trailers);
        Some(Ok(Frame::trailers(trailers)))
    }

    /// Ends an answer that the query processor did not finish.
    fn broken_off(&mut self, why: &str) -> Option<Result<Frame<Bytes>, Status>> {
        self.broken.fetch_add(1, Ordering::Relaxed);
        tracing::debug!(why, "an answer broke off");
        self.end_with(&Status::unavailable(
            "the query processor's answer broke off; whether the request was applied is not known",
        ))
    }

    /// The status if the call has ended early. Otherwise registers to be woken when it does.
    fn ended_early(&mut self, cx: &mut Context<'_>) -> Option<Status> {
        let (OpenCall(call), _) = self.open.as_ref()?;
        let ended = self.ended.get_or_insert_with(|| call.ended());
        Pin::new(ended).poll(cx).is_ready().then(|| early_end(call))
    }
}

impl<T: Send + Unpin> HttpBody for Answer<T> {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let Some((OpenCall(call), _)) = &self.open else {
            return Poll::Ready(None);
        };
        // Check this first, because a body that always has data would never be pending.
        if call.has_ended() {
            let status = early_end(call);
            return Poll::Ready(self.end_with(&status));
        }
        if let Some(notice) = self.notice.as_mut().and_then(|notice| notice.poll(cx)) {
            return Poll::Ready(Some(Ok(Frame::data(notice))));
        }
        let head_has_status = self.head_has_status;
        match Pin::new(&mut self.body).poll_frame(cx) {
            Poll::Pending => match self.ended_early(cx) {
                Some(status) => Poll::Ready(self.end_with(&status)),
                None => Poll::Pending,
            },
            Poll::Ready(Some(Ok(frame))) => match frame.into_trailers() {
                Err(data) => {
                    if let (Some(notice), Some(data)) = (&mut self.notice, data.data_ref()) {
                        notice.observe(data);
                    }
                    Poll::Ready(Some(Ok(data)))
                }
                Ok(mut trailers) if head_has_status || trailers.contains_key(GRPC_STATUS) => {
                    status::remove_broken_details(&mut trailers);
                    self.end();
                    Poll::Ready(Some(Ok(Frame::trailers(trailers))))
                }
                Ok(_) => Poll::Ready(self.broken_off("without a status")),
            },
            Poll::Ready(Some(Err(error))) => Poll::Ready(self.broken_off(&error.to_string())),
            Poll::Ready(None) if head_has_status => {
                self.end();
                Poll::Ready(None)
            }
            Poll::Ready(None) => Poll::Ready(self.broken_off("without a status")),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.open.is_none() || (self.head_has_status && self.body.is_end_stream())
    }
}

/// Contains no details, because earlier requests on the stream may have been applied.
pub(crate) fn early_end(call: &Call) -> Status {
    match call.why() {
        Some(why) => Status::new(why.code(), why.message()),
        None => Status::unavailable("the router was shut down; whether the request was applied is not known"),
    }
}
