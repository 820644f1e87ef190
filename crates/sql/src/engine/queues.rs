//! Lets the transactions of this process that contend for a row commit one after the other.
//!
//! Of many transactions that change one row at the same time, one commits. If the others all ran
//! again at once, all but one would lose again. So a conflict opens a queue for its key, which
//! lasts until it is empty.
//!
//! Queues only save work: the store still decides every commit. A transaction is in at most one of
//! them, and only during its commit, so nobody waits in a circle or for a client.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use futures::lock::{Mutex as AsyncMutex, OwnedMutexGuard};

/// The queues of all keys. Together they are no longer than the number of sessions.
#[derive(Default)]
pub(super) struct Queues(Mutex<BTreeMap<Bytes, Queue>>);

#[derive(Default)]
struct Queue {
    /// Invariant: the number of places, which is not 0.
    length: usize,
    /// Locked until the last place is given up. Each place waits for the one before it.
    last: Arc<AsyncMutex<()>>,
}

/// A place in the queue of a key. It is given up when this is dropped.
pub(super) struct Place<'a> {
    queues: &'a Queues,
    pub(super) key: Bytes,
    before: Arc<AsyncMutex<()>>,
    _own: Option<OwnedMutexGuard<()>>,
}

impl Queues {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<Bytes, Queue>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The key with the longest queue, if any has one; the last of several.
    pub(super) fn longest<'k>(&self, keys: impl IntoIterator<Item = &'k Bytes>) -> Option<&'k Bytes> {
        let queues = self.lock();
        let lengths = keys
            .into_iter()
            .filter_map(|key| Some((queues.get(key)?.length, key)));
        lengths.max_by_key(|(length, _)| *length).map(|(_, key)| key)
    }

    /// Takes the last place in the queue of a key.
    pub(super) fn join(&self, key: &Bytes) -> Place<'_> {
        let own = Arc::new(AsyncMutex::new(()));
        let mut queues = self.lock();
        let queue = queues.entry(key.clone()).or_default();
        queue.length += 1;
        Place {
            queues: self,
            key: key.clone(),
            _own: own.try_lock_owned(),
            before: std::mem::replace(&mut queue.last, own),
        }
    }
}

impl Place<'_> {
    /// Waits until the place before this one is given up.
    pub(super) async fn wait(&self) {
        drop(self.before.lock().await);
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        let mut queues = self.queues.lock();
        match queues.get_mut(&self.key) {
            Some(queue) if queue.length > 1 => queue.length -= 1,
            _ => drop(queues.remove(&self.key)),
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn writers_of_one_key_go_in_the_order_of_their_arrival() {
        let queues = Queues::default();
        let keys = [Bytes::from("a"), Bytes::from("b")];
        let may_go = |place: &Place<'_>| place.wait().now_or_never().is_some();
        let [first, second, third, other] = [0, 0, 0, 1].map(|key| queues.join(&keys[key]));
        assert_eq!(
            [&first, &second, &third, &other].map(may_go),
            [true, false, false, true]
        );
        assert_eq!(queues.longest(&keys), Some(&keys[0]));
        drop(first);
        assert_eq!([&second, &third].map(may_go), [true, false]);
        drop((third, second, other));
        assert_eq!(queues.longest(&keys), None);
    }
}
