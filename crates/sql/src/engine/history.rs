//! What a transaction has written and wants checked, and under which of its snapshots.
//!
//! The store checks all keys from the last snapshot on. This layer adds the time before: each key
//! is checked from the snapshot of its first write or check (R25). That allows two things:
//!
//! - READ COMMITTED takes a new snapshot for each statement.
//! - A commit that was refused without a real conflict is *redone*: a new transaction of the store
//!   gets the same writes, and is checked from the same snapshots.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use meridian_sql_ir::store::{Hop, Pages, ProgramPages, ProgramScan, Scan, Transaction, Validation};
use meridian_sql_types::{SqlError, SqlResult};
use meridian_types::Addition;

use super::lock;

/// With more reads, a transaction's additions conflict like other writes.
const MAX_READS: usize = 64;
/// Stands for the last snapshot, whichever that will be.
const LAST: u64 = u64::MAX;

type Span = (Bytes, Bytes);

/// A transaction that records its writes and checks.
pub(super) struct History {
    inner: Arc<dyn Transaction>,
    /// All reads are checks.
    is_serializable: bool,
    is_read_only: bool,
    log: Mutex<Log>,
}

#[derive(Default)]
struct Log {
    /// `None`: the cluster cannot check from earlier snapshots, so nothing is recorded.
    snapshot: Option<u64>,
    first_snapshot: u64,
    /// Before the first savepoint.
    base: Uses,
    /// Each savepoint with what followed it.
    levels: Vec<(String, Uses)>,
    /// What the commit adds. Each attempt to commit makes it anew.
    committing: Option<Uses>,
    /// Keys that are checked only from these timestamps on.
    floors: BTreeMap<Bytes, u64>,
    /// The keys that were read, once for each read, unless there were too many or a range.
    reads: Vec<Bytes>,
    has_other_reads: bool,
}

#[derive(Clone, Default)]
struct Uses {
    keys: BTreeMap<Bytes, Use>,
    spans: BTreeMap<Span, u64>,
}

#[derive(Clone)]
struct Use {
    since: u64,
    /// The last write; within that, `None` is a deletion.
    written: Option<Option<Bytes>>,
    is_checked: bool,
}

impl Uses {
    fn add(&mut self, key: Bytes, later: Use) {
        let known = self.keys.entry(key).or_insert(Use {
            since: LAST,
            written: None,
            is_checked: false,
        });
        known.since = known.since.min(later.since);
        known.written = later.written.or(known.written.take());
        known.is_checked |= later.is_checked;
    }

    fn add_span(&mut self, span: Span, since: u64) {
        let known = self.spans.entry(span).or_insert(since);
        *known = since.min(*known);
    }

    fn append(&mut self, later: Self) {
        later.keys.into_iter().for_each(|(key, used)| self.add(key, used));
        later
            .spans
            .into_iter()
            .for_each(|(span, since)| self.add_span(span, since));
    }
}

impl Log {
    /// Where new uses go, and from when they count.
    fn current(&mut self) -> Option<(&mut Uses, u64)> {
        let snapshot = self.snapshot?;
        Some(match (&mut self.committing, self.levels.last_mut()) {
            (Some(committing), _) => (committing, LAST),
            (None, Some((_, uses))) => (uses, snapshot),
            (None, None) => (&mut self.base, snapshot),
        })
    }

    fn all(&self) -> impl Iterator<Item = &Uses> {
        let levels = self.levels.iter().map(|(_, uses)| uses);
        [&self.base].into_iter().chain(levels).chain(&self.committing)
    }

    /// Removes a savepoint and all later ones, and returns what followed them.
    fn split_off(&mut self, name: &str) -> Vec<(String, Uses)> {
        let position = self.levels.iter().rposition(|(known, _)| known == name);
        self.levels.split_off(position.unwrap_or(self.levels.len()))
    }

    fn innermost(&mut self) -> &mut Uses {
        self.levels.last_mut().map_or(&mut self.base, |(_, uses)| uses)
    }

    fn floor(&self, key: &Bytes) -> u64 {
        self.floors.get(key).copied().unwrap_or_default()
    }
}

