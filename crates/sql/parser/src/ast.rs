//! The abstract syntax tree (AST).
//!
//! Names are already folded to lower case and truncated. Parentheses and noise words leave no
//! trace, and spellings that mean the same have one form.

// Most fields and variants are named after the clause that they hold.
#![allow(missing_docs)]
// Boxes would save little in the short lists of a definition, and make every match harder to read.
#![allow(clippy::large_enum_variant)]

mod dml;
mod expr;
mod json;
mod names;
mod objects;
mod operators_and_casts;
mod partitions;
mod policies;
mod publications;
mod query;
mod roles;
mod routines;
mod statement;
mod subscriptions;
mod table;
mod triggers;
mod unsupported;
mod user_types;
mod utility;

use meridian_sql_types::stack::with_stack;

pub use dml::*;
pub use expr::*;
pub use json::*;
pub use meridian_sql_types::clauses::*;
pub use names::*;
pub use objects::*;
pub use operators_and_casts::*;
pub use partitions::*;
pub use policies::*;
pub use publications::*;
pub use query::*;
pub use roles::*;
pub use routines::*;
pub use statement::*;
pub use subscriptions::*;
pub use table::*;
pub use triggers::*;
pub use user_types::*;
pub use utility::*;

/// Implements `Clone` and `PartialEq` for the nodes through which trees nest, so that a deep tree
/// cannot overflow the stack.
macro_rules! recursive {
    ($node:ident: $($field:ident),+) => {
        impl Clone for $node {
            fn clone(&self) -> Self {
                with_stack(|| Self { $($field: Clone::clone(&self.$field)),+ })
            }
        }

        impl PartialEq for $node {
            fn eq(&self, other: &Self) -> bool {
                with_stack(|| $(self.$field == other.$field)&&+)
            }
        }
    };
}

recursive!(Expr: kind, location);
recursive!(Query: with, body, order_by, limit, with_ties, offset, locking, location);
recursive!(Join: left, kind, right, condition, alias);
