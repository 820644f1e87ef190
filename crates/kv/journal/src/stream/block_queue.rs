//! A queue that grows and shrinks in blocks.
//!
//! The index of a busy stream takes a gigabyte. In one piece it would double, be copied while
//! appends wait, and keep its largest size.

use std::collections::VecDeque;
use std::ops::Range;

/// Invariant: all blocks but the last have `BLOCK` items.
pub struct BlockQueue<T, const BLOCK: usize = 4_096> {
    blocks: VecDeque<Vec<T>>,
    /// The items at the start of the first block that were removed.
    removed: usize,
    len: usize,
}

impl<T, const BLOCK: usize> Default for BlockQueue<T, BLOCK> {
    fn default() -> Self {
        Self {
            blocks: VecDeque::new(),
            removed: 0,
            len: 0,
        }
    }
}

impl<T, const BLOCK: usize> BlockQueue<T, BLOCK> {
    pub fn len(&self) -> usize {
        self.len
    }

    fn at(&self, index: usize) -> &T {
        let offset = self.removed + index;
        &self.blocks[offset / BLOCK][offset % BLOCK]
    }

    pub fn get(&self, index: usize) -> Option<&T> {
        (index < self.len).then(|| self.at(index))
    }

    pub fn get_mut(&mut self, index: usize) -> Option<&mut T> {
        let offset = self.removed.checked_add(index)?;
        self.blocks.get_mut(offset / BLOCK)?.get_mut(offset % BLOCK)
    }

    /// The items with these indices, as far as they exist.
    pub fn range(&self, indices: Range<usize>) -> impl DoubleEndedIterator<Item = &T> + ExactSizeIterator {
        (indices.start..indices.end.min(self.len)).map(|index| self.at(index))
    }

    /// The number of items that satisfy `is_before`. They must all come before the others.
    pub fn partition_point(&self, is_before: impl Fn(&T) -> bool) -> usize {
        let (mut low, mut high) = (0, self.len);
        while low < high {
            let middle = low.midpoint(high);
            match is_before(self.at(middle)) {
                true => low = middle + 1,
                false => high = middle,
            }
        }
        low
    }

    pub fn push_back(&mut self, item: T) {
        match self.blocks.back_mut() {
            Some(last) if last.len() < BLOCK => last.push(item),
            _ => self.blocks.push_back(vec![item]),
        }
        self.len += 1;
    }

    /// Removes the first `count` items, or all.
    pub fn remove_front(&mut self, count: usize) {
        let count = count.min(self.len);
        self.len -= count;
        self.removed += count;
        self.blocks.drain(..self.removed / BLOCK);
        self.removed %= BLOCK;
    }

    /// Keeps at most the first `len` items.
    pub fn truncate(&mut self, len: usize) {
        self.len = self.len.min(len);
        let end = self.removed + self.len;
        self.blocks.truncate(end.div_ceil(BLOCK));
        if let Some(partial) = self.blocks.get_mut(end / BLOCK) {
            partial.truncate(end % BLOCK);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn it_behaves_like_a_vector_and_frees_its_blocks(
            steps in prop::collection::vec((0..4_u8, 0..14_usize), 1..40),
        ) {
            let (mut queue, mut model, mut numbers) = (BlockQueue::<usize, 4>::default(), Vec::new(), 0..);
            for (step, count) in steps {
                match step {
                    0 => {
                        queue.remove_front(count);
                        model.drain(..count.min(model.len()));
                    }
                    1 => {
                        queue.truncate(count);
                        model.truncate(count);
                    }
                    _ => for number in numbers.by_ref().take(count) {
                        queue.push_back(number);
                        model.push(number);
                    },
                }
                prop_assert_eq!(queue.len(), model.len());
                prop_assert!(queue.range(0..usize::MAX).eq(&model));
                prop_assert_eq!(queue.get(count), model.get(count));
                prop_assert_eq!(queue.get_mut(count), model.get_mut(count));
                let is_before = |number: &usize| number + count < numbers.start;
                prop_assert_eq!(queue.partition_point(is_before), model.partition_point(is_before));
                prop_assert!(queue.blocks.len() <= model.len() / 4 + 2);
            }
        }
    }
}
