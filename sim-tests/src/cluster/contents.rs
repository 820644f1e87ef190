//! Reads what the replicas hold at the end of a run.

use std::ops::ControlFlow;
use std::rc::Rc;

use meridian_protocol::visibility::Version;
use meridian_storage::store::{Direction, HidingStore, VersionStore};
use meridian_types::{Key, KeyRange, MemberState, Replica, ReplicaId, Timestamp};

use super::node::Node;
use super::{Role, Shared};
use crate::invariants::{Content, Stored, replica_name};

/// The newest versions at each active replica.
pub fn of(shared: &Shared, nodes: &[Rc<Node>]) -> Vec<Stored> {
    let storage = nodes.iter().filter(|node| node.has(Role::Storage));
    let stored = storage.flat_map(|node| {
        let replicas = replicas(shared, node).into_iter();
        let active = replicas.filter(|replica| replica.state == MemberState::Active);
        active.map(move |replica| Stored {
            name: replica_name(&replica.node, replica.id),
            keys: replica.keys,
            content: content(node, replica.id),
        })
    });
    stored.collect()
}

fn replicas(shared: &Shared, node: &Node) -> Vec<Replica> {
    let name = &node.identity.node;
    if let Some(members) = shared.newest_map().members.stored() {
        return members.replicas_of(name);
    }
    let configured = shared.state_of(node.name()).map(|state| Replica {
        node: name.clone(),
        id: ReplicaId::CONFIGURED,
        keys: shared.plan.shards.of(node.name()),
        state,
    });
    configured.into_iter().collect()
}

fn content(node: &Node, replica: ReplicaId) -> Content {
    let mut content = Content::new();
    // A store that cannot be opened counts as empty, and so differs from the others.
    let Ok(store) = node
        .storage_disk
        .stores
        .of(replica)
        .store()
        .and_then(HidingStore::new)
    else {
        return content;
    };
    let mut visit = |key: Key, version: Version<bytes::Bytes>| {
        if let Some(value) = version.value {
            let value = String::from_utf8_lossy(&value).into_owned();
            content.insert(key, (version.timestamp.0, value));
        }
        ControlFlow::Continue(())
    };
    // Keys that cannot be read count as missing.
    let _ = store.walk(
        &KeyRange::all(),
        Timestamp::MAX,
        Direction::Forward,
        usize::MAX,
        &mut visit,
    );
    content
}
