//! The list of the sessions of one process.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use meridian_sql_types::backends::Backend;
use meridian_sql_types::context::backend_pid;
use meridian_sql_types::{Context, Oid};
use parking_lot::Mutex;

/// The sessions of all databases, by their pids and ids.
#[derive(Debug, Default)]
pub struct Backends(Mutex<BTreeMap<(i32, u64), Weak<Backend>>>);

impl Backends {
    /// Shows a new session to the others.
    pub fn list(self: &Arc<Self>, context: &Context, database_oid: Oid) -> Listed {
        let session = context.session_id;
        context.backend.open(context, database_oid);
        self.0
            .lock()
            .insert(key(session), Arc::downgrade(&context.backend));
        Listed(self.clone(), session)
    }

    /// The listed sessions.
    pub(crate) fn all(&self) -> Vec<Arc<Backend>> {
        self.0.lock().values().filter_map(Weak::upgrade).collect()
    }

    /// Those with this pid.
    pub(crate) fn with_pid(&self, pid: i32) -> Vec<Arc<Backend>> {
        let all = self.0.lock();
        let found = all.range((pid, 0)..=(pid, u64::MAX));
        found.filter_map(|(_, backend)| backend.upgrade()).collect()
    }

    /// The one with this id.
    pub(crate) fn get(&self, session: u64) -> Option<Arc<Backend>> {
        self.0.lock().get(&key(session)).and_then(Weak::upgrade)
    }
}

fn key(session: u64) -> (i32, u64) {
    (backend_pid(session), session)
}

/// Keeps a session listed.
pub struct Listed(Arc<Backends>, u64);

impl Drop for Listed {
    fn drop(&mut self) {
        self.0.0.lock().remove(&key(self.1));
    }
}
