//! Which storage nodes and archivers this node keeps entries for (R30).
//!
//! It reads them from its own replica of the meta stream. So it cannot forget a node that it has
//! counted, even if it restarts with an old configuration.

use meridian_rpc::internal::entry::Kind;
use meridian_rpc::meta;
use meridian_types::mutation::{Rule, is_broken};
use meridian_types::{
    ClusterVersion, JournalGroups, Lsn, MemberState, Members, NodeName, RangeMap, Role, StreamId,
};

use super::{Fetched, Journal, JournalState};

/// The members as of one `Map` record.
#[derive(Default)]
pub(super) struct KnownMembers {
    /// The committed record that they are from.
    record: Option<Lsn>,
    /// The version of its range map.
    pub(super) map_version: u64,
    pub(super) members: Members,
    pub(super) groups: JournalGroups,
}

impl Journal {
    /// Reads the newest committed range map, unless it was read before.
    pub fn learn_members(&self) {
        let (known, newest) = {
            let state = self.lock();
            let meta = state.streams.get(&StreamId::META);
            let newest = meta.and_then(|meta| meta.index.newest_map(meta.log.committed()));
            (state.members.record, newest)
        };
        if newest <= known {
            return;
        }
        // A feed of this stream begins at its newest map. After a failure nothing is trimmed.
        let read = self.read_committed(StreamId::META, Lsn(0), 1);
        let read = read.inspect_err(|error| tracing::debug!(%error, "the newest map cannot be read"));
        let Ok(Fetched::Entries(entries)) = read else {
            return;
        };
        let Some(entry) = entries.first().filter(|entry| entry.kind() == Kind::Map) else {
            return;
        };
        match meta::decode(&entry.payload) {
            Ok(map) => self.lock().set_members(Lsn(entry.lsn), map),
            Err(error) => tracing::warn!(%error, "the members are not known, so the log is not trimmed"),
        }
    }

    /// Whether the cluster is known to have reached this version.
    pub fn has_version(&self, version: ClusterVersion) -> bool {
        self.lock().slots.has_version(version)
    }

    /// Whether the log holds no other members than the known ones, committed or not. A replaced
    /// disk does not know before the meta stream is rebuilt.
    pub(super) fn knows_members(&self, state: &JournalState) -> bool {
        let Some(meta) = state.streams.get(&StreamId::META) else {
            return !self.identity.rejoining;
        };
        meta.log.is_rejoining().is_none() && meta.index.newest_map(meta.index.last()) == state.members.record
    }

    /// The nodes that write the archive.
    pub(super) fn archivers(&self, state: &JournalState) -> Vec<NodeName> {
        match state.members.members.stored() {
            Some(stored) => stored.with_role(stored.archiving_role()),
            None => self.config.archivers.clone(),
        }
    }
}

impl JournalState {
    fn set_members(&mut self, record: Lsn, map: RangeMap) {
        if Some(record) <= self.members.record {
            return;
        }
        if let Some(stored) = map.members.stored() {
            let mut counted = stored.with_role(Role::Storage);
            if is_broken(Rule::JoinedStorage) {
                counted.retain(|node| self.checkpoints.counts(node));
            }
            let with_replicas = counted.into_iter().map(|node| (stored.replicas_of(&node), node));
            self.checkpoints.count_only(with_replicas);
            self.holds
                .forget(|node| stored.state(node) == Some(MemberState::Removed));
        }
        self.slots.version = Some(map.cluster_version);
        self.members = KnownMembers {
            record: Some(record),
            map_version: map.version,
            members: map.members,
            groups: map.journal,
        };
    }
}
