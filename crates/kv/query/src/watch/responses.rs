//! Packs updates into messages that every gRPC client accepts. No I/O.

use std::collections::VecDeque;

use meridian_rpc::KvError;
use meridian_rpc::v1::{Mutation, WatchUpdate, WatchedTransaction};
use meridian_types::Timestamp;

use super::watches::Delivery;

/// A message ends with the write, or the cleared ranges, with which it reaches this size.
const MESSAGE_BYTES: usize = 256 << 10;
/// The size of an update, a transaction, a write or a range besides its keys and values.
const OVERHEAD_BYTES: usize = 32;
const ID_BYTES: usize = 10;

/// The updates that are not sent yet, message by message.
#[derive(Default)]
pub(super) struct Responses {
    full: VecDeque<Vec<WatchUpdate>>,
    open: Vec<WatchUpdate>,
    bytes: usize,
}

impl Responses {
    /// Adds the commits, reduced to the keys of the watches.
    pub fn add(&mut self, delivery: Delivery) {
        let Delivery {
            ids,
            spans,
            commits,
            through,
        } = delivery;
        let mut transactions = Vec::with_capacity(commits.len());
        for commit in commits {
            self.split_if_full(&ids, &mut transactions);
            let header = || WatchedTransaction {
                txn_id: commit.id.to_bytes(),
                commit_timestamp: commit.timestamp.0,
                ..WatchedTransaction::default()
            };
            let mut part = header();
            self.bytes += OVERHEAD_BYTES;
            for span in spans.iter() {
                for cleared in commit
                    .cleared
                    .iter()
                    .filter_map(|cleared| cleared.intersection(span))
                {
                    let end = cleared.end.as_ref().map_or(0, |end| end.0.len());
                    self.bytes += OVERHEAD_BYTES + cleared.start.0.len() + end;
                    part.cleared.push(cleared.into());
                }
            }
            for write in spans.iter().flat_map(|span| commit.writes_in(span)) {
                if self.bytes >= MESSAGE_BYTES {
                    transactions.push(std::mem::replace(&mut part, header()));
                    self.split_if_full(&ids, &mut transactions);
                }
                let (key, value) = (write.key.0.clone(), write.value.clone());
                self.bytes += OVERHEAD_BYTES + key.len() + value.as_ref().map_or(0, |value| value.len());
                part.mutations.push(Mutation { key, value });
            }
            transactions.push(part);
        }
        self.push(WatchUpdate {
            ids,
            transactions,
            through: through.0,
            ..WatchUpdate::default()
        });
    }

    /// Tells a new watch where it begins.
    pub fn started(&mut self, id: u64, position: Timestamp) {
        self.push(WatchUpdate {
            ids: vec![id],
            through: position.0,
            ..WatchUpdate::default()
        });
    }

    /// Tells watches why they have ended.
    pub fn failed(&mut self, ids: Vec<u64>, error: &KvError) {
        let error = error.to_proto();
        // Its metadata repeats the text.
        self.bytes += 2 * error.message.len();
        self.push(WatchUpdate {
            ids,
            error: Some(error),
            ..WatchUpdate::default()
        });
    }

    /// The next message that is full.
    pub fn take_full(&mut self) -> Option<Vec<WatchUpdate>> {
        self.full.pop_front()
    }

    /// Counts the last message as full, unless it is empty.
    pub fn close(&mut self) {
        if !self.open.is_empty() {
            self.full.push_back(std::mem::take(&mut self.open));
        }
        self.bytes = 0;
    }

    fn push(&mut self, update: WatchUpdate) {
        self.bytes += OVERHEAD_BYTES + update.ids.len() * ID_BYTES;
        self.open.push(update);
        if self.bytes >= MESSAGE_BYTES {
            self.close();
        }
    }

    fn split_if_full(&mut self, ids: &[u64], transactions: &mut Vec<WatchedTransaction>) {
        if self.bytes >= MESSAGE_BYTES {
            self.push(WatchUpdate {
                ids: ids.to_vec(),
                transactions: std::mem::take(transactions),
                continues: true,
                ..WatchUpdate::default()
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use meridian_types::{KeyRange, Write, watched_spans};

    use super::super::commit::Commit;
    use super::*;

    fn sent(keys: &KeyRange, commit: Commit) -> Vec<WatchUpdate> {
        let mut responses = Responses::default();
        responses.add(Delivery {
            ids: vec![1],
            spans: watched_spans(keys, false).into(),
            commits: vec![Arc::new(commit)],
            through: Timestamp(9),
        });
        responses.close();
        std::iter::from_fn(|| responses.take_full()).flatten().collect()
    }

    #[test]
    fn writes_and_cleared_ranges_are_clipped_to_what_the_watch_sees() {
        let keys = KeyRange {
            start: "b".into(),
            end: None,
        };
        let mut commit = Commit::of(7, &["a", "b"]);
        commit.cleared.push(KeyRange::all());
        commit
            .writes
            .extend([&b"\xffSt"[..], &[0xff; 40][..]].map(|key| Write {
                key: key.into(),
                value: None,
            }));
        let txn = sent(&keys, commit).remove(0).transactions.remove(0);
        let written: Vec<_> = txn.mutations.into_iter().map(|write| write.key).collect();
        assert_eq!(written, ["b"]);
        let cleared: Vec<KeyRange> = txn.cleared.into_iter().map(Into::into).collect();
        assert_eq!(cleared, watched_spans(&keys, false));
    }

    #[test]
    fn a_large_transaction_is_sent_in_parts_and_only_the_last_has_a_position() {
        let mut commit = Commit::of(7, &["a", "b", "c"]);
        for write in &mut commit.writes {
            write.value = Some(vec![0; MESSAGE_BYTES].into());
        }
        let updates = sent(&KeyRange::all(), commit);
        let shape = |update: &WatchUpdate| {
            (
                update.transactions[0].mutations.len(),
                update.continues,
                update.through,
            )
        };
        let shapes: Vec<_> = updates.iter().map(shape).collect();
        assert_eq!(shapes, [(1, true, 0), (1, true, 0), (1, false, 9)]);
    }
}
