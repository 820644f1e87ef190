//! Counts the gRPC messages between processes, by call and by node. A request, an answer and each
//! batch of a stream are one message. Bytes are those of the messages, without HTTP/2 and TCP.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::body::Body;
use axum::middleware::{Next, from_fn};
use http::{Request, Response};
use http_body_util::BodyExt;
use parking_lot::{Mutex, MutexGuard};
use tonic::service::Routes;

/// The header of a gRPC message: a flag and the length.
const HEAD_BYTES: usize = 5;

/// Messages and their bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Volume {
    /// In both directions.
    pub messages: u64,
    /// Their size.
    pub bytes: u64,
}

/// What was sent in some time.
#[derive(Clone, Debug, Default)]
pub struct Sent {
    /// By call, such as `Journal/Append`.
    pub calls: BTreeMap<Arc<str>, Volume>,
    /// What each node has sent or received.
    pub nodes: BTreeMap<Arc<str>, Volume>,
}

/// The counters of a run. Clones share them.
#[derive(Clone, Default)]
pub struct Traffic(Arc<Mutex<Sent>>);

impl Traffic {
    /// Wraps the services of a node.
    pub fn before(&self, routes: Routes, node: &str) -> Routes {
        let (traffic, node) = (self.clone(), Arc::<str>::from(node));
        let count =
            move |request: Request<Body>, next: Next| traffic.clone().call(node.clone(), request, next);
        Routes::from(routes.into_axum_router().layer(from_fn(count)))
    }

    /// What was sent since the last call.
    pub fn take(&self) -> Sent {
        std::mem::take(&mut *self.lock())
    }

    async fn call(self, node: Arc<str>, request: Request<Body>, next: Next) -> Response<Body> {
        let call: Arc<str> = request.uri().path().rsplit('.').next().unwrap_or_default().into();
        let caller = request.headers().get("meridian-node");
        let caller = caller.and_then(|name| name.to_str().ok()).map(Arc::<str>::from);
        let ends: Vec<Arc<str>> = caller.into_iter().chain([node]).collect();
        let request = request.map(|body| self.counted(body, call.clone(), ends.clone()));
        let response = next.run(request).await;
        response.map(|body| self.counted(body, call, ends))
    }

    fn counted(&self, body: Body, call: Arc<str>, ends: Vec<Arc<str>>) -> Body {
        let (traffic, mut framing) = (self.clone(), Framing::default());
        Body::new(body.map_frame(move |frame| {
            if let Some(data) = frame.data_ref() {
                let messages = framing.messages_in(data);
                let add = |volume: &mut Volume| {
                    volume.messages += messages;
                    volume.bytes += data.len() as u64;
                };
                let mut sent = traffic.lock();
                add(sent.calls.entry(call.clone()).or_default());
                for end in &ends {
                    add(sent.nodes.entry(end.clone()).or_default());
                }
            }
            frame
        }))
    }

    fn lock(&self) -> MutexGuard<'_, Sent> {
        self.0.lock()
    }
}

/// Finds the messages in the bytes of a body, which arrive in any pieces.
#[derive(Default)]
struct Framing {
    head: Vec<u8>,
    /// The bytes of the present message that are still to come.
    rest: usize,
}

impl Framing {
    /// How many headers end in this piece.
    fn messages_in(&mut self, mut piece: &[u8]) -> u64 {
        let mut messages = 0;
        loop {
            let skipped = self.rest.min(piece.len());
            self.rest -= skipped;
            let Some((byte, after)) = piece.get(skipped..).and_then(<[u8]>::split_first) else {
                return messages;
            };
            piece = after;
            self.head.push(*byte);
            if self.head.len() == HEAD_BYTES {
                let length = self.head.drain(..).skip(1);
                self.rest = length.fold(0, |sum, byte| (sum << 8) | usize::from(byte));
                messages += 1;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_counted_however_the_body_is_cut() {
        let body = [&[0, 0, 0, 1, 2][..], &[0; 258], &[0; 5], &[0, 0, 0, 0, 1, 9]].concat();
        for size in 1..=body.len() {
            let mut framing = Framing::default();
            let counted: u64 = body.chunks(size).map(|piece| framing.messages_in(piece)).sum();
            assert_eq!(counted, 3, "pieces of {size}");
        }
    }
}
