//! How a SQL node reaches the other SQL nodes of its cluster.

use std::fmt::Debug;

use bytes::Bytes;
use futures::future::BoxFuture;

/// The longest answer. It fits into one message between nodes.
pub const MAX_ANSWER_BYTES: usize = 15 << 20;

/// A SQL node.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Peer {
    /// Its name, which no other one has.
    pub name: String,
    /// Its region.
    pub region: String,
}

/// The SQL nodes of a cluster, as one of them knows them.
pub trait Peers: Debug + Send + Sync {
    /// This node.
    fn own(&self) -> Peer;
    /// The other members, whether they run or not.
    fn others(&self) -> Vec<Peer>;
    /// Hands a question to the engine of one of the others, and returns its answer, or why there is
    /// none. It must end within a few seconds. Dropping the future cancels the call.
    fn ask<'a>(&'a self, peer: &'a Peer, question: Bytes) -> BoxFuture<'a, Result<Bytes, String>>;
}
