//! The bounds of partitions, and their *slots*: the bytes under which the catalog's index has them.
//!
//! | bound | slots |
//! |---|---|
//! | list | one for each value: [`VALUE`] and its encoding |
//! | range | the lower end: for each part [`MIN`], [`MAX`], or [`VALUE`] and the encoding |
//! | hash | [`VALUE`], the modulus and the remainder |
//! | default | [`DEFAULT`] |
//!
//! The key of a row is a *point*, which is encoded like an end and so compares with the slots.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

pub(super) const MIN: u8 = 0;
pub(super) const VALUE: u8 = 1;
pub(super) const MAX: u8 = 2;
pub(super) const DEFAULT: u8 = 3;

/// FOR VALUES, or DEFAULT.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Bound {
    /// The rows that no other partition takes.
    Default,
    /// IN. A value may be NULL.
    List(Vec<BoundValue>),
    /// FROM and TO.
    Range {
        /// The lower end, which is included.
        from: Vec<RangeValue>,
        /// The upper end, which is not.
        to: Vec<RangeValue>,
    },
    /// WITH.
    Hash {
        /// The divisor of the hash.
        modulus: u32,
        /// What the division leaves.
        remainder: u32,
    },
}

/// A constant in a bound.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct BoundValue {
    /// The value, in the encoding of rows.
    pub value: Vec<u8>,
    /// The same as its [part of the key](super::KeyPart::encode) encodes it.
    pub key: Vec<u8>,
}

/// A part of an end of a range.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RangeValue {
    /// MINVALUE
    Min,
    /// A constant.
    Value(BoundValue),
    /// MAXVALUE
    Max,
}

impl Bound {
    /// The bytes under which the catalog's index has its partition.
    pub fn slots(&self) -> Vec<Vec<u8>> {
        match self {
            Self::Default => vec![vec![DEFAULT]],
            Self::List(values) => values.iter().map(|it| [&[VALUE], &it.key[..]].concat()).collect(),
            Self::Range { from, to: _ } => vec![end(from)],
            Self::Hash { modulus, remainder } => vec![hash_slot(*modulus, *remainder)],
        }
    }

    /// Whether a row could belong to both bounds of one key.
    pub fn overlaps(&self, other: &Self) -> bool {
        if let Some((own, theirs)) = self.ends().zip(other.ends()) {
            return own.0 < theirs.1 && theirs.0 < own.1;
        }
        if let (
            Self::Hash { modulus, remainder },
            Self::Hash {
                modulus: theirs,
                remainder: rest,
            },
        ) = (self, other)
        {
            let step = modulus.min(theirs);
            return remainder % step == rest % step;
        }
        let slots = BTreeSet::from_iter(self.slots());
        other.slots().iter().any(|slot| slots.contains(slot))
    }

    /// The encoded ends, if it is a range.
    pub fn ends(&self) -> Option<(Vec<u8>, Vec<u8>)> {
        match self {
            Self::Range { from, to } => Some((end(from), end(to))),
            Self::Default | Self::List(_) | Self::Hash { .. } => None,
        }
    }
}

pub(super) fn hash_slot(modulus: u32, remainder: u32) -> Vec<u8> {
    [&[VALUE], &modulus.to_be_bytes()[..], &remainder.to_be_bytes()].concat()
}

fn end(parts: &[RangeValue]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for part in parts {
        match part {
            RangeValue::Min => bytes.push(MIN),
            RangeValue::Value(value) => bytes.extend([VALUE].iter().chain(&value.key)),
            RangeValue::Max => bytes.push(MAX),
        }
    }
    bytes
}
