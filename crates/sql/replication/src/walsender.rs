//! The publisher's end of a replication connection.
//!
//! | module | purpose |
//! |---|---|
//! | `command` | parses the commands |
//! | `options` | the options of `pgoutput` |
//! | `sender` | reads the row events of committed transactions |
//! | `quiet` | tells when it has read all commits of an idle cluster |
//! | `filters` | evaluates the row filters of their publications |
//! | `pgoutput` | encodes them |
//! | `polling` | the functions of SQL that return the same messages |

pub mod command;
mod filters;
mod options;
mod pgoutput;
mod polling;
mod quiet;
mod sender;

pub use self::options::Output;
pub use self::polling::slot_functions;
pub use self::sender::Sender;
