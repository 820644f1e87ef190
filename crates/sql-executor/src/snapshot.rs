//! Hides the writes of a statement from its own scans.
//!
//! All parts of a statement see the tables as they were before it, but the store shows a
//! transaction its writes at once. So a statement that may read after writing, through a
//! data-modifying WITH query or a subquery in RETURNING, keeps the before-image of each key that it
//! writes, and its scans lay these over what they read.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::plan::Plan;
use meridian_sql_ir::store::KeyValue;
use meridian_sql_types::SqlResult;
use meridian_sql_types::memory::{Held, size};

use crate::run::lock;
use crate::write::{Unfinished, Writer};
use crate::{Rows, Run, produce};

/// Does nothing outside of [`Plan::Snapshot`].
#[derive(Default)]
pub(crate) struct Snapshot(Mutex<Option<Box<State>>>);

struct State {
    /// `None`: the key did not exist.
    before_images: BTreeMap<Bytes, Option<Bytes>>,
    unfinished: Vec<Unfinished>,
    held: Held,
}

impl Snapshot {
    pub(crate) fn is_active(&self) -> bool {
        lock(&self.0).is_some()
    }

    /// Notes the value of a key that is about to be written.
    pub(crate) fn record(&self, key: &Bytes, before: Option<&Bytes>) -> SqlResult<()> {
        if let Some(state) = &mut *lock(&self.0)
            && let Entry::Vacant(entry) = state.before_images.entry(key.clone())
        {
            state
                .held
                .add(size::slot::<KeyValue>() + key.len() + before.map_or(0, Bytes::len))?;
            entry.insert(before.cloned());
        }
        Ok(())
    }

    /// Whether the statement has written this key.
    pub(crate) fn has_written(&self, key: &Bytes) -> bool {
        lock(&self.0)
            .as_ref()
            .is_some_and(|state| state.before_images.contains_key(key))
    }

    /// Replaces the current values of keys by those from before the statement.
    pub(crate) fn restore_values(&self, keys: &[Bytes], values: &mut [Option<Bytes>]) {
        let Some(state) = &*lock(&self.0) else { return };
        for (key, value) in keys.iter().zip(values) {
            if let Some(before) = state.before_images.get(key) {
                value.clone_from(before);
            }
        }
    }

    /// The same for a page that has all current keys from `start` up to `end`.
    pub(crate) fn restore_page(
        &self,
        page: &mut Vec<KeyValue>,
        start: &Bytes,
        end: &Bytes,
        is_reverse: bool,
    ) {
        let state = lock(&self.0);
        let Some(state) = state.as_ref().filter(|_| start < end) else {
            return;
        };
        page.retain(|(key, _)| !state.before_images.contains_key(key));
        let written = state.before_images.range::<Bytes, _>(start..end);
        page.extend(written.filter_map(|(key, before)| Some((key.clone(), before.clone()?))));
        page.sort_by(|(a, _), (b, _)| if is_reverse { b.cmp(a) } else { a.cmp(b) });
    }

    /// Keeps the foreign keys of a writer for the end of the statement, or hands it back.
    pub(crate) fn defer<'r>(&self, writer: Writer<'r>) -> Option<Writer<'r>> {
        let Some(state) = &mut *lock(&self.0) else {
            return Some(writer);
        };
        state.unfinished.push(writer.suspend());
        None
    }
}

impl Run {
    pub(crate) fn in_snapshot<'a>(&'a self, input: &'a Plan, env: Arc<Env>) -> Rows<'a> {
        produce(move |mut out| async move {
            let state = State {
                before_images: BTreeMap::new(),
                unfinished: Vec::new(),
                held: self.memory.hold(),
            };
            *lock(&self.snapshot.0) = Some(Box::new(state));
            out.forward(self.rows(input, env.clone())).await?;
            // Foreign keys see all writes.
            let state = lock(&self.snapshot.0).take();
            for unfinished in state.map(|state| state.unfinished).unwrap_or_default() {
                unfinished.resume(self, env.clone()).finish().await?;
            }
            Ok(())
        })
    }
}
