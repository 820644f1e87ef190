//! Watches that read the same commits, and what each of them is sent. No I/O.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use meridian_types::{KeyRange, Timestamp};
use tokio::time::Instant;

use super::commit::{Chunk, Commit};
use super::index::Index;

/// One step ends with the timestamp with which its commits have touched this many ranges. That
/// bounds its time and memory if many watches overlap.
const MAX_MATCHES: usize = 16_384;

/// The keys of a watch: ascending ranges.
pub(super) type Spans = Arc<[KeyRange]>;

pub(super) struct Watch {
    pub id: u64,
    pub spans: Spans,
    /// It needs no commit up to here.
    pub position: Timestamp,
    /// The time between two progress marks.
    pub every: Duration,
    /// When the next one is due.
    pub due: Instant,
}

/// What some watches with the same keys are sent, in one update.
pub(super) struct Delivery {
    pub ids: Vec<u64>,
    pub spans: Spans,
    pub commits: Vec<Arc<Commit>>,
    pub through: Timestamp,
}

#[derive(Default)]
pub(super) struct Watches {
    /// By their keys and ids. Invariant: no inner map is empty.
    groups: BTreeMap<Spans, BTreeMap<u64, Watch>>,
    spans: BTreeMap<u64, Spans>,
    index: Index<Spans>,
}

impl Watches {
    pub fn count(&self) -> usize {
        self.spans.len()
    }

    pub fn has(&self, id: u64) -> bool {
        self.spans.contains_key(&id)
    }

    pub fn iter(&self) -> impl Iterator<Item = &Watch> {
        self.groups.values().flat_map(BTreeMap::values)
    }

    pub fn insert(&mut self, watch: Watch) {
        self.index.insert(&watch.spans, &watch.spans);
        self.spans.insert(watch.id, watch.spans.clone());
        self.groups
            .entry(watch.spans.clone())
            .or_default()
            .insert(watch.id, watch);
    }

    pub fn remove(&mut self, id: u64) -> Option<Watch> {
        let spans = self.spans.remove(&id)?;
        self.index.remove(&spans, &spans);
        let group = self.groups.get_mut(&spans)?;
        let watch = group.remove(&id);
        if group.is_empty() {
            self.groups.remove(&spans);
        }
        watch
    }

    /// Removes all watches. They have been sent everything up to `through`.
    pub fn drain(&mut self, through: Timestamp) -> Vec<Watch> {
        let all = std::mem::take(self)
            .groups
            .into_values()
            .flat_map(BTreeMap::into_values);
        let moved = |watch: Watch| Watch {
            position: watch.position.max(through),
            ..watch
        };
        all.map(moved).collect()
    }

    /// Takes the first commits of the chunk, and returns what is to be sent of them.
    pub fn step(&mut self, chunk: &mut Chunk) -> Vec<Delivery> {
        let mut touched: BTreeMap<Spans, Vec<Arc<Commit>>> = BTreeMap::new();
        let (mut matches, mut last) = (0, Timestamp::ZERO);
        while chunk
            .commits
            .front()
            .is_some_and(|next| matches < MAX_MATCHES || next.timestamp == last)
            && let Some(commit) = chunk.commits.pop_front()
        {
            last = commit.timestamp;
            self.index.find(&commit, |spans| {
                matches += 1;
                let commits = touched.entry(spans.clone()).or_default();
                if commits.last().is_none_or(|other| !Arc::ptr_eq(other, &commit)) {
                    commits.push(commit.clone());
                }
            });
        }
        let through = if chunk.commits.is_empty() {
            chunk.through
        } else {
            last
        };
        let mut deliveries = Vec::with_capacity(touched.len());
        for (spans, commits) in touched {
            // The watches by how many of the commits they do not need.
            let mut by_start: BTreeMap<usize, Vec<u64>> = BTreeMap::new();
            for watch in self
                .groups
                .get_mut(&spans)
                .into_iter()
                .flat_map(BTreeMap::values_mut)
            {
                let start = commits.partition_point(|commit| commit.timestamp <= watch.position);
                if start < commits.len() {
                    watch.position = through;
                    by_start.entry(start).or_default().push(watch.id);
                }
            }
            deliveries.extend(by_start.into_iter().map(|(start, ids)| Delivery {
                ids,
                spans: spans.clone(),
                commits: commits[start..].to_vec(),
                through,
            }));
        }
        deliveries
    }

    /// The progress marks that are due before `next`. All commits up to `through` were sent.
    pub fn marks(&mut self, through: Timestamp, now: Instant, next: Instant) -> Vec<Delivery> {
        let mut deliveries = Vec::new();
        for (spans, group) in &mut self.groups {
            let mut ids = Vec::new();
            for watch in group
                .values_mut()
                .filter(|watch| watch.due < next && watch.position < through)
            {
                (watch.position, watch.due) = (through, now + watch.every);
                ids.push(watch.id);
            }
            if !ids.is_empty() {
                let (spans, commits) = (spans.clone(), Vec::new());
                deliveries.push(Delivery {
                    ids,
                    spans,
                    commits,
                    through,
                });
            }
        }
        deliveries
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn watches(each: &[(&str, u64)], now: Instant) -> Watches {
        let mut watches = Watches::default();
        for (id, (prefix, position)) in (1..).zip(each) {
            watches.insert(Watch {
                id,
                spans: [KeyRange::prefix((*prefix).into())].into(),
                position: Timestamp(*position),
                every: SECOND,
                due: now,
            });
        }
        watches
    }

    fn chunk(commits: impl IntoIterator<Item = Commit>, through: u64) -> Chunk {
        let commits = commits.into_iter().map(Arc::new).collect();
        Chunk {
            commits,
            through: Timestamp(through),
        }
    }

    fn shown(deliveries: Vec<Delivery>) -> String {
        let show = |delivery: Delivery| {
            let commits: Vec<u64> = delivery.commits.iter().map(|commit| commit.timestamp.0).collect();
            format!("{:?} {commits:?} {}", delivery.ids, delivery.through)
        };
        deliveries.into_iter().map(show).collect::<Vec<_>>().join(", ")
    }

    #[test]
    fn equal_watches_share_an_update_and_none_gets_a_commit_twice() {
        let now = Instant::now();
        let mut watches = watches(&[("a", 0), ("a", 0), ("a", 11), ("a", 30), ("b", 0)], now);
        let commits = || chunk([Commit::of(11, &["a1", "a2"]), Commit::of(12, &["a1", "c"])], 15);
        assert_eq!(
            shown(watches.step(&mut commits())),
            "[1, 2] [11, 12] 15, [3] [12] 15"
        );
        assert_eq!(shown(watches.step(&mut commits())), "");
        assert!(watches.remove(2).is_some());
        let mut marks = |through, next| shown(watches.marks(Timestamp(through), now, next));
        assert_eq!(marks(20, now + SECOND), "[1, 3] [] 20, [5] [] 20");
        assert_eq!(marks(25, now + SECOND / 2), "");
    }

    #[test]
    fn a_step_does_not_end_within_a_timestamp() {
        let mut watches = watches(&[("a", 0)], Instant::now());
        let same = (0..=MAX_MATCHES).map(|_| Commit::of(11, &["a"]));
        let mut chunk = chunk(same.chain([Commit::of(12, &["a"])]), 15);
        let first = watches.step(&mut chunk);
        assert_eq!(
            (first[0].commits.len(), first[0].through),
            (MAX_MATCHES + 1, Timestamp(11))
        );
        assert_eq!(shown(watches.step(&mut chunk)), "[1] [12] 15");
    }
}
