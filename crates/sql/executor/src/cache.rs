//! A statement's cache for the results of uncorrelated subqueries, and hash tables.

use std::any::Any;
use std::collections::BTreeMap;
use std::sync::Arc;

use meridian_sql_ir::expr::{Env, Row};
use meridian_sql_ir::plan::CacheKey;
use meridian_sql_types::memory::Held;
use parking_lot::Mutex;

/// The results, by the addresses of their keys. Each key always has the same type of result.
#[derive(Default)]
pub(crate) struct ResultCache(Mutex<BTreeMap<usize, Entry>>);

/// Owns what it compares by address, so that nothing else can get that address.
struct Entry {
    result: Arc<dyn Any + Send + Sync>,
    /// The enclosing row for which it was computed.
    outer: Option<Arc<Row>>,
    _identity: Arc<()>,
    _held: Held,
}

fn outer<'a>(key: &CacheKey, env: &'a Env) -> Option<&'a Arc<Row>> {
    env.outer.get(key.depends_on?)
}

impl ResultCache {
    pub(crate) fn get<T: Any + Send + Sync>(&self, key: &CacheKey, env: &Env) -> Option<Arc<T>> {
        let (mut entries, address) = (self.0.lock(), Arc::as_ptr(&key.identity).addr());
        let entry = entries.get(&address)?;
        if entry.outer.as_ref().map(Arc::as_ptr) == outer(key, env).map(Arc::as_ptr) {
            return entry.result.clone().downcast().ok();
        }
        entries.remove(&address);
        None
    }

    /// Caches a result, and `held` with it.
    pub(crate) fn insert<T: Any + Send + Sync>(
        &self,
        key: &CacheKey,
        env: &Env,
        result: T,
        held: Held,
    ) -> Arc<T> {
        let result = Arc::new(result);
        let entry = Entry {
            result: result.clone(),
            outer: outer(key, env).cloned(),
            _identity: key.identity.clone(),
            _held: held,
        };
        self.0.lock().insert(Arc::as_ptr(&key.identity).addr(), entry);
        result
    }
}
