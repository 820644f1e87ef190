//! The subscriber's end of a replication connection.

pub mod pgoutput;
pub mod source;
