//! Reads keys without a transaction: the snapshot is only a timestamp. Storage keeps R4 and R5, as
//! for any read. The point queries of SQL and a client's single reads come here.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use meridian_access::Rights;
use meridian_protocol::events;
use meridian_rpc::direct::ValuesAt;
use meridian_rpc::error::KvResult;
use meridian_rpc::v1::{BeginRequest, GetResponse};
use meridian_types::{CommitToken, Timestamp, TxnId};
use tokio::time::Instant;

use crate::client::Client;
use crate::processor::Processor;
use crate::trace::Span;
use crate::txn::{Committed, check_keys, check_values, log_ended, log_first_start, present};

impl Processor {
    /// Reads the present. The result is that of a transaction without writes.
    pub(crate) async fn read(
        &self,
        begin: &BeginRequest,
        keys: Vec<Bytes>,
        client: &Client,
        deadline: Instant,
    ) -> KvResult<(Vec<GetResponse>, Committed)> {
        let (txn, _slot) = self.admit_read(begin, client)?;
        check_keys(&keys, &client.rights)?;
        let start = present(self);
        let committed = settle(txn, start);
        let values = self
            .storage()
            .get(start, keys, deadline, &Span::default())
            .await?;
        check_values(&values)?;
        Ok((values, committed))
    }

    /// Reads in the caller's task: the present, or the snapshot of an earlier answer. It never
    /// waits, so it takes no place among the open transactions and operations. `None`: it needs
    /// [`Self::read`], which also reports any error.
    pub(crate) fn read_now(
        &self,
        keys: &[Bytes],
        at: Option<Timestamp>,
        rights: &Rights,
    ) -> Option<ValuesAt> {
        check_keys(keys, rights).ok()?;
        let start = match at {
            Some(at) => at,
            None => self.start_now()?,
        };
        let values = self.storage().get_now(start, keys)?;
        check_values(&values).ok()?;
        if at.is_none() {
            self.figures.begun.fetch_add(1, Ordering::Relaxed);
        }
        let mut found = Vec::with_capacity(values.len());
        found.extend(values.into_iter().map(|got| got.value));
        Some((found, start))
    }

    /// The present (R1), unless the node drains or distrusts its clock.
    fn start_now(&self) -> Option<Timestamp> {
        self.check_ready().ok()?;
        self.env.network.activity().note();
        let start = present(self);
        // Only the trace checker needs an id.
        if tracing::event_enabled!(target: events::TARGET, tracing::Level::TRACE) {
            settle(self.retry.with_rng(|rng| self.env.new_txn_id(rng)), start);
        }
        Some(start)
    }
}

/// Logs a read as a whole transaction: nothing is left to decide once its snapshot is fixed (R7).
fn settle(txn: TxnId, start: Timestamp) -> Committed {
    let committed = Committed {
        commit: Timestamp::ZERO,
        token: CommitToken {
            txn,
            start,
            home: None,
        },
    };
    log_first_start(txn, start, true);
    log_ended(txn, start, &Ok(committed));
    committed
}
