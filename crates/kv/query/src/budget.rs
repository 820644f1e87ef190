//! Bounds the memory that clients can fill: everything a transaction holds is counted before it is
//! stored.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use meridian_rpc::error::KvResult;
use meridian_rpc::{KvError, fair};

use crate::client::ClientUsage;

/// The retry delay in the error when the budget is used up.
const RETRY_AFTER: Duration = Duration::from_millis(200);

/// A number of bytes shared by all transactions.
#[derive(Debug)]
pub(crate) struct Budget {
    used: AtomicUsize,
    limit: usize,
}

impl Budget {
    pub(crate) fn new(limit: usize) -> Arc<Self> {
        Arc::new(Self {
            used: AtomicUsize::new(0),
            limit,
        })
    }

    /// Bytes in use.
    pub(crate) fn used(&self) -> usize {
        self.used.load(Ordering::Relaxed)
    }

    /// An empty reservation for a client.
    pub(crate) fn reserve(self: &Arc<Self>, client: Arc<ClientUsage>) -> Reservation {
        Reservation {
            budget: self.clone(),
            client,
            bytes: 0,
        }
    }

    fn take(&self, client: &ClientUsage, more: usize) -> KvResult<()> {
        let own = client.bytes.load(Ordering::Relaxed);
        let free = self.limit.saturating_sub(self.used());
        if free >= more && !fair::leaves_room(self.limit, free, own.saturating_add(more)) {
            let what = format!(
                "the open transactions of this connection hold {own} bytes, and this node reserves the remaining {free} for others"
            );
            return Err(KvError::overloaded(what, RETRY_AFTER));
        }
        let taken = self
            .used
            .try_update(Ordering::Relaxed, Ordering::Relaxed, |used| {
                used.checked_add(more).filter(|total| *total <= self.limit)
            });
        match taken {
            Ok(_) => {
                client.bytes.fetch_add(more, Ordering::Relaxed);
                Ok(())
            }
            Err(_) => Err(KvError::overloaded(
                format!(
                    "open transactions hold {} bytes, the limit of this node",
                    self.limit
                ),
                RETRY_AFTER,
            )),
        }
    }
}

/// The part of the budget that one holder uses. Dropping it returns the bytes.
#[derive(Debug)]
pub(crate) struct Reservation {
    budget: Arc<Budget>,
    client: Arc<ClientUsage>,
    bytes: usize,
}

impl Reservation {
    /// Another empty reservation for the same client.
    pub(crate) fn another(&self) -> Self {
        self.budget.reserve(self.client.clone())
    }

    fn give_back(&self, bytes: usize) {
        if bytes == 0 {
            return;
        }
        self.budget.used.fetch_sub(bytes, Ordering::Relaxed);
        self.client.bytes.fetch_sub(bytes, Ordering::Relaxed);
    }

    /// Changes the reservation to `bytes`. If the budget does not allow it, returns `Overloaded`
    /// and changes nothing.
    pub(crate) fn resize(&mut self, bytes: usize) -> KvResult<()> {
        if bytes > self.bytes {
            self.budget.take(&self.client, bytes - self.bytes)?;
        } else {
            self.give_back(self.bytes - bytes);
        }
        self.bytes = bytes;
        Ok(())
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.give_back(self.bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_greedy_client_leaves_memory_to_others() {
        let budget = Budget::new(1_000);
        let greedy = Arc::new(ClientUsage::default());
        // Many transactions that each hold little.
        let mut held: Vec<_> = (0..1_000).map(|_| budget.reserve(greedy.clone())).collect();
        let taken = held.iter_mut().map_while(|part| part.resize(1).ok()).count();
        assert_eq!((taken, budget.used()), (750, 750));
        let mut other = budget.reserve(Arc::default());
        other.resize(125).unwrap();
        let refused = other.resize(126).unwrap_err();
        assert!(refused.to_string().contains("this connection"), "{refused}");
        drop((held, other));
        assert_eq!((budget.used(), greedy.bytes.load(Ordering::Relaxed)), (0, 0));
        // All bytes were returned, so the client can start again.
        budget.reserve(greedy).resize(700).unwrap();
    }
}
