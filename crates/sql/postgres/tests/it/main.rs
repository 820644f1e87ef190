//! Real clients against the server, with a session that knows a few statements only.

#![allow(clippy::unwrap_used)]

mod copy;
mod drain;
mod driver;
mod fake;
mod login;
mod pipeline;
mod psql;
mod stream;
