//! An operator who starts new nodes and decommissions others, while faults are injected. It does
//! not look whether a removal is safe: the cluster has to.

use std::rc::Rc;

use meridian_client::KvError;
use meridian_types::MemberState;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{Rng, SeedableRng};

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
    // Clients cannot do without the routers and query processors that they are configured with.
    let mut removable = shared.plan.node_counts.nodes();
    let fixed = [Role::Journal, Role::Query, Role::Router];
    removable.retain(|(_, roles)| !roles.iter().any(|role| fixed.contains(role)));
    control.reached(Phase::Chaos).await;
    if joins.waits_for_loss {
        // The loss matters only once the journal is trimmed.
        tokio::time::sleep(shared.plan.chaos / 2).await;
    }
    loop {
        tokio::time::sleep(joins.every.mul_f64(rng.random_range(0.0..2.0))).await;
        if control.phase.get() > Phase::Chaos {
            shared.members.is_operating.set(false);
            return Ok(());
        }
        if let Some(node) = unstarted.pop_if(|_| rng.random_bool(0.7)) {
            tracing::info!(node = node.0, "starts a new node");
            shared.members.asking.borrow_mut().insert(node.0.clone());
            removable.push(node);
            continue;
        }
        if joins.waits_for_loss && !shared.members.has_lost_store.get() {
            continue;
        }
        removable.retain(|(node, _)| shared.state_of(node) < Some(MemberState::Leaving));
        // Mostly the first nodes, so that the new ones have to do the work.
        let weight = |(node, _): &(String, Vec<Role>)| if shared.members.is_new(node) { 1 } else { 4 };
        let Ok((node, roles)) = removable.choose_weighted(&mut rng, weight) else {
            continue;
        };
        if roles.contains(&Role::Storage) {
            shared.members.removes_storage.set(true);
        }
        let answer = client.decommission_node(node).await;
        tracing::info!(node, ?answer, "asked to decommission a node");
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
