//! Asks storage for a key that has changed since an old snapshot, for SQL engines.

use std::collections::VecDeque;

use meridian_rpc::v1::session_op::Op;
use meridian_rpc::v1::session_reply::Reply;
use meridian_rpc::v1::{FirstChangeRequest, FirstChangeResponse};
use meridian_types::{Key, KeyRange, Timestamp, limits};

use super::Txn;
use crate::error::Result;
use crate::scan::wrong_answer;

/// What is left of a search, which takes as many requests as its size needs.
pub(crate) struct ChangeSearch {
    since: Timestamp,
    /// Ascending.
    keys: VecDeque<Key>,
    /// Ascending, disjoint and not empty.
    ranges: VecDeque<KeyRange>,
}

impl ChangeSearch {
    pub(crate) fn new(since: Timestamp, mut keys: Vec<Key>, mut ranges: Vec<KeyRange>) -> Self {
        keys.sort();
        ranges.retain(|range| !range.is_empty());
        ranges.sort();
        ranges.dedup_by(|next, range| {
            let overlaps = range.overlaps(next);
            if overlaps && !range.includes(next) {
                range.end = next.end.take();
            }
            overlaps
        });
        let (keys, ranges) = (keys.into(), ranges.into());
        Self { since, keys, ranges }
    }

    pub(crate) fn is_done(&self) -> bool {
        self.keys.is_empty() && self.ranges.is_empty()
    }

    /// The next request.
    pub(crate) fn request(&self) -> FirstChangeRequest {
        let (keys, ranges) = self.fitting();
        FirstChangeRequest {
            since: self.since.0,
            keys: self.keys.iter().take(keys).map(|key| key.0.clone()).collect(),
            spans: self.ranges.iter().take(ranges).cloned().map(Into::into).collect(),
        }
    }

    /// Takes the answer to that request, and returns the change that it names.
    pub(crate) fn absorb(&mut self, answer: FirstChangeResponse) -> Option<(Key, Timestamp)> {
        let (keys, mut ranges) = self.fitting();
        self.keys.drain(..keys);
        let resume = Key(answer.resume);
        if !resume.0.is_empty() {
            let is_passed = |range: &KeyRange| range.end.as_ref().is_some_and(|end| *end <= resume);
            ranges = ranges.min(self.ranges.partition_point(is_passed));
        }
        self.ranges.drain(..ranges);
        if let Some(next) = self.ranges.front_mut().filter(|next| next.start < resume) {
            next.start = resume;
        }
        (answer.timestamp != 0).then_some((Key(answer.key), Timestamp(answer.timestamp)))
    }

    /// How many keys and how many ranges fit into a request.
    fn fitting(&self) -> (usize, usize) {
        let bounds = |range: &KeyRange| range.start.0.len() + range.end.as_ref().map_or(0, |end| end.0.len());
        (
            fitting(self.keys.iter().map(|key| key.0.len())),
            fitting(self.ranges.iter().map(bounds)),
        )
    }
}

/// At least one, so that the server refuses what is too large alone.
fn fitting(sizes: impl Iterator<Item = usize>) -> usize {
    let mut bytes = 0;
    let fits = |size: &usize| {
        let is_first = bytes == 0;
        bytes += size;
        is_first || bytes <= limits::MAX_SCAN_RANGE_BYTES
    };
    sizes.take(limits::MAX_BATCH_KEYS).take_while(fits).count()
}

impl Txn {
    /// One of these keys, or a key of these ranges, that another transaction has written or deleted
    /// after `since`, up to the snapshot, with the timestamp of that change. It is a read, and
    /// takes about as long as a scan of the ranges.
    ///
    /// Needs [`Builder::changes_tables`](crate::Builder::changes_tables) and cluster version 5.
    ///
    /// # Errors
    /// [`KvError::SnapshotTooOld`](crate::KvError::SnapshotTooOld) if storage no longer keeps
    /// `since`.
    pub async fn first_change(
        &self,
        since: Timestamp,
        keys: Vec<Key>,
        ranges: Vec<KeyRange>,
    ) -> Result<Option<(Key, Timestamp)>> {
        let mut search = ChangeSearch::new(since, keys, ranges);
        loop {
            let change = search.absorb(self.request_change(search.request()).await?);
            if change.is_some() || search.is_done() {
                return Ok(change);
            }
        }
    }

    pub(crate) async fn request_change(&self, request: FirstChangeRequest) -> Result<FirstChangeResponse> {
        match self.call(Op::FirstChange(request), "looking for changes").await? {
            Reply::Changed(answer) => {
                self.open.note_snapshot(answer.snapshot.as_ref());
                Ok(answer)
            }
            _ => Err(wrong_answer("a request for changes")),
        }
    }
}
