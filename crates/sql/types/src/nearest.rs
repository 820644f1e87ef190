//! The arithmetic of vector indexes: clustered lists of quantized vectors.
//!
//! ```text
//! value ─features─> rotated vector ─codebook─> its list, and its offset from that list's centroid
//!                                                            └─code─> four bits for each dimension
//! ```
//! A search reads the lists whose centroids are nearest, derives a lower bound on the distance from
//! each code, and computes the exact distances in the order of these bounds. The estimator of the
//! codes is that of RaBitQ (Gao and Long, 2024).
//!
//! Invariant: an [`entry`] depends on the value and the codebook alone, on every processor and in
//! every release, because a delete must find it again. So its sums are either of integers, or in a
//! fixed order.
//!
//! | module | purpose |
//! |---|---|
//! | `features` | the point in space that stands for a value |
//! | `codebook`, `training` | the centroids; finds them in a sample |
//! | `code` | what an entry holds of its value, and what that tells about a distance |
//! | `search` | decides which lists and rows to read, and when rows are returned |

mod code;
mod codebook;
mod features;
mod search;
mod training;

pub use self::code::{Score, Scorer};
pub use self::codebook::Codebook;
pub use self::features::{feature_count, features};
pub use self::search::{Candidate, Effort, Search, Step};
pub use self::training::{MIN_ROWS, SAMPLES_PER_LIST, max_lists, train};
use crate::Datum;
use crate::types::vector::{Metric, Vector};

/// The list of the zero vectors under the cosine distance, which is NaN for them. Those with a
/// centroid have lower numbers.
pub const UNDIRECTED_LIST: u16 = u16::MAX - 1;
/// The list of the rows whose value is NULL.
const NULL_LIST: u16 = u16::MAX;

/// The list of a value, and its code. Without a codebook there is one list, around the origin.
pub fn entry(metric: Metric, codebook: Option<&Codebook>, value: &Datum) -> (u16, Vec<u8>) {
    let Datum::Opaque(ty, bytes) = value else {
        return (NULL_LIST, Vec::new());
    };
    let vector = Vector::stored(*ty, bytes);
    let Some(mut point) = features(metric, &vector) else {
        return (UNDIRECTED_LIST, Vec::new());
    };
    let (list, centroid) = match codebook.filter(|book| book.dimensions() == point.len()) {
        Some(book) => book.place(&mut point),
        None => (0, vec![0.0; point.len()]),
    };
    match code::is_quantized(metric, &vector) {
        true => (list, code::quantized(metric, &point, &centroid)),
        false => (list, code::whole(bytes)),
    }
}
