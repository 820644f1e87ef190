//! Chooses the level for the files of a load. No I/O.
//!
//! fjall fills its levels from the last one. It merges level 0 into the highest one in use, and so
//! rewrites most of that. A load is therefore put under a *cover*: a higher level that is in use.

use crate::store::fjall_store::FILE_BYTES;

pub(super) const LEVELS: usize = 7;
const LAST: usize = LEVELS - 1;
/// A write waits for the [`Level::work`] of a memtable and this much. That is about the work of its
/// own files: with more, the write buffer would fill up meanwhile, and stall all commits.
const EXTRA_WORK: u64 = 16 << 20;
/// Merging a record takes about as long as merging so many bytes.
const RECORD_WORK: u64 = 64;
/// A level may have so many files of any size. Nothing merges those of a load, and reads wait while
/// fjall changes a level, in a time that grows with the square of its files.
const SMALL_FILES: u64 = 256;

#[derive(Clone, Copy, Default)]
pub(super) struct Level {
    pub bytes: u64,
    pub records: u64,
    pub files: u64,
    /// The bytes of those spans of the load that overlap none of its files.
    pub fitting_bytes: u64,
}

impl Level {
    fn work(&self) -> u64 {
        self.bytes.max(self.records * RECORD_WORK)
    }

    /// Whether it can take three quarters of changes of so many bytes, as further files.
    fn takes(&self, bytes: u64) -> bool {
        self.fitting_bytes * 4 >= bytes * 3 && self.files < SMALL_FILES + self.bytes / (FILE_BYTES / 2)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Choice {
    /// Takes what level 0 has.
    pub cover: usize,
    /// Takes the load.
    pub target: usize,
}

/// The bytes that fjall leaves in a level so far below the highest one. More in older stores.
fn capacity(depth: usize) -> u64 {
    4 * FILE_BYTES * 10_u64.pow(depth as u32)
}

/// The highest level in use below level 0, or else the last.
fn top(levels: &[Level; LEVELS]) -> usize {
    (1..LAST).find(|level| levels[*level].records > 0).unwrap_or(LAST)
}

/// Whether fjall would start no compaction, except of level 0.
pub(super) fn are_settled(levels: &[Level; LEVELS]) -> bool {
    let mut limited = levels[top(levels)..LAST].iter().enumerate();
    limited.all(|(depth, level)| level.bytes <= capacity(depth))
}

/// The lowest levels with which three quarters of changes of so many bytes are written once. The
/// rest goes through the memtable, which is slow.
pub(super) fn choose(levels: &[Level; LEVELS], bytes: u64, memtable_bytes: u64) -> Option<Choice> {
    let (top, total) = (
        top(levels),
        bytes + levels.iter().map(|level| level.bytes).sum::<u64>(),
    );
    // Each level slows reads and delays removals. So there is at most one more than the size needs.
    let is_allowed = |cover: usize| cover == top || cover >= LAST - 2 || total > capacity(LAST - 2 - cover);
    let max_work = memtable_bytes + EXTRA_WORK;
    let is_quick =
        |cover: usize| levels[0].records == 0 || levels[0].work() + levels[cover].work() <= max_work;
    let covers = (1..=top).rev();
    covers
        .filter(|cover| is_allowed(*cover) && is_quick(*cover))
        .find_map(|cover| {
            let has_room =
                |target: usize| target == LAST || levels[target].bytes + bytes <= capacity(target - cover);
            let fits = |target: &usize| levels[*target].takes(bytes) && has_room(*target);
            (cover + 1..LEVELS)
                .rfind(fits)
                .map(|target| Choice { cover, target })
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOAD: u64 = 32 << 20;

    /// Each with its number, its MiB, and whether the load fits between its files.
    fn levels(used: &[(usize, u64, bool)]) -> [Level; LEVELS] {
        let level = |size: u64, fits: bool| Level {
            bytes: size << 20,
            records: size,
            files: size.div_ceil(16),
            fitting_bytes: if fits { LOAD } else { LOAD / 2 },
        };
        let mut levels = [level(0, true); LEVELS];
        for (number, size, fits) in used {
            levels[*number] = level(*size, *fits);
        }
        levels
    }

    fn chosen(used: &[(usize, u64, bool)]) -> Option<(usize, usize)> {
        choose(&levels(used), LOAD, LOAD).map(|choice| (choice.cover, choice.target))
    }

    #[test]
    fn a_load_takes_the_lowest_level_and_adds_few() {
        assert_eq!(chosen(&[]), Some((5, 6)));
        assert_eq!(chosen(&[(5, 60, false), (6, 9_000, true)]), Some((5, 6)));
        assert_eq!(chosen(&[(6, 1, false)]), Some((4, 5)));
        assert_eq!(
            chosen(&[(4, 1, false), (5, 630, true), (6, 1, false)]),
            Some((3, 5))
        );
        assert_eq!(chosen(&[(5, 1, false), (6, 100, false)]), None);
        assert_eq!(chosen(&[(5, 1, false), (6, 700, false)]), Some((3, 4)));
    }

    #[test]
    fn a_load_waits_for_no_long_merge() {
        assert_eq!(chosen(&[(0, 20, false), (5, 20, false)]), Some((5, 6)));
        assert_eq!(chosen(&[(0, 20, false), (5, 60, false)]), Some((4, 6)));
        assert_eq!(chosen(&[(0, 60, false)]), None);
        let of_small_store = choose(&levels(&[(0, 4, false), (5, 20, false)]), LOAD, 4 << 20);
        assert_eq!(of_small_store, Some(Choice { cover: 4, target: 6 }));
    }

    #[test]
    fn small_files_do_not_pile_up() {
        for (files, target) in [(260, Some(6)), (270, None)] {
            let mut found = levels(&[(5, 1, false), (6, 80, true)]);
            found[6].files = files;
            assert_eq!(choose(&found, LOAD, LOAD).map(|choice| choice.target), target);
        }
    }

    #[test]
    fn only_the_levels_between_the_first_and_the_last_overflow() {
        assert!(are_settled(&levels(&[
            (0, 99, true),
            (5, 64, true),
            (6, 9_000, true)
        ])));
        assert!(!are_settled(&levels(&[(5, 65, true)])));
        assert!(are_settled(&levels(&[(4, 1, true), (5, 640, true)])));
        assert!(!are_settled(&levels(&[(4, 1, true), (5, 641, true)])));
    }
}