impl History {
    /// `inner` has read its first snapshot.
    pub(super) fn new(inner: Arc<dyn Transaction>, is_serializable: bool, is_read_only: bool) -> Self {
        let snapshot = inner.validation().and_then(Validation::snapshot);
        let log = Log {
            snapshot,
            first_snapshot: snapshot.unwrap_or_default(),
            ..Log::default()
        };
        Self {
            inner,
            is_serializable,
            is_read_only,
            log: Mutex::new(log),
        }
    }

    fn log(&self) -> MutexGuard<'_, Log> {
        lock(&self.log)
    }

    fn control(&self) -> SqlResult<&dyn Validation> {
        let validation = self.inner.validation();
        validation.ok_or_else(|| SqlError::internal("this store has one snapshot for each transaction"))
    }

    /// The timestamp of the present snapshot. `None`: the cluster version has no locks.
    pub(super) fn snapshot(&self) -> Option<u64> {
        self.log().snapshot
    }

    pub(super) fn first_snapshot(&self) -> u64 {
        self.log().first_snapshot
    }

    /// Moves to a new snapshot, and reads a key in it.
    pub(super) async fn refresh(&self, min_start: u64, key: Bytes) -> SqlResult<()> {
        let control = self.control()?;
        control.refresh(min_start).await?;
        self.inner.get(vec![key], false).await?;
        let mut log = self.log();
        log.snapshot = log.snapshot.max(control.snapshot());
        let has_read = log.has_other_reads || !log.reads.is_empty();
        if !has_read
            && log
                .all()
                .all(|uses| uses.keys.is_empty() && uses.spans.is_empty())
        {
            log.first_snapshot = log.snapshot.unwrap_or_default();
        }
        Ok(())
    }

    fn note(&self, key: &Bytes, written: Option<Option<Bytes>>) {
        if let Some((uses, since)) = self.log().current().filter(|_| !self.is_read_only) {
            let is_checked = written.is_none();
            let used = Use {
                since,
                written,
                is_checked,
            };
            uses.add(key.clone(), used);
        }
    }

    fn note_span(&self, start: &Bytes, end: &Bytes, is_checked: bool) {
        let mut log = self.log();
        log.has_other_reads = true;
        if let Some((uses, since)) = log.current().filter(|_| is_checked && !self.is_read_only) {
            uses.add_span((start.clone(), end.clone()), since);
        }
    }

    /// Lets the commit check a key from the snapshot in which it was locked.
    pub(super) async fn check_key_since(&self, key: Bytes, since: u64) -> SqlResult<()> {
        if let Some((uses, _)) = self.log().current() {
            let used = Use {
                since,
                written: None,
                is_checked: true,
            };
            uses.add(key.clone(), used);
        }
        self.inner.check_at_commit(key).await
    }

    /// The same for a range. Waits for no answer if the cluster allows that.
    pub(super) async fn check_span_since(&self, span: Span, since: u64) -> SqlResult<()> {
        if self.snapshot().is_none() {
            return self.inner.check_range(span.0, span.1).await;
        }
        if let Some((uses, _)) = self.log().current() {
            uses.add_span(span.clone(), since);
        }
        // An earlier one is sent with the others.
        match Some(since) < self.snapshot() {
            true => Ok(()),
            false => self.control()?.check_since(since, Vec::new(), vec![span]).await,
        }
    }

    /// Writes a key that was locked in an earlier snapshot.
    pub(super) async fn write_since(&self, key: Bytes, value: Option<Bytes>, since: u64) -> SqlResult<()> {
        if let Some((uses, _)) = self.log().current() {
            let used = Use {
                since,
                written: Some(value.clone()),
                is_checked: false,
            };
            uses.add(key.clone(), used);
        }
        self.send(key, value).await
    }

    fn send(&self, key: Bytes, value: Option<Bytes>) -> BoxFuture<'_, SqlResult<()>> {
        match value {
            Some(value) => self.inner.put(key, value),
            None => self.inner.delete(key),
        }
    }

    /// Writes of a key up to this timestamp are no conflict.
    pub(super) fn set_floor(&self, key: Bytes, floor: u64) {
        self.log().floors.insert(key, floor);
    }

    /// Ends a savepoint and all later ones.
    pub(super) fn release(&self, name: &str) {
        let mut log = self.log();
        for (_, uses) in log.split_off(name) {
            log.innermost().append(uses);
        }
    }

    /// What follows belongs to one attempt to commit.
    pub(super) fn begin_commit(&self) {
        let log = &mut *self.log();
        for (_, uses) in std::mem::take(&mut log.levels) {
            log.base.append(uses);
        }
        log.committing = Some(Uses::default());
    }

    /// The snapshot from which a key must be unchanged, unless only the last one counts.
    pub(super) fn since(&self, key: &Bytes) -> Option<u64> {
        let log = self.log();
        let single = log.all().filter_map(|uses| Some(uses.keys.get(key)?.since));
        let spans = log.all().flat_map(|uses| &uses.spans);
        let spans = spans.filter_map(|((start, end), since)| (start..end).contains(&key).then_some(*since));
        let since = single.chain(spans).min().filter(|since| *since != LAST)?;
        Some(since.max(log.floor(key)))
    }

    /// Whether the transaction has written a key.
    pub(super) fn has_written(&self, key: &Bytes) -> bool {
        let log = self.log();
        log.all()
            .any(|uses| uses.keys.get(key).is_some_and(|used| used.written.is_some()))
    }

    /// The keys that it has written, if they are few.
    pub(super) fn few_written(&self, most: usize) -> Option<BTreeSet<Bytes>> {
        let log = self.log();
        let written = log.all().flat_map(|uses| &uses.keys);
        let written = written
            .filter(|(_, used)| used.written.is_some())
            .map(|(key, _)| key.clone());
        Some(written.take(most + 1).collect::<BTreeSet<_>>()).filter(|written| written.len() <= most)
    }

    /// Has the store check all keys from the snapshots in which they were first used. `is_exempt`
    /// is asked for each key, and told whether it was only written.
    pub(super) async fn check_earlier(&self, is_exempt: impl Fn(&Bytes, bool) -> bool) -> SqlResult<()> {
        let mut groups: BTreeMap<u64, (Vec<Bytes>, Vec<Span>)> = BTreeMap::new();
        {
            let log = self.log();
            let Some(last) = log.snapshot else {
                return Ok(());
            };
            for uses in log.all() {
                for (key, used) in &uses.keys {
                    let since = used.since.max(log.floor(key));
                    if since < last && !is_exempt(key, !used.is_checked) {
                        groups.entry(since).or_default().0.push(key.clone());
                    }
                }
                for (span, since) in uses.spans.iter().filter(|(_, since)| **since < last) {
                    groups.entry(*since).or_default().1.push(span.clone());
                }
            }
        }
        for (since, (keys, spans)) in groups {
            self.control()?.check_since(since, keys, spans).await?;
        }
        Ok(())
    }

    /// The earliest snapshot in which it can be redone: one from which all its checks are earlier.
    pub(super) fn next_start(&self) -> Option<u64> {
        let log = self.log();
        Some(log.floors.values().copied().fold(log.snapshot?, u64::max) + 1)
    }

    /// Takes over what another transaction did before its commit.
    pub(super) async fn redo(&self, old: &Self) -> SqlResult<()> {
        let writes: Vec<(Bytes, Option<Bytes>)> = {
            let (mut log, old) = (self.log(), old.log());
            log.first_snapshot = old.first_snapshot;
            log.base.clone_from(&old.base);
            log.floors.clone_from(&old.floors);
            log.has_other_reads = true;
            let keys = log.base.keys.iter();
            keys.filter_map(|(key, used)| Some((key.clone(), used.written.clone()?)))
                .collect()
        };
        for (key, value) in writes {
            self.send(key, value).await?;
        }
        Ok(())
    }

    /// Keeps the additions on whose results nothing in the transaction depends, and returns the
    /// other keys that it has read. If these are unchanged, a replay would differ only in the sums.
    pub(super) fn independent(&self, additions: &mut Vec<Addition>) -> Vec<Bytes> {
        let log = self.log();
        let is_possible =
            !log.has_other_reads && !self.is_serializable && log.snapshot == Some(log.first_snapshot);
        additions.retain(|addition| {
            let key = &addition.key.0;
            let is_plain = |used: &Use| used.written.is_some() && !used.is_checked;
            is_possible
                && log.reads.iter().filter(|read| *read == key).count() == 1
                && log.base.keys.get(key).is_some_and(is_plain)
        });
        let is_added = |key: &Bytes| additions.iter().any(|addition| addition.key.0 == *key);
        match additions.is_empty() {
            true => Vec::new(),
            false => log.reads.iter().filter(|key| !is_added(key)).cloned().collect(),
        }
    }
}

