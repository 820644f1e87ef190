//! The change feed: serves the calls of `Watch`.
//!
//! ```text
//! journal ─► one reader ─► recent commits ─► the calls whose keys they touch ─► their watches
//!    └─────► a reader for the watches of one call that are behind ──────────────┘
//! ```
//! A call holds no queue, only a position in the recent commits. So a slow one delays nothing: it
//! falls behind, and reads the journal itself until it has caught up.
//!
//! | module | purpose |
//! |---|---|
//! | `commit`, `index` | a decoded transaction, and finding who watches its keys |
//! | `recent`, `feed` | the recent commits, and the shared reader that adds to them |
//! | `catch_up` | the reader of watches that are behind |
//! | `watches`, `responses` | what each watch of a call is sent, and in which messages |
//! | `call`, `quota` | the task of one call, and the limit on watches |
//!
//! Caveat: while it has a call, a query processor receives the writes of the whole cluster.

mod call;
mod catch_up;
mod commit;
mod feed;
mod index;
mod quota;
mod recent;
mod responses;
mod watches;

pub(crate) use call::open;
pub(crate) use feed::Feed;
