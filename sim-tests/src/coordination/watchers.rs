//! Clients that watch keys, and record all events.

use std::time::Duration;

use meridian_client::{
    Error, Execute, Key, KeyRange, KvError, Row, ScanOptions, Timestamp, TxnOptions, Watch, WatchEvent,
    WatchOptions,
};
use meridian_types::mutation::PATHS;
use rand::RngExt;
use tokio::time::{Instant, sleep, timeout_at};

use super::{Actor, Notes, PAUSE};
use crate::invariants::commits::Commit;
use crate::invariants::watches::{Seen, Watched};
use crate::workload::{BANK, LISTS, PAGES, REGISTERS};

/// Few keys each. `page/1` and `page/15` begin at and within ranges that are cleared, and the last
/// one has the low keys.
const PREFIXES: [&str; 7] = [BANK, LISTS, REGISTERS, PAGES, "page/1", "page/15", "\x01"];
/// The minimum time between two scans, and between two reads.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A watch whose events are recorded.
struct Recording<'a> {
    watch: Watch,
    notes: &'a Notes,
    /// Its index among the notes.
    index: usize,
    is_in_snapshot: bool,
}

impl Recording<'_> {
    /// Cancel safe.
    async fn next(&mut self) -> Result<WatchEvent, Error> {
        let event = self.watch.next().await;
        match &event {
            Ok(WatchEvent::Rows(rows)) => self.note(Seen::Rows(rows.clone())),
            Ok(WatchEvent::Transaction(txn)) => self.note(Seen::Commit(Commit {
                at: txn.commit,
                id: txn.id,
                cleared: txn.cleared.clone(),
                writes: txn.writes.clone(),
            })),
            Ok(WatchEvent::Progress(through)) => {
                self.is_in_snapshot = false;
                self.note(Seen::Mark(*through));
            }
            Ok(other) => self.note(Seen::Failure(format!("an unknown event: {other:?}"))),
            // A snapshot can fail as any scan does.
            Err(error) if self.is_in_snapshot || is_too_old(error) => {}
            Err(error) => self.note(Seen::Failure(error.to_string())),
        }
        event
    }

    fn note(&self, seen: Seen) {
        let time = self.notes.time.as_ref();
        let now = time.map_or(Timestamp::MAX, |time| Timestamp(time.epoch_ns()));
        if let Some(watched) = self.notes.watches.borrow_mut().get_mut(self.index) {
            watched.seen.push((now, seen));
        }
    }

    fn has_passed_the_end(&self) -> bool {
        let end = self.notes.end.get();
        !self.is_in_snapshot && end.is_some_and(|end| self.watch.position() >= end)
    }
}

fn is_too_old(error: &Error) -> bool {
    matches!(error.kv(), Some(KvError::SnapshotTooOld { .. }))
}

impl<'a> Actor<'a> {
    /// Watches all keys since the cluster began, or from now on once that is trimmed.
    pub(super) async fn watch_all(self) {
        let mut options = WatchOptions::after(Timestamp(1));
        while let Err(error) = self.follow_all(options).await {
            tracing::debug!(client = self.name, %error, "the watch has ended");
            if is_too_old(&error) {
                options = WatchOptions::default();
            }
            sleep(PAUSE).await;
        }
    }

    async fn follow_all(&self, options: WatchOptions) -> Result<(), Error> {
        let mut recording = self.record(KeyRange::all(), options).await?;
        while !recording.has_passed_the_end() {
            recording.next().await?;
        }
        Ok(())
    }

    /// Watches one prefix after the other for some seconds, and begins in every possible way.
    pub(super) async fn watch(mut self) {
        let mut position = Timestamp::ZERO;
        loop {
            let keys = KeyRange::prefix(PREFIXES[self.rng.random_range(0..PREFIXES.len())].into());
            let back = Duration::from_millis(self.rng.random_range(0..8_000));
            let options = match self.rng.random_range(0..4) {
                0 => WatchOptions::default(),
                1 => WatchOptions::after(position.saturating_sub(back)),
                _ => WatchOptions::snapshot(),
            };
            if let Ok(mut recording) = self.record(keys.clone(), options).await {
                self.follow_for_a_while(&mut recording, &keys).await;
                if recording.has_passed_the_end() {
                    return;
                }
                position = recording.watch.position();
            }
            sleep(PAUSE).await;
        }
    }

    async fn follow_for_a_while(&mut self, recording: &mut Recording<'_>, keys: &KeyRange) {
        let until = Instant::now() + Duration::from_millis(self.rng.random_range(1_000..8_000));
        let has_copy = recording.is_in_snapshot;
        let (mut scan_at, mut read_at) = (Instant::now() + CHECK_INTERVAL, Instant::now());
        while Instant::now() < until && !recording.has_passed_the_end() {
            let Ok(Ok(event)) = timeout_at(until, recording.next()).await else {
                return;
            };
            match event {
                WatchEvent::Progress(through) if has_copy && Instant::now() >= scan_at => {
                    if let Ok(rows) = self.scan(keys.clone(), through).await {
                        tracing::trace!(target: PATHS, path = "watch-scanned");
                        recording.note(Seen::Scan(rows));
                    }
                    scan_at = Instant::now() + CHECK_INTERVAL;
                }
                WatchEvent::Transaction(txn) if Instant::now() >= read_at => {
                    if let Some(write) = txn.writes.iter().find(|write| write.value.is_some())
                        && let Ok(version) = self.version(write.key.clone()).await
                    {
                        recording.note(Seen::Read(write.key.clone(), version));
                    }
                    read_at = Instant::now() + CHECK_INTERVAL;
                }
                _ => {}
            }
        }
    }

    async fn record(&self, keys: KeyRange, options: WatchOptions) -> Result<Recording<'a>, Error> {
        let has_snapshot = options == WatchOptions::snapshot();
        let watch = self
            .client
            .watch(keys.clone(), options.progress_every(PAUSE))
            .await?;
        let mut all = self.notes.watches.borrow_mut();
        all.push(Watched {
            name: self.name.clone(),
            keys,
            after: watch.position(),
            has_snapshot,
            seen: Vec::new(),
        });
        Ok(Recording {
            watch,
            notes: self.notes,
            index: all.len() - 1,
            is_in_snapshot: has_snapshot,
        })
    }

    async fn scan(&self, keys: KeyRange, at: Timestamp) -> Result<Vec<Row>, Error> {
        let txn = self.client.begin(TxnOptions::at(at)).await?;
        let scan = txn.scan(keys, ScanOptions::default()).await?;
        scan.collect().await
    }

    async fn version(&self, key: Key) -> Result<Option<Timestamp>, Error> {
        let executed = self.client.execute(&Execute::new().get(key)).await?;
        let found = executed.values.into_iter().next().flatten();
        Ok(found.map(|found| found.timestamp))
    }
}
