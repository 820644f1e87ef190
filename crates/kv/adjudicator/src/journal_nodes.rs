//! The journal nodes that this process knows, and which of them hold a stream.
//!
//! Each has a number, which is its replica index everywhere in this crate. The founders, with which
//! the cluster was created, come first and the nearest of them is 0. Others get the next number
//! when a range map or a log names them.

use std::collections::BTreeSet;

use meridian_protocol::quorum::Voters;
use meridian_rpc::{Env, internal};
use meridian_types::{NodeName, Position, RangeMap, Role, StreamId};
use parking_lot::RwLock;
use tokio::sync::watch;

/// The journal nodes by their numbers.
pub(crate) struct JournalNodes {
    founders: Voters,
    /// Only grows.
    names: RwLock<Vec<NodeName>>,
    /// Those to which a stream of this process has needed an append connection.
    needed: watch::Sender<BTreeSet<usize>>,
}

impl JournalNodes {
    /// `founders`: the nearest first.
    pub(crate) fn new(founders: Vec<NodeName>) -> Self {
        Self {
            founders: Voters::of(0..founders.len()),
            names: RwLock::new(founders),
            needed: watch::Sender::default(),
        }
    }

    /// The voters of a log that names none.
    pub(crate) fn founders(&self) -> &Voters {
        &self.founders
    }

    pub(crate) fn name(&self, replica: usize) -> NodeName {
        self.names.read().get(replica).cloned().unwrap_or_default()
    }

    /// The number of a node, if it has one.
    pub(crate) fn find(&self, node: &str) -> Option<usize> {
        self.names.read().iter().position(|name| name.0 == node)
    }

    fn number(&self, node: &str) -> usize {
        if let Some(number) = self.find(node) {
            return number;
        }
        let mut names = self.names.write();
        names.iter().position(|name| name.0 == node).unwrap_or_else(|| {
            names.push(node.into());
            names.len() - 1
        })
    }

    /// The numbers of these nodes.
    pub(crate) fn numbers<'a>(&self, nodes: impl IntoIterator<Item = &'a NodeName>) -> Vec<usize> {
        nodes.into_iter().map(|node| self.number(&node.0)).collect()
    }

    /// All that are not removed.
    pub(crate) fn present(&self, map: &RangeMap) -> Vec<usize> {
        match map.journal.groups.is_empty() {
            true => self.founders.current().to_vec(),
            false => self.numbers(&map.members.with_role(Role::Journal)),
        }
    }

    /// The voters of the stream by the map. Only its log knows whether they still are (R32).
    pub(crate) fn voters(&self, map: &RangeMap, stream: StreamId) -> Voters {
        match map.journal.voters(stream) {
            Some(nodes) => Voters::of(self.numbers(nodes)),
            None => self.founders.clone(),
        }
    }

    /// Those that are to get the stream's log: all that may vote in it. Every node gets the meta
    /// stream (R30).
    pub(crate) fn replicas(&self, map: &RangeMap, stream: StreamId) -> Vec<usize> {
        let mut replicas = self.numbers(map.journal.holders(stream));
        if stream == StreamId::META || replicas.is_empty() {
            replicas.extend(self.present(map));
        }
        replicas.sort_unstable();
        replicas.dedup();
        replicas
    }

    /// The stream's voter that is nearest to this process.
    pub(crate) fn nearest(&self, env: &Env, map: &RangeMap, stream: StreamId) -> usize {
        let distance = |replica: &usize| {
            let name = self.name(*replica);
            let member = map.members.nodes.get(&name);
            (
                name != env.node,
                member.is_some_and(|member| member.region != env.region),
            )
        };
        let voters = self.voters(map, stream);
        voters.all().min_by_key(distance).unwrap_or_default()
    }

    /// The voters of a log that ends at `last`, from a journal node's answer. `None` if it is
    /// empty.
    pub(crate) fn voters_of_log(&self, last: Position, named: Option<&internal::Voters>) -> Option<Voters> {
        let numbers =
            |names: &[String]| -> Vec<usize> { names.iter().map(|name| self.number(name)).collect() };
        match named {
            Some(named) => Some(Voters::joint(numbers(&named.current), numbers(&named.next))),
            None => (last != Position::START).then(|| self.founders.clone()),
        }
    }

    /// The voters by their names.
    pub(crate) fn named(&self, voters: &Voters) -> internal::Voters {
        let names = |set: &[usize]| set.iter().map(|replica| self.name(*replica).0).collect();
        internal::Voters {
            current: names(voters.current()),
            next: names(voters.next()),
        }
    }

    /// Has append connections to these nodes opened, and kept open while they are members.
    pub(crate) fn connect(&self, replicas: impl IntoIterator<Item = usize>) {
        self.needed.send_if_modified(|needed| {
            let before = needed.len();
            needed.extend(replicas);
            needed.len() > before
        });
    }

    /// The nodes that were passed to [`Self::connect`].
    pub(crate) fn needed(&self) -> watch::Receiver<BTreeSet<usize>> {
        self.needed.subscribe()
    }
}
