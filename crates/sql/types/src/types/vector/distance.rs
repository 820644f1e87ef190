//! The distances between vectors, and between bit strings.
//!
//! Sums are in single precision, in an order that is the same on every processor.

use std::cmp::Ordering;

use super::{data_error, elements, name, sparse};
use crate::types::bits;
use crate::{Datum, Oid, SqlError, SqlResult};

/// So many partial sums are independent, which lets the compiler use vector instructions.
const LANES: usize = 8;

/// A kind of distance. Pushdown programs name it by its number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Metric {
    /// The Euclidean distance.
    L2,
    /// The negative inner product.
    InnerProduct,
    /// One minus the cosine of the angle.
    Cosine,
    /// The sum of the absolute differences.
    L1,
    /// The number of different bits.
    Hamming,
    /// One minus the share of the set bits that both have.
    Jaccard,
}

/// A decoded operand of a distance.
#[derive(Clone, Debug)]
pub enum Vector {
    /// A value of this type, `vector` or `halfvec`.
    Dense(Oid, Vec<f32>),
    /// The dimensions and the non-zero elements of a `sparsevec`.
    Sparse(usize, Vec<sparse::Pair>),
    /// The length of a bit string, and its bits in [groups](bits::groups).
    Bits(usize, Vec<u8>),
}

impl Vector {
    /// `None`: it is NULL.
    pub fn of(value: &Datum) -> Option<Self> {
        match value {
            Datum::Opaque(ty, bytes) => Some(Self::stored(*ty, bytes)),
            _ => None,
        }
    }

    /// The value of a type that has these bytes.
    pub fn stored(ty: Oid, bytes: &[u8]) -> Self {
        match ty {
            Oid::SPARSEVEC => Self::Sparse(sparse::dimensions(bytes), sparse::pairs(bytes).collect()),
            Oid::BIT | Oid::VARBIT => {
                let (length, groups) = bits::groups(bytes);
                Self::Bits(length, groups)
            }
            _ => Self::Dense(ty, elements(ty, bytes)),
        }
    }

    /// How many dimensions or bits it has.
    pub fn dimensions(&self) -> usize {
        match self {
            Self::Dense(_, elements) => elements.len(),
            Self::Sparse(dimensions, _) | Self::Bits(dimensions, _) => *dimensions,
        }
    }

    /// Its Euclidean length.
    pub fn norm(&self) -> f64 {
        let square = |element: f32| f64::from(element) * f64::from(element);
        let sum = match self {
            Self::Dense(_, elements) => elements.iter().fold(0.0, |sum, it| sum + square(*it)),
            Self::Sparse(_, pairs) => pairs.iter().fold(0.0, |sum, (_, it)| sum + square(*it)),
            Self::Bits(_, groups) => count(groups, groups, |a, _| a),
        };
        sum.sqrt()
    }
}

/// Refuses the operands of one type unless they have the same dimensions.
pub fn check_same_dimensions(ty: Oid, a: usize, b: usize) -> SqlResult<()> {
    match ty {
        _ if a == b => Ok(()),
        Oid::BIT => Err(data_error(format!("different bit lengths {a} and {b}"))),
        _ => Err(data_error(format!(
            "different {} dimensions {a} and {b}",
            name(ty)
        ))),
    }
}

fn check(a: &Vector, b: &Vector) -> SqlResult<()> {
    let ty = match a {
        Vector::Dense(ty, _) => *ty,
        Vector::Sparse(..) => Oid::SPARSEVEC,
        Vector::Bits(..) => Oid::BIT,
    };
    check_same_dimensions(ty, a.dimensions(), b.dimensions())
}

fn unlike() -> SqlError {
    SqlError::internal("the operands do not suit their distance")
}

