//! Decides what becomes of the files of a replica that the range map has removed.
//!
//! A map removes a replica when others hold its keys. That is true only in the history in which the
//! map was committed, and older copies of the journal begin another one:
//!
//! ```text
//! copy ─┬─ the lost history     a map from here may remove the only replica that fits the copy
//!       └─ the present one      a map from here may remove the only replica with the lost commits
//! ```
//! Invariant: files are deleted only if the journal has both that map and what they have applied.
//!
//! Caveat: entries that the journal has trimmed are compared only by their epochs. Where it has
//! forgotten those, they count as its own, or nodes that return would keep all their old replicas.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use meridian_rpc::Network;
use meridian_rpc::internal::CheckpointedRequest;
use meridian_rpc::journals::{JournalNodes, journal_client};
use meridian_rpc::timeout::answer_within;
use meridian_types::{NodeName, RangeMap, StreamId};

use super::Keeper;
use crate::history::{HistoryMatch, JournalHistory};
use crate::shared::Shared;
use crate::store::Progress;

const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// The last entries in a replica's files that are yet to be compared with the journal.
pub(super) type Unchecked = BTreeMap<StreamId, Progress>;

/// What becomes of the files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Disposal {
    Delete,
    /// They may be the only copy of another history.
    SetAside,
    /// They stay where a map that lists the replica finds them.
    Wait,
}

/// `history` is `None` if the content of the files is not known.
fn decide(has_map: bool, history: Option<&HistoryMatch>) -> Disposal {
    match (has_map, history) {
        (false, _) | (true, Some(HistoryMatch::Unknown(_))) => Disposal::Wait,
        (true, None | Some(HistoryMatch::Differs(_))) => Disposal::SetAside,
        (true, Some(HistoryMatch::Matches)) => Disposal::Delete,
    }
}

/// Asks the journal about a replica that `map` has removed. `unchecked` is `None` if the content of
/// its files is not known.
pub(super) async fn of(keeper: &Keeper, map: &RangeMap, unchecked: Option<&Unchecked>) -> Disposal {
    let has_map = journal_has(keeper, map).await;
    let journal = JournalHistory::new(keeper.env.network.clone(), keeper.journals.clone());
    let history = match unchecked {
        Some(unchecked) if has_map => Some(journal.check(unchecked, map).await),
        _ => None,
    };
    decide(has_map, history.as_ref())
}

/// What a replica that has stopped has in its files. `None` if its store has failed: it may hang.
pub(super) fn unchecked(shared: &Shared) -> Option<Unchecked> {
    if shared.failure().is_some() && !shared.needs_restart.load(Ordering::Relaxed) {
        return None;
    }
    let checkpoint = shared.checkpoints.header().map(|header| header.progress);
    Some(furthest(
        shared.store.progress().ok()?,
        checkpoint.unwrap_or_default(),
    ))
}

/// After a crash, a store may be behind its checkpoint.
fn furthest(mut store: Unchecked, checkpoint: Unchecked) -> Unchecked {
    for (stream, progress) in checkpoint {
        let last = store.entry(stream).or_insert(progress);
        if progress.position.lsn > last.position.lsn {
            *last = progress;
        }
    }
    store
}

/// Whether a voter of the meta stream has committed this version of the map. A node may also have
/// its map from its own record, or from a router.
async fn journal_has(keeper: &Keeper, map: &RangeMap) -> bool {
    if map.version <= RangeMap::CONFIGURED {
        return true;
    }
    let network = &keeper.env.network;
    let mut answers = FuturesUnordered::new();
    for voter in JournalNodes::new(network, keeper.journals.clone()).voters(map, StreamId::META) {
        answers.push(map_version(network, voter));
    }
    while let Some(version) = answers.next().await {
        if version >= Some(map.version) {
            return true;
        }
    }
    false
}

/// A journal node names the newest map in its log when it answers a report, also an empty one.
async fn map_version(network: &Network, journal: NodeName) -> Option<u64> {
    let request = CheckpointedRequest {
        node: network.node().0.clone(),
        deletes_ranges: true,
        ..CheckpointedRequest::default()
    };
    let mut client = journal_client(network, &journal);
    let answer = answer_within(ANSWER_TIMEOUT, &journal, client.checkpointed(request)).await?;
    Some(answer.map_version)
}

#[cfg(test)]
mod tests {
    use meridian_types::Position;

    use super::Disposal::{Delete, SetAside, Wait};
    use super::*;

    #[test]
    fn files_are_deleted_only_if_the_journal_has_the_map_and_their_entries() {
        let histories = [
            Some(HistoryMatch::Matches),
            Some(HistoryMatch::Differs(StreamId(1))),
            Some(HistoryMatch::Unknown(StreamId(1))),
            None,
        ];
        let all = |has_map| {
            histories
                .each_ref()
                .map(|history| decide(has_map, history.as_ref()))
        };
        assert_eq!(all(true), [Delete, SetAside, Wait, SetAside]);
        assert_eq!(all(false), [Wait; 4]);
    }

    #[test]
    fn the_later_entry_of_store_and_checkpoint_counts_in_each_stream() {
        let at = |lsns: &[(u64, u64)]| -> Unchecked {
            let progress = |lsn| Progress {
                position: Position::new(1, lsn),
                ..Progress::default()
            };
            lsns.iter()
                .map(|&(stream, lsn)| (StreamId(stream), progress(lsn)))
                .collect()
        };
        let (store, checkpoint) = (at(&[(1, 9), (2, 3), (3, 4)]), at(&[(1, 5), (2, 7), (4, 2)]));
        assert_eq!(furthest(store, checkpoint), at(&[(1, 9), (2, 7), (3, 4), (4, 2)]));
    }
}
