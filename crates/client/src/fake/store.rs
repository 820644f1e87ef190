//! Snapshot isolation in its simplest form: versions, snapshots and commits in memory.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_rpc::KvError;
use meridian_rpc::convert::changed_ranges;
use meridian_rpc::error::KvResult;
use meridian_rpc::v1::{
    AtomicRequest, BeginRequest, FirstChangeRequest, FirstChangeResponse, Isolation, PinRequest, PinResponse,
};
use meridian_types::{AtomicOperation, Key, KeyRange, Timestamp, TxnId, limits};
use tokio::sync::watch;

/// The fake's clock starts at `EPOCH` and advances by `TICK` each time it is read.
const EPOCH: u64 = 1_700_000_000_000_000_000;
const TICK: u64 = 1_000;
const PIN_LEASE_MS: u64 = 300_000;

/// The id, the commit timestamp and the writes of a transaction.
type Logged = (TxnId, u64, BTreeMap<Key, Option<Bytes>>);

pub(super) struct Store {
    versions: BTreeMap<Key, Vec<(u64, Option<Bytes>)>>,
    clock: u64,
    pub(super) horizon: u64,
    /// The pinned snapshots by their ids. They do not expire.
    pub(super) pins: BTreeMap<u64, u64>,
    /// The commit timestamp; `None` if the transaction must never commit.
    outcomes: BTreeMap<TxnId, Option<u64>>,
    /// All commits, for watches.
    pub(super) log: Vec<Logged>,
    pub(super) committed: watch::Sender<()>,
}

impl Default for Store {
    fn default() -> Self {
        Self {
            versions: BTreeMap::new(),
            clock: EPOCH,
            horizon: 0,
            pins: BTreeMap::new(),
            outcomes: BTreeMap::new(),
            log: Vec::new(),
            committed: watch::Sender::new(()),
        }
    }
}

/// An open transaction.
pub(super) struct Txn {
    pub(super) id: TxnId,
    pub(super) generation: u64,
    pub(super) start: Option<u64>,
    pub(super) min_start: u64,
    pub(super) reads_past: bool,
    /// The next read takes a new snapshot.
    pub(super) is_outdated: bool,
    /// The first snapshot, if there was a later one.
    pub(super) first_start: Option<u64>,
    /// Keys that the commit checks from an earlier snapshot.
    pub(super) earlier: Vec<(u64, KeyRange)>,
    pub(super) changes_tables: bool,
    pub(super) read_only: bool,
    pub(super) serializable: bool,
    pub(super) writes: BTreeMap<Key, Option<Bytes>>,
    pub(super) checked: Vec<KeyRange>,
    pub(super) savepoints: Vec<(String, BTreeMap<Key, Option<Bytes>>)>,
    /// The error of a pipelined write. The next read or the commit returns it.
    pub(super) failed: Option<KvError>,
}

impl Txn {
    pub(super) fn new(id: TxnId, generation: u64, begin: &BeginRequest) -> Self {
        Self {
            id,
            generation,
            start: (begin.at != 0).then_some(begin.at),
            min_start: begin.min_start,
            reads_past: begin.at != 0,
            is_outdated: false,
            first_start: None,
            earlier: Vec::new(),
            changes_tables: begin.changes_tables,
            read_only: begin.read_only,
            serializable: begin.isolation() == Isolation::Serializable,
            writes: BTreeMap::new(),
            checked: Vec::new(),
            savepoints: Vec::new(),
            failed: None,
        }
    }
}

impl Store {
    pub(super) fn now(&mut self) -> u64 {
        self.clock += TICK;
        self.clock
    }

    pub(super) fn start(&mut self, txn: &mut Txn) -> KvResult<u64> {
        let start = match txn.start {
            Some(start) => start,
            None => {
                self.clock = self.clock.max(txn.min_start);
                self.now()
            }
        };
        txn.start = Some(start);
        self.admit(start)
    }

    fn admit(&self, at: u64) -> KvResult<u64> {
        if at < self.horizon {
            return Err(KvError::SnapshotTooOld {
                min_start: Timestamp(self.horizon),
            });
        }
        Ok(at)
    }

    pub(super) fn pin(&mut self, request: &PinRequest) -> PinResponse {
        match request.at {
            0 => self.pins.remove(&request.id),
            at => self.pins.insert(request.id, at),
        };
        PinResponse {
            horizon: self.horizon,
            lease_ms: PIN_LEASE_MS,
        }
    }

    pub(super) fn first_change(
        &mut self,
        txn: &mut Txn,
        request: &FirstChangeRequest,
    ) -> KvResult<FirstChangeResponse> {
        let (at, since) = (self.read_at(txn)?, self.admit(request.since)?);
        let points = request.keys.iter().map(|key| KeyRange::point(Key(key.clone())));
        let ranges = points
            .chain(changed_ranges(request)?)
            .filter(|range| !range.is_empty());
        let mut keys = ranges.flat_map(|range| self.versions.range::<[u8], _>(range.bounds()));
        let changed = keys.find_map(|(key, versions)| {
            let (timestamp, _) = versions.iter().rfind(|(timestamp, _)| *timestamp <= at)?;
            (*timestamp > since).then(|| (key.0.clone(), *timestamp))
        });
        let (key, timestamp) = changed.unwrap_or_default();
        Ok(FirstChangeResponse {
            key,
            timestamp,
            ..FirstChangeResponse::default()
        })
    }

    /// The snapshot of a read.
    fn read_at(&mut self, txn: &mut Txn) -> KvResult<u64> {
        if std::mem::take(&mut txn.is_outdated) {
            let last = txn.start.take();
            txn.first_start = txn.first_start.or(last);
        }
        self.start(txn)
    }

