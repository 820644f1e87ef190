//! Stands between clients and the router of an embedded cluster. It counts their requests, and
//! causes what the cluster cannot be made to do at an exact moment: a fault of one commit, the end
//! of the retention, or an older cluster version. The cluster still does all the work.

use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::net::SocketAddr;
use std::sync::Arc;

use futures::future::BoxFuture;
use futures::{StreamExt, TryStreamExt};
use meridian_client::proto::kv_client::KvClient;
use meridian_client::proto::session_op::Op;
use meridian_client::proto::session_reply::Reply;
use meridian_client::proto::{
    SessionOp, SessionReply, SessionRequest, SessionResponse, Snapshot, WatchRequest, WatchResponse,
    WatchUpdate,
};
use meridian_client::{Client, KvError, Timestamp};
use meridian_rpc::direct::{self, Messages};
use meridian_types::{ClusterVersion, limits};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;
use tonic::body::Body;
use tonic::codegen::http;
use tonic::server::{Grpc, StreamingService};
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Response, Status, Streaming};
use tonic_prost::ProstCodec;
use tower::{ServiceExt, service_fn};

use super::builder;

/// What goes wrong with a commit.
pub enum Fault {
    /// It succeeds, and its session breaks before the answer.
    LoseReply,
    /// It succeeds, and is never answered. This fault waits for a commit that deletes such a key.
    Silence(fn(&[u8]) -> bool),
    /// It is rolled back, and fails with this error.
    Refuse(KvError),
}

/// What the clients have sent so far.
#[derive(Clone, Copy, Default)]
pub struct Requests {
    pub begun: u64,
    pub commits: u64,
    /// Reads without a transaction.
    pub reads: u64,
    /// Reads of keys or ranges in a transaction.
    pub gets: u64,
    pub outcomes: u64,
    /// The earliest snapshot that the last transaction with such a limit has accepted.
    pub min_start: u64,
}

#[derive(Default)]
struct State {
    requests: Requests,
    fault: Option<Fault>,
    hides_outcomes: bool,
    version: Option<ClusterVersion>,
    horizon: Timestamp,
    /// Cancelled to break the calls that are open.
    connection: CancellationToken,
}

impl State {
    fn has(&self, version: ClusterVersion) -> bool {
        self.version.is_none_or(|own| own >= version)
    }

    fn too_old(&self) -> KvError {
        KvError::SnapshotTooOld {
            min_start: self.horizon,
        }
    }
}

#[derive(Clone)]
pub struct Relay {
    router: SocketAddr,
    /// That of the cluster.
    runtime: Handle,
    state: Arc<Mutex<State>>,
}

type Answer<T> = BoxFuture<'static, Result<Response<Messages<T>>, Status>>;

impl Relay {
    pub(super) fn to(router: SocketAddr, runtime: Handle) -> Self {
        let state = Arc::default();
        Self {
            router,
            runtime,
            state,
        }
    }

    /// A client whose requests pass the relay. Its transactions may change tables.
    pub fn client(&self) -> Client {
        let (relay, router) = (self.clone(), self.channel());
        let transport = service_fn(move |call| relay.clone().forward(router.clone(), call));
        builder().transport("relay", transport).connect_lazy().unwrap()
    }

    pub fn requests(&self) -> Requests {
        self.state.lock().requests
    }

    /// The next commit has this fault. No job should run that could take it.
    pub fn inject(&self, fault: Fault) {
        self.state.lock().fault = Some(fault);
    }

    /// Whether the injected fault still waits for its commit.
    pub fn has_fault(&self) -> bool {
        self.state.lock().fault.is_some()
    }

    /// Whether questions for outcomes fail.
    pub fn hide_outcomes(&self, is_hidden: bool) {
        self.state.lock().hides_outcomes = is_hidden;
    }

    /// Transactions that begin from now on find a cluster of this version.
    pub fn set_version(&self, version: u32) {
        self.state.lock().version = Some(ClusterVersion(version));
    }

    /// Sets the last version without locks and refreshed snapshots.
    pub fn disable_locks(&self) {
        self.set_version(ClusterVersion::CHECKED_MEMBERS.0);
    }

    /// Refuses reads of the snapshots that exist by now, and watches that begin at them.
    pub async fn expire_snapshots(&self) {
        let now = self.client().put("clock", "").await.unwrap().timestamp;
        self.state.lock().horizon = now;
    }

