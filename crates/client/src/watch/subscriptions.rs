//! The running watches of a client: what to tell the server, and where its updates go. No I/O.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use meridian_rpc::KvError;
use meridian_rpc::convert::txn_id;
use meridian_rpc::v1::{self, WatchRequest, WatchStart, WatchUpdate};
use meridian_types::{Key, Timestamp, Write};
use tokio::sync::mpsc;

use super::WatchedTransaction;

/// A queue is full with this many batches, or once it has this many bytes.
const QUEUE_BATCHES: usize = 1_024;
const QUEUE_BYTES: usize = 4 << 20;
/// The memory of a transaction, a write or a range besides its keys and values.
const OVERHEAD_BYTES: usize = 64;
/// The limit of starts and cancellations in one message.
const REQUEST_ITEMS: usize = 256;

/// Transactions, and the timestamp through which they are complete.
#[derive(Clone)]
pub(super) struct Batch {
    pub transactions: Arc<[Arc<WatchedTransaction>]>,
    pub through: Timestamp,
    bytes: usize,
}

/// What a watch tells the task of the call. Each subscription sends one of each, which bounds them.
pub(super) enum Command {
    Start(Box<Entry>),
    Cancel(u64),
}

/// The end of a queue that a watch reads. Dropping it cancels the watch at the server.
pub(super) struct Subscription {
    id: u64,
    queue: mpsc::Receiver<Result<Batch, KvError>>,
    bytes: Arc<AtomicUsize>,
    commands: mpsc::UnboundedSender<Command>,
}

/// The end that the task fills.
pub(super) struct Entry {
    /// With the last position that has arrived in `after`.
    start: WatchStart,
    queue: mpsc::Sender<Result<Batch, KvError>>,
    bytes: Arc<AtomicUsize>,
    /// The endpoint that transactions used when it began.
    pub endpoint: Option<String>,
}

impl Subscription {
    /// `None` if the task is gone.
    pub fn new(
        start: WatchStart,
        endpoint: Option<String>,
        commands: mpsc::UnboundedSender<Command>,
    ) -> Option<Self> {
        let (sender, queue) = mpsc::channel(QUEUE_BATCHES);
        let (id, bytes) = (start.id, Arc::<AtomicUsize>::default());
        let entry = Entry {
            start,
            queue: sender,
            bytes: bytes.clone(),
            endpoint,
        };
        commands.send(Command::Start(Box::new(entry))).ok()?;
        Some(Self {
            id,
            queue,
            bytes,
            commands,
        })
    }

    /// `None`: the queue was full, so the watch has to start again. Cancel safe.
    pub async fn next(&mut self) -> Option<Result<Batch, KvError>> {
        let next = self.queue.recv().await?;
        if let Ok(batch) = &next {
            self.bytes.fetch_sub(batch.bytes, Ordering::Relaxed);
        }
        Some(next)
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let _ = self.commands.send(Command::Cancel(self.id));
    }
}

impl Entry {
    /// Returns whether the batch fitted.
    fn offer(&mut self, batch: &Batch) -> bool {
        self.start.after = Some(batch.through.0);
        // Progress marks alone never fill a queue: the next one replaces this one.
        if batch.transactions.is_empty() && self.queue.capacity() < QUEUE_BATCHES {
            return true;
        }
        let queued = self.bytes.fetch_add(batch.bytes, Ordering::Relaxed);
        queued < QUEUE_BYTES && self.queue.try_send(Ok(batch.clone())).is_ok()
    }
}

#[derive(Default)]
pub(super) struct Subscriptions {
    entries: BTreeMap<u64, Entry>,
    /// What the server has not been told: to start those with an entry, and to cancel the others.
    untold: VecDeque<u64>,
    /// The transactions of updates that continue.
    partial: Vec<WatchedTransaction>,
    partial_bytes: usize,
}

impl Subscriptions {
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub fn has_request(&self) -> bool {
        !self.untold.is_empty()
    }

    pub fn apply(&mut self, command: Command) {
        match command {
            Command::Start(entry) => {
                self.untold.push_back(entry.start.id);
                self.entries.insert(entry.start.id, *entry);
            }
            Command::Cancel(id) => self.cancel(id),
        }
    }

    fn cancel(&mut self, id: u64) {
        if self.entries.remove(&id).is_some() {
            self.untold.push_back(id);
        }
    }

    /// A new call begins: it has to start all watches.
    pub fn restart(&mut self) {
        self.untold = self.entries.keys().copied().collect();
        (self.partial, self.partial_bytes) = (Vec::new(), 0);
    }

    pub fn take_request(&mut self) -> WatchRequest {
        let mut request = WatchRequest::default();
        let count = self.untold.len().min(REQUEST_ITEMS);
        for id in self.untold.drain(..count) {
            match self.entries.get(&id) {
                Some(entry) => request.start.push(entry.start.clone()),
                None => request.cancel.push(id),
            }
        }
        request
    }

