//! Tests the router between fake query processors and clients, over loopback sockets and in
//! process.
#![allow(missing_docs, clippy::unwrap_used)]

mod admission;
mod backend;
mod broken;
mod closing_notice;
mod drain;
mod messages;
mod neighbours;
mod routing;
mod sessions;
mod status;
mod uploads;
mod world;
