//! Nodes that die for good.

use meridian_types::MemberState;
use turmoil::Sim;

use super::Faults;
use crate::cluster::Cluster;
use crate::invariants::r30_members;

impl Faults {
    /// When it is due, and the storage node has replicas that others can rebuild, switches the
    /// plan's nodes off.
    pub(super) fn step_deaths(&mut self, sim: &mut Sim<'_>, cluster: &Cluster) {
        let (shared, now) = (self.shared.clone(), self.shared.time.elapsed());
        let deaths = shared
            .plan
            .placing
            .as_ref()
            .and_then(|placing| placing.deaths.as_ref());
        let Some((dying, _)) = deaths.filter(|_| self.next_death.is_some_and(|at| at <= now)) else {
            return;
        };
        let is_used = |storage: &str| {
            let replicas = shared.members_now().replicas_of(&storage.into());
            replicas
                .iter()
                .any(|replica| replica.state <= MemberState::Active)
        };
        if !dying
            .first()
            .is_some_and(|storage| is_used(storage) && self.is_dispensable(storage))
        {
            self.next_death = Some(now + std::time::Duration::from_millis(500));
            return;
        }
        self.next_death = None;
        shared
            .members
            .events_before_death
            .set(shared.trace.with_events(<[_]>::len));
        for (index, node) in cluster.nodes.iter().enumerate() {
            if dying.iter().any(|name| name == node.name()) {
                tracing::info!(node = node.name(), "fault: dies for good");
                self.count(format!("Death {}", node.role()));
                self.power_off(sim, cluster, index);
                shared.members.dead.borrow_mut().insert(node.name().to_owned());
                if let Some(down) = self.down.get_mut(index) {
                    *down = true;
                }
            }
        }
    }

    /// Whether the replicas of other storage nodes can rebuild every key, in a run with placement.
    pub(super) fn is_dispensable(&self, node: &str) -> bool {
        let (members, trace) = (self.shared.members_now(), &self.shared.trace);
        trace.with_events(|events| r30_members::can_do_without(events, &members, node))
    }
}
