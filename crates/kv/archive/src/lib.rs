//! The continuous archive of a cluster, for point-in-time recovery: its files, how they are read,
//! and the service that writes them. docs/archive.md is the manual.
//!
//! ```text
//! time ───────────────────────────────────────────────────────────────────────────>
//! checkpoint  [all keys]                                    sorted by key
//! delta-1     [─────────────────────────]                   sorted by key: what changed
//! delta-0     [───────][───────][───────][───────]
//! log         [───────][───────][───────][───────]          transactions in commit order
//! recent                                          [][][][]  the same, a second each
//! ```
//! Invariant: the span of time in a file's name determines its content. So files may overlap, and
//! two archivers that write concurrently waste work but do no harm. Nothing relies on locks or
//! leases.
//!
//! | directory | each file holds |
//! |---|---|
//! | `recent/` | the transactions of one interval, in commit order (R21) |
//! | `log/` | those of 256 recent files, or of 24 MiB, which it replaces |
//! | `delta-0/` to `delta-3/` | an index of the last change of each key in one log, or in 16 deltas of the level below |
//! | `checkpoint/` | an index of all keys. They are read in many snapshots, so the copy may take hours |
//! | `parts/` | a megabyte of the sorted keys of a delta or checkpoint |
//! | `damaged/` | a recent file that an archiver could not read |
//! | `pin/` | nothing: its name marks the moment of a fork |
//! | `waived/` | nothing: its name marks moments that are no gap |
//! | `diverged/` | nothing: its name is the commit timestamp of a transaction that the cluster lacks |
//!
//! Files are compressed, checksummed with their names, and immutable. Any moment is one
//! checkpoint, up to about 15 deltas of each level, and the beginning of one log. So opening it
//! takes no replay of a day's transactions.
//!
//! ```no_run
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! use meridian_archive::{Location, time};
//!
//! let archive = Location::new("/backup/meridian").open().await?;
//! let mut transactions = archive.transactions(time::parse("2026-12-19 14:00")?, None).await?;
//! while let Some(transaction) = transactions.next().await? {
//!     println!("{}: {} keys", transaction.commit, transaction.changes()?.writes.len());
//! }
//! # Ok(())
//! # }
//! ```
#![forbid(unsafe_code)]

mod archive;
pub mod archiver;
mod audit;
mod compaction;
mod contents;
mod envelope;
mod error;
mod gaps;
mod layer;
mod log;
mod name;
pub mod objects;
mod retention;
mod settings;
#[cfg(test)]
mod tests;
pub mod time;
mod verify;
mod view;

pub use archive::{Archive, Location};
pub use compaction::Sizes;
pub use contents::Contents;
pub use envelope::SecretKey;
pub use error::{Error, Result};
pub use layer::Row;
pub use log::Transactions;
pub use meridian_changes::{Changes, Transaction};
pub use name::{FileName, Kind, Span};
pub use settings::Settings;
pub use view::{Order, Page, Scan, View};
