//! Lets a stream within one process carry its messages without encoding them.
//!
//! The call itself is made as usual, so it passes every guard and is counted. The caller also
//! attaches its stream of requests as an extension, which arrives only if no socket and no router
//! lies between the two. The service then takes that stream, and returns its replies in the same
//! way. Otherwise the body of the call takes it.
//!
//! A service may also give such a caller a [`Shortcut`], which spares both ends their tasks. Or
//! both ends exchange an [`Inbox`], and call each other instead of using the stream.
//!
//! Caveat: the limit on the size of a message does not apply to direct streams.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt};
use meridian_types::Timestamp;
use meridian_types::mutation::{PATHS, Rule, is_broken};
use parking_lot::Mutex;
use tonic::{Extensions, Request, Response, Status, Streaming};

use crate::v1::{BeginResponse, ScanPage, ScanRequest};

/// The messages of one direction.
pub type Messages<T> = BoxStream<'static, Result<T, Status>>;

/// Answers a request in the caller's task. `None`: the answer would have to wait, so the request
/// must take the stream.
pub type Shortcut<Q, R> = Arc<dyn Fn(&Q) -> Option<R> + Send + Sync>;

/// A query processor's shortcut for stateless reads.
pub type ReadNow = Arc<dyn StatelessReads>;

/// Reads without a transaction, in the caller's task. `None`: the call would wait or fail, so it
/// needs an operation of the session.
pub trait StatelessReads: Send + Sync {
    /// The cluster version and the ages with which a SQL transaction would begin.
    fn terms(&self) -> Option<BeginResponse>;
    /// A snapshot of the present (R1). The first one of a transaction counts it as begun.
    fn present(&self, is_first: bool) -> Option<Timestamp>;
    /// Reads keys in the present, or in the snapshot of an earlier answer.
    fn get(&self, keys: &[Bytes], at: Option<Timestamp>) -> Option<ValuesAt>;
    /// Reads keys in a snapshot. Unlike the other calls, it waits for storage, for up to a second.
    fn get_soon<'a>(&'a self, keys: &'a [Bytes], at: Timestamp) -> BoxFuture<'a, Option<Vec<Option<Bytes>>>>;
    /// The first page of a scan. Unless that is the last, its `resume` is the border of the rest.
    fn scan(&self, request: ScanRequest, at: Timestamp) -> Option<ScanPage>;
}

/// The values of some keys, and their snapshot.
pub type ValuesAt = (Vec<Option<Bytes>>, Timestamp);

/// Takes a message in the sender's task, without waiting. As an extension of a request or a
/// response, it arrives only within a process.
pub type Inbox<T> = Arc<dyn Fn(T) + Send + Sync>;

/// A stream that can be taken once.
struct Offer<T>(Arc<Mutex<Option<BoxStream<'static, T>>>>);

impl<T> Clone for Offer<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<T: 'static> Offer<T> {
    fn new(stream: BoxStream<'static, T>) -> Self {
        Self(Arc::new(Mutex::new(Some(stream))))
    }

    fn take(&self) -> Option<BoxStream<'static, T>> {
        self.0.lock().take()
    }

    fn take_from(extensions: &Extensions) -> Option<BoxStream<'static, T>> {
        extensions.get::<Self>()?.take()
    }
}

/// The body of a call: the requests, unless the service has taken them.
pub struct Requests<T> {
    offer: Offer<T>,
    taken: Option<BoxStream<'static, T>>,
}

impl<T: 'static> Stream for Requests<T> {
    type Item = T;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<T>> {
        if self.taken.is_none() {
            self.taken = self.offer.take();
        }
        let taken = self.taken.as_mut();
        taken.map_or(Poll::Ready(None), |requests| requests.poll_next_unpin(cx))
    }
}

/// The request of a call. Its answer must be read with [`replies`].
pub fn request<T: 'static>(requests: BoxStream<'static, T>) -> Request<Requests<T>> {
    let offer = Offer::new(requests);
    let mut request = Request::new(Requests {
        offer: offer.clone(),
        taken: None,
    });
    request.extensions_mut().insert(offer);
    request
}

/// Marks a [`subscription`]. Like an offer, it arrives only within a process.
#[derive(Clone)]
struct Subscriber;

/// The request of a call with one message and a stream of replies, which must be read with
/// [`replies`].
pub fn subscription<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.extensions_mut().insert(Subscriber);
    request
}

/// The replies to a [`request`] or a [`subscription`].
pub fn replies<T: 'static>(response: Response<Streaming<T>>) -> Messages<T> {
    match Offer::take_from(response.extensions()).filter(|_| !is_broken(Rule::DirectReplies)) {
        // The empty body comes last, so that metrics count the call as open until then.
        Some(direct) => direct.chain(response.into_inner()).boxed(),
        None => response.into_inner().boxed(),
    }
}

