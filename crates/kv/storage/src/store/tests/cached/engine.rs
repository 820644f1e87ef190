//! An engine that runs a test's code in the middle of its calls.

use std::sync::Weak;

use parking_lot::Mutex;

use super::*;

/// Code that runs in the middle of a call.
#[derive(Debug)]
pub enum Meanwhile {
    /// After the engine has answered a read, before the cache gets the answer.
    AppliedWhileRead(AppliedBatch),
    /// The same as its content, once another read has ended.
    AfterRead(Box<Meanwhile>),
    /// Before the engine applies.
    ReadBeforeApplied(u64),
    /// After the engine has applied, before `apply` returns.
    ReadAfterApplied(u64),
    /// The engine fails and applies nothing.
    Failure,
    /// The engine applies the batch, but returns an error.
    LateFailure,
}

/// Runs the given code in the middle of the next matching call.
pub struct Engine {
    pub inner: MemoryStore,
    /// The calls of `newest` and `walk`.
    pub reads: AtomicU64,
    meanwhile: Mutex<Option<Meanwhile>>,
    cached: Weak<CachedStore>,
}

impl Engine {
    pub fn cached(capacity: u64) -> (Arc<CachedStore>, Arc<Self>) {
        let mut engine = None;
        let cached = Arc::new_cyclic(|cached| {
            let made = Arc::new(Self {
                inner: MemoryStore::new(),
                reads: AtomicU64::new(0),
                meanwhile: Mutex::default(),
                cached: cached.clone(),
            });
            engine = Some(made.clone());
            CachedStore::new(made, capacity, Arc::default())
        });
        (cached, engine.unwrap())
    }

    pub fn next(&self, meanwhile: Meanwhile) {
        *self.meanwhile.lock() = Some(meanwhile);
    }

    fn take(&self, is_fit: impl Fn(&Meanwhile) -> bool) -> Option<Meanwhile> {
        self.meanwhile.lock().take_if(|it| is_fit(it))
    }

    fn after_read(&self) -> Result<(), StoreError> {
        self.reads.fetch_add(1, Ordering::Relaxed);
        if let Some(Meanwhile::AppliedWhileRead(batch)) =
            self.take(|it| matches!(it, Meanwhile::AppliedWhileRead(_)))
        {
            self.cached.upgrade().unwrap().apply(&batch)?;
        }
        if let Some(Meanwhile::AfterRead(next)) = self.take(|it| matches!(it, Meanwhile::AfterRead(_))) {
            self.next(*next);
        }
        Ok(())
    }

    fn read(&self, at: u64) {
        self.cached
            .upgrade()
            .unwrap()
            .newest(b"k", Timestamp(at))
            .unwrap();
    }
}

fn failed() -> StoreError {
    StoreError::Unusable {
        dir: "nowhere".into(),
        what: "it failed".to_owned(),
    }
}

impl VersionStore for Engine {
    fn apply(&self, batch: &AppliedBatch) -> Result<(), StoreError> {
        match self.take(|it| !matches!(it, Meanwhile::AppliedWhileRead(_))) {
            Some(Meanwhile::Failure) => return Err(failed()),
            Some(Meanwhile::ReadBeforeApplied(at)) => {
                self.read(at);
                self.inner.apply(batch)?;
            }
            Some(Meanwhile::ReadAfterApplied(at)) => {
                self.inner.apply(batch)?;
                self.read(at);
            }
            Some(Meanwhile::LateFailure) => {
                self.inner.apply(batch)?;
                return Err(failed());
            }
            _ => self.inner.apply(batch)?,
        }
        Ok(())
    }

    fn newest(&self, key: &[u8], at: Timestamp) -> Result<Option<Version<Bytes>>, StoreError> {
        let found = self.inner.newest(key, at);
        self.after_read()?;
        found
    }

    fn walk(
        &self,
        range: &KeyRange,
        at: Timestamp,
        direction: Direction,
        max_steps: usize,
        visit: &mut Visit<'_>,
    ) -> Result<Option<Key>, StoreError> {
        let resume = self.inner.walk(range, at, direction, max_steps, visit);
        self.after_read()?;
        resume
    }

    fn sweep(
        &self,
        range: &KeyRange,
        below: Timestamp,
        horizon: Timestamp,
        max_steps: usize,
    ) -> Result<(Swept, Option<Key>), StoreError> {
        self.inner.sweep(range, below, horizon, max_steps)
    }

    fn versions_for(
        &self,
        horizon: Timestamp,
        after: Option<&(Key, Timestamp)>,
        max_steps: usize,
        visit: &mut VisitVersion<'_>,
    ) -> Result<bool, StoreError> {
        self.inner.versions_for(horizon, after, max_steps, visit)
    }

    fn deletions(&self) -> Result<Vec<RangeDeletion>, StoreError> {
        self.inner.deletions()
    }

    fn purge(
        &self,
        keys: &KeyRange,
        before: Timestamp,
        max_steps: usize,
    ) -> Result<(u64, Option<Key>), StoreError> {
        self.inner.purge(keys, before, max_steps)
    }

    fn forget_deletions(&self, deletions: &[RangeDeletion]) -> Result<(), StoreError> {
        self.inner.forget_deletions(deletions)
    }

    fn begin_restore(&self) -> Result<(), StoreError> {
        self.inner.begin_restore()
    }

    fn clear(&self, max_steps: usize) -> Result<bool, StoreError> {
        match self.take(|it| matches!(it, Meanwhile::LateFailure)) {
            Some(_) => self.inner.clear(max_steps).and(Err(failed())),
            None => self.inner.clear(max_steps),
        }
    }

    fn end_restore(
        &self,
        progress: &BTreeMap<StreamId, Progress>,
        horizon: Timestamp,
    ) -> Result<(), StoreError> {
        self.inner.end_restore(progress, horizon)
    }

    fn is_incomplete(&self) -> Result<bool, StoreError> {
        self.inner.is_incomplete()
    }

    fn progress(&self) -> Result<BTreeMap<StreamId, Progress>, StoreError> {
        self.inner.progress()
    }

    fn horizon(&self) -> Result<Timestamp, StoreError> {
        self.inner.horizon()
    }

    fn flush(&self) -> Result<(), StoreError> {
        self.inner.flush()
    }

    fn disk_bytes(&self) -> u64 {
        self.inner.disk_bytes()
    }
}
