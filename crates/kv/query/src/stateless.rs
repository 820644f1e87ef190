//! Reads keys without a transaction: the snapshot is only a timestamp. Storage keeps R4 and R5, as
//! for any read. The point queries of SQL and a client's single reads come here.

use bytes::Bytes;
use meridian_rpc::error::KvResult;
use meridian_rpc::v1::{BeginRequest, GetResponse};
use meridian_types::{CommitToken, Timestamp};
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
        let committed = Committed {
            commit: Timestamp::ZERO,
            token: CommitToken {
                txn,
                start,
                home: None,
            },
        };
        // Nothing is left to decide once the snapshot is fixed (R7).
        log_first_start(txn, start, true);
        log_ended(txn, start, &Ok(committed));
        let values = self
            .storage()
            .get(start, keys, deadline, &Span::default())
            .await?;
        check_values(&values)?;
        Ok((values, committed))
    }
}
