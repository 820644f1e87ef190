//! Fast path: answers small reads in the task of a query processor of this process, if nothing has
//! to wait.
//!
//! The read passes the same [`OpenReads`] as on a stream, so the same rules hold. If it is not
//! answered in the first slice, it is dropped, and the query processor sends it on its stream.

use std::sync::Arc;

use meridian_rpc::direct::Shortcut;
use meridian_rpc::internal::storage_read::Read;
use meridian_rpc::internal::storage_read_reply::Result as Answer;
use meridian_rpc::internal::{StorageRead, StorageReadReply};
use meridian_types::mutation::{PATHS, Rule, is_broken};
use meridian_types::{Key, Timestamp};

use super::dispatch;
use super::open::OpenReads;
use crate::local_owners::close_now;
use crate::node::Node;

/// The most keys or rows. Larger reads would delay the other operations of the caller's session.
const MAX_KEYS: u64 = 128;
/// The most further ranges of a scan.
const MAX_FURTHER: usize = 32;

/// Holds the node weakly: a query processor may outlive it, and its store must close.
pub(super) fn to(node: &Arc<Node>) -> Shortcut<StorageRead, StorageReadReply> {
    let node = Arc::downgrade(node);
    Arc::new(move |read| answer_now(&*node.upgrade()?, read))
}

fn answer_now(node: &Node, asked: &StorageRead) -> Option<StorageReadReply> {
    let is_small = match asked.read.as_ref()? {
        Read::Get(get) => get.keys.len() as u64 <= MAX_KEYS,
        Read::Scan(scan) => {
            scan.limit <= MAX_KEYS && scan.program.is_empty() && scan.further.len() <= MAX_FURTHER
        }
        Read::Closed(_) => true,
        Read::FirstChange(_) | Read::Pin(_) => false,
    };
    if !is_small {
        return None;
    }
    let shared = {
        let table = node.table.borrow();
        dispatch::choose(table.running().map(|shared| (&**shared, shared)), asked)?.clone()
    };
    if shared.shutdown.is_cancelled() {
        return None;
    }
    let at = Timestamp(asked.at);
    let furthest = shared.closed.borrow().furthest();
    // Under writes this is so for the first read of nearly every transaction.
    if at > furthest {
        let first = Key::from(dispatch::first_key(asked)?);
        let range = shared.owners.map().lookup(&first)?.id;
        close_now(&shared, range, at)?;
    }
    // Most scans without a limit are short too. A long one is noticed after a few rows.
    let (mut read, mut is_cut) = (asked.clone(), false);
    if let Some(Read::Scan(scan)) = &mut read.read
        && scan.limit == 0
    {
        (scan.limit, is_cut) = (MAX_KEYS, true);
    }
    let mut reads = OpenReads::new(shared.clone());
    reads.admit(read);
    reads.run_slice();
    let mut reply = reads.take_replies().pop()?;
    if let Some(Answer::Page(page)) = &mut reply.result
        && is_cut
        && page.count >= MAX_KEYS
        // A page with the rows of its entries has cost too much to be read again.
        && page.evaluated < MAX_KEYS / 2
    {
        if !is_broken(Rule::ShortcutCut) {
            return None;
        }
        page.more = false;
    }
    tracing::trace!(target: PATHS, path = "shortcut");
    dispatch::count(&shared, asked);
    Some(reply)
}
