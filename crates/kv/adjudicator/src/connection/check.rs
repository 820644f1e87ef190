//! Checks commit requests before they reach a stream's task. The query processor has checked the
//! limits already, but a record that breaks them would burden every journal and storage node.

mod extras;
mod locks;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use meridian_rpc::internal::refused::Reason;
use meridian_rpc::internal::{
    AttemptName, DecideRequest, DeletedRange, Participant, PrepareRequest, ReadRange, Refused, WriteRecord,
    WriteSet,
};
use meridian_rpc::write_set;
use meridian_types::mutation::{Rule, is_broken};
use meridian_types::{
    Attempt, ClusterVersion, Key, KeyRange, KeySet, KnownKeys, NodeName, RangeMap, StreamId, Timestamp,
    limits,
};
use tokio::time::Instant;

use crate::context::Context;
use crate::request::{CommitWork, HomeData, RangeRole, refusal, wrong_epoch};

pub(super) use locks::check_locks;

/// The memory overhead of a key, or of a read to check.
const KEY_OVERHEAD_BYTES: usize = 80;

fn invalid(what: impl Into<String>) -> Refused {
    refusal(Reason::Invalid, what)
}

fn attempt(name: Option<&AttemptName>) -> Result<Attempt, Refused> {
    let attempt = name.map(Attempt::try_from);
    attempt
        .and_then(Result::ok)
        .ok_or_else(|| invalid("the attempt is not named"))
}

fn deadline(timeout_ms: u64) -> Option<Instant> {
    (timeout_ms > 0)
        .then(|| Instant::now().checked_add(Duration::from_millis(timeout_ms)))
        .flatten()
}

/// Checks a request to the home of a transaction, which may touch other ranges as well.
pub(super) fn check_decide(
    ctx: &Context,
    mut request: DecideRequest,
) -> Result<(StreamId, CommitWork), Refused> {
    let attempt = attempt(request.attempt.as_ref())?;
    let set = write_set::decode(request.write_set.clone())
        .map_err(|error| invalid(format!("the write set cannot be read: {error}")))?;
    if set.writes.is_empty() && set.deleted.is_empty() {
        return Err(invalid("a transaction that writes nothing needs no decision"));
    }
    // Nodes that left the journal report no more, and a raised version proves the upgrade.
    if !set.deleted.is_empty()
        && ctx.map.borrow().cluster_version < ClusterVersion::ELASTIC
        && let Some(node) = ctx.outdated.any()
    {
        return Err(invalid(format!("node {node} is not upgraded")));
    }
    let map = ctx.map.borrow();
    let Some(known) = map.known_keys(attempt.home) else {
        return Err(wrong_epoch(None));
    };
    let range = known.own;
    let participants = participants(&map, attempt.home, std::mem::take(&mut request.participants))?;
    check_sizes(&set.writes, map.cluster_version)?;
    let addition_bytes = extras::size_of_all(&request.addition_reads);
    let adding = extras::home_additions(&known, &set, &mut request)?;
    let (earlier, earlier_bytes) = extras::earlier(&known, request.earlier)?;
    let WriteSet { writes, deleted } = set;
    let (reads, read_bytes) = check_reads(&known, request.reads)?;
    let mut written: Vec<Key> = writes.into_iter().map(|write| Key(write.key)).collect();
    let mut elsewhere: Vec<Key> = written
        .extract_if(.., |key| !range.contains(key.as_ref()))
        .collect();
    let all_deleted = deleted_ranges(deleted, map.cluster_version)?;
    let mut deleted: Vec<KeyRange> = all_deleted
        .iter()
        .filter_map(|deleted| range.clip(deleted))
        .collect();
    check_covered(&map, attempt.home, &participants, &elsewhere, &all_deleted)?;
    // R36
    if let Some(mirror) = known.mirror.filter(|_| !is_broken(Rule::MirroredWrites)) {
        written.extend(elsewhere.extract_if(.., |key| mirror.contains(key.as_ref())));
        written.sort();
        deleted = known.parts_of(&all_deleted);
    }
    let checked = CommitWork {
        attempt,
        start: Timestamp(request.start),
        is_blind: request.blind,
        written,
        reads,
        deleted,
        locker: extras::locker(request.locker)?,
        has_waited: request.has_waited,
        ignores_locks: request.ignores_locks,
        earlier,
        adding,
        bytes: request.write_set.len() + read_bytes + earlier_bytes + addition_bytes,
        role: RangeRole::Home(HomeData {
            payload: request.write_set,
            elsewhere,
            all_deleted,
            participants,
            waits_for_turn: request.waits_for_turn,
            first_start: (request.first_start != 0).then_some(Timestamp(request.first_start)),
        }),
        deadline: deadline(request.timeout_ms),
    };
    Ok((attempt.home, checked))
}

