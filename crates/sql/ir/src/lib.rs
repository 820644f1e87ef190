//! What the binder, the optimizer and the executor share.
//!
//! The binder turns a statement into a [`logical`] plan over the objects of the [`catalog`]. The
//! optimizer turns that into a physical [`plan`], which the executor runs against a [`store`].
#![forbid(unsafe_code)]

mod acl;
pub mod catalog;
pub mod collated;
mod decoder;
pub mod events;
pub mod expr;
pub mod features;
pub mod function;
pub mod inverted;
pub mod large_objects;
pub mod liveness;
pub mod logical;
pub mod plan;
pub mod privileges;
pub mod pushdown;
pub mod records;
pub mod statistics;
pub mod store;
pub mod temp;
pub mod xmin;

pub use decoder::RowDecoder;
pub use meridian_types::LockMode;
pub mod system;
