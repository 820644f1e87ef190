//! The subcommands.

pub mod args;
pub mod balance;
pub mod bulk;
pub mod compare;
pub mod faults;
pub mod minimum;
pub mod overload;
mod result;
pub mod running;
pub mod scale;
pub mod spread;
pub mod sql;
mod turns;
pub mod watch;
