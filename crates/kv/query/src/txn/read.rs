//! The reads of a transaction. When a read is issued, it copies the own writes that it must see, so
//! that later writes do not affect it.

use std::sync::Arc;

use bytes::Bytes;
use meridian_access::Rights;
use meridian_rpc::error::{KvResult, check_limit};
use meridian_rpc::{KvError, v1};
use meridian_types::mutation::{Rule, is_broken};
use meridian_types::{Key, KeyRange, limits};
use tokio::time::Instant;

use super::{OperationGuard, Phase, SnapshotRef, Txn};
use crate::buffer::{Buffered, check_key, compact};
use crate::processor::Processor;
use crate::scan::{Scan, ScanSpec};
use crate::trace::Span;

/// Most bytes of keys in one batch read, because they are sent in one message.
const MAX_BATCH_KEY_BYTES: usize = 8 << 20;
/// Most bytes of values in one batch read, for the same reason.
const MAX_BATCH_VALUE_BYTES: usize = 14 << 20;

/// Refuses a read of keys that are malformed, too many, or not the user's.
pub(crate) fn check_keys(keys: &[Bytes], rights: &Rights) -> KvResult<()> {
    check_limit("keys of one batch read", keys.len(), limits::MAX_BATCH_KEYS)?;
    let key_bytes = keys.iter().map(Bytes::len).sum();
    check_limit("bytes of keys of one batch read", key_bytes, MAX_BATCH_KEY_BYTES)?;
    keys.iter().try_for_each(|key| check_key(key))?;
    keys.iter().try_for_each(|key| rights.read(key))
}

/// Refuses values that do not fit into one answer.
pub(crate) fn check_values(values: &[v1::GetResponse]) -> KvResult<()> {
    let bytes = values.iter().flat_map(|got| &got.value).map(Bytes::len).sum();
    check_limit("bytes of values of one batch read", bytes, MAX_BATCH_VALUE_BYTES)
}

impl Txn {
    /// Whether reads are checked at commit.
    fn checks_reads(&self, for_update: bool) -> KvResult<bool> {
        if self.options.read_only {
            // A read-only transaction commits without any message (R7), so nothing could be
            // checked.
            return if for_update {
                Err(KvError::ReadOnly)
            } else {
                Ok(false)
            };
        }
        Ok(for_update || self.options.serializable)
    }

    /// Issues a read of single keys. Later writes do not affect it.
    pub(crate) fn issue_get(self: &Arc<Self>, keys: Vec<Bytes>, for_update: bool) -> KvResult<IssuedGet> {
        check_keys(&keys, &self.rights)?;
        let checked = self.checks_reads(for_update)?;
        let busy = self.enter()?;
        let span = self.span(v1::hop::Kind::Get);
        let mut state = self.state.lock();
        let own: Vec<Option<Buffered>> = keys
            .iter()
            .map(|key| state.buffer.get(key).filter(|_| !is_broken(Rule::OwnWrites)))
            .collect();
        if checked {
            for (key, own) in keys.iter().zip(&own) {
                // An own write is checked anyway. With `for_update` the read is checked too,
                // because the write may be undone.
                if for_update || own.is_none() {
                    state.reads.add(KeyRange::point(Key(compact(key.clone()))))?;
                }
            }
            state.account(0)?;
        }
        keys.iter().for_each(|key| state.repeatable.on_read(key));
        Ok(IssuedGet {
            snapshot: state.snapshots.for_read(self.start.get()),
            busy,
            keys,
            own,
            span,
        })
    }

    /// Issues a scan.
    pub(crate) fn issue_scan(self: &Arc<Self>, spec: ScanSpec) -> KvResult<Scan> {
        let checked = self.checks_reads(spec.for_update)?;
        if !spec.program.is_empty() && !self.options.changes_tables {
            return Err(KvError::invalid(
                "a program is for transactions of SQL engines, which begin with changes_tables",
            ));
        }
        let further = spec.further.into_iter().map(|range| self.rights.scan(range));
        let mut spec = ScanSpec {
            range: self.rights.scan(spec.range)?,
            further: further.collect::<Result<_, _>>()?,
            ..spec
        };
        // Storage looks up no rows that would have to be checked, hidden or overlaid here.
        let may_look_up = self.options.changes_tables && !checked && !spec.skips_leases;
        let rows = spec.row_range().filter(|_| may_look_up);
        let rows = rows.map(|rows| self.rights.scan(rows)).transpose()?;
        let (own, deleted, snapshot) = {
            let mut state = self.state.lock();
            self.check(&state)?;
            state.last_used = Instant::now();
            spec.ranges().for_each(|range| state.repeatable.on_range(range));
            match rows.filter(|_| state.buffer.is_empty()) {
                Some(rows) => state.repeatable.on_range(&rows),
                None => spec.row_keys = None,
            }
            let snapshot = state.snapshots.for_read(self.start.get());
            let own = spec.ranges().flat_map(|range| state.buffer.slice(range));
            (own.collect(), state.buffer.deleted().clone(), snapshot)
        };
        Scan::new(self.clone(), snapshot, spec, checked, (own, deleted))
    }

