//! Tests of journal nodes with the real service and the real log.
#![allow(clippy::unwrap_used)]

mod cluster;
mod compression;
mod disks;
mod divergence;
mod durability;
mod feed;
mod log;
mod model;
mod observer;
mod recycling;
mod seal;
mod support;
mod tcp;
mod trimming;
mod watch;
