//! Passes a request's body to a query processor.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::{Bytes, BytesMut};
use http_body::{Body as HttpBody, Frame};
use meridian_rpc::dormant::Dormant;
use parking_lot::Mutex;
use tonic::Status;
use tonic::body::Body;

use crate::call::Call;
use crate::frames::MessageBorders;

/// A request's body. As long as no part of it was forwarded, it can be given to another query
/// processor. Cheap to clone: all clones share the body.
#[derive(Clone)]
pub(crate) struct Upload {
    call: Arc<Call>,
    shared: Arc<Mutex<Shared>>,
}

struct Shared {
    /// Bytes that were read to find the handle.
    ahead: Option<Bytes>,
    rest: Body,
    frames: MessageBorders,
    /// The number of the last query processor that got the body. Only that one may read on.
    lent: u32,
    /// Whether any part was forwarded.
    sent: bool,
    /// Whether all of it was forwarded.
    complete: bool,
}

impl Shared {
    fn is_complete(&self) -> bool {
        self.complete || (self.ahead.is_none() && self.rest.is_end_stream())
    }

    /// The next frame to forward, or the status that ends the call.
    fn poll_frame(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let polled = match self.ahead.take() {
            Some(bytes) => Poll::Ready(Some(Ok(Frame::data(bytes)))),
            None => Pin::new(&mut self.rest).poll_frame(cx),
        };
        self.sent |= polled.is_ready();
        match &polled {
            Poll::Ready(Some(Ok(frame))) => match frame.data_ref() {
                Some(data) => {
                    if let Err(status) = self.frames.check(data) {
                        return Poll::Ready(Some(Err(status)));
                    }
                }
                None => self.complete = true,
            },
            Poll::Ready(None) => self.complete = true,
            Poll::Ready(Some(Err(_))) => {
                return Poll::Ready(Some(Err(Status::cancelled("the client cancelled its request"))));
            }
            Poll::Pending => {}
        }
        polled
    }
}

impl Upload {
    pub(crate) fn new(call: Arc<Call>, body: Body) -> Self {
        let shared = Shared {
            ahead: None,
            rest: body,
            frames: MessageBorders::default(),
            lent: 0,
            sent: false,
            complete: false,
        };
        Self {
            call,
            shared: Arc::new(Mutex::new(shared)),
        }
    }

    /// Gives the body to a query processor. Bodies given out before break.
    pub(crate) fn lend(&self) -> Body {
        let turn = {
            let mut shared = self.shared.lock();
            shared.lent += 1;
            shared.lent
        };
        Body::new(LentBody {
            upload: self.clone(),
            turn,
            ended: None,
        })
    }

    /// Whether no part of it was forwarded.
    pub(crate) fn is_unsent(&self) -> bool {
        !self.shared.lock().sent
    }

    /// Why it broke, if it did.
    pub(crate) fn failure(&self) -> Option<Status> {
        self.call.why().cloned()
    }

    /// Whether the client has sent the whole body.
    pub(crate) fn is_complete(&self) -> bool {
        self.shared.lock().is_complete()
    }

    /// Reads until `enough` returns a value for the bytes so far. They do not count as forwarded.
    /// Returns `None` if the body ends or breaks first.
    pub(crate) async fn read_ahead<T>(&self, mut enough: impl FnMut(&[u8]) -> Option<T>) -> Option<T> {
        let mut read = BytesMut::new();
        loop {
            let frame = poll_fn(|cx| Pin::new(&mut self.shared.lock().rest).poll_frame(cx)).await;
            let data = frame?.ok()?.into_data().ok()?;
            let (found, bytes) = if read.is_empty() {
                // The first piece is usually enough, so avoid copying it.
                let found = enough(&data);
                if found.is_none() {
                    read.extend_from_slice(&data);
                }
                (found, data)
            } else {
                read.extend_from_slice(&data);
                let found = enough(&read);
                let bytes = found.as_ref().map(|_| read.split().freeze());
                (found, bytes.unwrap_or_default())
            };
            if found.is_some() {
                self.shared.lock().ahead = Some(bytes);
                return found;
            }
        }
    }
}

/// The body as one query processor reads it.
struct LentBody {
    upload: Upload,
    turn: u32,
    /// Wakes the reader when the call ends while there is nothing to read.
    ended: Option<Dormant<'static>>,
}

impl LentBody {
    fn has_ended(&mut self, cx: &mut Context<'_>) -> bool {
        let call = &self.upload.call;
        let ended = self.ended.get_or_insert_with(|| call.ended());
        Pin::new(ended).poll(cx).is_ready()
    }
}

impl HttpBody for LentBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let mut shared = self.upload.shared.lock();
        if shared.lent != self.turn || self.upload.call.has_ended() {
            return Poll::Ready(Some(Err(over())));
        }
        let polled = shared.poll_frame(cx);
        drop(shared);
        match polled {
            Poll::Pending if self.has_ended(cx) => Poll::Ready(Some(Err(over()))),
            Poll::Ready(Some(Err(why))) => {
                self.upload.call.end(why);
                Poll::Ready(Some(Err(over())))
            }
            polled => polled,
        }
    }

    fn is_end_stream(&self) -> bool {
        let shared = self.upload.shared.lock();
        shared.lent == self.turn && !self.upload.call.has_ended() && shared.is_complete()
    }
}

/// The error that a query processor gets when the call has ended. Not CANCELLED, because tonic's
/// servers treat that as the regular end of a request.
fn over() -> Status {
    Status::aborted("the call has ended at the router")
}
