//! The recent commits of the cluster, and which of them each call has yet to take. No I/O.
//!
//! ```text
//! start                    unread by a call                  through
//!   ├── dropped next ──────(after ─────── last] ────────────────┤
//! ```
//! Invariant: if a commit touches a watch that has joined and lies after its position, the call has
//! taken it since, or it lies in the call's unread part.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use meridian_types::{KeyRange, Timestamp};
use tokio::sync::Notify;

use super::commit::{CHUNK_BYTES, Chunk, Commit};
use super::index::Index;

/// The oldest commits are dropped beyond this size.
const MAX_BYTES: usize = 32 << 20;

#[derive(Default)]
pub(super) struct Recent {
    /// `commits` has all that lie after `start`, up to `through`.
    start: Timestamp,
    through: Timestamp,
    commits: VecDeque<Arc<Commit>>,
    bytes: usize,
    index: Index<u64>,
    calls: BTreeMap<u64, Place>,
}

struct Place {
    /// The timestamp before the first unread commit, and that of the last one.
    unread: Option<(Timestamp, Timestamp)>,
    wake: Arc<Notify>,
}

impl Place {
    fn add_unread(&mut self, after: Timestamp, last: Timestamp) {
        let (old_after, old_last) = self.unread.unwrap_or_else(|| {
            self.wake.notify_one();
            (after, last)
        });
        self.unread = Some((after.min(old_after), last.max(old_last)));
    }
}

/// Commits that the call has not taken were dropped. It has taken all up to this timestamp.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Overtaken(pub Timestamp);

impl Recent {
    /// Only watches from this position on can join.
    pub fn start(&self) -> Timestamp {
        self.start
    }

    /// Drops all commits, and goes on after `position`. Calls are overtaken if that leaves a gap.
    pub fn skip_to(&mut self, position: Timestamp) {
        for place in self.calls.values_mut() {
            place.add_unread(self.through, position);
        }
        (self.start, self.through) = (position, position);
        (self.commits, self.bytes) = (VecDeque::new(), 0);
    }

    /// Adds the next commits, and wakes the calls that they concern.
    pub fn publish(&mut self, commits: Vec<Commit>, through: Timestamp) {
        for commit in commits {
            let before = Timestamp(commit.timestamp.0.saturating_sub(1));
            self.index.find(&commit, |call| {
                if let Some(place) = self.calls.get_mut(call) {
                    place.add_unread(before, commit.timestamp);
                }
            });
            self.bytes += commit.bytes;
            self.commits.push_back(Arc::new(commit));
        }
        self.through = through;
        while self.bytes > MAX_BYTES
            && let Some(oldest) = self.commits.pop_front()
        {
            self.bytes -= oldest.bytes;
            self.start = oldest.timestamp;
        }
    }

    /// Whether a watch that has joined is touched by this commit.
    pub fn is_watched(&self, commit: &Commit) -> bool {
        self.index.is_touched(commit)
    }

    /// Adds a call. `wake` is notified when it has something to take.
    pub fn add_call(&mut self, call: u64, wake: Arc<Notify>) {
        self.calls.insert(call, Place { unread: None, wake });
    }

    /// Removes a call whose watches have left. Returns whether it was the last one.
    pub fn remove_call(&mut self, call: u64) -> bool {
        self.calls.remove(&call);
        self.calls.is_empty()
    }

    /// Adds a watch, unless commits after its position were dropped.
    pub fn join(&mut self, call: u64, spans: &[KeyRange], position: Timestamp) -> bool {
        let Some(place) = self.calls.get_mut(&call).filter(|_| position >= self.start) else {
            return false;
        };
        if position < self.through {
            place.add_unread(position, self.through);
        }
        self.index.insert(spans, &call);
        true
    }

    pub fn leave(&mut self, call: u64, spans: &[KeyRange]) {
        self.index.remove(spans, &call);
    }

