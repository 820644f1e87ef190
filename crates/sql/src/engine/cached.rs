//! Spares a small transaction most of its calls to the store.
//!
//! While a transaction reads one snapshot, the value of a key changes only by its own writes. That
//! allows three things:
//!
//! - What it has read or written is not read again.
//! - What it will probably read is read at its beginning, in one step.
//! - Keys that only the commit checks are sent together, just before the commit.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use futures::FutureExt;
use futures::future::{BoxFuture, join};
use meridian_sql_ir::store::{Hop, Pages, ProgramPages, ProgramScan, Scan, Transaction, Validation};
use meridian_sql_types::SqlResult;
use meridian_sql_types::error::state;

/// A transaction that touches more keys, or more bytes, asks the store for everything. So the store
/// can report with the next read that the writes are beyond its limits.
const MAX_KEYS: usize = 64;
const MAX_BYTES: usize = 64 << 10;

/// What a transaction will probably need. A wrong guess changes no result.
#[derive(Default)]
pub(super) struct Expected {
    /// The keys that it reads.
    pub(super) reads: Vec<Bytes>,
    /// The keys that its commit checks.
    pub(super) checks: Vec<Bytes>,
}

/// A transaction that remembers values while it is small.
pub(super) struct Cached {
    inner: Box<dyn Transaction>,
    is_read_only: bool,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Invariant: the store would return the same values. Empty if `is_off`.
    entries: BTreeMap<Bytes, Entry>,
    /// Of all values so far, also replaced ones.
    bytes: usize,
    is_off: bool,
    /// The number and the bytes of all writes, also of replaced and undone ones.
    write_totals: (usize, usize),
    /// The keys that the commit must check, and those of them that the store knows.
    checks: BTreeSet<Bytes>,
    sent_checks: BTreeSet<Bytes>,
}

#[derive(Default)]
struct Entry {
    value: Option<Bytes>,
    is_read: bool,
    is_written: bool,
}

impl State {
    fn turn_off(&mut self) {
        self.is_off = true;
        self.entries.clear();
    }

    /// The position for a key with this value, unless the transaction is too large with it.
    fn entry(&mut self, key: Bytes, value: Option<&Bytes>) -> Option<&mut Entry> {
        self.bytes += key.len() + value.map_or(0, Bytes::len);
        if self.entries.len() >= MAX_KEYS || self.bytes > MAX_BYTES {
            self.turn_off();
        }
        (!self.is_off).then(|| self.entries.entry(key).or_default())
    }

    fn note_read(&mut self, key: Bytes, value: Option<&Bytes>) {
        // A write may have overtaken the read.
        if let Some(entry) = self.entry(key, value).filter(|entry| !entry.is_written) {
            // A slice would keep the whole message of the store in memory.
            entry.value = value.map(|value| Bytes::copy_from_slice(value));
            entry.is_read = true;
        }
    }

    fn note_write(&mut self, key: Bytes, value: Option<Bytes>) {
        self.write_totals.0 += 1;
        self.write_totals.1 += key.len() + value.as_ref().map_or(0, Bytes::len);
        if let Some(entry) = self.entry(key, value.as_ref()) {
            entry.value = value;
            entry.is_written = true;
        }
    }

    /// The values of these keys, if all are known.
    fn values(&self, keys: &[Bytes]) -> Option<Vec<Option<Bytes>>> {
        let value = |key| Some(self.entries.get(key)?.value.clone());
        keys.iter().map(value).collect()
    }
}

impl Cached {
    pub(super) fn new(inner: Box<dyn Transaction>, is_read_only: bool) -> Self {
        let state = Mutex::default();
        Self {
            inner,
            is_read_only,
            state,
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Asks the store for all of this at the same time.
    pub(super) async fn fetch(&self, expected: Expected) -> SqlResult<()> {
        if expected.reads.len() > MAX_KEYS {
            return Ok(());
        }
        let reading = self.get(expected.reads, false);
        let (read, sent) = join(reading, self.send_checks(expected.checks)).await;
        match read {
            // The statements may not need these keys, or not all at once.
            Err(error) if error.code == state::PROGRAM_LIMIT_EXCEEDED => sent,
            read => read.and(sent),
        }
    }

    /// What another run of the same statements will probably need.
    pub(super) fn expected_again(&self) -> Expected {
        let state = self.state();
        let read = state.entries.iter().filter(|(_, entry)| entry.is_read);
        Expected {
            reads: read.map(|(key, _)| key.clone()).collect(),
            checks: state.checks.iter().cloned().collect(),
        }
    }

    /// Forgets all values, because the transaction takes a new snapshot.
    pub(super) fn forget(&self) {
        let mut state = self.state();
        state.entries.clear();
        state.bytes = state.write_totals.1;
        state.is_off = state.write_totals.0 >= MAX_KEYS;
    }

    /// Upper bounds for the keys and the bytes that count against the limits of the store.
    pub(super) fn write_totals(&self) -> (usize, usize) {
        self.state().write_totals
    }

    async fn send_checks(&self, keys: Vec<Bytes>) -> SqlResult<()> {
        if !keys.is_empty() {
            self.inner.get(keys.clone(), true).await?;
            self.state().sent_checks.extend(keys);
        }
        Ok(())
    }
}

#[deny(clippy::missing_trait_methods)]
impl Transaction for Cached {
    fn get(&self, keys: Vec<Bytes>, for_update: bool) -> BoxFuture<'_, SqlResult<Vec<Option<Bytes>>>> {
        if for_update || keys.len() > MAX_KEYS {
            return self.inner.get(keys, for_update);
        }
        async move {
            if let Some(known) = self.state().values(&keys) {
                return Ok(known);
            }
            let found = self.inner.get(keys.clone(), false).await?;
            let mut state = self.state();
            for (key, value) in keys.into_iter().zip(&found) {
                state.note_read(key, value.as_ref());
            }
            Ok(found)
        }
        .boxed()
    }

    fn check_at_commit(&self, key: Bytes) -> BoxFuture<'_, SqlResult<()>> {
        if self.is_read_only {
            // The store refuses it, and that is an error of this statement.
            return self.inner.check_at_commit(key);
        }
        self.state().checks.insert(key);
        async { Ok(()) }.boxed()
    }

