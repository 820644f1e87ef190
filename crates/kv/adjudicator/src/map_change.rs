//! The changes of the range map that can be requested.

use std::collections::BTreeMap;

use meridian_rpc::error::KvError;
use meridian_rpc::groups::changes_from_wire;
use meridian_rpc::internal::balancer_change::Change as Chosen;
use meridian_rpc::internal::change_request::Change as Wanted;
use meridian_rpc::internal::{BalancerChange, ChangeRequest, divide_range};
use meridian_rpc::members::change_from_wire;
use meridian_rpc::meta::{adjudicators_from_wire, regions_from_wire, sealed_from_wire, set_from_wire};
use meridian_rpc::v1::BalancerNote;
use meridian_types::{
    Adjudicators, ChangeRefused, ClusterVersion, Destination, GroupChange, Key, KeySet, MemberChange,
    Members, NodeName, RangeId, RangeMap, Rebalance, StreamEnd, StreamId, Timestamp, limits,
};

/// A change of the range map.
#[derive(Clone, Debug)]
pub(crate) enum Change {
    Move(RangeId, NodeName),
    Split(Key),
    Merge(Key),
    Sealed(StreamId, StreamEnd),
    Drain(String, Adjudicators),
    Undrain(String),
    Adopt(Adjudicators),
    Settled(StreamId),
    Pin(RangeId, bool),
    /// The pins to regions among these keys.
    Regions(KeySet, BTreeMap<String, KeySet>),
    RaiseVersion(ClusterVersion),
    Members(Box<MemberChange>, Configured),
    /// The balancer's choice for this version of the map.
    Balance(u64, Rebalance, BalancerNote),
    /// Changes of the journal groups that were chosen for this version of the map.
    Groups(u64, Vec<GroupChange>),
    /// The stream has the voters that this version of the map asks for.
    Arrived(StreamId, u64),
}

/// The members in the configuration of a router.
#[derive(Clone)]
pub(crate) struct Configured(Members);

/// Every change is logged, and the list would fill the line.
impl std::fmt::Debug for Configured {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} configured nodes", self.0.nodes.len())
    }
}

/// A request to change the range map.
#[derive(Clone, Debug)]
pub(crate) struct MapChangeRequest {
    pub(crate) change: Change,
    /// The newest version that the sender knows. An owner with an older map must not refuse the
    /// change.
    pub(crate) known_version: u64,
}

impl Change {
    /// The next map. If its versions are the same, the map contains the change already.
    pub(crate) fn apply(&self, map: &RangeMap) -> Result<RangeMap, ChangeRefused> {
        match self {
            Self::Move(range, to) => map.moved(*range, to),
            Self::Split(key) => map.split(key),
            Self::Merge(key) => map.merge(key),
            Self::Sealed(stream, end) => map.sealed(*stream, end.clone()),
            Self::Drain(region, adjudicators) => map.with_drained(region, adjudicators),
            Self::Undrain(region) => map.with_undrained(region),
            Self::Adopt(adjudicators) => map.with_adjudicators(adjudicators),
            Self::Settled(stream) => Ok(map.settled(*stream)),
            Self::Pin(range, is_pinned) => map.with_pin(*range, *is_pinned),
            Self::Regions(within, regions) => map.with_regions(within, regions),
            Self::Members(change, configured) => map.with_members(&configured.0, change),
            Self::RaiseVersion(version) => map.with_cluster_version(*version),
            Self::Groups(version, changes) => map.with_groups(*version, changes),
            // The new streams would begin in a group that may have got the last entry only later.
            // Replaced disks there could not tell that they are older than these streams.
            Self::Arrived(stream, _) if map.pending_of(*stream).is_some() => Err(ChangeRefused(format!(
                "the split or merge of stream {stream} has to finish first"
            ))),
            Self::Arrived(stream, version) => Ok(map.arrived(*stream, *version)),
            Self::Balance(version, change, note) => {
                map.rebalanced(*version, change, Timestamp(note.at), &note.reason)
            }
        }
    }

