//! The replicas of a stream, as its owner's appends name them.

use meridian_protocol::quorum::Voters;
use meridian_rpc::internal::{AppendRequest, ReplicaPosition};
use meridian_types::{Lsn, NodeName};

/// The voters of a stream and this node, which may be a learner.
#[derive(Debug)]
pub struct Replicas {
    names: Vec<NodeName>,
    /// This node's index in `names`.
    pub own: usize,
    /// The indices of the voters.
    pub voters: Voters,
    /// `voters` as in an append.
    masks: (u64, u64),
}

impl Replicas {
    /// The journal nodes that the cluster was created with. This node is a learner if it is none of
    /// them.
    pub fn founders(mut names: Vec<NodeName>, own: &NodeName) -> Self {
        names.sort_unstable();
        names.dedup();
        let voters = Voters::of(0..names.len());
        Self::new(names, own, voters, (0, 0))
    }

    /// Those that the append names.
    pub fn named(append: &AppendRequest, own: &NodeName) -> Self {
        let names = append.acked.iter().map(|acked| NodeName(acked.node.clone()));
        let indices = |mask: u64| (0..u64::BITS as usize).filter(move |index| (mask >> index) & 1 == 1);
        let voters = Voters::joint(indices(append.voters), indices(append.next_voters));
        Self::new(names.collect(), own, voters, (append.voters, append.next_voters))
    }

    fn new(mut names: Vec<NodeName>, own: &NodeName, voters: Voters, masks: (u64, u64)) -> Self {
        let own = names.iter().position(|name| name == own).unwrap_or_else(|| {
            names.push(own.clone());
            names.len() - 1
        });
        Self {
            names,
            own,
            voters,
            masks,
        }
    }

    /// The names of the voters.
    pub fn voter_names(&self) -> Vec<NodeName> {
        self.voters
            .all()
            .filter_map(|voter| self.names.get(voter).cloned())
            .collect()
    }

    /// Whether the append names these replicas again.
    pub fn are_named_by(&self, append: &AppendRequest) -> bool {
        let named = append.acked.iter().map(|acked| &acked.node);
        self.masks == (append.voters, append.next_voters) && named.eq(self.names.iter().map(|name| &name.0))
    }

    /// The acknowledged lsn of each replica, by its index.
    pub fn lsns(&self, acked: &[ReplicaPosition]) -> Vec<Lsn> {
        let of = |name: &NodeName| acked.iter().find(|position| position.node == name.0);
        let lsn = |name: &NodeName| of(name).map_or(Lsn(0), |position| Lsn(position.lsn));
        self.names.iter().map(lsn).collect()
    }

    /// The inverse of [`Self::lsns`].
    pub fn positions(&self, lsns: &[Lsn]) -> Vec<ReplicaPosition> {
        let position = |(node, lsn): (&NodeName, &Lsn)| ReplicaPosition {
            node: node.0.clone(),
            lsn: lsn.0,
        };
        self.names.iter().zip(lsns).map(position).collect()
    }
}
