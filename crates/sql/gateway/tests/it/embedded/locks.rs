//! Takes locks from their holders, as an owner does that loses its table of locks.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::{StreamExt, stream};
use meridian_client::proto::kv_client::KvClient;
use meridian_client::proto::lock_request::Action;
use meridian_client::proto::session_op::Op;
use meridian_client::proto::session_reply::Reply;
use meridian_client::proto::{KeySpan, LockRequest, SessionOp, SessionRequest};
use tonic::transport::Channel;

use super::Embedded;

impl Embedded {
    /// Runs work while the locks that exist by now are lost. They are released again and again,
    /// because each renewal restores them.
    pub async fn losing_locks<T>(&self, work: impl Future<Output = T>) -> T {
        let mut held = BTreeMap::<_, Vec<_>>::new();
        for entry in self.store().locks().await.unwrap() {
            held.entry(entry.locker).or_default().push(entry.lock.into());
        }
        let releases = held.into_iter().map(|(locker, locks)| {
            // Packed locks are not listed, and end together.
            let (locks, watched) = match locker.is_bulk() {
                true => (Vec::new(), vec![KeySpan::default()]),
                false => (locks, Vec::new()),
            };
            LockRequest {
                locker: Some(locker.into()),
                action: Action::Release.into(),
                locks,
                watched,
                ..LockRequest::default()
            }
        });
        let (releases, router) = (Vec::from_iter(releases), self.relay.channel());
        send(&router, &releases).await;
        let again = async {
            loop {
                tokio::time::sleep(Duration::from_millis(100)).await;
                send(&router, &releases).await;
            }
        };
        tokio::select! {
            result = work => result,
            never = again => never,
        }
    }
}

/// The client library releases only the locks that it has taken itself.
async fn send(router: &Channel, releases: &[LockRequest]) {
    let ops = (1..).zip(releases).map(|(id, release)| SessionOp {
        id,
        op: Some(Op::Lock(release.clone())),
        ..SessionOp::default()
    });
    let requests = stream::iter([SessionRequest { ops: ops.collect() }]).chain(stream::pending());
    let mut kv = KvClient::new(router.clone());
    let mut replies = kv.session(requests).await.unwrap().into_inner();
    let mut released = 0;
    while released < releases.len() {
        for reply in replies.message().await.unwrap().unwrap().replies {
            match reply.reply {
                Some(Reply::Hello(_)) => {}
                Some(Reply::Locked(_)) => released += 1,
                other => panic!("{other:?}"),
            }
        }
    }
}
