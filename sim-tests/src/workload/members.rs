//! An operator who starts new nodes and decommissions others, while faults are injected. It does
//! not look whether a removal is safe: the cluster has to.

use std::rc::Rc;

use meridian_client::KvError;
use meridian_types::MemberState;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};

use super::{Connect, Connector, Control, Phase};
use crate::cluster::{Role, Shared};
use crate::plan::{ClientHost, Joins};
use crate::seams::derive;

/// The name of the operator and of its host.
pub const NAME: &str = "members";

/// Changes the members until the faults end.
pub async fn run(shared: Rc<Shared>, control: Rc<Control>, joins: Joins) -> turmoil::Result {
    let client = Connector::new(NAME, &shared, &ClientHost::plain()).client()?;
    let mut rng = StdRng::seed_from_u64(derive(shared.plan.seed, NAME));
    let mut unstarted = joins.nodes.clone();
    unstarted.shuffle(&mut rng);
    let planned = shared.plan.node_counts.nodes();
    // Clients cannot do without the nodes that they are configured with.
    let is_removable = |node: &(String, Vec<Role>)| {
        let is_fixed = |role: &Role| match role {
            Role::Journal => shared.plan.growth.is_none(),
            role => matches!(role, Role::Query | Role::Router | Role::Sql),
        };
        !planned.contains(node) || !node.1.iter().any(is_fixed)
    };
    let mut removable = shared.plan.first_nodes();
    removable.retain(is_removable);
    control.reached(Phase::Chaos).await;
    if joins.waits_for_loss {
        // The loss matters only once the journal is trimmed.
        tokio::time::sleep(shared.plan.chaos / 2).await;
    }
    loop {
        tokio::time::sleep(joins.every.mul_f64(rng.random_range(0.0..2.0))).await;
        if control.phase.get() > Phase::Chaos {
            // A node that is joining may wait for another one of its region.
            let awaited = unstarted.into_iter().filter(|node| planned.contains(node));
            shared
                .members
                .asking
                .borrow_mut()
                .extend(awaited.map(|(name, _)| name));
            shared.members.is_operating.set(false);
            return Ok(());
        }
        if let Some(node) = unstarted.pop_if(|_| rng.random_bool(0.7)) {
            tracing::info!(node = node.0, "starts a new node");
            shared.members.asking.borrow_mut().insert(node.0.clone());
            removable.extend(Some(node).filter(is_removable));
            continue;
        }
        if joins.waits_for_loss && !shared.members.has_lost_store.get() {
            continue;
        }
        removable.retain(|(node, _)| shared.state_of(node) < Some(MemberState::Leaving));
        // Mostly the first nodes, so that the new ones have to do the work.
        let weight = |(node, roles): &(String, Vec<Role>)| {
            (if shared.members.is_new(node) { 1 } else { 4 })
                * if roles.contains(&Role::Journal) { 4 } else { 1 }
        };
        let Ok((node, roles)) = removable.choose_weighted(&mut rng, weight) else {
            continue;
        };
        if roles.contains(&Role::Storage) {
            if shared.awaits_first_query_processor(node) {
                continue;
            }
            shared.members.removes_storage.set(true);
        }
        let answer = client.decommission_node(node).await;
        tracing::info!(node, ?answer, "asked to decommission a node");
        if answer.is_ok() && *roles == [Role::Journal] && may_abandon(&shared) {
            tracing::info!(node, "fault: the leaving node dies for good");
            shared.members.abandoned.borrow_mut().insert(node.clone());
            shared.count_change("NodeAbandoned");
        }
        match answer {
            Ok(_) => shared.count_change(&format!(
                "NodeLeave {}",
                node.split('-').next().unwrap_or_default()
            )),
            Err(error) if matches!(error.kv(), Some(KvError::Invalid { .. })) => {
                shared.count_change("NodeKept")
            }
            Err(_) => shared.count_change("NodeInDoubt"),
        }
    }
}

/// Whether every stream would keep a quorum without another journal node.
fn may_abandon(shared: &Shared) -> bool {
    let abandoned = shared.members.abandoned.borrow();
    shared.plan.growth.is_some_and(|growth| growth.abandons)
        && shared.is_journal_redundant()
        && abandoned.iter().all(|node| shared.is_dismissed(node))
}
