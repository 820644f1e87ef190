//! Places the replicas of shards on the storage nodes.
//!
//! ```text
//! status of all nodes ─▶ watch ─▶ policy ─▶ steps for this version of the members ─▶ owner of meta
//! ```
//! One router does this at a time. If two do, the owner refuses the slower one's steps.

mod balance;
mod layout;
mod merge;
mod policy;
mod region;
mod settings;
#[cfg(test)]
mod tests;
mod watch;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use meridian_rpc::v1::NodeStatus;
use meridian_types::{
    ClusterVersion, KeyRange, Member, MemberChange, MemberState, Members, NodeName, PlacementChange,
    PlacementStep, RangeMap, Role,
};
use tokio::time::{Instant, sleep};

pub use settings::PlacementSettings;

use crate::admin::ask_all;
use crate::members;
use crate::router::Router;
use layout::{Layout, Survey, quotas};
use watch::Watch;

/// While shards move, the nodes are surveyed so many times in an interval.
const BUSY_SURVEYS: u32 = 5;

/// Surveys the nodes and changes the placement, for as long as the router runs.
pub(crate) async fn run(router: &Arc<Router>) -> ! {
    let settings = router.config.placement;
    let new_watch = || Watch::new(settings, Duration::from_millis(router.config.replace_after_ms));
    let is_needed = |map: &Arc<RangeMap>| {
        map.cluster_version >= ClusterVersion::ELASTIC && (settings.enabled || is_changing(&map.members))
    };
    let (mut map, mut watch) = (router.map.clone(), new_watch());
    while router.config.changes_members && map.wait_for(is_needed).await.is_ok() {
        sleep(settings.interval() / BUSY_SURVEYS).await;
        let version = map.borrow().members.version;
        let under_replicated = if members::silence::acts(router).await {
            round(router, &mut watch).await
        } else {
            watch = new_watch();
            0
        };
        router
            .figures
            .shards_under_replicated
            .store(under_replicated as u64, Ordering::Relaxed);
        let has_news = |map: &Arc<RangeMap>| map.members.version > version || is_changing(&map.members);
        let rest = settings.interval() - settings.interval() / BUSY_SURVEYS;
        tokio::select! {
            biased;
            _ = async { map.wait_for(has_news).await.is_ok() } => {}
            () = router.env.network.activity().sleep(rest) => {}
        }
    }
    std::future::pending().await
}

/// Whether a replica is on its way to a node, or off one.
fn is_changing(members: &Members) -> bool {
    let mut replicas = members.placement.nodes.values().flatten();
    replicas.any(|replica| match members.state(&replica.node) {
        Some(MemberState::Removed) => false,
        state => state == Some(MemberState::Leaving) || replica.state != MemberState::Active,
    })
}

/// Returns how many shards have too few replicas.
async fn round(router: &Arc<Router>, watch: &mut Watch) -> usize {
    // The members come first, so that no status is older than the version that the change names.
    let members = router.members();
    let statuses = ask_all(router).await;
    let mut survey = watch.survey(&members, &statuses, Instant::now());
    survey.lost = router.map.borrow().drained.keys().cloned().collect();
    for status in statuses.iter().filter(|status| status.unreachable.is_empty()) {
        survey.lost.remove(&status.region);
    }
    let decision = policy::decide(&members, &survey, &router.config.placement);
    if router.map.borrow().cluster_version >= ClusterVersion::SHARD_MERGES {
        watch.note_small(decision.small, Instant::now());
    }
    if decision.steps.is_empty() {
        return decision.under_replicated;
    }
    if members.stored().is_none()
        && let Err(why) = members::ability::check_configured(&statuses, &members, &NodeName::from(""))
    {
        tracing::warn!(why, "shards are not placed");
        return decision.under_replicated;
    }
    let added = decision
        .steps
        .iter()
        .filter(|step| matches!(step, PlacementStep::Add(..)))
        .count();
    let change = MemberChange::Place(PlacementChange {
        version: members.version,
        steps: decision.steps,
    });
    match members::send(router, &change).await {
        Ok(()) => drop(
            router
                .figures
                .replicas_added
                .fetch_add(added as u64, Ordering::Relaxed),
        ),
        Err(error) => tracing::debug!(?change, %error, "the placement is not changed yet"),
    }
    decision.under_replicated
}

