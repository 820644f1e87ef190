//! The SQL engine of Meridian: PostgreSQL's language over an ordered key-value transaction.
//!
//! ```text
//! text ─parse─> syntax tree ─bind─> logical plan ─optimize─> physical plan ─execute─> rows
//!                              ^                                              │
//!                           catalog                             transaction of the store
//! ```
//!
//! Each stage is a crate of its own. This one is the session, which connects them and re-exports
//! them. It also calls the crates for DDL, `pg_catalog`, PL/pgSQL, monitoring and replication.
//!
//! | module | purpose |
//! |---|---|
//! | `builtins` | assembles the system relations and the functions of all crates |
//! | [`engine`] | sessions, transactions, utility statements and background jobs |
//! | [`syntax`] | statements with their syntax trees |
//!
//! Invariant: nothing here knows the network, the clock or the wire format, so that the simulation
//! can run it. Time and randomness come from [`context::Context`].
#![forbid(unsafe_code)]
// The future of an apply worker contains that of every statement.
#![recursion_limit = "256"]

#[doc(hidden)]
pub mod builtins;
pub mod engine;
pub mod syntax;

pub use meridian_sql_binder as bind;
pub use meridian_sql_executor as execute;
pub use meridian_sql_functions as functions;
pub use meridian_sql_ir::{
    catalog, events, expr, function, liveness, logical, plan, privileges, pushdown, store, system,
};
pub use meridian_sql_jobs as jobs;
pub use meridian_sql_monitor::{figure, peers};
pub use meridian_sql_optimizer as planner;
pub use meridian_sql_publisher as publisher;
pub use meridian_sql_publisher::conninfo;
pub use meridian_sql_transaction as transaction;
pub use meridian_sql_types::{
    Context, Datum, Oid, SqlError, SqlResult, Type, context, encoding, error, in_place, memory, roles,
    session, settings, types, value,
};

pub use self::builtins::builtins;
