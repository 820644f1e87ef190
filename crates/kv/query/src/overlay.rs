//! Merges a page of stored rows with the transaction's own writes (R7).
//!
//! ```text
//! stored page   a  c  e |            border: the page ends here, more may follow
//! own writes      b -c  | f          f waits for the page that reaches it
//! merged        a b   e |
//! ```

use std::collections::VecDeque;

use meridian_rpc::v1::Row;
use meridian_types::Key;

use crate::buffer::Buffered;

/// The own writes that a scan has not reached yet.
///
/// Invariant: in scan order, which is ascending, or descending if `reverse`.
#[derive(Debug)]
pub(crate) struct Overlay {
    own: VecDeque<(Key, Buffered)>,
    reverse: bool,
}

impl Overlay {
    /// Takes own writes in ascending order, for a scan in the given direction.
    pub(crate) fn new(own: Vec<(Key, Buffered)>, reverse: bool) -> Self {
        let mut own = VecDeque::from(own);
        if reverse {
            own.make_contiguous().reverse();
        }
        Self { own, reverse }
    }

    /// How many own writes the scan has not reached yet.
    pub(crate) fn len(&self) -> usize {
        self.own.len()
    }

    /// The key of the own write that the scan reaches next.
    pub(crate) fn next_key(&self) -> Option<&Key> {
        self.own.front().map(|(key, _)| key)
    }

    /// Takes the own writes from a key on. Forwards.
    pub(crate) fn split_off(&mut self, from: &Key) -> Self {
        let kept = self.own.partition_point(|(key, _)| key < from);
        Self {
            own: self.own.split_off(kept),
            reverse: self.reverse,
        }
    }

    /// Merges one stored page. Rows are in scan order. `border`: where the next page begins, or
    /// `None` if this is the last one. A forward scan reads the border key with the next page, a
    /// reverse scan with this one. `row` turns an own value into a row, or into `None` if a
    /// predicate rejects it.
    pub(crate) fn merge(
        &mut self,
        stored: Vec<Row>,
        border: Option<&Key>,
        row: impl Fn(&Key, &bytes::Bytes) -> Option<Row>,
    ) -> Vec<Row> {
        if self.own.is_empty() {
            return stored;
        }
        let reverse = self.reverse;
        let mut merged = Vec::with_capacity(stored.len());
        for stored in stored {
            while let Some((key, value)) = self.pop_own(|key| before(reverse, key, &stored)) {
                merged.extend(value.and_then(|value| row(&key, &value)));
            }
            // An own write to the same key replaces the stored row. The next round returns it.
            let hidden = self.own.front().is_some_and(|(key, _)| *key.0 == *stored.key);
            if !hidden {
                merged.push(stored);
            }
        }
        let covered =
            |key: &Key| border.is_none_or(|border| if reverse { key >= border } else { key < border });
        while let Some((key, value)) = self.pop_own(covered) {
            merged.extend(value.and_then(|value| row(&key, &value)));
        }
        merged
    }

    /// Takes the next own write if the scan has reached it.
    fn pop_own(&mut self, is_due: impl Fn(&Key) -> bool) -> Option<(Key, Buffered)> {
        match self.own.front() {
            Some((key, _)) if is_due(key) => self.own.pop_front(),
            _ => None,
        }
    }
}

/// Whether the scan reaches `key` before the stored row.
fn before(reverse: bool, key: &Key, stored: &Row) -> bool {
    if reverse {
        *key.0 > *stored.key
    } else {
        *key.0 < *stored.key
    }
}
