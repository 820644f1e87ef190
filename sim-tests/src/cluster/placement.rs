//! What must become true of the placement when the faults have ended.

use std::collections::{BTreeMap, BTreeSet};

use meridian_types::{Lsn, MemberState, Members, Replica, StreamId};

use super::Shared;
use crate::events::Event;
use crate::invariants::replica_name;

impl Shared {
    /// The stored members, or else the configured ones.
    pub fn members_now(&self) -> Members {
        let stored = self.newest_map().members.stored().cloned();
        stored.unwrap_or_else(|| Members::configured(self.file.nodes.iter().map(|node| node.member())))
    }

    /// Whether all replicas are active and on living nodes, and every shard has enough of its own.
    /// Shards that were cut must have merged.
    pub fn is_placed(&self) -> bool {
        let Some(placing) = &self.plan.placing else {
            return true;
        };
        let (members, dead) = (self.members_now(), self.members.dead.borrow());
        let (replicas, shards) = (members.replicas(), members.placement.shards());
        let is_settled = |replica: &Replica| {
            replica.state == MemberState::Active
                && !dead.contains(&replica.node.0)
                && shards.contains(&replica.keys)
        };
        let living = members
            .present()
            .filter(|node| node.takes_shards() && !dead.contains(&node.name.0));
        let living: BTreeMap<_, _> = living.map(|node| (&node.name, &node.region)).collect();
        let regions: BTreeSet<_> = living.values().collect();
        replicas.iter().all(is_settled)
            && (placing.cuts.is_empty() || shards.len() == 1)
            && shards.iter().all(|keys| {
                let holders = || replicas.iter().filter(move |replica| replica.keys == *keys);
                holders().count() >= placing.settings.replicas.min(living.len())
                    && holders()
                        .filter_map(|replica| living.get(&replica.node))
                        .collect::<BTreeSet<_>>()
                        == regions
            })
    }

    /// Whether some journal node has trimmed what no checkpoint of the dead storage node holds, if
    /// there is one.
    pub fn has_trimmed_past_the_dead(&self) -> bool {
        let dead = self.members.dead.borrow();
        let Some(dead) = dead.iter().find(|node| node.starts_with("storage")) else {
            return true;
        };
        let prefix = replica_name(&dead.as_str().into(), meridian_types::ReplicaId::CONFIGURED);
        let mut held: BTreeMap<StreamId, Lsn> = BTreeMap::new();
        self.trace.with_events(|events| {
            events
                .iter()
                .enumerate()
                .any(|(index, logged)| match &logged.event {
                    Event::Checkpointed { stream, at, .. } if logged.node.starts_with(&prefix) => {
                        let highest = held.entry(*stream).or_default();
                        *highest = at.lsn.max(*highest);
                        false
                    }
                    Event::Trimmed { stream, at } => {
                        *stream != StreamId::META
                            && index >= self.members.events_before_death.get()
                            && Some(&at.lsn) > held.get(stream)
                    }
                    _ => false,
                })
        })
    }
}
