//! Tests of users, roles and the requirements of RPCs.
#![allow(clippy::unwrap_used)]

mod catalogue;
mod requirements;
