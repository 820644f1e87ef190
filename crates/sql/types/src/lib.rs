//! Values and types of SQL, and what every layer of the engine shares.
#![forbid(unsafe_code)]

pub mod backends;
pub mod charset;
pub mod clauses;
pub mod collation;
pub mod context;
pub mod encoding;
pub mod error;
pub mod in_place;
pub mod interrupt;
pub mod keywords;
pub mod limits;
pub mod memory;
pub mod missing;
pub mod nearest;
pub mod progress;
pub mod random;
pub mod roles;
pub mod scan;
mod seldom;
pub mod session;
pub mod settings;
pub mod stack;
pub mod tally;
pub mod tenant;
pub mod types;
pub mod unicode;
pub mod value;
pub mod variables;
pub mod version;

pub use context::Context;
pub use error::{SqlError, SqlResult};
pub use seldom::Seldom;
pub use types::{Oid, Type};
pub use value::Datum;
