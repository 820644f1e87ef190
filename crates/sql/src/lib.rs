//! The SQL engine of Meridian: PostgreSQL's language over an ordered key-value transaction.
//!
//! ```text
//! text ──parse──> syntax tree ──bind──> typed plan ──execute──> rows
//!                                  ^                    │
//!                              catalogue          transaction of the store
//! ```
//!
//! | module | purpose |
//! |---|---|
//! | [`value`], [`types`] | values, types, and how they are written, compared and converted |
//! | [`functions`] | functions, operators and aggregates |
//! | [`syntax`], [`bind`], [`plan`] | from text to a typed plan |
//! | [`catalog`], [`system`] | tables and other objects, and what `pg_catalog` shows of them |
//! | [`roles`], [`privileges`] | users, and what they may do with objects |
//! | [`error`] | errors with PostgreSQL's codes |
//! | [`encoding`] | values in keys and rows |
//! | [`session`] | a client's session, as the protocol server sees it |
//! | [`memory`] | the memory of statements, and of all sessions together |
//! | [`store`] | what the engine needs of a store |
//!
//! Invariant: nothing here knows the network, the clock or the wire format, so that the simulation
//! can run it. Time and randomness come from [`context::Context`].
#![forbid(unsafe_code)]

pub mod bind;
pub mod catalog;
pub mod context;
mod ddl;
pub mod encoding;
pub mod engine;
pub mod error;
pub mod execute;
pub mod expr;
pub mod functions;
pub mod memory;
pub mod plan;
pub mod planner;
pub mod privileges;
mod random;
pub mod roles;
pub mod session;
mod stack;
pub mod store;
pub mod syntax;
pub mod system;
pub mod types;
pub mod value;

pub use context::Context;
pub use error::{SqlError, SqlResult};
pub use types::{Oid, Type};
pub use value::Datum;
