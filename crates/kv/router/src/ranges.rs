//! Forwards changes of the range map to the adjudicator that owns it.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use meridian_rpc::internal::change_request::Change;
use meridian_rpc::internal::meta_client::MetaClient;
use meridian_rpc::internal::{
    ChangeRequest, ChangeResponse, DrainRegion, MergeRanges, MoveRange, SplitRange,
};
use meridian_rpc::meta::adjudicators_to_wire;
use meridian_rpc::v1::ChangeRangesRequest;
use meridian_rpc::v1::change_ranges_request::Change as Wanted;
use meridian_rpc::{KvError, error::KvResult};
use meridian_types::{Adjudicators, NodeName};

use crate::router::Router;
use crate::status::SafeTransport;

/// How long one adjudicator may take. It may have to take over the map's stream first.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Changes the range map and returns its new version.
///
/// Asks one adjudicator after another, first those that others name as the owner. If no adjudicator
/// confirms the change, the error says that it may have been made.
pub(crate) async fn change(router: &Router, request: ChangeRangesRequest) -> KvResult<u64> {
    let unconfirmed = |last| {
        format!(
            "it is not known whether the ranges were changed: no adjudicator confirmed it ({last}); check the ranges before you try again"
        )
    };
    send(router, to_internal(router, request)?, unconfirmed).await
}

/// Sends a change to the owner of the range map. `unconfirmed` words the error, given the last
/// failure.
pub(crate) async fn send(
    router: &Router,
    change: Change,
    unconfirmed: impl FnOnce(String) -> String,
) -> KvResult<u64> {
    // Lets an owner that was replaced notice that its map is outdated, so that it does not refuse
    // the change because of it.
    let known_version = router.map.borrow().version;
    send_for(router, known_version, change, unconfirmed).await
}

/// [`send`] for a change that was chosen for this version of the map.
pub(crate) async fn send_for(
    router: &Router,
    known_version: u64,
    change: Change,
    unconfirmed: impl FnOnce(String) -> String,
) -> KvResult<u64> {
    let request = ChangeRequest {
        change: Some(change),
        known_version,
    };
    let mut open: VecDeque<NodeName> = adjudicators(router).into_iter().map(|(node, _)| node).collect();
    let mut last = "there is no adjudicator".to_owned();
    let mut asked = BTreeSet::new();
    while let Some(node) = open.pop_front() {
        if !asked.insert(node.clone()) {
            continue;
        }
        let mut client = MetaClient::new(SafeTransport(router.env.network.transport(&node)));
        let answer = match tokio::time::timeout(TIMEOUT, client.change(request.clone())).await {
            Ok(Ok(answer)) => answer.into_inner(),
            Ok(Err(status)) => {
                last = format!("{node}: {}", status.message());
                continue;
            }
            Err(_) => {
                last = format!("{node} did not answer in {TIMEOUT:?}");
                continue;
            }
        };
        let ChangeResponse {
            version,
            refused,
            not_owner,
            owner,
        } = answer;
        if version > 0 {
            return Ok(version);
        }
        if !refused.is_empty() {
            return Err(KvError::invalid(refused));
        }
        last = format!("{node} does not know whether the change was made");
        if not_owner {
            last = format!("{node} does not own the range map");
            // Also one that is not listed: a node that is joining or leaving may own the map, and
            // only a change of the map ends that state.
            if !owner.is_empty() {
                open.push_front(NodeName(owner));
            }
        }
    }
    Err(KvError::unavailable(unconfirmed(last)))
}

/// The adjudicators, sorted by name.
fn adjudicators(router: &Router) -> Adjudicators {
    router.members().adjudicators()
}

fn to_internal(router: &Router, request: ChangeRangesRequest) -> KvResult<Change> {
    match request.change {
        Some(Wanted::Move(wanted)) => Ok(Change::Move(MoveRange {
            range: wanted.range,
            node: wanted.node,
        })),
        Some(Wanted::Split(key)) => Ok(Change::Split(SplitRange { key })),
        Some(Wanted::Merge(key)) => Ok(Change::Merge(MergeRanges { key })),
        Some(Wanted::Drain(region)) => Ok(Change::Drain(DrainRegion {
            region,
            adjudicators: Some(adjudicators_to_wire(&adjudicators(router))),
        })),
        Some(Wanted::Undrain(region)) => {
            if !router.members().present().any(|node| node.region == region) {
                return Err(KvError::invalid(format!("there is no region {region}")));
            }
            Ok(Change::Undrain(region))
        }
        Some(Wanted::Pin(range)) => Ok(Change::Pin(range)),
        Some(Wanted::Unpin(range)) => Ok(Change::Unpin(range)),
        Some(Wanted::Adopt(_)) if router.members().stored().is_some() => Err(KvError::invalid(
            "the cluster has stored its members, so no file decides them: use `meridian serve --join` and \
             `kv-cli node decommission`",
        )),
        Some(Wanted::Adopt(_)) => Ok(Change::Adopt(adjudicators_to_wire(&adjudicators(router)))),
        None => Err(KvError::invalid("the request contains no change")),
    }
}
