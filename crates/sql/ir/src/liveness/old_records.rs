//! Renews the claims that were taken before cluster version 10. Older nodes know no liveness lease,
//! so the time in each claim's own record must advance.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::join_all;
use meridian_sql_types::SqlResult;

use super::{Claim, Liveness, Renewal};
use crate::store::{Attempts, KeyValue, Store};

/// How many records one transaction renews.
const CHUNK: usize = 1_000;

/// Where a claim has its stamp.
pub struct OldRecord {
    /// The keys of its database.
    pub store: Arc<dyn Store>,
    /// The key whose value ends with the stamp.
    pub key: Bytes,
    /// How many bytes come before the stamp.
    pub offset: usize,
    /// If others may take the record over: the key that names its holder, with this holder's name.
    pub holder: Option<KeyValue>,
}

impl OldRecord {
    /// A record that has only a stamp, and never another holder.
    pub fn new(store: &Arc<dyn Store>, key: Bytes) -> Self {
        Self {
            store: store.clone(),
            key,
            offset: 0,
            holder: None,
        }
    }

    fn holder_name(&self) -> Option<&Bytes> {
        self.holder.as_ref().map(|(_, name)| name)
    }
}

struct Due {
    number: u64,
    term_micros: i64,
    record: Arc<OldRecord>,
}

impl Claim {
    /// Has a committed record renewed, unless its stamp names the lease.
    pub fn or_renewing(self, record: OldRecord) -> Self {
        if self.stamp.id.is_none()
            && let Some(held) = self.liveness.state.lock().held.get_mut(&self.number)
        {
            held.renewal = Renewal::OldRecord(Arc::new(record));
        }
        self
    }
}

impl Liveness {
    pub(super) async fn renew_old_records(&self) -> SqlResult<()> {
        let now = (self.clock)();
        let mut due = Vec::new();
        for (number, held) in &self.state.lock().held {
            if let Renewal::OldRecord(record) = &held.renewal
                && held.is_due(now)
            {
                due.push(Due {
                    number: *number,
                    term_micros: held.term_micros,
                    record: record.clone(),
                });
            }
        }
        // Holders share no transaction, because the releases of one could starve the others.
        due.sort_by(|a, b| a.record.holder_name().cmp(&b.record.holder_name()));
        let mut renewals = Vec::new();
        for of_holder in
            due.chunk_by(|a, b| a.record.holder.is_some() && a.record.holder_name() == b.record.holder_name())
        {
            renewals.extend(of_holder.chunks(CHUNK).map(|chunk| self.renew_chunk(chunk)));
        }
        join_all(renewals).await.into_iter().collect()
    }

    async fn renew_chunk(&self, chunk: &[Due]) -> SqlResult<()> {
        let mut keys = Vec::new();
        for Due { record, .. } in chunk {
            keys.push(record.key.clone());
            keys.extend(record.holder.clone().map(|(key, _)| key));
        }
        let mut attempts = Attempts::unlimited();
        loop {
            let txn = chunk[0].record.store.begin(attempts.begin).await?;
            // Whoever takes a record over writes its stamp, and so conflicts with this.
            let mut found = txn.get(keys.clone(), false).await?.into_iter();
            let now = (self.clock)();
            let mut outcomes = Vec::new();
            for Due {
                number,
                term_micros,
                record,
            } in chunk
            {
                let value = found.next().flatten().unwrap_or_default();
                let holder = record.holder.as_ref().and_then(|_| found.next().flatten());
                let until = now.saturating_add(*term_micros).to_be_bytes();
                let is_own =
                    holder.as_ref() == record.holder_name() && value.len() == record.offset + until.len();
                if is_own {
                    let renewed = [&value[..record.offset], &until].concat();
                    txn.put(record.key.clone(), renewed.into()).await?;
                }
                outcomes.push((*number, !is_own));
            }
            match txn.commit().await {
                Err(error) if attempts.retry_after(&error) => {}
                committed => {
                    committed?;
                    for (number, is_revoked) in outcomes {
                        self.note_renewal(number, now, is_revoked);
                    }
                    return Ok(());
                }
            }
        }
    }
}