    /// The next commits that may concern the call. After a join they may repeat earlier ones.
    pub fn take(&mut self, call: u64) -> Result<Chunk, Overtaken> {
        let mut chunk = Chunk {
            commits: VecDeque::new(),
            through: self.through,
        };
        let Some(place) = self.calls.get_mut(&call) else {
            return Ok(chunk);
        };
        let Some((mut after, last)) = place.unread.take() else {
            return Ok(chunk);
        };
        if after < self.start {
            return Err(Overtaken(after));
        }
        let first = self.commits.partition_point(|commit| commit.timestamp <= after);
        let mut bytes = 0;
        for commit in self
            .commits
            .range(first..)
            .take_while(|commit| commit.timestamp <= last)
        {
            if bytes >= CHUNK_BYTES && commit.timestamp > after {
                place.add_unread(after, last);
                chunk.through = after;
                break;
            }
            (bytes, after) = (bytes + commit.bytes, commit.timestamp);
            chunk.commits.push_back(commit.clone());
        }
        Ok(chunk)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    fn prefix(text: &str) -> [KeyRange; 1] {
        [KeyRange::prefix(text.into())]
    }

    /// Call 1 watches `a`, and call 2 `b`, from 10 on.
    fn recent() -> (Recent, [Arc<Notify>; 2]) {
        let (mut recent, wakes) = (Recent::default(), [Arc::default(), Arc::default()]);
        recent.skip_to(Timestamp(10));
        for (call, keys, wake) in [(1, "a", &wakes[0]), (2, "b", &wakes[1])] {
            recent.add_call(call, Arc::clone(wake));
            assert!(recent.join(call, &prefix(keys), Timestamp(10)));
        }
        (recent, wakes)
    }

    fn taken(recent: &mut Recent, call: u64) -> (Vec<u64>, u64) {
        let Chunk { commits, through } = recent.take(call).unwrap();
        (
            commits.iter().map(|commit| commit.timestamp.0).collect(),
            through.0,
        )
    }

    fn large(timestamp: u64, bytes: usize) -> Commit {
        Commit {
            bytes,
            ..Commit::of(timestamp, &["a"])
        }
    }

    #[test]
    fn only_the_calls_that_a_commit_touches_are_woken() {
        let (mut recent, wakes) = recent();
        let commits = vec![
            Commit::of(11, &["c"]),
            Commit::of(12, &["a1"]),
            Commit::of(13, &["c"]),
        ];
        recent.publish(commits, Timestamp(15));
        let woken = wakes.map(|wake| wake.notified().now_or_never().is_some());
        assert_eq!(woken, [true, false]);
        assert_eq!(taken(&mut recent, 1), (vec![12], 15));
        assert_eq!(taken(&mut recent, 1), (vec![], 15));
        assert_eq!(taken(&mut recent, 2), (vec![], 15));
        assert!(!recent.join(2, &prefix("c"), Timestamp(9)));
        assert!(recent.join(2, &prefix("c"), Timestamp(11)));
        assert_eq!(taken(&mut recent, 2), (vec![12, 13], 15));
    }

    #[test]
    fn a_chunk_does_not_end_within_a_timestamp() {
        let (mut recent, _) = recent();
        recent.publish(
            [11, 11, 12].map(|at| large(at, CHUNK_BYTES)).into(),
            Timestamp(15),
        );
        assert_eq!(taken(&mut recent, 1), (vec![11, 11], 11));
        assert_eq!(taken(&mut recent, 1), (vec![12], 15));
    }

    #[test]
    fn a_call_is_overtaken_only_if_it_misses_something() {
        let (mut recent, _) = recent();
        recent.publish([12, 13].map(|at| large(at, MAX_BYTES)).into(), Timestamp(15));
        assert_eq!(recent.take(1).unwrap_err(), Overtaken(Timestamp(11)));
        assert_eq!(taken(&mut recent, 2), (vec![], 15));
        recent.skip_to(Timestamp(20));
        assert_eq!(recent.take(2).unwrap_err(), Overtaken(Timestamp(15)));
    }
}
