//! Chooses which nodes join the running cluster, and how often members change.

use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;

use super::pick;
use crate::cluster::Role;

const ROLES: [Role; 4] = [Role::Adjudicator, Role::Storage, Role::Query, Role::Router];

/// The membership changes in a run.
#[derive(Clone, Debug)]
pub struct Joins {
    /// The nodes that may join, with their roles. Those with the numbers 11 and 12 have the regions
    /// and keys of those with 1 and 2.
    pub nodes: Vec<(String, Vec<Role>)>,
    /// Mean time between two requests of the operator.
    pub every: Duration,
    /// Whether nodes remember the members when they restart.
    pub are_recorded: bool,
    /// Only new nodes lose their stores, and the operator decommissions none before that.
    pub waits_for_loss: bool,
}

impl Joins {
    /// Chooses the changes of a seed: none in most seeds.
    pub(super) fn new(rng: &mut StdRng) -> Option<Self> {
        if !rng.random_bool(0.3) {
            return None;
        }
        let mut nodes = Vec::new();
        for number in [11, 12] {
            if rng.random_bool(0.4) {
                nodes.push((format!("adjudicator-{number}"), ROLES.to_vec()));
                continue;
            }
            let wanted = ROLES
                .into_iter()
                .filter(|role| *role == Role::Storage || rng.random_bool(0.4));
            nodes.extend(wanted.map(|role| (format!("{role}-{number}"), vec![role])));
        }
        Some(Self {
            nodes,
            every: Duration::from_millis(*pick(rng, &[300, 1_000, 2_000])),
            are_recorded: rng.random_bool(0.5),
            waits_for_loss: false,
        })
    }

    /// Two storage nodes join.
    pub fn of_storage(every: Duration) -> Self {
        Self {
            nodes: ["storage-11", "storage-12"]
                .map(|name| (name.to_owned(), vec![Role::Storage]))
                .into(),
            every,
            are_recorded: true,
            waits_for_loss: false,
        }
    }

    /// One storage node joins and loses its store, and the operator tries to remove the others.
    pub fn with_loss() -> Self {
        let mut joins = Self::of_storage(Duration::from_millis(50));
        joins.nodes.truncate(1);
        joins.waits_for_loss = true;
        joins
    }
}
