//! Checks that the journal contains what the store has applied.
//!
//! ```text
//! store     ... 48 49 50 51 52            applied up to 52
//! journal   ... 48 49 50 | 51' 52' 53'    restored from an older copy: others were committed in the places of 51 and 52
//! ```
//! If the store continued here, it would treat 51' and 52' as applied and miss them for ever,
//! unnoticed. But applied entries were committed, so they are on a majority of the stream's
//! group for good (I7). If a majority has something else or nothing at the position of the store's
//! last entry, the store followed another history.
//!
//! Entries are compared by epoch, lsn and the last commit timestamp up to them. Epoch and lsn alone
//! do not suffice, because restored logs reuse epochs. Commit timestamps rise (I3), so equal ones
//! mean equal commits before them.
//!
//! Only voters count, and not those that the stream is leaving or has left.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use futures::{FutureExt, StreamExt, stream};
use meridian_rpc::internal::entry::Kind;
use meridian_rpc::internal::journal_client::JournalClient;
use meridian_rpc::internal::{Comparison, ReadRequest, StateRequest, StreamHistory, StreamState};
use meridian_rpc::journals::{JournalNodes, journal_client};
use meridian_rpc::timeout::answer_within;
use meridian_rpc::{KvError, Network, Transport, lost_commits};
use meridian_types::{NodeName, Position, RangeMap, StreamId, Timestamp};
use tokio::time::timeout;

use crate::feeds::{FeedEnd, Restore};
use crate::restore::TrimmedStream;
use crate::store::Progress;

/// The timeout of one answer of a journal node.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// The most streams that are read from one journal node concurrently.
const CONCURRENCY: usize = 16;

/// The last entry of each stream in a store or a checkpoint.
type Applied = BTreeMap<StreamId, Progress>;

/// What a journal node has at the position of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum EntryMatch {
    /// The same entry.
    Same,
    /// The log was trimmed up to this entry, which is newer.
    Trimmed(Position),
    /// Another entry, or none.
    Different,
    /// The same at a node that the stream may have left, so it proves nothing.
    Behind,
    /// Unknown: the node did not answer, is being rebuilt, or holds nothing of the stream.
    Unknown,
}

impl EntryMatch {
    /// Whether nothing speaks against the applied entry. After trimming, the store is restored in
    /// any case.
    fn is_same(&self) -> bool {
        matches!(self, Self::Same | Self::Trimmed(_))
    }
}

/// Whether the journal contains the applied entries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum HistoryMatch {
    /// It does.
    Matches,
    /// It does not, certainly for this stream.
    Differs(StreamId),
    /// Too few journal nodes answered for this stream.
    Unknown(StreamId),
}

/// Compares applied entries with the journal nodes.
#[derive(Clone)]
pub(crate) struct JournalHistory {
    pub network: Network,
    pub journals: JournalNodes,
}

impl JournalHistory {
    pub fn new(network: Network, founders: Vec<NodeName>) -> Self {
        let journals = JournalNodes::new(&network, founders);
        Self { network, journals }
    }

    /// Checks whether the feed of this journal node continues from the applied entries. Asks the
    /// others only if it lacks some. Returns a stream whose next entries it has trimmed, if any.
    pub async fn check_feed(
        &self,
        journal: &NodeName,
        applied: &Applied,
        map: &RangeMap,
    ) -> Result<Option<TrimmedStream>, FeedEnd> {
        if applied.is_empty() {
            return Ok(None);
        }
        let Some(held) = self.compare(journal, applied, map).await else {
            return Err(FeedEnd::no_answer());
        };
        let continues = || {
            let streams = map.streams();
            let trimmed = held.iter().find_map(|(stream, held)| match held {
                EntryMatch::Trimmed(base) if streams.contains(stream) => Some(TrimmedStream {
                    stream: *stream,
                    base: *base,
                }),
                _ => None,
            });
            Ok(trimmed)
        };
        if held.values().all(EntryMatch::is_same) {
            return continues();
        }
        // Ignore ended streams: nothing follows in them, so it does not matter if the node lacks
        // their end.
        let mut lacking = held.iter().filter(|(stream, held)| {
            matches!(held, EntryMatch::Different | EntryMatch::Behind) && !map.is_retired(**stream)
        });
        match (self.check(applied, map).await, lacking.next()) {
            (HistoryMatch::Differs(stream), _) => Err(FeedEnd::Restore(Restore::OtherHistory(stream))),
            (HistoryMatch::Unknown(stream), _) | (HistoryMatch::Matches, Some((&stream, _))) => {
                let why = format!("it lacks what was applied here of stream {stream}");
                Err(FeedEnd::Broken(why))
            }
            (HistoryMatch::Matches, None) => continues(),
        }
    }