/// No owner would check a write outside the named ranges. Retired ones count: their owners refuse
/// the commit as too old, so that the client runs it again.
fn check_covered(
    map: &RangeMap,
    home: StreamId,
    participants: &BTreeMap<StreamId, NodeName>,
    elsewhere: &[Key],
    all_deleted: &[KeyRange],
) -> Result<(), Refused> {
    if elsewhere.is_empty() && all_deleted.is_empty() {
        return Ok(());
    }
    let named: Vec<&KeySet> = participants
        .keys()
        .chain([&home])
        .filter_map(|stream| map.key_set(*stream))
        .collect();
    let is_named = |key: &Key| named.iter().any(|keys| keys.contains(key.as_ref()));
    if !elsewhere.iter().all(is_named) {
        return Err(invalid(
            "a written key is neither in the home's range nor in that of a participant",
        ));
    }
    let is_covered = |deleted: &KeyRange| {
        let rest = KeySet::from(deleted.clone());
        !named
            .iter()
            .fold(rest, |rest, keys| rest.difference(keys))
            .overlaps(deleted)
    };
    match all_deleted.iter().all(is_covered) {
        true => Ok(()),
        false => Err(invalid(
            "a deleted range is not covered by the ranges of the home and the participants",
        )),
    }
}

/// A request to another range that the transaction touches.
pub(super) fn check_prepare(
    ctx: &Context,
    request: PrepareRequest,
) -> Result<(StreamId, CommitWork), Refused> {
    let (name, deleted) = match request.deleting {
        Some(deleting) => (deleting.attempt, deleting.ranges),
        None => (request.attempt, Vec::new()),
    };
    let attempt = attempt(name.as_ref())?;
    let stream = StreamId(request.stream);
    if stream == attempt.home {
        return Err(invalid("the home of an attempt has no vote of its own to send"));
    }
    if request.keys.is_empty() && request.reads.is_empty() && deleted.is_empty() && request.adding.is_none() {
        return Err(invalid("the attempt does not touch the range"));
    }
    check_count(request.keys.len())?;
    let map = ctx.map.borrow();
    let Some(known) = map.known_keys(stream) else {
        return Err(wrong_epoch(None));
    };
    let mut bytes = 0;
    for key in &request.keys {
        check_key(key, map.cluster_version)?;
        if !known.contains(key) {
            return Err(invalid(format!(
                "a written key is not in the range of stream {stream}"
            )));
        }
        bytes += key.len() + KEY_OVERHEAD_BYTES;
    }
    let deleted = deleted_ranges(deleted, map.cluster_version)?;
    let is_mirrored = |deleted: &KeyRange| {
        let deleted = std::slice::from_ref(deleted);
        known
            .mirror
            .is_some_and(|mirror| mirror.parts_of(deleted) == deleted)
    };
    let is_here = |deleted: &KeyRange| known.accepts(deleted) || is_mirrored(deleted);
    if !deleted.iter().all(is_here) {
        return Err(invalid(format!(
            "a deleted range is not in the range of stream {stream}"
        )));
    }
    let bound_bytes =
        |range: &KeyRange| range.start.0.len() + range.end.as_ref().map_or(0, |end| end.0.len());
    bytes += deleted
        .iter()
        .map(|range| bound_bytes(range) + KEY_OVERHEAD_BYTES)
        .sum::<usize>();
    let (reads, read_bytes) = check_reads(&known, request.reads)?;
    let (earlier, earlier_bytes) = extras::earlier(&known, request.earlier)?;
    let adding = request.adding.map(|adding| {
        bytes += extras::size_of_all(&adding.values) + extras::size_of_all(&adding.reads);
        extras::prepared_additions(&known, &request.keys, adding)
    });
    let checked = CommitWork {
        attempt,
        start: Timestamp(request.start),
        is_blind: request.blind,
        adding: adding.transpose()?,
        written: request.keys.into_iter().map(Key).collect(),
        reads,
        deleted,
        locker: extras::locker(request.locker)?,
        has_waited: request.has_waited,
        ignores_locks: request.ignores_locks,
        earlier,
        bytes: bytes + read_bytes + earlier_bytes,
        role: RangeRole::Participant(NodeName(request.home_node)),
        deadline: deadline(request.timeout_ms),
    };
    Ok((stream, checked))
}

/// The deleted ranges of a request.
fn deleted_ranges(deleted: Vec<DeletedRange>, version: ClusterVersion) -> Result<Vec<KeyRange>, Refused> {
    if deleted.len() > limits::MAX_TXN_DELETED_RANGES {
        let (got, limit) = (deleted.len(), limits::MAX_TXN_DELETED_RANGES);
        return Err(invalid(format!("{got} ranges deleted, the limit is {limit}")));
    }
    let deleted: Vec<KeyRange> = deleted.into_iter().map(KeyRange::from).collect();
    let is_valid = |range: &KeyRange| {
        let mut bounds = std::iter::once(&range.start).chain(&range.end);
        !range.is_empty() && bounds.all(|bound| bound.0.len() <= max_key_bytes(version) + 1)
    };
    match deleted.iter().all(is_valid) {
        true => Ok(deleted),
        false => Err(invalid("a deleted range is empty, or its bounds are too long")),
    }
}

