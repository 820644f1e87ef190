//! How values are stored: in keys, which sort like the values, and in rows.
//!
//! Both are stored formats. Changes must leave existing bytes readable, and the tests compare
//! golden bytes.

pub mod key;
pub mod row;
#[cfg(test)]
pub mod samples;

use crate::SqlError;

/// The error for stored bytes that no version of the engine has written. data_corrupted
fn corrupt(what: &str) -> SqlError {
    SqlError::new("XX001", format!("stored data is corrupt: {what}"))
}
