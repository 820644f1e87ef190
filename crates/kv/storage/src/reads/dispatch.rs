//! Chooses the replica of a node that answers a read.
//!
//! Any replica that holds the keys gives the same answer (R5), whatever its state in the map. So a
//! reader with an old map gets the right answer, or a refusal that sends it elsewhere.

use std::sync::atomic::Ordering;

use meridian_rpc::KvError;
use meridian_rpc::internal::StorageRead;
use meridian_rpc::internal::storage_read::Read;
use meridian_rpc::shorten::ShortKey;
use meridian_types::mutation::{Rule, is_broken};
use meridian_types::{Key, KeyRange, NodeName};

use crate::shared::Shared;

/// The best of the replicas for a read, each given with what the caller needs of it.
pub(super) fn choose<'a, T>(
    replicas: impl Iterator<Item = (&'a Shared, T)>,
    read: &StorageRead,
) -> Option<T> {
    let mut replicas = replicas.peekable();
    let first = replicas.next()?;
    if replicas.peek().is_none() && !first.0.is_placed() {
        // It refuses other keys itself.
        return Some(first.1);
    }
    let all = [first].into_iter().chain(replicas);
    let ranked = all.filter_map(|(shared, found)| Some((rank(shared, read)?, found)));
    ranked.max_by_key(|(rank, _)| *rank).map(|(_, found)| found)
}

/// `None` if the replica cannot answer. One that was placed may copy for hours, so no read waits
/// for it.
fn rank(shared: &Shared, read: &StorageRead) -> Option<(bool, bool)> {
    let has_caught_up = shared.figures.caught_up.load(Ordering::Relaxed);
    let holds = read
        .read
        .as_ref()
        .is_none_or(|read| holds(&shared.config.keys, read));
    let can_answer = (holds || is_broken(Rule::HeldKeys)) && (has_caught_up || !shared.is_placed());
    can_answer.then(|| (has_caught_up, shared.is_active.load(Ordering::Relaxed)))
}

fn holds(held: &KeyRange, read: &Read) -> bool {
    // An empty end means no limit.
    let spans = |start: &[u8], end: &[u8]| {
        let ends_within = |own: &Key| !end.is_empty() && end <= own.as_ref();
        held.contains(start) && held.end.as_ref().is_none_or(ends_within)
    };
    match read {
        Read::Get(get) => get.keys.iter().all(|key| held.contains(key)),
        Read::Scan(scan) => spans(
            &scan.start,
            scan.further.last().map_or(&scan.end, |last| &last.end),
        ),
        Read::Closed(query) => spans(&query.start, &query.end),
        Read::FirstChange(request) => {
            request.keys.iter().all(|key| held.contains(key))
                && request.spans.iter().all(|span| spans(&span.start, &span.end))
        }
        Read::Pin(_) => true,
    }
}

/// The first key of a request for rows.
pub(super) fn first_key(read: &StorageRead) -> Option<&[u8]> {
    match read.read.as_ref()? {
        Read::Get(get) => get.keys.first().map(|key| &key[..]),
        Read::Scan(scan) => Some(&scan.start[..]),
        Read::Closed(_) | Read::FirstChange(_) | Read::Pin(_) => None,
    }
}

/// The answer to a read for which no replica was chosen.
pub(super) fn refusal(node: &NodeName, read: &StorageRead) -> KvError {
    let keys = match first_key(read) {
        Some(key) => format!("key {}", ShortKey(&Key::from(key))),
        None => "these keys".to_owned(),
    };
    KvError::unavailable(format!(
        "storage node {node} has no ready replica for {keys}: its shard has moved, or is being restored"
    ))
}

/// Counts a read that a replica takes.
pub(super) fn count(shared: &Shared, read: &StorageRead) {
    let number = shared.figures.reads.fetch_add(1, Ordering::Relaxed);
    if let Some(key) = first_key(read) {
        shared.usage.note_request(number, key);
    }
}
