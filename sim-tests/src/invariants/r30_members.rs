//! Changes of the members (R30, R31).
//!
//! - A journal node that knew a storage node as a member when it began a trimming, trims only what
//!   that node has in a checkpoint.
//! - In each region, the active storage nodes whose checkpoints reach everything that any journal
//!   node has trimmed hold all keys together.

use std::collections::{BTreeMap, BTreeSet};

use meridian_types::{KeyRange, Lsn, Member, MemberState, Members, Role, StreamId};

use super::{Log, Violation};
use crate::events::Event;

const KEPT: &str = "R30: the journal keeps entries for nodes that join";
const HELD: &str = "R31: the members can rebuild every key";

/// The name under which a member's storage service logs its events.
pub(super) fn service(member: &Member) -> String {
    format!("storage-{}", member.name.0.rsplit('-').next().unwrap_or_default())
}

/// The last entry of each stream in the checkpoints of each storage service.
#[derive(Default)]
struct Checkpoints(BTreeMap<(String, StreamId), Lsn>);

impl Checkpoints {
    fn reach(&self, member: &Member, stream: StreamId, lsn: Lsn) -> bool {
        self.0
            .get(&(service(member), stream))
            .is_some_and(|held| *held >= lsn)
    }
}

/// Checks every trimming and every change of the members.
pub fn check(log: &Log<'_>) -> Vec<Violation> {
    let mut checkpoints = Checkpoints::default();
    let mut stored: BTreeMap<Lsn, &Members> = BTreeMap::new();
    let mut trimmed: BTreeMap<StreamId, Lsn> = BTreeMap::new();
    // How far each journal node knows the meta stream to be committed: now, and when it last
    // trimmed a stream, which is before its next trimming began.
    let mut known: BTreeMap<&str, Lsn> = BTreeMap::new();
    let mut known_before: BTreeMap<(&str, StreamId), Lsn> = BTreeMap::new();
    let mut violations = Vec::new();
    for (index, logged) in log.all() {
        let node = &*logged.node;
        let mut report = |name, what| violations.push(Violation::shown(name, what, log.events, [index]));
        match &logged.event {
            Event::Checkpointed { stream, at, .. } => {
                let held = checkpoints.0.entry((node.to_owned(), *stream)).or_default();
                *held = at.lsn.max(*held);
                continue;
            }
            Event::Counted { stream, at, .. } if *stream == StreamId::META => {
                known.insert(node, at.lsn);
                continue;
            }
            Event::DiskPutBack => {
                known.remove(node);
                known_before.retain(|(journal, _), _| *journal != node);
                continue;
            }
            Event::Mapped { at, .. } => {
                stored.extend(log.members_of(&logged.event).map(|members| (at.lsn, members)))
            }
            Event::Trimmed { stream, at } if *stream != StreamId::META => {
                let highest = trimmed.entry(*stream).or_default();
                *highest = at.lsn.max(*highest);
                let now = known.get(node).copied().unwrap_or_default();
                let before = known_before.insert((node, *stream), now).unwrap_or_default();
                let newest = stored.values().next_back();
                let counted = stored.range(..=before).next_back().into_iter();
                for member in counted.flat_map(|(_, members)| members.present()) {
                    let stays =
                        newest.and_then(|newest| newest.state(&member.name)) < Some(MemberState::Removed);
                    if stays && member.has(Role::Storage) && !checkpoints.reach(member, *stream, at.lsn) {
                        report(
                            KEPT,
                            format!("{node} trims {stream} up to {at}, which {} lacks", member.name),
                        );
                    }
                }
            }
            _ => continue,
        }
        if let Some(what) = stored
            .values()
            .next_back()
            .and_then(|members| lost(members, &checkpoints, &trimmed))
        {
            report(HELD, what);
        }
    }
    violations
}

fn lost(members: &Members, checkpoints: &Checkpoints, trimmed: &BTreeMap<StreamId, Lsn>) -> Option<String> {
    let storage = members.nodes.values().filter(|member| member.has(Role::Storage));
    let regions: BTreeSet<&String> = storage.map(|member| &member.region).collect();
    regions.into_iter().find_map(|region| {
        let near = members
            .serving(Role::Storage)
            .filter(|member| member.region == *region);
        let able = near.filter(|member| {
            trimmed
                .iter()
                .all(|(stream, lsn)| checkpoints.reach(member, *stream, *lsn))
        });
        let key = KeyRange::all().first_outside(able.map(|member| &member.keys).collect())?;
        Some(format!(
            "no member in {region} has the trimmed entries of key {key:?} in a checkpoint"
        ))
    })
}