    /// Ends all watches with this error.
    pub fn fail_all(&mut self, error: &KvError) {
        for entry in std::mem::take(&mut self.entries).into_values() {
            // If the queue is full, the watch meets the error when it starts again.
            let _ = entry.queue.try_send(Err(error.clone()));
        }
    }

    /// Fails if the update is malformed.
    pub fn on_update(&mut self, update: WatchUpdate) -> Result<(), KvError> {
        if let Some(error) = &update.error {
            for entry in update.ids.iter().filter_map(|id| self.entries.remove(id)) {
                let _ = entry.queue.try_send(Err(KvError::from_proto(error)));
            }
            return Ok(());
        }
        for part in update.transactions {
            self.add(part)?;
        }
        if update.continues {
            return Ok(());
        }
        let batch = Batch {
            transactions: std::mem::take(&mut self.partial)
                .into_iter()
                .map(Arc::new)
                .collect(),
            through: Timestamp(update.through),
            bytes: std::mem::take(&mut self.partial_bytes),
        };
        for id in update.ids {
            if self
                .entries
                .get_mut(&id)
                .is_some_and(|entry| !entry.offer(&batch))
            {
                self.cancel(id);
            }
        }
        Ok(())
    }

    fn add(&mut self, part: v1::WatchedTransaction) -> Result<(), KvError> {
        let (id, commit) = (txn_id(&part.txn_id)?, Timestamp(part.commit_timestamp));
        self.partial_bytes += OVERHEAD_BYTES * (1 + part.cleared.len() + part.mutations.len());
        let bounds = part.cleared.iter().map(|span| span.start.len() + span.end.len());
        let size =
            |write: &v1::Mutation| write.key.len() + write.value.as_ref().map_or(0, |value| value.len());
        self.partial_bytes += bounds.chain(part.mutations.iter().map(size)).sum::<usize>();
        let cleared = part.cleared.into_iter().map(Into::into);
        let writes = part.mutations.into_iter().map(|write| Write {
            key: Key(write.key),
            value: write.value,
        });
        match self
            .partial
            .last_mut()
            .filter(|last| last.id == id && last.commit == commit)
        {
            Some(last) => {
                last.cleared.extend(cleared);
                last.writes.extend(writes);
            }
            None => self.partial.push(WatchedTransaction {
                id,
                commit,
                cleared: cleared.collect(),
                writes: writes.collect(),
            }),
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use meridian_types::TxnId;

    use super::*;

    /// Watch 1, whose start was sent.
    fn started() -> (Subscriptions, Subscription) {
        let (commands, mut received) = mpsc::unbounded_channel();
        let start = WatchStart {
            id: 1,
            ..WatchStart::default()
        };
        let subscription = Subscription::new(start, None, commands).unwrap();
        let mut all = Subscriptions::default();
        all.apply(received.try_recv().unwrap());
        assert_eq!(all.take_request().start.len(), 1);
        (all, subscription)
    }

    fn update(commit: u64, key: &'static str, continues: bool) -> WatchUpdate {
        let part = v1::WatchedTransaction {
            txn_id: TxnId::default().to_bytes(),
            commit_timestamp: commit,
            cleared: Vec::new(),
            mutations: vec![v1::Mutation {
                key: key.into(),
                value: Some(vec![0; QUEUE_BYTES / 2].into()),
            }],
        };
        WatchUpdate {
            ids: vec![1],
            transactions: vec![part],
            through: if continues { 0 } else { commit },
            continues,
            error: None,
        }
    }

    #[test]
    fn a_call_that_breaks_within_a_transaction_repeats_all_of_it() {
        let (mut all, mut watch) = started();
        all.on_update(update(5, "a", false)).unwrap();
        all.on_update(update(7, "b", true)).unwrap();
        all.restart();
        assert_eq!(all.take_request().start[0].after, Some(5));
        all.on_update(update(7, "b", true)).unwrap();
        all.on_update(update(7, "c", false)).unwrap();
        let mut next = || watch.next().now_or_never().unwrap().unwrap().unwrap();
        assert_eq!(next().through, Timestamp(5));
        let whole = next().transactions;
        assert_eq!((whole.len(), whole[0].writes.len()), (1, 2));
    }

    #[test]
    fn a_full_queue_cancels_its_watch_and_keeps_what_it_has() {
        let (mut all, mut watch) = started();
        for commit in 1..=4 {
            all.on_update(update(commit, "a", false)).unwrap();
        }
        assert_eq!(all.take_request().cancel, [1]);
        let read = std::iter::from_fn(|| watch.next().now_or_never().unwrap());
        assert_eq!(
            read.map(|batch| batch.unwrap().through.0).collect::<Vec<_>>(),
            [1, 2]
        );
    }
}