/// The other ranges' streams: each once, and all in the range map.
fn participants(
    map: &RangeMap,
    home: StreamId,
    named: Vec<Participant>,
) -> Result<BTreeMap<StreamId, NodeName>, Refused> {
    let mut participants = BTreeMap::new();
    for Participant { stream, node } in named {
        let stream = StreamId(stream);
        if map.keys(stream).is_none() {
            // The sender knows a newer map: it can try again.
            return Err(wrong_epoch(None));
        }
        if stream == home || participants.insert(stream, NodeName(node)).is_some() {
            return Err(invalid(format!("stream {stream} is named twice")));
        }
    }
    Ok(participants)
}

fn check_count(keys: usize) -> Result<(), Refused> {
    if keys > limits::MAX_TXN_KEYS {
        let limit = limits::MAX_TXN_KEYS;
        return Err(invalid(format!("{keys} keys written, the limit is {limit}")));
    }
    Ok(())
}

/// An older node would take a longer key in a checkpoint or a handover for damage.
fn max_key_bytes(version: ClusterVersion) -> usize {
    if version >= ClusterVersion::WIDER_LIMITS {
        limits::MAX_KEY_BYTES
    } else {
        limits::OLD_MAX_KEY_BYTES
    }
}

fn check_key(key: &Bytes, version: ClusterVersion) -> Result<(), Refused> {
    let (got, limit) = (key.len(), max_key_bytes(version));
    if (1..=limit).contains(&got) {
        return Ok(());
    }
    let advice = match got {
        1..=limits::MAX_KEY_BYTES => " before cluster version 15: upgrade all nodes, then raise the version",
        _ => "",
    };
    Err(invalid(format!(
        "a key has {got} bytes, the limit is {limit}{advice}"
    )))
}

fn check_sizes(writes: &[WriteRecord], version: ClusterVersion) -> Result<(), Refused> {
    check_count(writes.len())?;
    let mut size = 0usize;
    for write in writes {
        check_key(&write.key, version)?;
        size += write.key.len() + write.value.as_ref().map_or(0, Bytes::len);
    }
    if size > limits::MAX_TXN_BYTES {
        let limit = limits::MAX_TXN_BYTES;
        return Err(invalid(format!("{size} bytes written, the limit is {limit}")));
    }
    Ok(())
}

/// The reads that a transaction wants checked, and their bytes. A read outside the owner's range is
/// refused: this owner does not know the writes there (I2s).
fn check_reads(keys: &KnownKeys<'_>, reads: Vec<ReadRange>) -> Result<(Vec<KeyRange>, usize), Refused> {
    if reads.len() > limits::MAX_TXN_READS {
        let (got, limit) = (reads.len(), limits::MAX_TXN_READS);
        return Err(invalid(format!("{got} reads to check, the limit is {limit}")));
    }
    let mut bytes = 0;
    let mut ranges = Vec::with_capacity(reads.len());
    for read in reads {
        let range = KeyRange::from(read);
        bytes += check_span(keys, &range)?;
        ranges.push(range);
    }
    Ok((ranges, bytes))
}

/// The bytes of a span whose writes the owner has to know.
fn check_span(keys: &KnownKeys<'_>, span: &KeyRange) -> Result<usize, Refused> {
    if !keys.accepts(span) {
        return Err(invalid("a read to check is not in the owner's range"));
    }
    Ok(span.start.0.len() + span.end.as_ref().map_or(0, |end| end.0.len()) + KEY_OVERHEAD_BYTES)
}

#[cfg(test)]
mod tests {
    use meridian_types::StreamEnd;

    use super::*;

    #[test]
    fn a_deletion_that_follows_the_map_from_before_a_split_is_not_invalid() {
        let before = RangeMap::divided([Key::from("m")], |_| Vec::new());
        let split = before.split(&Key::from("t")).unwrap();
        let after = split.sealed(StreamId(2), StreamEnd::default()).unwrap();
        let deleted = [KeyRange::new(Key::from("c"), Key::from("x"))];
        let is_covered = |home: u64, others: &[u64]| {
            let others = others.iter().map(|other| (StreamId(*other), NodeName::from("a")));
            let others: BTreeMap<StreamId, NodeName> = others.collect();
            check_covered(&after, StreamId(home), &others, &[], &deleted).is_ok()
        };
        assert!(is_covered(1, &[3, 4]));
        assert!(is_covered(1, &[2]) && is_covered(2, &[1]));
        assert!(!is_covered(1, &[]) && !is_covered(1, &[3]) && !is_covered(1, &[4]));
    }

    #[test]
    fn a_deleted_range_may_end_after_the_longest_key_of_the_cluster_version() {
        for (version, longest) in [
            (ClusterVersion::LARGE_DATA, 4_096),
            (ClusterVersion::WIDER_LIMITS, 16_384),
        ] {
            let is_taken = |bytes: usize| {
                let range = DeletedRange {
                    start: "a".into(),
                    end: vec![b'k'; bytes].into(),
                };
                deleted_ranges(vec![range], version).is_ok()
            };
            assert!(is_taken(longest + 1) && !is_taken(longest + 2));
        }
    }
}
