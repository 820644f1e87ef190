//! The RPC that changes the range map, and the upkeep of the meta stream that holds the map.

use std::sync::Arc;
use std::time::Duration;

use meridian_rpc::error::KvError;
use meridian_rpc::internal::balancer_change::Change as Chosen;
use meridian_rpc::internal::change_request::Change as Wanted;
use meridian_rpc::internal::meta_client::MetaClient;
use meridian_rpc::internal::meta_server::Meta;
use meridian_rpc::internal::{
    BalancerChange, ChangeRequest, ChangeResponse, LoadRequest, LoadResponse, StateResponse, StreamState,
};
use meridian_rpc::meta::{adjudicators_from_wire, sealed_from_wire};
use meridian_rpc::v1::BalancerNote;
use meridian_types::{
    Adjudicators, ChangeRefused, ClusterVersion, Key, NodeName, RangeId, RangeMap, Rebalance, StreamEnd,
    StreamId, Timestamp, limits,
};
use tokio::sync::oneshot;
use tonic::{Request, Response, Status};

use crate::context::Context;
use crate::journals::{self, GRACE};
use crate::registry::Registry;
use crate::request::Question;
use crate::service::AdjudicatorService;

/// How often to check the meta stream while its state is unknown.
const PAUSE: Duration = Duration::from_millis(200);
/// How often to check it otherwise.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// How long one node may take to answer a change: the meta stream may need a takeover first.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(2);

/// A change of the range map.
#[derive(Clone, Debug)]
pub(crate) enum Change {
    Move(RangeId, NodeName),
    Split(Key),
    Merge(Key),
    Sealed(StreamId, StreamEnd),
    Drain(String, Adjudicators),
    Undrain(String),
    Adopt(Adjudicators),
    Settled(StreamId),
    Pin(RangeId, bool),
    RaiseVersion(ClusterVersion),
    /// The balancer's choice for this version of the map.
    Balance(u64, Rebalance, BalancerNote),
}

/// A request to change the range map.
#[derive(Clone, Debug)]
pub(crate) struct MapChangeRequest {
    pub(crate) change: Change,
    /// The newest version that the sender knows. An owner with an older map must not refuse the
    /// change.
    pub(crate) known_version: u64,
}

impl Change {
    /// The next map. If its versions are the same, the map contains the change already.
    pub(crate) fn apply(&self, map: &RangeMap) -> Result<RangeMap, ChangeRefused> {
        match self {
            Self::Move(range, to) => map.moved(*range, to),
            Self::Split(key) => map.split(key),
            Self::Merge(key) => map.merge(key),
            Self::Sealed(stream, end) => map.sealed(*stream, end.clone()),
            Self::Drain(region, adjudicators) => map.with_drained(region, adjudicators),
            Self::Undrain(region) => map.with_undrained(region),
            Self::Adopt(adjudicators) => map.with_adjudicators(adjudicators),
            Self::Settled(stream) => Ok(map.settled(*stream)),
            Self::Pin(range, is_pinned) => map.with_pin(*range, *is_pinned),
            Self::RaiseVersion(version) => map.with_cluster_version(*version),
            Self::Balance(version, change, note) => {
                map.rebalanced(*version, change, Timestamp(note.at), &note.reason)
            }
        }
    }

    fn from_wire(request: ChangeRequest) -> Result<Self, KvError> {
        let key = |bytes: bytes::Bytes| match bytes.len() {
            0 => Err(KvError::invalid("a range cannot begin with the empty key")),
            got if got > limits::MAX_KEY_BYTES => Err(KvError::invalid(format!(
                "a key has {got} bytes, the limit is {}",
                limits::MAX_KEY_BYTES
            ))),
            _ => Ok(Key(bytes)),
        };
        match request.change {
            Some(Wanted::Move(change)) => Ok(Self::Move(RangeId(change.range), NodeName(change.node))),
            Some(Wanted::Split(change)) => Ok(Self::Split(key(change.key)?)),
            Some(Wanted::Merge(change)) => Ok(Self::Merge(key(change.key)?)),
            Some(Wanted::Sealed(sealed)) => {
                let (stream, end) = sealed_from_wire(&sealed)?;
                Ok(Self::Sealed(stream, end))
            }
            Some(Wanted::Drain(drain)) => {
                let adjudicators = adjudicators_from_wire(drain.adjudicators.unwrap_or_default());
                Ok(Self::Drain(drain.region, adjudicators))
            }
            Some(Wanted::Undrain(region)) => Ok(Self::Undrain(region)),
            Some(Wanted::Adopt(adjudicators)) => Ok(Self::Adopt(adjudicators_from_wire(adjudicators))),
            Some(Wanted::Settled(stream)) => Ok(Self::Settled(StreamId(stream))),
            Some(Wanted::Pin(range)) => Ok(Self::Pin(RangeId(range), true)),
            Some(Wanted::Unpin(range)) => Ok(Self::Pin(RangeId(range), false)),
            Some(Wanted::RaiseVersion(version)) => Ok(Self::RaiseVersion(ClusterVersion(version))),
            Some(Wanted::Balance(BalancerChange {
                note,
                change: Some(change),
            })) => {
                let change = match change {
                    Chosen::Move(to) => Rebalance::Move(RangeId(to.range), NodeName(to.node)),
                    Chosen::Split(at) => Rebalance::Split(key(at)?),
                    Chosen::Merge(at) => Rebalance::Merge(key(at)?),
                };
                Ok(Self::Balance(
                    request.known_version,
                    change,
                    note.unwrap_or_default(),
                ))
            }
            Some(Wanted::Balance(_)) | None => Err(KvError::invalid("no change of the range map is named")),
        }
    }
}

