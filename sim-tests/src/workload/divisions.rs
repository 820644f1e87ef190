//! The operator's divisions of ranges (R42). They take arbitrary spans and stripes, which the
//! balancer would choose only for rare loads, so it asks for them in the balancer's name.

use std::sync::Arc;

use meridian_client::Client;
use meridian_rpc::guard::Identity;
use meridian_rpc::internal::divide_range::Destination;
use meridian_rpc::internal::{BalancerChange, ChangeRequest, DivideRange, balancer_change, change_request};
use meridian_rpc::meta::set_to_wire;
use meridian_rpc::v1::BalancerNote;
use meridian_rpc::{LocalNodes, Network, map_change};
use meridian_types::mutation::PATHS;
use meridian_types::{ClusterVersion, Key, KeyRange, KeySet, Span, Stripes, TABLES_PREFIX, TableKey};
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, IteratorRandom};
use rand::{RngExt, SeedableRng};

use super::OPERATOR;
use crate::cluster::Shared;
use crate::plan::TableSplits;
use crate::seams::derive;
use crate::sql::stored;

/// The reason with which the map records them.
pub const REASON: &str = "divided by the operator";

pub(super) struct Divider<'a> {
    client: &'a Client,
    shared: &'a Shared,
    network: Network,
    rng: StdRng,
}

impl<'a> Divider<'a> {
    /// `None` for the half of all seeds whose operator only splits.
    pub(super) fn new(client: &'a Client, shared: &'a Shared) -> Option<Self> {
        let mut rng = StdRng::seed_from_u64(derive(shared.plan.seed, "divisions"));
        let identity = Identity {
            cluster: shared.cluster,
            node: OPERATOR.into(),
            region: String::new(),
        };
        let is_needed = shared.plan.changes.iter().any(|changes| changes.always_divides);
        (rng.random() || is_needed).then(|| Self {
            client,
            shared,
            network: Network::new(
                &identity,
                LocalNodes::default(),
                Arc::new(shared.dialer(OPERATOR)),
            ),
            rng,
        })
    }

    /// Mostly divides a range instead of splitting it at this key. Returns whether it has tried.
    pub(super) async fn replaces_split(&mut self, at: &Key, borders: &[Key]) -> bool {
        if self.shared.newest_map().cluster_version < ClusterVersion::KEY_SETS || self.rng.random_ratio(1, 4)
        {
            return false;
        }
        let mut keys = self.span_from(at.clone(), borders);
        for _ in 0..self.rng.random_range(0..4) {
            let start = match TableKey::parse(at.as_ref()) {
                Some(_) => stored::border_in_table(self.client, &mut self.rng).await,
                None => borders.choose(&mut self.rng).cloned(),
            };
            keys = keys.union(
                &start
                    .map(|start| self.span_from(start, borders))
                    .unwrap_or_default(),
            );
        }
        // The borders of the plan may lie in tables that do not exist.
        let is_in_table = TableKey::parse(at.as_ref()).is_some() && !borders.contains(at);
        let splits = self.shared.plan.sql.as_ref().map(|sql| sql.splits);
        if self.request(&keys).await {
            tracing::trace!(target: PATHS, path = "range-divided");
            if is_in_table && splits == Some(TableSplits::DuringWork) {
                tracing::trace!(target: PATHS, path = "table-divided");
            }
        }
        true
    }

    /// The rest of a table, or the keys up to another border; or stripes of either.
    fn span_from(&mut self, start: Key, borders: &[Key]) -> KeySet {
        let stripes = match self.rng.random() {
            true => Stripes(self.rng.random()),
            false => Stripes::ALL,
        };
        let spans = match TableKey::parse(start.as_ref()) {
            Some(key) if stripes != Stripes::ALL => key.striped_keys().to_vec(),
            Some(key) => vec![KeyRange {
                end: Key::from(key.table).prefix_end(),
                start,
            }],
            None => {
                let end = borders.iter().filter(|end| **end > start).choose(&mut self.rng);
                let last = Key::from(TABLES_PREFIX);
                vec![KeyRange::new(start, end.unwrap_or(&last).min(&last).clone())]
            }
        };
        spans.into_iter().map(|keys| Span { keys, stripes }).collect()
    }

    /// Whether the division was accepted.
    async fn request(&mut self, keys: &KeySet) -> bool {
        let (map, rng) = (self.shared.newest_map(), &mut self.rng);
        let holders = map
            .entries
            .iter()
            .filter(|range| !range.set.intersection(keys).is_empty());
        let Some(source) = holders.choose(rng) else {
            return false;
        };
        let other = map
            .entries
            .iter()
            .filter(|other| other.id != source.id)
            .choose(rng);
        let destination = match other.filter(|_| rng.random_ratio(1, 3)) {
            Some(other) => Some(Destination::Joins(other.id.0)),
            None => source
                .candidates
                .choose(rng)
                .map(|node| Destination::Node(node.0.clone())),
        };
        tracing::info!(range = %source.id, ?keys, ?destination, version = map.version, "requests a division");
        let division = DivideRange {
            range: source.id.0,
            keys: set_to_wire(keys),
            destination,
        };
        let change = BalancerChange {
            // The checker knows a change of the balancer by a new note.
            note: Some(BalancerNote {
                at: map.version,
                reason: REASON.to_owned(),
            }),
            change: Some(balancer_change::Change::Divide(division)),
        };
        let request = ChangeRequest {
            known_version: map.version,
            change: Some(change_request::Change::Balance(change)),
        };
        map_change::request(&self.network, &map, request).await == Some(Ok(()))
    }
}