/// How a node joins. A storage node starts empty, unless it would get the only shard anyway.
pub(crate) fn join_change(router: &Router, members: &Members, node: Member) -> MemberChange {
    let is_elastic = router.map.borrow().cluster_version >= ClusterVersion::ELASTIC;
    match is_elastic && joins_empty(members, &node, &router.config.placement) {
        true => MemberChange::JoinEmpty(node),
        false => MemberChange::Join(node),
    }
}

fn joins_empty(members: &Members, node: &Member, settings: &PlacementSettings) -> bool {
    let placed = || members.serving(Role::Storage).filter(|other| other.is_placed());
    if !node.is_placed() || placed().next().is_none() {
        return false;
    }
    let mut replicas = members.placement.nodes.values().flatten();
    if !members.placement.borders.is_empty() || replicas.any(|replica| replica.keys != KeyRange::all()) {
        // No replica has all keys. Without placement, it can still be an heir in its region.
        return settings.enabled || placed().any(|other| other.region == node.region);
    }
    let mut joined = members.clone();
    joined.nodes.insert(node.name.clone(), node.clone());
    settings.enabled && !all_hold_everything(&joined, &node.region, settings)
}

fn all_hold_everything(members: &Members, region: &str, settings: &PlacementSettings) -> bool {
    let near = members
        .present()
        .filter(|node| node.takes_shards() && node.region == region);
    near.count()
        <= quotas(members, settings.replicas)
            .get(region)
            .copied()
            .unwrap_or_default()
}

/// Refuses to decommission a node whose shards no node that answers could send to its heirs. It
/// would stay leaving for good, and that cannot be undone.
pub(crate) fn check_sources(
    members: &Members,
    nodes: &[NodeStatus],
    leaving: &NodeName,
) -> Result<(), String> {
    let answers = |member: &&Member| {
        let mut answered = nodes.iter().filter(|status| status.unreachable.is_empty());
        answered.any(|status| status.node == member.name.0)
    };
    let sources = members.present().filter(answers);
    let held: Vec<&KeyRange> = sources.flat_map(|member| members.active_keys(member)).collect();
    let mut replicas = members.placement.nodes.get(leaving).into_iter().flatten();
    let is_stranded = replicas.any(|replica| {
        replica.state == MemberState::Active && replica.keys.first_outside(held.clone()).is_some()
    });
    match is_stranded {
        true => Err(format!(
            "{leaving} cannot be decommissioned yet: no node that answers has a replica of some of its \
             keys. Start it, or another node that holds them. If their disks are lost, start it with its name and \
             address on an empty directory: it rebuilds the keys if the journal was never trimmed. Otherwise \
             restore the archive into a new cluster"
        )),
        false => Ok(()),
    }
}

/// Refuses to decommission a node whose shards do not fit on the disks of the others.
pub(crate) fn check_room(
    router: &Router,
    members: &Members,
    nodes: &[NodeStatus],
    leaving: &NodeName,
) -> Result<(), String> {
    let settings = router.config.placement;
    let survey = Watch::new(settings, Duration::MAX).survey(members, nodes, Instant::now());
    check_heirs(members, &survey, &settings, leaving)
}

fn check_heirs(
    members: &Members,
    survey: &Survey,
    settings: &PlacementSettings,
    leaving: &NodeName,
) -> Result<(), String> {
    let is_listed = members.placement.nodes.contains_key(leaving);
    let Some(member) = members.nodes.get(leaving).filter(|_| is_listed) else {
        return Ok(());
    };
    let after = members.changed(&MemberChange::Leave(leaving.clone(), members.version));
    let after = after.map_err(|refused| refused.0)?;
    let quota = quotas(&after, settings.replicas)
        .get(member.region.as_str())
        .copied();
    match Layout::new(&after, survey).first_without_room(member, quota.unwrap_or_default()) {
        None => Ok(()),
        Some(needed) => Err(format!(
            "{leaving} cannot be decommissioned: one of its shards needs {needed} bytes, and the storage nodes of \
             region {} that lack it have no room for that beside its other shards. Enlarge their disks, or let \
             another one join",
            member.region
        )),
    }
}

/// How many replicas each key is to have in all regions together; 0 until a shard is placed.
pub(crate) fn replicas_wanted(router: &Router) -> usize {
    let members = &router.map.borrow().clone().members;
    match members.placement.nodes.is_empty() {
        true => 0,
        false => quotas(members, router.config.placement.replicas).values().sum(),
    }
}