    /// Compares the applied entries with the journal nodes of their streams.
    pub async fn check(&self, applied: &Applied, map: &RangeMap) -> HistoryMatch {
        let mut asked: BTreeMap<NodeName, Applied> = BTreeMap::new();
        for (stream, progress) in applied {
            for voter in self.journals.voters(map, *stream) {
                asked.entry(voter).or_default().insert(*stream, *progress);
            }
        }
        let mut answers = Vec::new();
        for (journal, applied) in &asked {
            answers.push(self.compare(journal, applied, map));
        }
        let answers: Vec<_> = join_all(answers).await.into_iter().flatten().collect();
        combine(applied, map, &answers, |stream| {
            self.journals.majority(map, stream)
        })
    }

    /// Compares the applied entries with one journal node. `None` if it does not answer.
    async fn compare(
        &self,
        journal: &NodeName,
        applied: &Applied,
        map: &RangeMap,
    ) -> Option<BTreeMap<StreamId, EntryMatch>> {
        let mut states = self.states(journal, applied).await?;
        let mut held = BTreeMap::new();
        let mut to_look_up = Vec::new();
        for (stream, progress) in applied {
            match states
                .get(stream)
                .map(|state| compare_with_ends(state, *progress))
            {
                Some(Some(seen)) => _ = held.insert(*stream, seen),
                Some(None) => to_look_up.push(self.compare_by_reading(journal, *stream, *progress)),
                None => _ = held.insert(*stream, EntryMatch::Unknown),
            }
        }
        if !to_look_up.is_empty() {
            held.extend(
                stream::iter(to_look_up)
                    .buffer_unordered(CONCURRENCY)
                    .collect::<Vec<_>>()
                    .await,
            );
            // The entries may have been trimmed during the comparison.
            states = self.states(journal, applied).await?;
        }
        for (stream, held) in held
            .iter_mut()
            .filter(|(_, held)| **held == EntryMatch::Different)
        {
            let progress = applied.get(stream).copied().unwrap_or_default();
            *held = match states.get(stream) {
                // A disk that is being rebuilt has only a part of the log.
                Some(state) if !state.rejoining => {
                    match compare_with_ends(state, progress).unwrap_or(EntryMatch::Different) {
                        EntryMatch::Different if !self.journals.is_settled(map, state) => EntryMatch::Behind,
                        compared => compared,
                    }
                }
                _ => EntryMatch::Unknown,
            };
        }
        self.compare_trimmed(journal, applied, &mut held).await?;
        Some(held)
    }

    /// Compares trimmed entries by the history that the journal node keeps (R40). Otherwise a
    /// store with lost commits would be overwritten like one that lags.
    async fn compare_trimmed(
        &self,
        journal: &NodeName,
        applied: &Applied,
        held: &mut BTreeMap<StreamId, EntryMatch>,
    ) -> Option<()> {
        if !held.values().any(|held| matches!(held, EntryMatch::Trimmed(_))) {
            return Some(());
        }
        let answer = lost_commits::compare(&self.network, journal, Comparison::default(), ANSWER_TIMEOUT);
        let histories = match answer.await {
            Ok(answer) => answer.streams,
            Err(status) => return (status.code() == tonic::Code::Unimplemented).then_some(()),
        };
        for history in histories {
            let stream = StreamId(history.stream);
            if let Some(held @ EntryMatch::Trimmed(_)) = held.get_mut(&stream)
                && applied.get(&stream).is_some_and(|at| contradicts(&history, *at))
            {
                *held = EntryMatch::Different;
            }
        }
        Some(())
    }

    async fn states(&self, journal: &NodeName, applied: &Applied) -> Option<BTreeMap<StreamId, StreamState>> {
        let request = StateRequest {
            streams: applied.keys().map(|stream| stream.0).collect(),
            ..StateRequest::default()
        };
        let mut client = journal_client(&self.network, journal);
        let answer = answer_within(ANSWER_TIMEOUT, journal, client.state(request)).await?;
        let states = answer.streams.into_iter();
        Some(states.map(|state| (StreamId(state.stream), state)).collect())
    }

