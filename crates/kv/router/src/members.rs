//! Lets nodes join, and decommissions them.
//!
//! A request only begins a change. Every router then watches the nodes that are joining or leaving,
//! and completes it. So no change depends on one router, or on the operator's connection.

pub(crate) mod ability;
pub(crate) mod silence;

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use meridian_rpc::error::KvResult;
use meridian_rpc::internal::change_request::Change;
use meridian_rpc::members::{DECOMMISSION_DELAY, change_to_wire};
use meridian_rpc::{KvError, v1::NodeStatus};
use meridian_types::{
    ClusterVersion, Member, MemberChange, MemberState, Members, NodeName, RangeMap, RemovalRefused,
};
use tokio::time::{Instant, sleep, timeout};
use tonic::metadata::MetadataMap;

use crate::admin::{ask, ask_all};
use crate::router::Router;
use crate::{placement, ranges, version};

/// How often the nodes of a change are asked for their status.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long a decommission waits for other nodes to be able to take over. Storage nodes find that
/// out every 2 s.
const SUCCESSOR_TIMEOUT: Duration = Duration::from_secs(4);
/// How long the range map may take from its owner to a node.
const MAP_DELAY: Duration = Duration::from_secs(1);
/// A leaving node that still answers this long after its last duty is removed anyway. By default, a
/// process stops within 25 s.
const LONGEST_LEAVE: Duration = Duration::from_secs(30);

fn refusal(refused: RemovalRefused) -> KvError {
    match refused {
        RemovalRefused::Impossible(what) => KvError::invalid(what),
        RemovalRefused::NotYet(what) => KvError::Unavailable {
            what,
            retry_after: DECOMMISSION_DELAY,
        },
    }
}

/// Uses the query processors among the members, whenever these change.
pub(crate) async fn follow(router: &Router) -> ! {
    let apply = |members: &Members| router.backends.set_members(members, &router.env.region);
    meridian_rpc::members::follow(router.map.clone(), apply).await
}

/// The metadata in which a joining node says whether its file has `[cluster.restored]`: `true` or
/// `false`. Older programs send none.
pub const RESTORED_HEADER: &str = "meridian-restored";

/// Refuses a node that would take the journal for the whole history. Its replicas would lack the
/// restored keys, and replace those that have them.
pub(crate) fn check_restored(is_restored: bool, call: &MetadataMap) -> KvResult<()> {
    match is_restored && call.get(RESTORED_HEADER).is_some_and(|said| said == "false") {
        true => Err(KvError::invalid(
            "this cluster was restored from an archive: copy `[cluster.restored]` from the file of a member into that of the new node",
        )),
        false => Ok(()),
    }
}

/// Registers a node, and returns members that include it.
pub(crate) async fn join(router: &Arc<Router>, node: Member) -> KvResult<Members> {
    prepare(router).await?;
    let members = router.members();
    let adds_regions = router.map.borrow().cluster_version >= ClusterVersion::ELASTIC;
    if let Some(role) = members.awaited_by(&node).filter(|_| adds_regions) {
        // Not `Invalid`, so that the nodes of a new region can be started in any order.
        return Err(KvError::unavailable(format!(
            "region {} has no node with the role {role} yet",
            node.region
        )));
    }
    if members.stored().is_none() || members.nodes.len() == 1 {
        ability::check_reachable(&Members::configured(router.nodes()), &node).map_err(KvError::invalid)?;
    }
    if members.stored().is_none() {
        ability::check_configured(&ask_all(router).await, &members, &node.name).map_err(KvError::invalid)?;
    }
    send(router, &placement::join_change(router, &members, node)).await?;
    Ok(router.members())
}

/// Lets a node leave, if others can do its work. Returns whether it is removed already.
pub(crate) async fn decommission(router: &Arc<Router>, node: NodeName) -> KvResult<bool> {
    prepare(router).await?;
    let end = Instant::now() + SUCCESSOR_TIMEOUT;
    loop {
        let map = router.map_with_members();
        let members = &map.members;
        if let Some(state) = members
            .state(&node)
            .filter(|state| *state >= MemberState::Leaving)
        {
            return Ok(state == MemberState::Removed);
        }
        let change = MemberChange::Leave(node.clone(), members.version);
        let others = survey(router, &node).await;
        ability::check_holds_no_lost_commits(&others, &node).map_err(KvError::invalid)?;
        map.check_removal(&node, |_, _| Ok(())).map_err(refusal)?;
        if node == *router.env.network.node() {
            // Not `Invalid`, so that a client tries its other endpoints.
            return Err(KvError::unavailable(format!(
                "{node} cannot decommission itself: send the command to another router"
            )));
        }
        if members.stored().is_none() {
            ability::check_configured(&others, members, &node).map_err(KvError::invalid)?;
        }
        placement::check_sources(members, &others, &node)
            .map_err(|why| refusal(RemovalRefused::NotYet(why)))?;
        placement::check_room(router, members, &others, &node).map_err(KvError::invalid)?;
        let is_late = Instant::now() >= end;
        let is_informed =
            |other: &NodeStatus| !other.unreachable.is_empty() || other.members_version >= members.version;
        match map.check_removal(&node, |member, role| ability::check(&others, member, role)) {
            Err(refused) if is_late => return Err(refusal(refused)),
            // Otherwise a node might know none of the successors yet.
            Ok(()) if is_late || others.iter().all(is_informed) => match send(router, &change).await {
                Ok(()) => return Ok(false),
                Err(error) if !learns(router, |map| map.members.version != members.version).await => {
                    return Err(error);
                }
                // Not `Invalid`: they change all the time while shards move.
                Err(_) if is_late => {
                    return Err(KvError::unavailable(
                        "the members have changed meanwhile: try again",
                    ));
                }
                Err(error) => tracing::debug!(%error, "a removal is tried again with the new members"),
            },
            _ => sleep(POLL_INTERVAL).await,
        }
    }
}