    pub(crate) fn from_wire(request: ChangeRequest) -> Result<Self, KvError> {
        let key = |bytes: bytes::Bytes| match bytes.len() {
            0 => Err(KvError::invalid("a range cannot begin with the empty key")),
            got if got > limits::MAX_SPLIT_KEY_BYTES => Err(KvError::invalid(format!(
                "a key has {got} bytes, the limit is {} for the first key of a range",
                limits::MAX_SPLIT_KEY_BYTES
            ))),
            _ => Ok(Key(bytes)),
        };
        match request.change {
            Some(Wanted::Move(change)) => Ok(Self::Move(RangeId(change.range), NodeName(change.node))),
            Some(Wanted::Split(change)) => Ok(Self::Split(key(change.key)?)),
            Some(Wanted::Merge(change)) => Ok(Self::Merge(key(change.key)?)),
            Some(Wanted::Sealed(sealed)) => {
                let (stream, end) = sealed_from_wire(&sealed)?;
                Ok(Self::Sealed(stream, end))
            }
            Some(Wanted::Drain(drain)) => {
                let adjudicators = adjudicators_from_wire(drain.adjudicators.unwrap_or_default());
                Ok(Self::Drain(drain.region, adjudicators))
            }
            Some(Wanted::Undrain(region)) => Ok(Self::Undrain(region)),
            Some(Wanted::Adopt(adjudicators)) => Ok(Self::Adopt(adjudicators_from_wire(adjudicators))),
            Some(Wanted::Settled(stream)) => Ok(Self::Settled(StreamId(stream))),
            Some(Wanted::Pin(range)) => Ok(Self::Pin(RangeId(range), true)),
            Some(Wanted::Unpin(range)) => Ok(Self::Pin(RangeId(range), false)),
            Some(Wanted::Regions(pins)) => Ok(Self::Regions(
                set_from_wire(pins.within),
                regions_from_wire(pins.regions),
            )),
            Some(Wanted::Members(change)) => {
                let (configured, change) = change_from_wire(change)?;
                Ok(Self::Members(Box::new(change), Configured(configured)))
            }
            Some(Wanted::Groups(changes)) => {
                Ok(Self::Groups(request.known_version, changes_from_wire(changes)?))
            }
            Some(Wanted::Arrived(stream)) => Ok(Self::Arrived(StreamId(stream), request.known_version)),
            Some(Wanted::RaiseVersion(version)) => Ok(Self::RaiseVersion(ClusterVersion(version))),
            Some(Wanted::Balance(BalancerChange {
                note,
                change: Some(change),
            })) => {
                let change = match change {
                    Chosen::Move(to) => Rebalance::Move(RangeId(to.range), NodeName(to.node)),
                    Chosen::Split(at) => Rebalance::Split(key(at)?),
                    Chosen::Divide(division) => {
                        let to = match division.destination {
                            Some(divide_range::Destination::Node(node)) => Destination::Node(NodeName(node)),
                            Some(divide_range::Destination::Joins(range)) => {
                                Destination::Range(RangeId(range))
                            }
                            None => return Err(KvError::invalid("a division names no destination")),
                        };
                        Rebalance::Divide(RangeId(division.range), set_from_wire(division.keys), to)
                    }
                    Chosen::Merge(at) => Rebalance::Merge(key(at)?),
                };
                Ok(Self::Balance(
                    request.known_version,
                    change,
                    note.unwrap_or_default(),
                ))
            }
            Some(Wanted::Balance(_)) | None => Err(KvError::invalid("no change of the range map is named")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_move_ends_only_after_the_split_of_its_stream() {
        let map = RangeMap::single(vec!["a".into()]).split(&"m".into()).unwrap();
        let arrived = Change::Arrived(StreamId(1), map.version);
        assert!(arrived.apply(&map).is_err());
        let map = map.sealed(StreamId(1), StreamEnd::default()).unwrap();
        assert!(arrived.apply(&map).is_ok());
    }
}
