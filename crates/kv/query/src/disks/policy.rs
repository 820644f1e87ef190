//! Decides whether the disks have room for a commit. No I/O.
//!
//! A commit needs room on a majority of its journal group, and on one replica of each of its keys.
//! A node that does not answer cannot stand in for a full one, but is no reason for a refusal.

use std::collections::BTreeSet;

use meridian_rpc::disk::SpaceHint;
use meridian_rpc::internal::DiskRoom;
use meridian_types::{Key, NodeName, RESERVED_KEYS, TABLES_PREFIX, TableKey};

use crate::shards::StorageNode;

/// One disk may hold a write in the journal, the store, the checkpoint and a compaction's output.
const COPIES: u64 = 4;
/// What each copy adds to a key and its value.
const OVERHEAD_BYTES: usize = 16;

/// What a commit is for. The later a purpose, the earlier it is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Purpose {
    /// It changes the catalog of SQL, users or leases, or deletes ranges of keys.
    Upkeep,
    /// It deletes single keys.
    Deletion,
    /// It stores data. An overwrite does too, because the old version stays for a while.
    Growth,
}

impl Purpose {
    fn of_write(key: &[u8], has_value: bool) -> Self {
        let is_data = match (TableKey::parse(key), key.strip_prefix(TABLES_PREFIX)) {
            // The first index has the markers of locks, and the last one the statistics.
            (Some(key), _) => key
                .index()
                .is_some_and(|(index, _)| (1..u32::MAX).contains(&index)),
            // The triggers of a deletion may send notifications, and so may any user without end.
            (None, Some([b'l', 6, _, ..] | [b'd', _, _, _, _, b'l', 6, _, ..])) => return Self::Deletion,
            (None, Some(_)) => false,
            (None, None) => key < RESERVED_KEYS,
        };
        match (is_data, has_value) {
            (true, true) => Self::Growth,
            (true, false) => Self::Deletion,
            (false, _) => Self::Upkeep,
        }
    }
}

/// What a commit asks of a disk.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Demand {
    pub(super) purpose: Purpose,
    /// In bytes.
    pub(super) cost: u64,
}

impl Demand {
    /// `writes`: each key with the length of its value.
    pub(super) fn of<'a>(writes: impl Iterator<Item = (&'a [u8], Option<usize>)>, hint: SpaceHint) -> Self {
        let mut bytes = hint.deferred_bytes;
        let mut purpose = if bytes > 0 {
            Purpose::Growth
        } else {
            Purpose::Upkeep
        };
        for (key, value) in writes {
            purpose = purpose.max(Purpose::of_write(key, value.is_some()));
            bytes = bytes.saturating_add((key.len() + value.unwrap_or_default() + OVERHEAD_BYTES) as u64);
        }
        if hint.is_deletion {
            purpose = purpose.min(Purpose::Deletion);
        }
        Self {
            purpose,
            cost: bytes.saturating_mul(COPIES),
        }
    }
}

/// Whether a commit fits on one disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fit {
    Yes,
    /// Commits that the last report may not reflect could have taken the room.
    Uncertain,
    No,
}

/// The last report of a node.
#[derive(Clone, Copy, Debug)]
pub(super) struct Report {
    pub(super) room: DiskRoom,
    /// The admitted cost when the last three reports arrived, the oldest first. Commits take that
    /// long to show on the disk. `None` while they are not counted.
    admitted: Option<[u64; 3]>,
}

impl Report {
    pub(super) const UNLIMITED: Self = Self {
        room: DiskRoom::UNLIMITED,
        admitted: None,
    };

    /// The report that follows `last`.
    pub(super) fn after(last: Option<Self>, room: DiskRoom, admitted: u64) -> Self {
        let [_, older, newer] = last.and_then(|last| last.admitted).unwrap_or([admitted; 3]);
        Self {
            room,
            admitted: (!room.is_ample()).then_some([older, newer, admitted]),
        }
    }

    /// What still holds of it when no further report follows.
    pub(super) fn if_full(self) -> Option<Self> {
        (self.room.growth_bytes == 0).then_some(Self {
            admitted: None,
            ..self
        })
    }

    /// `sharers`: so many query processors may have admitted as much as this one.
    pub(super) fn fit(&self, demand: Demand, admitted: u64, sharers: u64) -> Fit {
        // The last commit may reach into the reserve. Then the disk is full for all clients alike,
        // and its alarm fires.
        let (room, overdraft) = match demand.purpose {
            Purpose::Growth => (self.room.growth_bytes, self.room.reserve_bytes / 2),
            Purpose::Deletion => (self.room.deletion_bytes, 0),
            Purpose::Upkeep => (self.room.upkeep_bytes, 0),
        };
        let fits_into = |room: u64| room > 0 && demand.cost <= room.saturating_add(overdraft);
        let unseen = self
            .admitted
            .map_or(0, |[oldest, ..]| admitted.wrapping_sub(oldest));
        if fits_into(room.saturating_sub(unseen.saturating_mul(sharers))) {
            Fit::Yes
        } else if fits_into(room) {
            Fit::Uncertain
        } else {
            Fit::No
        }
    }
}

/// The journal nodes that lack room, unless a majority has it. `lacks` is `None` for a node that
/// does not answer.
pub(super) fn lacking_voters(
    voters: &[NodeName],
    lacks: impl Fn(&NodeName) -> Option<bool>,
) -> BTreeSet<&NodeName> {
    let with_room = voters.iter().filter(|node| lacks(node) == Some(false));
    if with_room.count() > voters.len() / 2 {
        return BTreeSet::new();
    }
    voters.iter().filter(|node| lacks(node) == Some(true)).collect()
}

