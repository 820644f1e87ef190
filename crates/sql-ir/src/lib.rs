//! What the binder, the optimizer and the executor share.
#![forbid(unsafe_code)]

pub mod catalog;
pub mod expr;
pub mod plan;
pub mod privileges;
pub mod store;