    fn check_range(&self, start: Bytes, end: Bytes) -> BoxFuture<'_, SqlResult<()>> {
        self.inner.check_range(start, end)
    }

    fn check_ranges(&self, ranges: Vec<(Bytes, Bytes)>) -> BoxFuture<'_, SqlResult<()>> {
        self.inner.check_ranges(ranges)
    }

    fn scan(&self, scan: Scan) -> BoxFuture<'_, SqlResult<Box<dyn Pages>>> {
        self.inner.scan(scan)
    }

    fn scan_ranges(&self, ranges: Vec<(Bytes, Bytes)>) -> BoxFuture<'_, SqlResult<Box<dyn Pages>>> {
        self.inner.scan_ranges(ranges)
    }

    fn scan_with_program(
        &self,
        scan: ProgramScan,
    ) -> BoxFuture<'_, SqlResult<Option<Box<dyn ProgramPages>>>> {
        self.inner.scan_with_program(scan)
    }

    fn put(&self, key: Bytes, value: Bytes) -> BoxFuture<'_, SqlResult<()>> {
        async move {
            self.inner.put(key.clone(), value.clone()).await?;
            self.state().note_write(key, Some(value));
            Ok(())
        }
        .boxed()
    }

    fn delete(&self, key: Bytes) -> BoxFuture<'_, SqlResult<()>> {
        async move {
            self.inner.delete(key.clone()).await?;
            self.state().note_write(key, None);
            Ok(())
        }
        .boxed()
    }

    fn savepoint(&self, name: String) -> BoxFuture<'_, SqlResult<()>> {
        self.inner.savepoint(name)
    }

    fn rollback_to(&self, name: String) -> BoxFuture<'_, SqlResult<()>> {
        // Only the store knows the earlier values.
        self.state().turn_off();
        self.inner.rollback_to(name)
    }

    fn count(&self, start: Bytes, end: Bytes) -> BoxFuture<'_, SqlResult<Option<u64>>> {
        self.inner.count(start, end)
    }

    /// The cache follows single keys only.
    fn clear(&self, _start: Bytes, _end: Bytes) -> BoxFuture<'_, SqlResult<bool>> {
        Box::pin(async { Ok(false) })
    }

    /// Bulk loads are a layer above.
    fn write_ahead(&self) -> BoxFuture<'_, SqlResult<Option<u32>>> {
        Box::pin(async { Ok(None) })
    }

    fn may_overflow(&self, _count: usize, _bytes: usize) -> bool {
        false
    }

    fn frozen(&self) -> Option<Arc<dyn Transaction>> {
        None
    }

    fn token(&self) -> Option<String> {
        self.inner.token()
    }

    fn hops(&self) -> Vec<Hop> {
        self.inner.hops()
    }

    fn validation(&self) -> Option<&dyn Validation> {
        self.inner.validation()
    }

    fn commit(&self) -> BoxFuture<'_, SqlResult<()>> {
        async move {
            let (unsent, has_written): (Vec<Bytes>, _) = {
                let state = self.state();
                (
                    state.checks.difference(&state.sent_checks).cloned().collect(),
                    state.write_totals.0 > 0,
                )
            };
            let validation = self
                .inner
                .validation()
                .filter(|_| has_written && !unsent.is_empty());
            match validation.and_then(|validation| Some((validation, validation.snapshot()?))) {
                // This reads nothing, and a refusal fails the commit.
                Some((validation, since)) => validation.check_since(since, unsent, Vec::new()).await?,
                // The store may refuse them, so the commit must wait for the answer.
                None => self.send_checks(unsent).await?,
            }
            self.inner.commit().await
        }
        .boxed()
    }

    fn rollback(&self) -> BoxFuture<'_, ()> {
        self.inner.rollback()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_late_answer_does_not_replace_a_write() {
        let mut state = State::default();
        state.note_write("k".into(), None);
        state.note_read("k".into(), Some(&"old".into()));
        assert_eq!(state.values(&["k".into()]), Some(vec![None]));
        assert_eq!(state.values(&["k".into(), "other".into()]), None);
    }

    #[test]
    fn nothing_is_known_after_a_write_that_does_not_fit() {
        let mut state = State::default();
        state.note_read("k".into(), None);
        state.note_write("k".into(), Some(vec![0; MAX_BYTES].into()));
        state.note_read("k".into(), None);
        assert_eq!(state.values(&["k".into()]), None);
    }
}