/// Asks one adjudicator after another until the change is made. Otherwise returns the last refusal,
/// or `None` if no owner of the meta stream has answered.
pub(crate) async fn request_change(
    ctx: &Context,
    map: &RangeMap,
    request: ChangeRequest,
) -> Option<Result<(), ChangeRefused>> {
    let mut refusal = None;
    for node in map.adjudicators() {
        let mut client = MetaClient::new(ctx.env.network.transport(node));
        match tokio::time::timeout(CHANGE_TIMEOUT, client.change(request.clone())).await {
            Ok(Ok(answer)) if answer.get_ref().version > 0 => return Some(Ok(())),
            Ok(Ok(answer)) if !answer.get_ref().refused.is_empty() => {
                refusal = Some(ChangeRefused(answer.into_inner().refused))
            }
            // Another node owns the meta stream, or none does yet.
            _ => {}
        }
    }
    refusal.map(Err)
}

/// Takes the meta stream over when no journal node knows how much of its log is committed.
///
/// That happens when all journal nodes were restarted: they learn it only from an owner, and the
/// meta stream may have none, since no client asks for it. Nodes that start then would use the
/// configured map for ever. The check repeats, because journal nodes may restart at any time. A
/// meta stream that was never used stays unopened.
pub(crate) async fn open_if_unknown(ctx: Arc<Context>, registry: Arc<Registry>) {
    let shutdown = ctx.shutdown.clone();
    tokio::select! {
        biased;
        () = shutdown.cancelled() => {}
        () = open(&ctx, &registry) => {}
    }
}

async fn open(ctx: &Context, registry: &Registry) {
    loop {
        let pause = match is_unknown(ctx).await {
            Some(false) => CHECK_INTERVAL,
            Some(true) if has_owner(registry).await => CHECK_INTERVAL,
            _ => PAUSE,
        };
        tokio::time::sleep(pause).await;
    }
}

/// Whether a journal node does not know how much of the meta stream is committed. `None`: too few
/// answer.
async fn is_unknown(ctx: &Context) -> Option<bool> {
    let answers = journals::states(ctx, StreamId::META, GRACE)
        .await
        .into_iter()
        .flatten();
    let answers: Vec<StateResponse> = answers.filter(|answer| !answer.rejoining).collect();
    let is_unknown = |state: &StreamState| state.last.is_some_and(|last| last.lsn > state.committed_lsn);
    let mut states = answers.iter().flat_map(|answer| &answer.streams);
    (answers.len() >= ctx.quorum()).then(|| states.any(is_unknown))
}

/// Whether the meta stream has an owner. If not, the question makes this node take it over.
async fn has_owner(registry: &Registry) -> bool {
    let Some(handle) = registry.stream(StreamId::META) else {
        return false;
    };
    let (reply, answer) = oneshot::channel();
    let asked = handle.questions.try_send(Question::Locate(reply)).is_ok();
    asked && answer.await.is_ok_and(|located| !located.owner.is_empty())
}

/// Serves the RPC that changes the range map.
pub(crate) struct MetaService(pub(crate) AdjudicatorService);

#[tonic::async_trait]
impl Meta for MetaService {
    async fn change(&self, request: Request<ChangeRequest>) -> Result<Response<ChangeResponse>, Status> {
        let request = request.into_inner();
        let known_version = request.known_version;
        let change = MapChangeRequest {
            change: Change::from_wire(request)?,
            known_version,
        };
        let handle = self.0.stream(StreamId::META.0)?;
        let answer = self
            .0
            .ask(&handle, |reply| Question::Change(change, reply))
            .await?;
        // Version 0: there was no answer, and it is not known whether the map has changed.
        Ok(Response::new(answer.unwrap_or_default()))
    }

    async fn load(&self, _: Request<LoadRequest>) -> Result<Response<LoadResponse>, Status> {
        let streams = self.0.registry.streams();
        Ok(Response::new(LoadResponse {
            region: self.0.ctx.env.region.clone(),
            streams: streams
                .iter()
                .filter_map(|(_, stream)| stream.meter.load())
                .collect(),
        }))
    }
}
