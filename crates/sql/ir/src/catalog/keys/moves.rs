//! The pointers by which a cursor follows a row whose primary key has changed, or learns that it
//! has left its partition.
//!
//! A pointer is only ever deleted, so it leaves no garbage, and only a search for changes finds it
//! (R28). Its key has the row's key and the *step* of the move. The steps of one row key ascend in
//! the order of their moves, and moves with the same step are simultaneous.

use bytes::{Buf, BufMut, Bytes};

use super::{INDEX_BYTES, after_index, index, prefix_end, storage};

/// Two row keys that are cut to this length fit into one key of every cluster version.
const MAX_ROW_BYTES: usize = 2_000;
/// A row that leaves a key comes before the one that takes it in the same step.
const DEPARTURE: u8 = 0;
const ARRIVAL: u8 = 1;

/// What a pointer says about the row that had its key before.
#[derive(Debug, PartialEq, Eq)]
pub enum Move {
    /// It has gone to this key, in this step.
    To(Bytes, u128),
    /// Another row has come, so it was deleted.
    Replaced,
    /// It has gone to another partition.
    Left,
}

fn cut(row: &[u8]) -> &[u8] {
    let rest = after_index(row);
    rest.get(..MAX_ROW_BYTES).unwrap_or(rest)
}

fn prefix(row: &[u8]) -> Vec<u8> {
    [&index(storage(row).unwrap_or_default(), 0)[..], b"m", cut(row)].concat()
}

fn at_step(row: &[u8], step: u128) -> Vec<u8> {
    let mut key = prefix(row);
    key.put_u128(step);
    key
}

impl Move {
    /// The keys that a move deletes.
    pub fn pointers(old: &[u8], new: &[u8], step: u128) -> [Bytes; 2] {
        [
            [&at_step(old, step)[..], &[DEPARTURE], cut(new)].concat().into(),
            [&at_step(new, step)[..], &[ARRIVAL]].concat().into(),
        ]
    }

    /// The key that a move to another partition deletes. It has no kind, so it too comes before an
    /// arrival in the same step.
    pub fn exit(old: &[u8], step: u128) -> Bytes {
        at_step(old, step).into()
    }

    /// The range of the pointers of a row key, from a step on.
    pub fn range(row: &[u8], first_step: u128) -> (Bytes, Bytes) {
        (at_step(row, first_step).into(), prefix_end(&prefix(row)))
    }

    /// The range of the row keys that pointers cannot tell from this one, if it is that long.
    pub fn alike(row: &[u8]) -> Option<(Bytes, Bytes)> {
        let start = row.get(..INDEX_BYTES + MAX_ROW_BYTES)?;
        Some((Bytes::copy_from_slice(start), prefix_end(start)))
    }

    /// Reads a pointer of that range. Either of its row keys may stand for an [alike](Self::alike)
    /// one.
    pub fn read(row: &[u8], pointer: &[u8]) -> Option<Self> {
        let mut rest = pointer.strip_prefix(prefix(row).as_slice())?;
        let (step, kind) = (rest.try_get_u128().ok()?, rest.try_get_u8().ok());
        match kind {
            Some(DEPARTURE) => Some(Self::To([row.get(..INDEX_BYTES)?, rest].concat().into(), step)),
            Some(_) => Some(Self::Replaced),
            None => Some(Self::Left),
        }
    }
}