/// The sum of `term` over the dimensions. It must be zero for two zeros.
#[inline]
fn sum(a: &Vector, b: &Vector, term: impl Fn(f32, f32) -> f32) -> SqlResult<f64> {
    check(a, b)?;
    match (a, b) {
        (Vector::Dense(_, a), Vector::Dense(_, b)) => Ok(dense_sum(a, b, term).into()),
        (Vector::Sparse(_, a), Vector::Sparse(_, b)) => Ok(sparse_sum(a, b, term).into()),
        _ => Err(unlike()),
    }
}

#[inline]
fn dense_sum(a: &[f32], b: &[f32], term: impl Fn(f32, f32) -> f32) -> f32 {
    let ((a, a_rest), (b, b_rest)) = (a.as_chunks::<LANES>(), b.as_chunks::<LANES>());
    let mut lanes = [0.0; LANES];
    for (a, b) in a.iter().zip(b) {
        for (lane, (a, b)) in lanes.iter_mut().zip(a.iter().zip(b)) {
            *lane += term(*a, *b);
        }
    }
    let rest = a_rest.iter().zip(b_rest);
    rest.fold(lanes.iter().sum(), |sum, (a, b)| sum + term(*a, *b))
}

#[inline]
fn sparse_sum(a: &[sparse::Pair], b: &[sparse::Pair], term: impl Fn(f32, f32) -> f32) -> f32 {
    let (mut a, mut b, mut sum) = (a.iter().peekable(), b.iter().peekable(), 0.0);
    loop {
        let order = match (a.peek(), b.peek()) {
            (None, None) => return sum,
            (Some(a), Some(b)) => a.0.cmp(&b.0),
            (Some(_), None) => Ordering::Less,
            (None, Some(_)) => Ordering::Greater,
        };
        let pairs = [a.next_if(|_| order.is_le()), b.next_if(|_| order.is_ge())];
        let [left, right] = pairs.map(|pair| pair.map_or(0.0, |pair| pair.1));
        sum += term(left, right);
    }
}

/// The number of bits that are set in the combined groups.
#[inline]
fn count(a: &[u8], b: &[u8], combine: impl Fn(u8, u8) -> u8) -> f64 {
    let ones = a.iter().zip(b).map(|(a, b)| combine(*a, *b).count_ones());
    ones.sum::<u32>().into()
}

/// The square of the Euclidean distance.
pub fn squared_distance(a: &Vector, b: &Vector) -> SqlResult<f64> {
    sum(a, b, |a, b| (a - b) * (a - b))
}

impl Metric {
    /// All of them, in the order of their numbers.
    pub const ALL: [Self; 6] = [
        Self::L2,
        Self::InnerProduct,
        Self::Cosine,
        Self::L1,
        Self::Hamming,
        Self::Jaccard,
    ];

    /// The symbol of its operator.
    pub const fn operator(self) -> &'static str {
        match self {
            Self::L2 => "<->",
            Self::InnerProduct => "<#>",
            Self::Cosine => "<=>",
            Self::L1 => "<+>",
            Self::Hamming => "<~>",
            Self::Jaccard => "<%>",
        }
    }

    /// The result of that operator.
    pub fn between(self, a: &Vector, b: &Vector) -> SqlResult<f64> {
        let product = |a, b| sum(a, b, |a, b| a * b);
        Ok(match (self, a, b) {
            (Self::L2, ..) => squared_distance(a, b)?.sqrt(),
            (Self::InnerProduct, ..) => -product(a, b)?,
            (Self::Cosine, ..) => {
                let cosine = product(a, b)? / (product(a, a)? * product(b, b)?).sqrt();
                1.0 - cosine.clamp(-1.0, 1.0)
            }
            (Self::L1, ..) => sum(a, b, |a, b| (a - b).abs())?,
            (Self::Hamming, Vector::Bits(_, left), Vector::Bits(_, right)) => {
                check(a, b)?;
                count(left, right, |a, b| a ^ b)
            }
            (Self::Jaccard, Vector::Bits(_, left), Vector::Bits(_, right)) => {
                check(a, b)?;
                1.0 - count(left, right, |a, b| a & b) / count(left, right, |a, b| a | b).max(1.0)
            }
            _ => return Err(unlike()),
        })
    }
}
