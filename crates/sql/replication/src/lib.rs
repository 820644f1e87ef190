//! Both ends of PostgreSQL's logical replication protocol.
//!
//! [`walsender`] sends the changes of published tables, and [`subscriber`] receives those of
//! another server. Neither knows a session: `sql` runs the commands and applies the changes.
//!
//! This crate is an internal part of Meridian, whose interface may change in any release.
#![forbid(unsafe_code)]

pub mod subscriber;
pub mod walsender;
