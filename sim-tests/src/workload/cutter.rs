//! Splits small shards while faults are injected, so that the cluster has some to merge.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use meridian_rpc::guard::Identity;
use meridian_rpc::internal::ChangeRequest;
use meridian_rpc::internal::change_request::Change;
use meridian_rpc::members::change_to_wire;
use meridian_rpc::{LocalNodes, Network, map_change};
use meridian_types::{KeyRange, MemberChange, PlacementChange, PlacementStep};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::{Control, Phase};
use crate::cluster::Shared;
use crate::seams::derive;

/// The name of its host.
pub const NAME: &str = "cutter";

/// Splits the only shard into two or three, again and again until the faults end.
pub async fn run(shared: Rc<Shared>, control: Rc<Control>) -> turmoil::Result {
    let identity = Identity {
        cluster: shared.cluster,
        node: NAME.into(),
        region: String::new(),
    };
    let network = Network::new(&identity, LocalNodes::default(), Arc::new(shared.dialer(NAME)));
    let mut rng = StdRng::seed_from_u64(derive(shared.plan.seed, NAME));
    let cuts = shared
        .plan
        .placing
        .as_ref()
        .map_or(&[][..], |placing| &placing.cuts);
    while control.phase.get() <= Phase::Chaos {
        let (map, members) = (shared.newest_map(), shared.members_now());
        let is_whole = members
            .replicas()
            .iter()
            .all(|replica| replica.keys == KeyRange::all());
        if is_whole && members.placement.borders.is_empty() {
            let count = rng.random_range(1..=2);
            let steps = cuts.sample(&mut rng, count).cloned().map(PlacementStep::Split);
            let change = MemberChange::Place(PlacementChange {
                version: members.version,
                steps: steps.collect(),
            });
            let request = ChangeRequest {
                change: Some(Change::Members(change_to_wire(&members, &change))),
                known_version: map.version,
            };
            if map_change::request(&network, &map, request).await == Some(Ok(())) {
                shared.count_change("ShardCut");
            }
        }
        tokio::time::sleep(Duration::from_millis(300)).await;
    }
    Ok(())
}
