//! Asks the client of a session to open another one, because the router is stopping, its region is
//! drained, the session is old, or there may be a faster way for it. This is the only message that
//! a router adds to a session.

use std::pin::Pin;
use std::sync::Arc;
use std::task::Context;

use bytes::{BufMut, Bytes, BytesMut};
use meridian_rpc::dormant::Dormant;
use meridian_rpc::v1::session_reply::Reply;
use meridian_rpc::v1::{SessionClosing, SessionReply, SessionResponse};
use meridian_types::{NodeName, limits};
use prost::Message;
use tonic::Status;

use crate::call::Call;
use crate::frames::{HEADER_BYTES, MessageBorders};
use crate::router::Router;

/// The state of the notice.
enum NoticePhase {
    Waiting,
    /// The notice is sent as soon as no message is partly sent.
    Due,
    Sent,
}

/// Follows the answer of one session, to insert the notice between two messages.
pub(crate) struct ClosingNotice {
    phase: NoticePhase,
    frames: MessageBorders,
    /// Completes when the notice is due; after it was sent, when the session is cut.
    next: Dormant<'static>,
    call: Arc<Call>,
}

impl ClosingNotice {
    pub(crate) fn new(router: &Router, query: &NodeName, call: &Arc<Call>) -> Self {
        Self {
            phase: NoticePhase::Waiting,
            frames: MessageBorders::default(),
            next: Dormant::new(router.session_renewal_due(query)),
            call: call.clone(),
        }
    }

    /// Records a piece of the answer that is passed on.
    pub(crate) fn observe(&mut self, data: &[u8]) {
        if self.frames.check(data).is_err() {
            // The boundaries between messages are lost, so the notice can never be inserted.
            self.phase = NoticePhase::Sent;
            self.next = Dormant::new(std::future::pending());
        }
    }

    /// Returns the notice once, when it is due and no message is partly sent. Otherwise registers
    /// to be woken when it is due.
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>) -> Option<Bytes> {
        if matches!(self.phase, NoticePhase::Waiting) && self.is_due(cx) {
            self.phase = NoticePhase::Due;
        }
        if matches!(self.phase, NoticePhase::Due) && self.frames.is_between() {
            self.phase = NoticePhase::Sent;
            // After this time, no transaction that was open can still be.
            self.next = Dormant::new(tokio::time::sleep(limits::MAX_TXN_AGE));
            return Some(message());
        }
        if matches!(self.phase, NoticePhase::Sent) && self.is_due(cx) {
            let why = "the client ignored the request to close this session; it is not known whether open requests were applied";
            self.call.end(Status::unavailable(why));
        }
        None
    }

    fn is_due(&mut self, cx: &mut Context<'_>) -> bool {
        let is_ready = Pin::new(&mut self.next).poll(cx).is_ready();
        if is_ready {
            self.next = Dormant::new(std::future::pending());
        }
        is_ready
    }
}

/// The notice as a complete gRPC message.
fn message() -> Bytes {
    let response = SessionResponse {
        replies: vec![SessionReply {
            id: 0,
            reply: Some(Reply::Closing(SessionClosing {})),
        }],
    };
    let payload = response.encode_to_vec();
    let mut bytes = BytesMut::with_capacity(HEADER_BYTES + payload.len());
    bytes.put_u8(0);
    bytes.put_u32(u32::try_from(payload.len()).unwrap_or_default());
    bytes.extend_from_slice(&payload);
    bytes.freeze()
}