    fn compare_by_reading(
        &self,
        journal: &NodeName,
        stream: StreamId,
        applied: Progress,
    ) -> BoxFuture<'static, (StreamId, EntryMatch)> {
        let client = journal_client(&self.network, journal);
        compare_by_reading(client, stream, applied)
            .map(move |held| (stream, held))
            .boxed()
    }
}

/// Reads the entries from the last applied commit up to the applied position, without payloads. If
/// the log is the same, they are only leases, but there may be many.
async fn compare_by_reading(
    mut client: JournalClient<Transport>,
    stream: StreamId,
    applied: Progress,
) -> EntryMatch {
    let request = ReadRequest {
        stream: stream.0,
        from_lsn: 0,
        from_timestamp: applied.last_commit.0,
        to: Some(applied.position.into()),
        headers_only: true,
    };
    let mut parts = match timeout(ANSWER_TIMEOUT, client.read(request)).await {
        Ok(Ok(parts)) => parts.into_inner(),
        Ok(Err(status)) => return refused(&status),
        Err(elapsed) => return unanswered(&elapsed),
    };
    let mut last_commit = 0;
    while last_commit <= applied.last_commit.0 {
        match timeout(ANSWER_TIMEOUT, parts.message()).await {
            Ok(Ok(Some(part))) => {
                let commits = part
                    .entries
                    .iter()
                    .filter(|entry| entry.kind == Kind::Commit as i32);
                last_commit = commits
                    .map(|commit| commit.timestamp)
                    .chain(part.base.map(|base| base.last_commit))
                    .fold(last_commit, u64::max);
            }
            Ok(Ok(None)) => return same(last_commit == applied.last_commit.0),
            Ok(Err(status)) => return refused(&status),
            Err(elapsed) => return unanswered(&elapsed),
        }
    }
    EntryMatch::Different
}

/// Whether the history has another epoch at the applied entry, or lacks the last applied commit.
fn contradicts(history: &StreamHistory, applied: Progress) -> bool {
    let Position { epoch, lsn } = applied.position;
    let base = history.base.unwrap_or_default();
    let start = history.starts.iter().rfind(|start| start.lsn <= lsn.0);
    let has_other_epoch = (base.lsn..=history.committed_lsn).contains(&lsn.0)
        && start.map_or(base.epoch, |start| start.epoch) != epoch.0;
    let commit = applied.last_commit.0;
    has_other_epoch
        || history
            .gaps
            .iter()
            .any(|gap| gap.before < commit && commit < gap.after)
}

fn refused(status: &tonic::Status) -> EntryMatch {
    match KvError::from_status(status) {
        Some(KvError::PreconditionFailed { .. }) => EntryMatch::Different,
        _ => unanswered(status),
    }
}

fn unanswered(error: &dyn std::fmt::Display) -> EntryMatch {
    tracing::debug!(%error, "the store's history cannot be compared with a journal node's");
    EntryMatch::Unknown
}

fn same(is_same: bool) -> EntryMatch {
    if is_same {
        EntryMatch::Same
    } else {
        EntryMatch::Different
    }
}

/// Compares an entry with the base and the end of the log. `None` if it is between them.
fn compare_with_ends(state: &StreamState, applied: Progress) -> Option<EntryMatch> {
    let is_at = |position: Position, last_commit: u64| {
        same(position == applied.position && Timestamp(last_commit) == applied.last_commit)
    };
    let lsn = applied.position.lsn;
    if state.base.is_none() && state.last.unwrap_or_default().lsn == 0 {
        // Ended streams are not rebuilt on a replaced disk. An older copy that lacks a whole stream
        // also lacks the end of its predecessor, so it is still detected.
        return Some(EntryMatch::Unknown);
    }
    if let Some(base) = state.base {
        let at = Position::from(base.position.unwrap_or_default());
        match at.lsn.cmp(&lsn) {
            Ordering::Greater => return Some(EntryMatch::Trimmed(at)),
            Ordering::Equal => return Some(is_at(at, base.last_commit)),
            Ordering::Less => {}
        }
    }
    let last = state.last.map(Position::from).unwrap_or_default();
    match last.lsn.cmp(&lsn) {
        Ordering::Less => Some(EntryMatch::Different),
        Ordering::Equal => Some(is_at(last, state.last_commit)),
        Ordering::Greater => None,
    }
}