/// The shortcut that a service of this process has offered with its answer.
pub fn shortcut<Q: 'static, R: 'static, T>(response: &Response<T>) -> Option<Shortcut<Q, R>> {
    response.extensions().get().cloned()
}

/// Sends replies back in the way in which the requests came.
pub struct Responder {
    is_direct: bool,
}

/// The requests of a call, for its service.
pub fn accept<T: 'static>(request: Request<Streaming<T>>) -> (Messages<T>, Responder) {
    match Offer::take_from(request.extensions()) {
        Some(direct) => (direct.map(Ok).boxed(), Responder { is_direct: true }),
        None => (request.into_inner().boxed(), Responder { is_direct: false }),
    }
}

impl Responder {
    /// For a call with one request.
    pub fn to<T>(request: &Request<T>) -> Self {
        let is_direct = request.extensions().get::<Subscriber>().is_some();
        Self { is_direct }
    }

    /// The answer of the service.
    pub fn respond<T: Send + 'static>(self, replies: Messages<T>) -> Response<Messages<T>> {
        if !self.is_direct {
            return Response::new(replies);
        }
        tracing::trace!(target: PATHS, path = "direct-call");
        let mut response = Response::new(stream::empty().boxed());
        response.extensions_mut().insert(Offer::new(replies));
        response
    }

    /// The same with a shortcut, which only a caller in this process gets.
    pub fn respond_with<T: Send + 'static, Q: 'static, R: 'static>(
        self,
        replies: Messages<T>,
        shortcut: Shortcut<Q, R>,
    ) -> Response<Messages<T>> {
        let is_direct = self.is_direct;
        let mut response = self.respond(replies);
        if is_direct {
            response.extensions_mut().insert(shortcut);
        }
        response
    }
}

#[cfg(test)]
mod tests {
    use tonic::service::Routes;
    use tower::ServiceExt;

    use super::*;
    use crate::internal::storage_client::StorageClient;
    use crate::internal::storage_server::{Storage, StorageServer};
    use crate::internal::{
        CheckpointPart, CheckpointRequest, ScanKeys, ScannedPage, StorageRead, StorageReadBatch,
        StorageReadReply, StorageReadReplyBatch, storage_read, storage_read_reply,
    };

    /// Answers a scan with its start, and fails after the last one.
    struct Echo;

    #[tonic::async_trait]
    impl Storage for Echo {
        type ReadStream = Messages<StorageReadReplyBatch>;
        type CheckpointStream = Messages<CheckpointPart>;

        async fn read(
            &self,
            request: Request<Streaming<StorageReadBatch>>,
        ) -> Result<Response<Self::ReadStream>, Status> {
            let (requests, responder) = accept(request);
            let echoed = requests.map(|batch| {
                let Some(storage_read::Read::Scan(scan)) = batch?.reads.remove(0).read else {
                    panic!("not a scan");
                };
                let page = ScannedPage {
                    resume: scan.start,
                    ..Default::default()
                };
                let result = Some(storage_read_reply::Result::Page(page));
                let replies = vec![StorageReadReply {
                    result,
                    ..Default::default()
                }];
                Ok(StorageReadReplyBatch { replies })
            });
            Ok(responder.respond(echoed.chain(stream::iter([Err(Status::aborted("end"))])).boxed()))
        }

        async fn checkpoint(
            &self,
            _: Request<CheckpointRequest>,
        ) -> Result<Response<Self::CheckpointStream>, Status> {
            Err(Status::unimplemented("not needed"))
        }
    }

    #[tokio::test]
    async fn messages_are_copied_only_if_the_extension_is_lost() {
        for is_direct in [true, false] {
            let routes = Routes::new(StorageServer::new(Echo));
            let transport = routes.map_request(|mut request: http::Request<tonic::body::Body>| {
                if !is_direct {
                    request.extensions_mut().clear();
                }
                request
            });
            let key = Bytes::from("key");
            let scan = ScanKeys {
                start: key.clone(),
                ..Default::default()
            };
            let read = Some(storage_read::Read::Scan(scan));
            let reads = vec![StorageRead {
                read,
                ..Default::default()
            }];
            let call = request(stream::iter([StorageReadBatch { reads }]).boxed());
            let mut answers = replies(StorageClient::new(transport).read(call).await.unwrap());

            let answer = answers.next().await.unwrap().unwrap().replies.remove(0);
            let Some(storage_read_reply::Result::Page(page)) = answer.result else {
                panic!("not a page");
            };
            assert_eq!(page.resume, key);
            assert_eq!(page.resume.as_ptr() == key.as_ptr(), is_direct);
            assert_eq!(answers.next().await.unwrap().unwrap_err().message(), "end");
        }
    }
}
