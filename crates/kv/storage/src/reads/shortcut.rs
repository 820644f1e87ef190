//! Fast path: answers small reads in the task of a query processor of this process, if nothing has
//! to wait.
//!
//! Keys of one closed range are looked up directly. Any other read passes the same [`OpenReads`] as
//! on a stream. If it is not answered in the first slice, it is dropped, and the query processor
//! sends it on its stream.

use std::sync::Arc;

use bytes::Bytes;
use meridian_protocol::clock_rules::is_too_far_ahead;
use meridian_rpc::direct::Shortcut;
use meridian_rpc::internal::storage_read::Read;
use meridian_rpc::internal::storage_read_reply::Result as Answer;
use meridian_rpc::internal::{GetKeys, StorageRead, StorageReadReply};
use meridian_types::Timestamp;
use meridian_types::mutation::{PATHS, Rule, is_broken};
use tokio::time::Instant;

use super::dispatch;
use super::job::{Step, check_keys, get_all};
use super::open::{OpenReads, log_shown};
use super::prefetch::SLOW_KEY;
use crate::local_owners::close_now;
use crate::node::Node;
use crate::shared::Shared;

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
        let first = dispatch::first_key(asked)?;
        let range = shared.owners.map().lookup_bytes(first)?.id;
        close_now(&shared, range, at)?;
    }
    let reply = if let Some(Read::Get(get)) = &asked.read
        && !asked.trace
        && let Some(answer) = look_up(&shared, get, at)
    {
        StorageReadReply {
            id: asked.id,
            result: Some(answer),
            trace: None,
        }
    } else {
        run_first_slice(&shared, asked)?
    };
    tracing::trace!(target: PATHS, path = "shortcut");
    dispatch::count(&shared, asked);
    Some(reply)
}

/// Reads keys of one range without the queues and the permit of an open read, which cost more than
/// the lookups. `None` leaves every wait and every refusal to [`OpenReads`].
fn look_up(shared: &Shared, get: &GetKeys, at: Timestamp) -> Option<Answer> {
    check_keys(get).ok()?;
    let map = shared.owners.map();
    let range = map.lookup_bytes(get.keys.last()?)?;
    let is_held = |key: &Bytes| range.set.contains(key) && shared.config.keys.contains(key);
    // R5
    let is_closed = {
        let closed = shared.closed.borrow();
        get.keys.iter().all(|key| closed.covers_key(range.id, at, key))
    };
    if !is_closed || !get.keys.iter().all(is_held) {
        return None;
    }
    // Only prefetches end a slow pace, and cached keys cause none.
    if shared.common.pace.is_slow() && !get.keys.iter().all(|key| shared.store.is_cached(key, at)) {
        return None;
    }
    shared.admit(at).ok()?;
    let _replica = shared.read_span.enter();
    let began = Instant::now();
    let stepped = get_all(&get.keys, &*shared.store, at);
    let took = began.elapsed();
    if shared.config.prefetch_threads > 0 {
        let slow = SLOW_KEY * u32::try_from(get.keys.len()).ok()?;
        shared.common.pace.note_step(took > slow);
    }
    let (answer, consulted) = match stepped {
        Ok(Step::Done(answer, consulted)) => (answer, consulted),
        Ok(Step::More | Step::Refused(_)) => return None,
        Err(error) => return Some(Answer::Error(shared.store_failed(&error).to_proto())),
    };
    // R6: retention may have removed versions meanwhile.
    shared.admit(at).ok()?;
    // R4
    let now = shared.clock.now();
    if !consulted.may_answer(now) || is_too_far_ahead(at, now, shared.clock.max_error()) {
        return None;
    }
    log_shown(at, consulted);
    shared.note_read([&range.id], at);
    shared.figures.times.read.record(took);
    Some(answer)
}

fn run_first_slice(shared: &Arc<Shared>, asked: &StorageRead) -> Option<StorageReadReply> {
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
    Some(reply)
}

#[cfg(test)]
mod tests {
    use meridian_files::MemoryFiles;
    use meridian_types::RangeId;

    use super::*;
    use crate::config::Config;
    use crate::store::MemoryStore;
    use crate::test_node::TestNode;

    #[tokio::test(start_paused = true)]
    async fn keys_are_looked_up_directly_once_their_range_is_closed() {
        let (now, store) = (Timestamp(1_000_000_000_000), Arc::new(MemoryStore::new()));
        let shared = TestNode::at(now, Config::default(), store, &MemoryFiles::new()).shared;
        let get = GetKeys {
            keys: vec!["a".into(), "b".into()],
        };
        assert!(look_up(&shared, &get, now).is_none());
        shared
            .closed
            .send_if_modified(|closed| closed.close(RangeId(1), now));
        let answer = look_up(&shared, &get, now).unwrap();
        assert!(!matches!(answer, Answer::Error(_)), "{answer:?}");
    }
}