    /// Breaks all sessions and watches.
    pub fn disconnect(&self) {
        std::mem::take(&mut self.state.lock().connection).cancel();
    }

    pub(super) fn channel(&self) -> Channel {
        // The router closes a connection that leaves a ping unanswered for two seconds. A long
        // statement can block the test's thread for longer, so this one runs beside the server.
        let _entered = self.runtime.enter();
        let endpoint = Endpoint::from_shared(format!("http://{}", self.router));
        endpoint.unwrap().connect_lazy()
    }

    fn forward(
        self,
        router: Channel,
        call: http::Request<Body>,
    ) -> BoxFuture<'static, Result<http::Response<Body>, tonic::transport::Error>> {
        let kv = KvClient::new(router.clone()).max_decoding_message_size(limits::MAX_MESSAGE_BYTES);
        let service = Service(self.state, kv);
        match call.uri().path() {
            "/meridian.v1.Kv/Session" => Box::pin(async move {
                let codec = ProstCodec::<SessionResponse, SessionRequest>::default();
                Ok(Grpc::new(codec).streaming(service, call).await)
            }),
            "/meridian.v1.Kv/Watch" => Box::pin(async move {
                let codec = ProstCodec::<WatchResponse, WatchRequest>::default();
                Ok(Grpc::new(codec).streaming(service, call).await)
            }),
            _ => Box::pin(router.oneshot(call)),
        }
    }
}

/// Passes the messages of one call on to the router, and its replies back.
struct Service(Arc<Mutex<State>>, KvClient<Channel>);

impl StreamingService<SessionRequest> for Service {
    type Response = SessionResponse;
    type ResponseStream = Messages<SessionResponse>;
    type Future = Answer<SessionResponse>;

    fn call(&mut self, call: Request<Streaming<SessionRequest>>) -> Self::Future {
        let (requests, responder) = direct::accept(call);
        let session = Arc::<Mutex<Session>>::default();
        let (state, sending) = (self.0.clone(), session.clone());
        let requests = passed(requests, move |batch| {
            for op in &mut batch.ops {
                sending.lock().pass_op(&mut state.lock(), op);
            }
        });
        let (state, mut kv) = (self.0.clone(), self.1.clone());
        let broken = state.lock().connection.clone().cancelled_owned();
        Box::pin(async move {
            let replies = kv.session(requests).await?.into_inner().map(move |batch| {
                let mut replies = Vec::new();
                for reply in batch?.replies {
                    replies.extend(session.lock().pass_reply(&state.lock(), reply)?);
                }
                Ok(SessionResponse { replies })
            });
            Ok(responder.respond(replies.take_until(broken).boxed()))
        })
    }
}

impl StreamingService<WatchRequest> for Service {
    type Response = WatchResponse;
    type ResponseStream = Messages<WatchResponse>;
    type Future = Answer<WatchResponse>;

    fn call(&mut self, call: Request<Streaming<WatchRequest>>) -> Self::Future {
        let (requests, responder) = direct::accept(call);
        let refused = Arc::<Mutex<BTreeSet<u64>>>::default();
        let (state, refusing) = (self.0.clone(), refused.clone());
        let requests = passed(requests, move |batch| {
            for start in &batch.start {
                if start.after.is_some_and(|after| after < state.lock().horizon.0) {
                    refusing.lock().insert(start.id);
                }
            }
        });
        let (state, mut kv) = (self.0.clone(), self.1.clone());
        let broken = state.lock().connection.clone().cancelled_owned();
        Box::pin(async move {
            let replies = kv.watch(requests).await?.into_inner().map_ok(move |mut batch| {
                let mut ids = Vec::new();
                for update in &mut batch.updates {
                    ids.extend(update.ids.extract_if(.., |id| refused.lock().contains(id)));
                }
                batch.updates.extend((!ids.is_empty()).then(|| WatchUpdate {
                    ids,
                    error: Some(state.lock().too_old().to_proto()),
                    ..WatchUpdate::default()
                }));
                batch
            });
            Ok(responder.respond(replies.take_until(broken).boxed()))
        })
    }
}

/// The call to the router, whose messages `pass` has seen and changed.
fn passed<T: Send + 'static>(
    messages: Messages<T>,
    pass: impl Fn(&mut T) + Send + 'static,
) -> Request<direct::Requests<T>> {
    let messages = messages.filter_map(move |message| {
        let mut message = message.ok();
        message.iter_mut().for_each(&pass);
        ready(message)
    });
    direct::request(messages.boxed())
}