#[deny(clippy::missing_trait_methods)]
impl Transaction for History {
    fn get(&self, keys: Vec<Bytes>, for_update: bool) -> BoxFuture<'_, SqlResult<Vec<Option<Bytes>>>> {
        if for_update || self.is_serializable {
            keys.iter().for_each(|key| self.note(key, None));
        }
        {
            let mut log = self.log();
            log.has_other_reads |= log.reads.len() + keys.len() > MAX_READS;
            if !log.has_other_reads {
                log.reads.extend_from_slice(&keys);
            }
        }
        self.inner.get(keys, for_update)
    }

    fn check_at_commit(&self, key: Bytes) -> BoxFuture<'_, SqlResult<()>> {
        self.note(&key, None);
        self.inner.check_at_commit(key)
    }

    fn check_range(&self, start: Bytes, end: Bytes) -> BoxFuture<'_, SqlResult<()>> {
        self.note_span(&start, &end, true);
        self.inner.check_range(start, end)
    }

    fn check_ranges(&self, ranges: Vec<(Bytes, Bytes)>) -> BoxFuture<'_, SqlResult<()>> {
        ranges
            .iter()
            .for_each(|(start, end)| self.note_span(start, end, true));
        match self.snapshot() {
            // This waits for no answer.
            Some(since) => {
                async move { self.control()?.check_since(since, Vec::new(), ranges).await }.boxed()
            }
            None => self.inner.check_ranges(ranges),
        }
    }

    fn scan(&self, scan: Scan) -> BoxFuture<'_, SqlResult<Box<dyn Pages>>> {
        self.note_span(&scan.start, &scan.end, scan.for_update || self.is_serializable);
        self.inner.scan(scan)
    }

    fn scan_ranges(&self, ranges: Vec<(Bytes, Bytes)>) -> BoxFuture<'_, SqlResult<Box<dyn Pages>>> {
        for (start, end) in &ranges {
            self.note_span(start, end, self.is_serializable);
        }
        self.inner.scan_ranges(ranges)
    }

    fn scan_with_program(
        &self,
        scan: ProgramScan,
    ) -> BoxFuture<'_, SqlResult<Option<Box<dyn ProgramPages>>>> {
        for (start, end) in &scan.ranges {
            self.note_span(start, end, scan.for_update || self.is_serializable);
        }
        self.inner.scan_with_program(scan)
    }

    fn put(&self, key: Bytes, value: Bytes) -> BoxFuture<'_, SqlResult<()>> {
        self.note(&key, Some(Some(value.clone())));
        self.inner.put(key, value)
    }

    fn delete(&self, key: Bytes) -> BoxFuture<'_, SqlResult<()>> {
        self.note(&key, Some(None));
        self.inner.delete(key)
    }

    fn savepoint(&self, name: String) -> BoxFuture<'_, SqlResult<()>> {
        self.log().levels.push((name.clone(), Uses::default()));
        self.inner.savepoint(name)
    }

    fn rollback_to(&self, name: String) -> BoxFuture<'_, SqlResult<()>> {
        {
            let mut log = self.log();
            let undone = log.split_off(&name);
            // The client has seen what a serializable transaction has read.
            for (_, mut uses) in undone.into_iter().filter(|_| self.is_serializable) {
                uses.keys.retain(|_, used| {
                    used.written = None;
                    used.is_checked
                });
                log.innermost().append(uses);
            }
            log.levels.push((name.clone(), Uses::default()));
        }
        self.inner.rollback_to(name)
    }

    fn count(&self, start: Bytes, end: Bytes) -> BoxFuture<'_, SqlResult<Option<u64>>> {
        self.note_span(&start, &end, self.is_serializable);
        self.inner.count(start, end)
    }

    /// It records single writes only.
    fn clear(&self, _start: Bytes, _end: Bytes) -> BoxFuture<'_, SqlResult<bool>> {
        async { Ok(false) }.boxed()
    }

    /// Bulk loads are a layer above.
    fn write_ahead(&self) -> BoxFuture<'_, SqlResult<Option<u32>>> {
        async { Ok(None) }.boxed()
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
        self.inner.commit()
    }

    fn rollback(&self) -> BoxFuture<'_, ()> {
        self.inner.rollback()
    }
}
