//! Decides the size and the time of a fold's next commit. Nothing here waits or does I/O.
//!
//! A client's read waits until storage has applied all earlier commits. So beside clients, a fold
//! has one block in flight, and pauses after its commit. Only distance justifies more blocks.

use std::collections::VecDeque;

use crate::CHUNK_BYTES;
use crate::block::BlockInfo;
use crate::throttle::{BYTES_PER_KEY, pause_ms};

/// Enough to hide a round trip between regions.
pub(super) const IN_FLIGHT: usize = 3;
/// Beside clients, one more commit is in flight for each such time that the fastest one takes.
const DISTANCE_MS: u64 = 20;
/// The fastest of so many commits is taken to have met no queue.
const SAMPLES: usize = 32;

/// The next commit of a fold.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Step {
    pub(super) blocks: usize,
    /// It waits until fewer commits than this are in flight, and then pauses.
    pub(super) in_flight: usize,
    pub(super) pause_ms: u64,
}

/// What a fold has learned from its commits.
#[derive(Default)]
pub(super) struct Pace {
    /// A commit waits for this fold, so it never pauses.
    is_awaited: bool,
    /// A process has asked it to give way.
    pub(super) is_asked: bool,
    recent_ms: VecDeque<u64>,
    /// How many commits in a row have found their blocks folded.
    needless: usize,
}

impl Pace {
    pub(super) fn new(is_awaited: bool, is_asked: bool) -> Self {
        Self {
            is_awaited,
            is_asked,
            ..Self::default()
        }
    }

    /// Notes the duration of a commit with its read. `None`: others had folded its blocks.
    pub(super) fn note(&mut self, took_ms: Option<u64>) {
        self.needless = if took_ms.is_some() { 0 } else { self.needless + 1 };
        self.recent_ms.extend(took_ms);
        if self.recent_ms.len() > SAMPLES {
            self.recent_ms.pop_front();
        }
    }

    /// The commit of this block, beside clients.
    pub(super) fn giving_way(&self, block: &BlockInfo) -> Step {
        let keys = block.keys.max(block.raw_bytes / BYTES_PER_KEY);
        let pause_ms = pause_ms(keys, self.recent_ms.back().copied().unwrap_or_default());
        if pause_ms == 0 || self.needless >= IN_FLIGHT {
            return Step::at_once(1);
        }
        let fastest_ms = self.recent_ms.iter().copied().min().unwrap_or_default();
        Step {
            blocks: 1,
            in_flight: IN_FLIGHT.min(1 + (fastest_ms / DISTANCE_MS) as usize),
            pause_ms: if self.is_awaited { 0 } else { pause_ms },
        }
    }
}

impl Step {
    fn at_once(blocks: usize) -> Self {
        Self {
            blocks,
            in_flight: IN_FLIGHT,
            pause_ms: 0,
        }
    }

    /// The commit of as many of the first blocks as fit.
    pub(super) fn full(directory: &[BlockInfo], blocks: &[usize], most_keys: usize) -> Self {
        let (mut keys, mut bytes) = (0, 0);
        let fitting = blocks.iter().map(|index| &directory[*index]).take_while(|info| {
            (keys, bytes) = (keys + info.keys, bytes + info.raw_bytes);
            keys <= most_keys && bytes <= CHUNK_BYTES
        });
        Self::at_once(fitting.count().max(1))
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn block(keys: usize, raw_bytes: usize) -> BlockInfo {
        BlockInfo {
            first: Bytes::new(),
            last: Bytes::new(),
            keys,
            raw_bytes,
            stored_bytes: raw_bytes,
        }
    }

    /// The commits in flight and the pause.
    fn after(is_awaited: bool, commits: &[Option<u64>]) -> (usize, u64) {
        let mut pace = Pace::new(is_awaited, false);
        for took_ms in commits {
            pace.note(*took_ms);
        }
        let step = pace.giving_way(&block(1_000, 32 << 10));
        (step.in_flight, step.pause_ms)
    }

    #[test]
    fn slow_commits_lengthen_the_pause_and_only_distance_adds_commits() {
        assert_eq!(after(false, &[]), (1, 5));
        assert_eq!(after(false, &[Some(4), Some(14)]), (1, 28));
        assert_eq!(after(false, &[Some(4), Some(900)]), (1, 30));
        assert_eq!(after(false, &[Some(4), Some(900), Some(2)]), (1, 5));
        assert_eq!(after(false, &[Some(70), None, Some(72)]), (3, 30));
        let mut moved = [Some(70); SAMPLES + 1];
        moved[0] = Some(4);
        assert_eq!(after(false, &moved), (3, 30));
    }

    #[test]
    fn an_awaited_fold_and_folded_blocks_have_no_pause() {
        assert_eq!(after(true, &[Some(4), Some(14)]), (1, 0));
        assert_eq!(after(false, &[None; 3]), (3, 0));
        assert_eq!(after(false, &[None, None, None, Some(4), None]), (1, 8));
    }

    #[test]
    fn keys_and_bytes_both_count() {
        assert_eq!(Pace::default().giving_way(&block(64, 512 << 10)).pause_ms, 10);
        let directory = [block(9, 1), block(9, 1), block(1, CHUNK_BYTES)];
        for (most_keys, blocks) in [(1, 1), (17, 1), (99, 2)] {
            assert_eq!(
                Step::full(&directory, &[0, 1, 2], most_keys),
                Step::at_once(blocks)
            );
        }
    }
}
