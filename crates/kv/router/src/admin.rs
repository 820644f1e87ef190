//! Serves the status of the whole cluster, collected from every node, and changes of its ranges,
//! its members and its version.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, stream};
use meridian_rpc::KvError;
use meridian_rpc::internal::joining_server::Joining;
use meridian_rpc::internal::{MapMember, MapMembers, MapRequest, MapResponse};
use meridian_rpc::v1::admin_server::Admin;
use meridian_rpc::v1::node_client::NodeClient;
use meridian_rpc::v1::{
    ChangeRangesRequest, ChangeRangesResponse, ClusterStatusRequest, ClusterStatusResponse,
    DecommissionNodeRequest, DecommissionNodeResponse, JournalGroupStatus, MemberStatus, NodeStatus,
    RaiseVersionRequest, RaiseVersionResponse,
};
use meridian_types::{GroupId, Member, MemberState, NodeName, RangeMap, Role, limits, nanos};
use tokio::time::Instant;
use tonic::{Request, Response, Status};

use crate::router::Router;
use crate::status::{SafeTransport, status_request};
use crate::version;
use crate::{members, ranges};

/// How many nodes are asked concurrently.
const CONCURRENCY: usize = 32;

/// The services Admin and Joining.
pub(crate) struct AdminService(pub(crate) Arc<Router>);

#[tonic::async_trait]
impl Admin for AdminService {
    async fn cluster_status(
        &self,
        _: Request<ClusterStatusRequest>,
    ) -> Result<Response<ClusterStatusResponse>, Status> {
        let mut nodes = ask_all(&self.0).await;
        let map = self.0.map_with_members();
        let groups = journal_groups(&map);
        for node in &mut nodes {
            let own = groups.iter().filter(|group| group.nodes.contains(&node.node));
            node.journal_groups = own.cloned().collect();
            let placed = map.members.replicas_of(&NodeName::from(node.node.as_str()));
            for replica in node.services.iter_mut().flat_map(|service| &mut service.replicas) {
                let listed = placed.iter().find(|listed| listed.id.0 == replica.id);
                let state = listed.map_or(MemberState::Removed, |listed| listed.state);
                replica.member_state = state.name().to_owned();
                // Only the placement needs these keys, and those of all replicas may not fit a
                // message.
                replica.split_by_size.clear();
                replica.split_by_load.clear();
            }
        }
        let members = map.members.nodes.values().map(member_status).collect();
        Ok(Response::new(ClusterStatusResponse { nodes, members }))
    }

    async fn change_ranges(
        &self,
        request: Request<ChangeRangesRequest>,
    ) -> Result<Response<ChangeRangesResponse>, Status> {
        let version = ranges::change(&self.0, request.into_inner()).await?;
        Ok(Response::new(ChangeRangesResponse { version }))
    }

    async fn decommission_node(
        &self,
        request: Request<DecommissionNodeRequest>,
    ) -> Result<Response<DecommissionNodeResponse>, Status> {
        let removed = members::decommission(&self.0, NodeName(request.into_inner().node)).await?;
        Ok(Response::new(DecommissionNodeResponse { removed }))
    }

    async fn raise_version(
        &self,
        _: Request<RaiseVersionRequest>,
    ) -> Result<Response<RaiseVersionResponse>, Status> {
        let cluster_version = version::raise(&self.0).await?;
        version::wait_until_known(&self.0, cluster_version).await;
        Ok(Response::new(RaiseVersionResponse {
            cluster_version: cluster_version.0,
        }))
    }
}

#[tonic::async_trait]
impl Joining for AdminService {
    async fn join(&self, request: Request<MapMember>) -> Result<Response<MapMembers>, Status> {
        members::check_restored(self.0.config.is_restored, request.metadata())?;
        let members = members::join(&self.0, request.into_inner().try_into()?).await?;
        Ok(Response::new((&members).into()))
    }

    async fn map(&self, request: Request<MapRequest>) -> Result<Response<MapResponse>, Status> {
        let map = self.0.map.borrow().clone();
        // The first map is each node's own.
        let is_newer = map.version > request.get_ref().known_version.max(RangeMap::CONFIGURED);
        let map = is_newer.then(|| meridian_rpc::meta::encode(&map));
        Ok(Response::new(MapResponse {
            map: map.unwrap_or_default(),
        }))
    }
}

fn member_status(member: &Member) -> MemberStatus {
    MemberStatus {
        node: member.name.to_string(),
        region: member.region.clone(),
        address: member.address.clone(),
        roles: member.roles.iter().map(ToString::to_string).collect(),
        state: member.state.name().to_owned(),
    }
}

/// The groups that have streams, or are getting some.
fn journal_groups(map: &RangeMap) -> Vec<JournalGroupStatus> {
    let mut streams: BTreeMap<GroupId, (Vec<u64>, Vec<u64>)> = BTreeMap::new();
    for stream in map.journal_streams() {
        let of = map.journal.of(stream);
        streams.entry(of.group).or_default().0.push(stream.0);
        if let Some(next) = of.moving_to {
            streams.entry(next).or_default().1.push(stream.0);
        }
    }
    let groups = streams.into_iter().filter_map(|(id, (streams, arriving))| {
        Some(JournalGroupStatus {
            group: id.0,
            nodes: map
                .journal
                .groups
                .get(&id)?
                .iter()
                .map(ToString::to_string)
                .collect(),
            streams,
            arriving,
        })
    });
    groups.collect()
}

/// The status of every member.
pub(crate) async fn ask_all(router: &Arc<Router>) -> Vec<NodeStatus> {
    let nodes = router.nodes().into_iter();
    let asked: Vec<_> = nodes.map(|node| ask(router.clone(), node, &[])).collect();
    stream::iter(asked).buffered(CONCURRENCY).collect().await
}

/// Asks one node for its status; if it does not answer, returns the reason. `wanted`: as for
/// [`status_request`].
pub(crate) async fn ask(router: Arc<Router>, node: Member, wanted: &'static [Role]) -> NodeStatus {
    let member_state = node.state.name().to_owned();
    let roles: Vec<String> = node.roles.iter().map(ToString::to_string).collect();
    let timeout = Duration::from_millis(router.config.status_timeout_ms);
    let mut client = NodeClient::new(SafeTransport(router.env.network.transport(&node.name)))
        .max_decoding_message_size(limits::MAX_MESSAGE_BYTES);
    let (asked, began) = (router.env.clock.now().earliest.0, Instant::now());
    let unreachable = match tokio::time::timeout(timeout, client.status(status_request(wanted))).await {
        Ok(Ok(status)) => {
            return NodeStatus {
                address: node.address,
                member_state,
                roles,
                asked,
                answered: router.env.clock.now().latest.0,
                round_trip_ns: nanos(began.elapsed()),
                asked_from: router.env.region.clone(),
                ..status.into_inner()
            };
        }
        Ok(Err(status)) => match KvError::from_status(&status) {
            Some(error) => error.to_string(),
            None => format!("{:?}: {}", status.code(), status.message()),
        },
        Err(_) => format!("no answer within {timeout:?}"),
    };
    NodeStatus {
        node: node.name.to_string(),
        region: node.region,
        address: node.address,
        unreachable,
        member_state,
        roles,
        ..NodeStatus::default()
    }
}
