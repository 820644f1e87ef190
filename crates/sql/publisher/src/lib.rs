//! What subscriptions need of their process: connections to publishers, and a key for passwords.
//!
//! The wire protocol implements [`Publisher`] and the engine calls it. Neither imports the other.
//!
//! This crate is an internal part of Meridian, whose interface may change in any release.
#![forbid(unsafe_code)]

pub mod conninfo;

use std::fmt::Debug;

use bytes::Bytes;
use futures::future::BoxFuture;
use meridian_sql_types::SqlResult;

use self::conninfo::Conninfo;

/// The rows of a result, as text.
pub type TextRows = Vec<Vec<Option<String>>>;

/// A connection to another server. One future may receive while others send.
pub trait Publisher: Send + Sync {
    /// The server's major version.
    fn version(&self) -> u32;
    /// Runs a command with a small result.
    fn query<'a>(&'a self, text: &'a str) -> BoxFuture<'a, SqlResult<TextRows>>;
    /// Runs a command that sends the data of COPY: COPY … TO STDOUT, or START_REPLICATION.
    fn begin_copy<'a>(&'a self, text: &'a str) -> BoxFuture<'a, SqlResult<()>>;
    /// Its next message. `None`: the command has ended. Dropping the future loses none.
    fn receive(&self) -> BoxFuture<'_, SqlResult<Option<Bytes>>>;
    /// Sends a message during START_REPLICATION.
    fn send(&self, data: Bytes) -> BoxFuture<'_, SqlResult<()>>;
}

/// A process that runs subscriptions.
pub trait Subscriber: Debug + Send + Sync {
    /// The id of its cluster. A restored cluster, a fork and a copy have another one.
    fn cluster(&self) -> &str;
    /// Logs in. `parameters`: those of the startup message, besides user and database.
    fn connect<'a>(
        &'a self,
        to: &'a Conninfo,
        parameters: &'a [(&'a str, &'a str)],
    ) -> BoxFuture<'a, SqlResult<Box<dyn Publisher>>>;
    /// Whether the key of [`Self::encrypt`] is a secret.
    fn has_secret_key(&self) -> bool;
    /// The form in which a password is stored.
    fn encrypt(&self, password: &str) -> SqlResult<String>;
    /// The reverse.
    fn decrypt(&self, stored: &str) -> SqlResult<String>;
}