    /// Adds keys to those checked at commit.
    pub(crate) fn note_read(&self, range: KeyRange) -> KvResult<()> {
        let mut state = self.state.lock();
        self.check(&state)?;
        state.reads.add(range)?;
        state.account(0)
    }

    /// A read issued before the commit may be answered while the commit runs, but not after a
    /// rollback.
    fn check_not_ended(&self) -> KvResult<()> {
        match self.state.lock().phase {
            Phase::Open | Phase::Committing => Ok(()),
            Phase::Ended => Err(self.ended_error()),
        }
    }
}

/// A read of single keys that was issued but not executed yet.
pub(crate) struct IssuedGet {
    busy: OperationGuard,
    snapshot: SnapshotRef,
    keys: Vec<Bytes>,
    own: Vec<Option<Buffered>>,
    span: Span,
}

/// The range from the first to the last key.
fn span(keys: &[Bytes]) -> KeyRange {
    let bounds = keys.iter().min().zip(keys.iter().max());
    bounds.map_or_else(KeyRange::all, |(first, last)| KeyRange {
        start: Key(first.clone()),
        end: Some(Key(last.clone()).successor()),
    })
}

impl IssuedGet {
    /// Sets the client's number of the operation.
    pub(crate) fn numbered(mut self, operation: u64) -> Self {
        self.span.number(operation);
        self
    }

    /// Reads a single key.
    pub(crate) async fn run_one(self, processor: &Processor, deadline: Instant) -> KvResult<v1::GetResponse> {
        let (txn, snapshot) = (self.busy.txn.clone(), self.snapshot.clone());
        let mut values = self.run(processor, deadline).await?;
        Ok(v1::GetResponse {
            snapshot: txn.snapshot(&snapshot, processor),
            ..values.pop().unwrap_or_default()
        })
    }

    /// Reads all keys and returns one answer.
    pub(crate) async fn run_batch(
        self,
        processor: &Processor,
        deadline: Instant,
    ) -> KvResult<v1::BatchGetResponse> {
        let (txn, snapshot) = (self.busy.txn.clone(), self.snapshot.clone());
        let values = self.run(processor, deadline).await?;
        Ok(v1::BatchGetResponse {
            values,
            snapshot: txn.snapshot(&snapshot, processor),
        })
    }

    /// Reads all keys, in their order.
    pub(crate) async fn run(
        self,
        processor: &Processor,
        deadline: Instant,
    ) -> KvResult<Vec<v1::GetResponse>> {
        let txn = self.busy.txn.clone();
        let keys = || span(&self.keys);
        let stored: Vec<Bytes> = self
            .keys
            .iter()
            .zip(&self.own)
            .filter(|(_, own)| own.is_none())
            .map(|(key, _)| key.clone())
            .collect();
        // Needed even if every key is an own write: the first read fixes the snapshot (R1).
        let at = txn
            .start(&self.snapshot, processor, keys, deadline, &self.span)
            .await?;
        let mut values = if stored.is_empty() {
            Vec::new()
        } else {
            let got = processor.storage.get(at, stored, deadline, &self.span).await;
            got.map_err(|error| txn.explain_staleness(error))?
        }
        .into_iter();
        txn.check_not_ended()?;
        let merged: Vec<_> = self
            .own
            .into_iter()
            .map(|own| match own {
                Some(value) => v1::GetResponse {
                    value,
                    ..v1::GetResponse::default()
                },
                None => values.next().unwrap_or_default(),
            })
            .collect();
        check_values(&merged)?;
        Ok(merged)
    }
}
