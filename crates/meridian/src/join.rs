//! `meridian serve --join`: registers a node with a router before its services start.
//!
//! A journal node first gives its empty directory a disk id, and joins with that. The cluster
//! accepts a name with one id only, so an empty disk never gets the vote of a lost one.

use std::sync::Arc;
use std::time::Duration;

use meridian_router::RESTORED_HEADER;
use meridian_rpc::internal::joining_client::JoiningClient;
use meridian_rpc::internal::{MapMember, MapRequest};
use meridian_rpc::{Identity, KvError, LocalNodes, Network, TcpDialer, meta};
use meridian_types::{Member, Members, NodeName, RangeMap, limits};
use tokio::time::{sleep, timeout};
use tonic::metadata::MetadataValue;
use tonic::{Code, Request, Status};

use crate::config::{File, NodeSection, Role};
use crate::error::Error;
use crate::{init, security};

/// The router may have to ask several adjudicators that do not answer.
const TIMEOUT: Duration = Duration::from_secs(15);
const PAUSE: Duration = Duration::from_millis(500);

/// Whether a node with `--join` has to wait for the router, given the map that it has recorded.
pub(crate) fn is_needed(file: &File, node: &NodeSection, map: &RangeMap) -> bool {
    if map.members.state(&node.node_name()).is_some() {
        return map.version == RangeMap::CONFIGURED && file.is_partial();
    }
    // No router can answer before the founders run.
    let is_founder = node.has(Role::Journal) && !file.is_later_journal(node);
    !is_founder || !file.has_all_founders() || init::has_replaced_disk(node)
}

/// Joins through the router at this address. `node`: the section with which the process runs.
pub(crate) async fn through(
    router: &str,
    identity: &Identity,
    file: &File,
    node: &NodeSection,
) -> Result<RangeMap, Error> {
    let has_port = router
        .rsplit_once(':')
        .is_some_and(|(_, port)| port.parse::<u16>().is_ok());
    if !has_port || router.parse::<http::uri::Authority>().is_err() {
        return Err(Error::Usage(format!(
            "--join {router}: name a router as HOST:PORT"
        )));
    }
    security::check_may_join(file, &node.name)?;
    let name = NodeName(router.to_owned());
    let dialer = TcpDialer::new([(name.clone(), router.to_owned())].into());
    let dialer = Arc::new(dialer.encrypted(security::encryption(file, &node.name)?));
    let network = Network::new(identity, LocalNodes::default(), dialer);
    let mut member = file.node(&node.name)?.member();
    if file.is_later_journal(node) {
        member.disk = init::disk_to_join_with(node, file)?;
    }
    let map = register(&network, &name, file, &member).await?;
    tracing::info!(node = %node.name, router, "joined");
    Ok(map)
}

/// Registers the node, and returns a range map that lists it. Asks until the router agrees or
/// refuses.
pub async fn register(
    network: &Network,
    router: &NodeName,
    file: &File,
    member: &Member,
) -> Result<RangeMap, Error> {
    let network = network.with_voters(&file.founders());
    let mut logged = String::new();
    loop {
        let why = match timeout(TIMEOUT, ask(&network, router, file, member)).await {
            Ok(Ok(map)) => return Ok(map),
            Ok(Err(status)) => match KvError::from_status(&status) {
                Some(error) if error.is_retryable() => error.to_string(),
                Some(error) => return Err(Error::Usage(format!("{router}: {error}"))),
                None if status.code() == Code::Unimplemented => {
                    return Err(Error::Usage(format!(
                        "{router} is no router, or runs an older program: give --join the address of a router"
                    )));
                }
                None => status.message().to_owned(),
            },
            Err(_) => format!("no answer within {TIMEOUT:?}"),
        };
        if why != logged {
            tracing::warn!(node = %member.name, %router, why, "cannot join yet; trying again");
            logged = why;
        }
        sleep(PAUSE).await;
    }
}

async fn ask(network: &Network, router: &NodeName, file: &File, member: &Member) -> Result<RangeMap, Status> {
    let mut client = JoiningClient::new(network.transport(router));
    let mut request = Request::new(MapMember::from(member));
    let is_restored = if file.cluster.restored.is_some() {
        "true"
    } else {
        "false"
    };
    request
        .metadata_mut()
        .insert(RESTORED_HEADER, MetadataValue::from_static(is_restored));
    let members = Members::try_from(client.join(request).await?.into_inner())?;
    match newer_map(network, router, 0).await {
        Ok(Some(map)) if map.members.version >= members.version => Ok(map),
        // A router of cluster version 7 has only the members to give.
        Err(status) if status.code() == Code::Unimplemented => Ok(RangeMap {
            members,
            ..file.range_map()
        }),
        Err(status) => Err(status),
        // The address may stand for several routers.
        Ok(_) => Err(KvError::unavailable("the router has not learnt the new members yet").into()),
    }
}

/// The router's range map, if it is newer than this version.
pub(crate) async fn newer_map(
    network: &Network,
    router: &NodeName,
    known_version: u64,
) -> Result<Option<RangeMap>, Status> {
    let mut client =
        JoiningClient::new(network.transport(router)).max_decoding_message_size(limits::MAX_MESSAGE_BYTES);
    let payload = client.map(MapRequest { known_version }).await?.into_inner().map;
    Ok((!payload.is_empty())
        .then(|| meta::decode(&payload))
        .transpose()?)
}
