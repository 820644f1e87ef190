//! Random identifiers that the engine stores.

use std::hash::{BuildHasher, RandomState};

/// A number that no other node or call is likely to choose. Not for secrets.
///
/// The standard library takes its keys from libc's `getrandom`, which the simulation seeds. The
/// crate `rand` looks that function up at run time, and so would make a seed unrepeatable.
pub(crate) fn identifier() -> u64 {
    RandomState::new().hash_one(())
}