/// Combines the answers of the streams' journal nodes. Ended streams need no match, because nothing
/// follows in them.
fn combine(
    applied: &Applied,
    map: &RangeMap,
    answers: &[BTreeMap<StreamId, EntryMatch>],
    majority: impl Fn(StreamId) -> usize,
) -> HistoryMatch {
    let count = |stream: &StreamId, is_wanted: fn(&EntryMatch) -> bool| {
        let held = answers.iter().filter_map(|answer| answer.get(stream));
        held.filter(|held| is_wanted(held)).count()
    };
    let mut streams = applied.keys();
    let is_different = |held: &EntryMatch| *held == EntryMatch::Different;
    if let Some(stream) = streams.find(|stream| count(stream, is_different) >= majority(**stream)) {
        return HistoryMatch::Differs(*stream);
    }
    let mut streams = applied.keys().filter(|stream| !map.is_retired(**stream));
    match streams.find(|stream| count(stream, EntryMatch::is_same) == 0) {
        Some(stream) => HistoryMatch::Unknown(*stream),
        None => HistoryMatch::Matches,
    }
}

#[cfg(test)]
mod tests {
    use meridian_rpc::internal::LogBase;
    use meridian_types::Lsn;

    use super::*;

    const ONE: StreamId = StreamId(1);

    fn applied(epoch: u64, lsn: u64, last_commit: u64) -> Progress {
        Progress {
            position: Position::new(epoch, lsn),
            last_commit: Timestamp(last_commit),
        }
    }

    fn combined(answers: &[EntryMatch]) -> HistoryMatch {
        let answers: Vec<_> = answers
            .iter()
            .map(|held| BTreeMap::from([(ONE, *held)]))
            .collect();
        combine(
            &[(ONE, applied(1, 5, 5))].into(),
            &RangeMap::single(vec![]),
            &answers,
            |_| answers.len() / 2 + 1,
        )
    }

    #[test]
    fn only_a_majority_proves_that_an_entry_was_never_committed() {
        use EntryMatch::{Behind, Different as Other, Same, Unknown};
        assert_eq!(combined(&[Same, Unknown, Unknown]), HistoryMatch::Matches);
        assert_eq!(combined(&[Other, Same, Same]), HistoryMatch::Matches, "one lags");
        assert_eq!(
            combined(&[Other, Unknown, Unknown]),
            HistoryMatch::Unknown(ONE),
            "one may lag"
        );
        assert_eq!(combined(&[Other, Other, Unknown]), HistoryMatch::Differs(ONE));
        assert_eq!(
            combined(&[Other, Same, Other]),
            HistoryMatch::Differs(ONE),
            "one node was not restored with the others"
        );
        assert_eq!(
            combined(&[Other, Behind, Behind]),
            HistoryMatch::Unknown(ONE),
            "it has moved"
        );
        assert_eq!(combined(&[Unknown, Unknown, Unknown]), HistoryMatch::Unknown(ONE));
        assert_eq!(
            combined(&[Other]),
            HistoryMatch::Differs(ONE),
            "a journal of one node"
        );
    }

    #[test]
    fn most_entries_are_compared_with_the_ends_of_the_log() {
        let state = |base: Option<(u64, u64, u64)>, last: (u64, u64, u64)| StreamState {
            base: base.map(|(epoch, lsn, last_commit)| LogBase {
                position: Some(Position::new(epoch, lsn).into()),
                last_commit,
                ..LogBase::default()
            }),
            last: Some(Position::new(last.0, last.1).into()),
            last_commit: last.2,
            ..StreamState::default()
        };
        let ours = applied(2, 10, 100);
        assert_eq!(ours.position.lsn, Lsn(10));
        for (state, expected) in [
            (state(None, (0, 0, 0)), Some(EntryMatch::Unknown)),
            (state(None, (2, 10, 100)), Some(EntryMatch::Same)),
            (state(None, (2, 9, 90)), Some(EntryMatch::Different)),
            (state(None, (3, 10, 100)), Some(EntryMatch::Different)),
            // A restored log reused the epoch and has as many entries.
            (state(None, (2, 10, 101)), Some(EntryMatch::Different)),
            (state(None, (2, 11, 101)), None),
            (state(Some((2, 10, 100)), (2, 11, 101)), Some(EntryMatch::Same)),
            (
                state(Some((2, 10, 99)), (2, 11, 101)),
                Some(EntryMatch::Different),
            ),
            (
                state(Some((2, 11, 101)), (2, 11, 101)),
                Some(EntryMatch::Trimmed(Position::new(2, 11))),
            ),
            (state(Some((2, 9, 100)), (2, 12, 101)), None),
        ] {
            assert_eq!(compare_with_ends(&state, ours), expected, "{state:?}");
        }
    }
}