/// The storage nodes that lack room for one of these sorted keys, for which no other has room.
pub(super) fn lacking_replicas<'a>(
    replicas: &'a [StorageNode],
    written: &[Key],
    lacks: impl Fn(&NodeName) -> Option<bool>,
) -> BTreeSet<&'a NodeName> {
    let is_needed = |full: &&StorageNode| {
        let mut rest = &written[written.partition_point(|key| *key < full.keys.start)..];
        while let Some(key) = rest.first().filter(|key| full.keys.contains(&key.0)) {
            let has_room =
                |other: &&StorageNode| other.keys.contains(&key.0) && lacks(&other.name) == Some(false);
            let Some(other) = replicas.iter().find(has_room) else {
                return true;
            };
            rest = &rest[rest.partition_point(|key| other.keys.contains(&key.0))..];
        }
        false
    };
    let full = replicas
        .iter()
        .filter(|replica| lacks(&replica.name) == Some(true));
    full.filter(is_needed).map(|replica| &replica.name).collect()
}

#[cfg(test)]
mod tests {
    use meridian_types::KeyRange;

    use super::Purpose::{Deletion, Growth, Upkeep};
    use super::*;

    const ROW: &[u8] = b"\xffSt\0\0\0\x07\0\0\0\x01row";

    #[test]
    fn only_stored_data_is_growth() {
        let hint = |is_deletion, deferred_bytes| SpaceHint {
            is_deletion,
            deferred_bytes,
        };
        let none = hint(false, 0);
        for (key, value, hint, purpose) in [
            (&b"key"[..], Some(0), none, Growth),
            (b"key", None, none, Deletion),
            (RESERVED_KEYS, Some(9), none, Upkeep),
            (ROW, Some(9), none, Growth),
            (ROW, None, none, Deletion),
            (ROW, Some(9), hint(true, 0), Deletion),
            (b"\xffSd\0\0\0\x02t\0\0\0\x07\0\0\0\x01row", Some(9), none, Growth),
            (b"\xffSt\0\0\0\x07", Some(9), none, Upkeep),
            (b"\xffSt\0\0\0\x07\xff\xff\xff\xffs", Some(9), none, Upkeep),
            (b"\xffSl\x06lane", Some(9), none, Deletion),
            (b"\xffSc", Some(9), none, Upkeep),
            (b"\xffSc", Some(9), hint(false, 99), Growth),
            (b"\xffSc", Some(9), hint(true, 99), Deletion),
        ] {
            let sent = hint.to_key().and_then(|key| SpaceHint::from_key(&key));
            let demand = Demand::of([(key, value)].into_iter(), sent.unwrap_or_default());
            assert_eq!(demand.purpose, purpose, "{key:?} {hint:?}");
        }
    }

    fn room(growth_bytes: u64) -> DiskRoom {
        DiskRoom {
            growth_bytes,
            deletion_bytes: 500,
            upkeep_bytes: 600,
            reserve_bytes: 200,
        }
    }

    #[test]
    fn a_commit_fits_into_the_room_of_its_purpose_less_what_is_on_its_way() {
        for (growth, purpose, cost, admitted, sharers, fit) in [
            (100, Growth, 200, 0, 1, Fit::Yes),
            (100, Growth, 201, 0, 1, Fit::No),
            (100, Growth, 1, 50, 1, Fit::Yes),
            (100, Growth, 1, 50, 2, Fit::Uncertain),
            (0, Growth, 1, 0, 1, Fit::No),
            (0, Deletion, 500, 0, 1, Fit::Yes),
            (0, Deletion, 501, 0, 1, Fit::No),
            (0, Upkeep, 501, 0, 1, Fit::Yes),
            (1 << 30, Growth, 1, 1 << 40, 1, Fit::Yes),
            (1 << 30, Growth, 1 << 31, 0, 1, Fit::No),
        ] {
            let demand = Demand { purpose, cost };
            let report = Report::after(None, room(growth), 0);
            assert_eq!(report.fit(demand, admitted, sharers), fit, "{growth} {demand:?}");
        }
    }

    #[test]
    fn admitted_commits_count_until_the_third_report() {
        let mut report = Report::after(None, room(100), 0);
        for fit in [Fit::Uncertain, Fit::Uncertain, Fit::Yes] {
            report = Report::after(Some(report), room(100), 100);
            assert_eq!(
                report.fit(
                    Demand {
                        purpose: Growth,
                        cost: 1
                    },
                    100,
                    1
                ),
                fit
            );
        }
    }

    fn lacks(node: &NodeName) -> Option<bool> {
        (node.0 != "down").then(|| node.0.starts_with("full"))
    }

    #[test]
    fn a_majority_of_the_journal_needs_room() {
        for (voters, named) in [
            ("full", 1),
            ("a b full", 0),
            ("a full1 full2", 2),
            ("a down full", 1),
            ("down", 0),
        ] {
            let nodes = Vec::from_iter(voters.split(' ').map(NodeName::from));
            assert_eq!(lacking_voters(&nodes, lacks).len(), named, "{voters}");
        }
    }

    #[test]
    fn one_replica_of_each_key_needs_room() {
        let key = |key: &str| Key::from(key.as_bytes());
        let replicas = [
            ("full", "b", "x"),
            ("one", "a", "f"),
            ("two", "f", "m"),
            ("down", "m", "z"),
        ];
        let replicas = replicas.map(|(name, start, end)| StorageNode {
            name: name.into(),
            keys: KeyRange::new(key(start), key(end)),
        });
        for (written, named) in [("a b c f g", 0), ("y", 0), ("m", 1), ("c g n y", 1)] {
            let keys = Vec::from_iter(written.split(' ').map(key));
            assert_eq!(
                lacking_replicas(&replicas, &keys, lacks).len(),
                named,
                "{written}"
            );
        }
    }
}
