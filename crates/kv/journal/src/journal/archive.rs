//! Reads commits by their timestamps, and keeps those that are not archived yet.

use std::collections::BTreeMap;

use meridian_rpc::KvError;
use meridian_rpc::internal::{FetchRequest, FetchResponse, HoldRequest};
use meridian_types::mutation::{Rule, is_broken};
use meridian_types::{Lsn, NodeName, Role, StreamId, Timestamp};

use super::{Fetched, Journal};

/// One answer holds this many messages of a feed, because each answer costs a round trip.
const BATCHES_PER_FETCH: usize = 4;
/// Leaves room for the largest transaction in one message.
const MAX_FETCH_BYTES: usize = 2 << 20;

/// What each archiver last said: when its settings were made, and how far the archive reaches, if
/// there is one. Kept in memory only.
#[derive(Default)]
pub struct Holds(BTreeMap<NodeName, (u64, Option<Timestamp>)>);

impl Holds {
    /// How far the archive with the latest settings reaches. `None` if none is known.
    pub fn archived(&self) -> Option<Timestamp> {
        self.0.values().max()?.1
    }

    /// The archivers that have the latest settings, if these name an archive.
    pub fn informed(&self) -> impl Iterator<Item = &NodeName> {
        let latest = self.0.values().max().filter(|(_, archived)| archived.is_some());
        let latest = latest.map(|(changed, _)| *changed);
        let holds = self.0.iter();
        let informed =
            holds.filter(move |(_, (changed, archived))| Some(*changed) == latest && archived.is_some());
        informed.map(|(node, _)| node)
    }

    /// Forgets what these archivers have said.
    pub fn forget(&mut self, is_gone: impl Fn(&NodeName) -> bool) {
        self.0.retain(|node, _| !is_gone(node));
    }
}

impl Journal {
    /// The next committed entries of a stream that the caller needs.
    pub fn fetch_commits(&self, request: &FetchRequest) -> Result<FetchResponse, KvError> {
        let stream = StreamId(request.stream);
        let skipped = self.last_not_needed(stream, Timestamp(request.after_commit));
        let after = skipped.max(Lsn(request.after_lsn));
        let budget = self.config.batch_bytes.saturating_mul(BATCHES_PER_FETCH);
        let (entries, trimmed) = match self.read_committed(stream, after, budget.min(MAX_FETCH_BYTES))? {
            Fetched::Entries(entries) => (entries, None),
            Fetched::Trimmed(base) => (Vec::new(), Some(base)),
        };
        Ok(FetchResponse {
            after_lsn: after.0,
            entries,
            // The log may have been trimmed since the first look, without a commit that is needed.
            trimmed: trimmed
                .filter(|base| base.last_commit.0 > request.after_commit)
                .map(Into::into),
        })
    }

    /// A committed entry up to which the stream has no commit later than `through` (I3).
    fn last_not_needed(&self, stream: StreamId, through: Timestamp) -> Lsn {
        let state = self.lock();
        let Some(found) = state.streams.get(&stream) else {
            return Lsn(0);
        };
        let base = found.index.base();
        if base.last_commit > through {
            return Lsn(0);
        }
        let first = found.index.first_from(Timestamp(through.0.saturating_add(1)));
        Lsn(first.0 - 1).min(found.log.committed()).max(base.position.lsn)
    }

    /// Handles an archiver's report.
    pub fn hold(&self, request: HoldRequest) -> Result<(), KvError> {
        let node = NodeName(request.node);
        self.learn_members();
        let mut state = self.lock();
        if !self.archivers(&state).contains(&node) {
            return Err(KvError::invalid(
                "the node that reports on the archive is no archiver, as far as this journal node knows",
            ));
        }
        state
            .holds
            .0
            .insert(node, (request.changed, request.archived.map(Timestamp)));
        Ok(())
    }

    /// Commits from this timestamp on must stay for the archive.
    pub fn held_from(&self) -> Timestamp {
        let state = self.lock();
        let is_full = state.figures.log_bytes > self.config.archive_hold_bytes;
        if self.config.archivers.is_empty() || is_full || is_broken(Rule::ArchiveHold) {
            return Timestamp::MAX;
        }
        if let Some(archived) = state.holds.archived() {
            return archived;
        }
        // An archiver that has just joined says that there is no archive, until another one tells
        // it. Storage nodes without replicas may be down for good, so they are not awaited.
        let members = state.members.members.stored();
        let is_spare = |node: &NodeName| {
            members.is_some_and(|members| {
                members.archiving_role() == Role::Storage && members.replicas_of(node).is_empty()
            })
        };
        let has_answered = |node: &NodeName| state.holds.0.contains_key(node) || is_spare(node);
        if !state.holds.0.is_empty() && self.archivers(&state).iter().all(has_answered) {
            Timestamp::MAX
        } else {
            Timestamp::ZERO
        }
    }
}
