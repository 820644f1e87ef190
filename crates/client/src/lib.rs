//! The Rust client library of Meridian, a distributed transactional key-value store.
//!
//! ```
//! use meridian_client::{Client, Error, KeyRange, ScanOptions};
//!
//! # use meridian_client::fake::FakeCluster;
//! # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Error> {
//! # let cluster = FakeCluster::new();
//! # let address = cluster.listen().await.to_string();
//! let client = Client::connect([address]).await?;
//! client.put("greeting/en", "hello").await?;
//!
//! // A transaction. The library runs it again when it conflicts with another one.
//! client
//!     .transact(|txn| async move {
//!         let hello = txn.get("greeting/en").await?.unwrap_or_default();
//!         txn.put("greeting/de", "hallo").await?;
//!         txn.put("greeting/copy", hello).await
//!     })
//!     .await?;
//!
//! let rows = client
//!     .scan(KeyRange::prefix("greeting/".into()), ScanOptions::default())
//!     .await?;
//! assert_eq!(rows.len(), 3);
//! # Ok(()) }
//! ```
//!
//! # Which call to use
//!
//! | to | call |
//! |---|---|
//! | read or write one key | [`Client::get`], [`Client::put`], [`Client::delete`] |
//! | read, then write what depends on it | [`Client::transact`] |
//! | do so with a lock on the key, to avoid conflicts | [`Txn::get_for_update`] |
//! | count without conflicts | [`Client::add`], [`Txn::add`] |
//! | check, read and write known keys in one round trip | [`Client::execute`] |
//! | give a key a time to live (TTL) or a lease | [`Client::put_expiring`], [`Txn::expire`], [`Client::grant_lease`] |
//! | take a distributed lock, or elect a leader | [`Client::fenced_lock`], [`Client::campaign`] |
//! | read many rows | [`Txn::scan`], or [`Client::scan`] if they fit into memory |
//! | learn of changes as they commit | [`Client::watch`] |
//! | read the past, or in a region that is cut off | [`TxnOptions::at`], [`TxnOptions::stale`] |
//! | control commit and rollback yourself | [`Client::begin`] |
//!
//! # Errors, retries and deadlines
//!
//! Every call ends within its deadline (10 seconds by default, see [`Builder::deadline`]). Until
//! then the calls of [`Client`] that run a whole transaction are retried when that is safe and may
//! help. [`Error`] lists what each error means and what to do next.
//!
//! A transaction is applied at most once. If the answer to a commit is lost, the library asks the
//! cluster for the outcome, and runs the work again only when the first run was certainly not
//! applied.
//!
//! # Connections
//!
//! A client keeps *sessions* open: streams that multiplex many concurrent transactions. It
//! reconnects by itself, to another endpoint if necessary. A transaction does not survive the loss
//! of its session before the commit; `transact` then runs it again.
//!
//! Create a client within a tokio runtime. Its background tasks run there.
//!
//! # TLS and users
//!
//! ```no_run
//! # use meridian_client::{Client, Error};
//! # async fn example() -> Result<(), Error> {
//! let client = Client::builder()
//!     .endpoint("router-a1:7400")
//!     .tls("certs/ca.crt")
//!     .certificate("certs/users/alice.crt", "certs/users/alice.key")
//!     .connect()
//!     .await?;
//! # Ok(()) }
//! ```
//!
//! With [`Builder::login`] instead of a certificate, the user logs in with a password.
//!
//! # Tests
//!
//! The feature `fake` adds an in-memory cluster, `fake::FakeCluster`, with fault injection.
// Invariant: nothing here knows which services are behind an endpoint.
#![forbid(unsafe_code)]

mod budget;
mod builder;
mod client;
mod error;
mod execute;
#[cfg(feature = "fake")]
pub mod fake;
mod fenced_lock;
mod health;
mod lease;
mod locker;
mod login;
mod members;
mod options;
mod outcome;
mod pool;
mod ranges;
mod read_ahead;
mod resumable;
mod retries;
mod scan;
mod session;
mod slots;
mod trace;
mod transaction;
mod transport;
mod txn;
mod verify;
mod watch;

pub use budget::RetryBudget;
pub use builder::Builder;
pub use client::{Client, password_verifier};
pub use error::{Error, Result};
pub use execute::{Execute, Executed};
pub use fenced_lock::FencedLock;
pub use lease::{ExpiringKey, Expiry, Lease, LeaseId};
pub use locker::Locker;
pub use options::{Isolation, Predicate, ScanOptions, TxnOptions};
pub use outcome::Outcome;
pub use ranges::{RangesPage, RangesRequest, RangesScan};
pub use resumable::{Resumable, ResumableScan};
pub use scan::{Row, Scan};
pub use trace::{Hop, HopKind, Trace};
pub use transaction::{Committed, Transaction};
pub use txn::{CommitOptions, Snapshot, Txn, Versioned};
pub use verify::Verification;
pub use watch::{Watch, WatchEvent, WatchOptions, WatchedTransaction};

pub use meridian_rpc::KvError;
/// The messages of `cluster_status`.
pub use meridian_rpc::v1 as proto;
/// What `change_access` can do.
pub use meridian_rpc::v1::change_access_request::Change as AccessChange;
/// What `change_ranges` can do.
pub use meridian_rpc::v1::change_ranges_request::Change as RangeChange;
pub use meridian_types::{
    Addition, AtomicOperation, CommitToken, Grant, Key, KeyRange, Lock, LockEntry, LockMode, LockOutcome,
    LockRequest, LockWait, LockWaiting, LockerId, NumberEncoding, Timestamp, TxnId, Write,
};
