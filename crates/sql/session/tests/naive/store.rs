//! A store in memory for one session at a time. A transaction copies it at its first write.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use meridian_sql::SqlResult;
use meridian_sql::store::{Begin, KeyValue, Pages, Scan, Store, Transaction};
use parking_lot::Mutex;

type Keys = Arc<BTreeMap<Bytes, Bytes>>;

#[derive(Default)]
pub struct MemoryStore(Arc<Mutex<Keys>>);

struct Copy {
    shared: Arc<Mutex<Keys>>,
    own: Mutex<Keys>,
}

impl Store for MemoryStore {
    fn begin(&self, _: Begin) -> BoxFuture<'_, SqlResult<Box<dyn Transaction>>> {
        let copy = Copy {
            shared: self.0.clone(),
            own: Mutex::new(self.0.lock().clone()),
        };
        async move { Ok(Box::new(copy) as Box<dyn Transaction>) }.boxed()
    }
}

impl Transaction for Copy {
    fn get(&self, keys: Vec<Bytes>, _: bool) -> BoxFuture<'_, SqlResult<Vec<Option<Bytes>>>> {
        let own = self.own.lock();
        let found = keys.iter().map(|key| own.get(key).cloned()).collect();
        async move { Ok(found) }.boxed()
    }

    fn scan(&self, scan: Scan) -> BoxFuture<'_, SqlResult<Box<dyn Pages>>> {
        let own = self.own.lock();
        let mut rows: Vec<KeyValue> = match scan.start < scan.end {
            true => own
                .range(scan.start..scan.end)
                .map(|(key, value)| (key.clone(), value.clone()))
                .collect(),
            false => Vec::new(),
        };
        if scan.reverse {
            rows.reverse();
        }
        if scan.limit > 0 {
            rows.truncate(scan.limit.try_into().unwrap());
        }
        async move { Ok(Box::new(OnePage(rows)) as Box<dyn Pages>) }.boxed()
    }

    fn put(&self, key: Bytes, value: Bytes) -> BoxFuture<'_, SqlResult<()>> {
        Arc::make_mut(&mut self.own.lock()).insert(key, value);
        async { Ok(()) }.boxed()
    }

    fn delete(&self, key: Bytes) -> BoxFuture<'_, SqlResult<()>> {
        Arc::make_mut(&mut self.own.lock()).remove(&key);
        async { Ok(()) }.boxed()
    }

    fn commit(&self) -> BoxFuture<'_, SqlResult<()>> {
        *self.shared.lock() = std::mem::take(&mut self.own.lock());
        async { Ok(()) }.boxed()
    }

    fn rollback(&self) -> BoxFuture<'_, ()> {
        async {}.boxed()
    }
}

struct OnePage(Vec<KeyValue>);

impl Pages for OnePage {
    fn next(&mut self) -> BoxFuture<'_, SqlResult<Vec<KeyValue>>> {
        let page = std::mem::take(&mut self.0);
        async move { Ok(page) }.boxed()
    }
}
