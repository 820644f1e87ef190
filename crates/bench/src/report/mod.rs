//! Output formats: tables, JSON and charts. They know nothing of what the rows mean.

mod json;
pub mod svg;
mod table;

pub use json::json_line;
pub use table::{Row, fixed, table};

/// Rounds to a multiple of `1 / parts`.
pub fn rounded(number: f64, parts: f64) -> f64 {
    (number * parts).round() / parts
}