    /// When one of these keys was last written.
    pub(super) fn newest_write(&self, keys: &KeyRange) -> Timestamp {
        let versions = self.versions.range::<[u8], _>(keys.bounds());
        let newest = versions
            .filter_map(|(_, versions)| Some(versions.last()?.0))
            .max();
        Timestamp(newest.unwrap_or_default())
    }

    /// The value that the transaction sees, with its commit timestamp.
    pub(super) fn get(&mut self, txn: &mut Txn, key: &Key, check: bool) -> KvResult<Option<(Bytes, u64)>> {
        let start = self.read_at(txn)?;
        if check || txn.serializable {
            txn.checked.push(KeyRange::point(key.clone()));
        }
        if let Some(own) = txn.writes.get(key) {
            return Ok(own.clone().map(|value| (value, 0)));
        }
        Ok(self.version_at(key, start))
    }

    fn version_at(&self, key: &Key, start: u64) -> Option<(Bytes, u64)> {
        let versions = self.versions.get(key)?;
        let (timestamp, value) = versions.iter().rev().find(|(timestamp, _)| *timestamp <= start)?;
        value.clone().map(|value| (value, *timestamp))
    }

    /// Everything that the transaction sees in a range, in key order.
    pub(super) fn rows(
        &mut self,
        txn: &mut Txn,
        range: &KeyRange,
        check: bool,
    ) -> KvResult<Vec<(Key, Bytes, u64)>> {
        let start = self.read_at(txn)?;
        if check || txn.serializable {
            txn.checked.push(range.clone());
        }
        let mut rows: BTreeMap<Key, (Bytes, u64)> = self
            .versions
            .range::<[u8], _>(range.bounds())
            .filter_map(|(key, _)| Some((key.clone(), self.version_at(key, start)?)))
            .collect();
        for (key, own) in txn.writes.range::<[u8], _>(range.bounds()) {
            match own {
                Some(value) => rows.insert(key.clone(), (value.clone(), 0)),
                None => rows.remove(key),
            };
        }
        let flat = rows.into_iter().map(|(key, (value, at))| (key, value, at));
        Ok(flat.collect())
    }

    pub(super) fn write(txn: &mut Txn, key: Key, value: Option<Bytes>) -> KvResult<()> {
        if txn.read_only {
            return Err(KvError::ReadOnly);
        }
        if txn.writes.len() >= limits::MAX_TXN_KEYS && !txn.writes.contains_key(&key) {
            return Err(KvError::LimitExceeded {
                limit: "keys written by a transaction".to_owned(),
                allowed: limits::MAX_TXN_KEYS as u64,
                got: limits::MAX_TXN_KEYS as u64 + 1,
            });
        }
        txn.writes.insert(key, value);
        Ok(())
    }

    /// A read-modify-write. Unlike in a real cluster, concurrent ones always conflict.
    pub(super) fn atomic(&mut self, txn: &mut Txn, request: AtomicRequest) -> KvResult<()> {
        let operation = AtomicOperation::try_from(request.operation())?;
        let key = Key(request.key);
        let result = match self.get(txn, &key, false)? {
            None => Some(request.operand),
            Some((value, _)) => {
                let number = std::str::from_utf8(&value)
                    .ok()
                    .and_then(|text| text.parse().ok());
                number.and_then(|number| operation.apply(number, request.operand))
            }
        };
        let result = result.ok_or_else(|| {
            KvError::invalid(format!(
                "the value of key {key} or the result is not a 64-bit integer in decimal text; put a number there"
            ))
        })?;
        Self::write(txn, key, Some(result.to_string().into()))
    }

    /// The first committer wins. Returns 0 if there was nothing to write.
    pub(super) fn commit(&mut self, mut txn: Txn) -> KvResult<u64> {
        if let Some(error) = txn.failed.take() {
            return Err(error);
        }
        match self.outcomes.get(&txn.id) {
            Some(Some(timestamp)) => return Ok(*timestamp),
            Some(None) => {
                return Err(KvError::Aborted {
                    why: "its outcome was asked for before it was committed".to_owned(),
                });
            }
            None => {}
        }
        if txn.read_only {
            return Ok(0);
        }
        let start = self.start(&mut txn)?;
        self.check_conflicts(&txn, start)?;
        if txn.writes.is_empty() {
            return Ok(0);
        }
        let commit = self.now();
        self.log.push((txn.id, commit, txn.writes.clone()));
        self.committed.send_replace(());
        for (key, value) in txn.writes {
            self.versions.entry(key).or_default().push((commit, value));
        }
        self.outcomes.insert(txn.id, Some(commit));
        Ok(commit)
    }

    pub(super) fn check_conflicts(&self, txn: &Txn, start: u64) -> KvResult<()> {
        let written = txn.writes.keys().map(|key| KeyRange::point(key.clone()));
        let usual = written
            .chain(txn.checked.iter().cloned())
            .map(|range| (start, range));
        for (since, range) in usual.chain(txn.earlier.iter().cloned()) {
            for (key, versions) in self.versions.range::<[u8], _>(range.bounds()) {
                if let Some((with, _)) = versions.last().filter(|(timestamp, _)| *timestamp > since) {
                    return Err(KvError::Conflict {
                        key: key.clone(),
                        with: Timestamp(*with),
                    });
                }
            }
        }
        Ok(())
    }

    /// The commit timestamp; `None` if the transaction has not committed, which it then never can.
    pub(super) fn outcome(&mut self, txn: TxnId) -> Option<u64> {
        *self.outcomes.entry(txn).or_insert(None)
    }
}
