//! Replaces the storage nodes when the members change.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use meridian_types::{Member, Members, NodeName, Role};

use super::{Mux, Node, Read, StorageNodes};
use crate::shards::{Shards, StorageNode};

impl StorageNodes {
    /// The storage nodes among these members. Those that stay keep their streams.
    pub(crate) fn among(&self, members: &Members, region: &str) -> Self {
        let storage = members.present().filter(|member| member.has(Role::Storage));
        // A joining node must have the pins by the time that it is read.
        let (read, pinned): (Vec<&Member>, Vec<&Member>) =
            storage.partition(|member| member.serves(Role::Storage) && member.region == region);
        let held = read.iter().map(|member| StorageNode {
            name: member.name.clone(),
            keys: member.keys.clone(),
        });
        let held: Vec<StorageNode> = held.collect();
        let node = |member: &&Member| Node {
            name: member.name.clone(),
            keys: member.keys.clone(),
            reads: self.stream_to(&member.name),
        };
        let far = |member: &&Member| (member.name.clone(), self.stream_to(&member.name));
        Self {
            nodes: read.iter().map(node).collect(),
            far: pinned.iter().map(far).collect(),
            shards: Shards::new(&held),
            preferred: AtomicUsize::new(self.spread % held.len().max(1)),
            spread: self.spread,
            attempt: self.attempt,
            retry: self.retry.clone(),
            connect: self.connect.clone(),
        }
    }

    fn stream_to(&self, name: &NodeName) -> Arc<Mux<Read>> {
        let near = self.nodes.iter().map(|node| (&node.name, &node.reads));
        let mut open = near.chain(self.far.iter().map(|(name, reads)| (name, reads)));
        match open.find(|(other, _)| *other == name) {
            Some((_, reads)) => reads.clone(),
            None => (self.connect)(name),
        }
    }
}
