//! The publisher's end of a replication connection.
//!
//! | module | purpose |
//! |---|---|
//! | `command` | parses the commands |
//! | `options` | the options of `pgoutput` |
//! | `sender` | reads the row events of committed transactions |
//! | `filters` | evaluates the row filters of their publications |
//! | `pgoutput` | encodes them |
//! | `polling` | the functions of SQL that return the same messages |

pub mod command;
mod filters;
mod options;
mod pgoutput;
mod polling;
mod sender;

pub use self::options::Output;
pub use self::polling::slot_functions;
pub use self::sender::Sender;