/// The status of the members. It waits only briefly for `leaving`, which is often dead.
async fn survey(router: &Arc<Router>, leaving: &NodeName) -> Vec<NodeStatus> {
    let nodes = router.nodes().into_iter();
    let mut asked: FuturesUnordered<_> = nodes.map(|node| ask(router.clone(), node, &[])).collect();
    let (mut answers, mut has_answered) = (Vec::new(), false);
    while (has_answered || asked.len() > 1)
        && let Some(status) = asked.next().await
    {
        has_answered |= status.node == leaving.0;
        answers.push(status);
    }
    // Without its status, the size of its shards is not known.
    answers.extend(timeout(POLL_INTERVAL, asked.next()).await.ok().flatten());
    answers
}

async fn prepare(router: &Arc<Router>) -> KvResult<()> {
    if !router.config.changes_members {
        return Err(KvError::invalid(
            "this cluster runs in one process, so its nodes are fixed: nodes of `meridian serve` can join and leave",
        ));
    }
    // A new cluster may not have raised its version yet.
    if router.config.raises_version {
        version::raise(router).await?;
    }
    Ok(())
}

/// Makes a change, and waits until this router has learnt it.
pub(crate) async fn send(router: &Router, change: &MemberChange) -> KvResult<()> {
    let configured = Members::configured(router.configured.iter().cloned());
    let unconfirmed =
        |last| format!("no adjudicator confirmed the change of the members ({last}); try again");
    let version = ranges::send(
        router,
        Change::Members(change_to_wire(&configured, change)),
        unconfirmed,
    )
    .await?;
    match learns(router, |map| map.version >= version).await {
        true => Ok(()),
        false => Err(KvError::unavailable(
            "the router has not learnt the new members yet; try again",
        )),
    }
}

/// Whether the range map soon is as wanted.
async fn learns(router: &Router, is_wanted: impl Fn(&RangeMap) -> bool) -> bool {
    let mut map = router.map.clone();
    let learnt = async { map.wait_for(|map| is_wanted(map)).await.is_ok() };
    timeout(MAP_DELAY, learnt).await.unwrap_or(false)
}

/// Activates joining nodes when they are ready, and removes leaving ones when they have stopped.
pub(crate) async fn complete_changes(router: &Arc<Router>) -> ! {
    let is_changing = |node: &Member| matches!(node.state, MemberState::Joining | MemberState::Leaving);
    let mut map = router.map.clone();
    let mut leaving_since = std::collections::BTreeMap::new();
    while map
        .wait_for(|map| map.members.present().any(is_changing))
        .await
        .is_ok()
    {
        sleep(POLL_INTERVAL).await;
        let mut steps = Vec::new();
        let known = map.borrow().clone();
        let may_change = |node: &Member| match node.state {
            MemberState::Joining => known.members.can_activate(node),
            MemberState::Leaving => known.duty_of(&node.name).is_none(),
            MemberState::Active | MemberState::Removed => false,
        };
        for node in router.nodes().into_iter().filter(may_change) {
            let is_overdue = node.state == MemberState::Leaving
                && leaving_since
                    .entry(node.name.clone())
                    .or_insert_with(Instant::now)
                    .elapsed()
                    > LONGEST_LEAVE;
            steps.push(step(router.clone(), node, is_overdue));
        }
        join_all(steps).await;
    }
    std::future::pending().await
}

async fn step(router: Arc<Router>, node: Member, is_overdue: bool) {
    let status = ask(router.clone(), node.clone(), &[]).await;
    let change = match node.state {
        MemberState::Joining if ability::is_ready(&status, &node) => MemberChange::Activate(node.name),
        MemberState::Leaving if is_overdue || !status.unreachable.is_empty() => {
            MemberChange::Remove(node.name)
        }
        _ => return,
    };
    if let Err(error) = send(&router, &change).await {
        tracing::debug!(?change, %error, "the members are not changed yet");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restored_cluster_refuses_a_node_whose_file_does_not_say_so() {
        let joins = |is_restored, said: Option<&str>| {
            let mut call = MetadataMap::new();
            if let Some(said) = said {
                call.insert(RESTORED_HEADER, said.parse().unwrap());
            }
            check_restored(is_restored, &call).is_ok()
        };
        assert!(!joins(true, Some("false")));
        assert!(joins(true, Some("true")) && joins(true, None) && joins(false, Some("false")));
    }
}
