//! Several snapshots in one transaction, for SQL engines.
//!
//! A commit can validate up to 20,000 keys and ranges of 4 MiB from earlier snapshots. Those that
//! are not written also count as checked reads. The token stays that of the first snapshot, and the
//! age limit that of the begin.

use bytes::Bytes;
use meridian_rpc::v1::session_op::Op;
use meridian_rpc::v1::session_reply::Reply;
use meridian_rpc::v1::{self, CheckRequest, RefreshRequest};
use meridian_types::{Key, KeyRange, Timestamp, Write, limits};

use super::{Txn, check_limit};
use crate::error::Result;
use crate::read_ahead::Prefetch;
use crate::scan::wrong_answer;
use crate::session::Carried;

impl Txn {
    /// Lets the next read take a new snapshot, at or after `min_start`. Open scans keep theirs.
    ///
    /// The commit looks for conflicts only after the last snapshot that was read. Name the keys
    /// that were written or checked under earlier ones with [`Self::check_since`].
    ///
    /// Needs [`Builder::changes_tables`](crate::Builder::changes_tables) and cluster version 3:
    /// then [`Self::snapshot`] is set after a read. Otherwise the next read or the commit fails.
    pub async fn refresh(&self, min_start: Timestamp) -> Result<()> {
        self.prefetch(Prefetch::on_range_write);
        let refresh = Op::Refresh(RefreshRequest {
            min_start: min_start.0,
            only_before_reads: false,
        });
        self.post(refresh, "asking for a new snapshot").await
    }

    /// Makes the commit fail if another transaction has written one of these keys or ranges after
    /// `since`. Needs the same as [`Self::refresh`].
    pub async fn check_since(&self, since: Timestamp, keys: Vec<Key>, ranges: Vec<KeyRange>) -> Result<()> {
        let ranges = ranges.into_iter().filter(|range| !range.is_empty());
        let check = CheckRequest {
            since: since.0,
            keys: keys.into_iter().map(|key| key.0).collect(),
            spans: ranges.map(Into::into).collect(),
        };
        self.send_check(check).await
    }

    async fn send_check(&self, check: CheckRequest) -> Result<()> {
        self.check_writable()?;
        let bounds = check.spans.iter().flat_map(|span| [&span.start, &span.end]);
        let bytes = check.keys.iter().chain(bounds).map(Bytes::len);
        // A message that is too large would end the whole session.
        let limit = "bytes of keys to check from earlier snapshots";
        check_limit(limit, bytes.sum(), limits::MAX_TXN_READ_BYTES)?;
        self.post(Op::Check(check), "sending keys to check").await
    }

    /// Returns the last writes and checks if the commit can carry them. Otherwise it sends them.
    pub(crate) async fn carry_or_send(&self, (writes, checks): Carried) -> Result<Option<Carried>> {
        // A read-only transaction sends no commit, so it must refuse them here.
        if self.open.session.is_local() && !self.open.read_only {
            return Ok(Some((writes, checks)));
        }
        // Boxed, so that a local commit does not carry the state of these calls while it waits.
        Box::pin(self.send_all((writes, checks))).await.map(|()| None)
    }

    async fn send_all(&self, (writes, checks): Carried) -> Result<()> {
        for Write { key, value } in writes {
            match value {
                Some(value) => self.put(key, value).await?,
                None => self.delete(key).await?,
            }
        }
        for check in checks {
            self.send_check(check).await?;
        }
        Ok(())
    }

    /// The values of keys, with the snapshot that the answer states.
    pub(crate) async fn request_values(
        &self,
        keys: &[Bytes],
    ) -> Result<(Vec<Option<Bytes>>, Option<v1::Snapshot>)> {
        check_limit("keys of a batch read", keys.len(), limits::MAX_BATCH_KEYS)?;
        let get = match keys {
            [key] => Op::Get(v1::GetRequest {
                key: key.clone(),
                ..v1::GetRequest::default()
            }),
            _ => Op::BatchGet(v1::BatchGetRequest {
                keys: keys.to_vec(),
                ..v1::BatchGetRequest::default()
            }),
        };
        let (values, snapshot) = match self.call(get, "reading keys").await? {
            Reply::Value(found) if keys.len() == 1 => (vec![found.value], found.snapshot),
            Reply::Values(found) if found.values.len() == keys.len() => (
                found.values.into_iter().map(|one| one.value).collect(),
                found.snapshot,
            ),
            _ => return Err(wrong_answer("a read")),
        };
        self.open.note_snapshot(snapshot.as_ref());
        Ok((values, snapshot))
    }
}
