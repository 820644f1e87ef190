//! Answers small reads in the task of a query processor of this process, if nothing has to wait.
//!
//! The read passes the same [`OpenReads`] as on a stream, so the same rules hold. If it is not
//! answered in the first slice, it is dropped, and the query processor sends it on its stream.

use std::sync::Arc;

use meridian_rpc::direct::Shortcut;
use meridian_rpc::internal::storage_read::Read;
use meridian_rpc::internal::{StorageRead, StorageReadReply};
use meridian_types::Timestamp;

use super::open::OpenReads;
use crate::shared::{Figures, Shared};

/// The most keys or rows. Larger reads would delay the other operations of the caller's session.
const MAX_KEYS: u64 = 128;

/// Holds the node weakly: a query processor may outlive it, and its store must close.
pub(super) fn to(shared: &Arc<Shared>) -> Shortcut<StorageRead, StorageReadReply> {
    let shared = Arc::downgrade(shared);
    Arc::new(move |read| answer_now(&shared.upgrade()?, read))
}

fn answer_now(shared: &Arc<Shared>, read: &StorageRead) -> Option<StorageReadReply> {
    let is_small = match read.read.as_ref()? {
        Read::Get(get) => get.keys.len() as u64 <= MAX_KEYS,
        Read::Scan(scan) => (1..=MAX_KEYS).contains(&scan.limit) && scan.program.is_empty(),
        Read::Closed(_) => true,
        Read::FirstChange(_) | Read::Pin(_) => false,
    };
    if !is_small || shared.shutdown.is_cancelled() {
        return None;
    }
    // Under writes this is so for the first read of nearly every transaction.
    if Timestamp(read.at) > shared.closed.borrow().furthest() {
        return None;
    }
    let mut reads = OpenReads::new(shared.clone());
    reads.admit(read.clone());
    reads.run_slice();
    let reply = reads.take_replies().pop()?;
    Figures::add(&shared.figures.reads, 1);
    Some(reply)
}