/// What the relay remembers of a session.
#[derive(Default)]
struct Session {
    /// By the ids of their operations.
    faults: BTreeMap<u64, Fault>,
    /// The transactions that have deleted a key of [`Fault::Silence`].
    silenced: BTreeSet<u64>,
    /// The transactions that read the past.
    past: BTreeSet<u64>,
    /// The operations of other transactions in a cluster without locks, which names no snapshots.
    without_snapshot: BTreeSet<u64>,
}

impl Session {
    fn pass_op(&mut self, state: &mut State, op: &mut SessionOp) {
        match &op.op {
            Some(Op::Begin(begin)) => {
                state.requests.begun += 1;
                if begin.min_start != 0 {
                    state.requests.min_start = begin.min_start;
                }
                self.past.extend((begin.at != 0).then_some(op.txn));
            }
            Some(Op::Delete(delete)) => {
                let is_meant = matches!(state.fault, Some(Fault::Silence(means)) if means(&delete.key));
                self.silenced.extend(is_meant.then_some(op.txn));
            }
            Some(Op::Commit(_)) => {
                state.requests.commits += 1;
                if let Some(Fault::Refuse(_)) = state.fault {
                    op.op = Some(Op::Rollback(Default::default()));
                }
                if !matches!(state.fault, Some(Fault::Silence(_))) || self.silenced.contains(&op.txn) {
                    self.faults.extend(state.fault.take().map(|fault| (op.id, fault)));
                }
            }
            Some(Op::Execute(_)) => state.requests.reads += 1,
            Some(Op::Get(_) | Op::BatchGet(_) | Op::Scan(_)) => state.requests.gets += 1,
            Some(Op::Outcome(_)) => {
                state.requests.outcomes += 1;
                if state.hides_outcomes {
                    self.faults
                        .insert(op.id, Fault::Refuse(KvError::internal("down")));
                }
            }
            _ => {}
        }
        if !state.has(ClusterVersion::LOCKS) {
            self.pass_without_locks(op);
        }
    }

    fn pass_without_locks(&mut self, op: &mut SessionOp) {
        match &op.op {
            // An older server finds the operation empty.
            Some(Op::Lock(_)) => op.op = None,
            Some(Op::Refresh(refresh)) if refresh.only_before_reads => {}
            Some(Op::Refresh(_) | Op::Check(_) | Op::FirstChange(_) | Op::Pin(_)) => {
                panic!("a cluster without locks refuses {op:?}")
            }
            _ if self.past.contains(&op.txn) => {}
            _ => _ = self.without_snapshot.insert(op.id),
        }
    }

    /// `None`: the client does not get it.
    fn pass_reply(&mut self, state: &State, mut reply: SessionReply) -> Result<Option<SessionReply>, Status> {
        let refusal = |error: KvError| Some(Reply::Error(error.to_proto()));
        let is_hidden = self.without_snapshot.contains(&reply.id);
        match snapshot_of(&mut reply) {
            Some(Some(snapshot)) if snapshot.timestamp < state.horizon.0 => {
                reply.reply = refusal(state.too_old());
            }
            Some(snapshot) if is_hidden => *snapshot = None,
            _ => {}
        }
        match &mut reply.reply {
            Some(Reply::Began(began)) => {
                began.cluster_version = state.version.map_or(began.cluster_version, |version| version.0);
                if !state.has(ClusterVersion::LARGE_TRANSACTIONS) {
                    began.pin_after_ms = 0;
                }
            }
            Some(Reply::Committing(_) | Reply::Turn(_)) => {}
            _ => match self.faults.remove(&reply.id) {
                Some(Fault::LoseReply) => return Err(Status::unavailable("the relay has lost a reply")),
                Some(Fault::Silence(_)) => return Ok(None),
                Some(Fault::Refuse(error)) => reply.reply = refusal(error),
                None => {}
            },
        }
        Ok(Some(reply))
    }
}

fn snapshot_of(reply: &mut SessionReply) -> Option<&mut Option<Snapshot>> {
    match reply.reply.as_mut()? {
        Reply::Value(value) => Some(&mut value.snapshot),
        Reply::Values(values) => Some(&mut values.snapshot),
        Reply::Page(page) => Some(&mut page.snapshot),
        Reply::Changed(change) => Some(&mut change.snapshot),
        _ => None,
    }
}
