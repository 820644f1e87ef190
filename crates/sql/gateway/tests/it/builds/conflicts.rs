//! Writers that lose one conflict after another to a builder.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use bytes::Bytes;
use futures::future::BoxFuture;
use meridian_sql::SqlResult;
use meridian_sql::catalog::keys;
use meridian_sql::store::{Begin, CommitOptions, Locker, Store, Transaction, last_key};
use meridian_sql_gateway::ClientStore;
use meridian_types::LockerId;

use super::{empty, engine, run};
use crate::embedded::{Embedded, Layout};

/// Writes a key again, as it is, right after the snapshots of the next transactions.
struct Overtaken {
    store: ClientStore,
    key: Bytes,
    remaining: Arc<AtomicUsize>,
}

impl Store for Overtaken {
    fn begin(&self, begin: Begin) -> BoxFuture<'_, SqlResult<Box<dyn Transaction>>> {
        Box::pin(async move {
            let txn = self.store.begin(begin).await?;
            if self.remaining.load(Relaxed) > 0 {
                self.remaining.fetch_sub(1, Relaxed);
                let value = txn.get(vec![self.key.clone()], false).await?.remove(0);
                let rival = self.store.begin(Begin::default()).await?;
                rival.validation().unwrap().set_commit_options(CommitOptions {
                    ignores_locks: true,
                    ..CommitOptions::default()
                });
                rival.put(self.key.clone(), value.unwrap_or_default()).await?;
                rival.commit().await?;
            }
            Ok(txn)
        })
    }

    fn locker(&self, id: LockerId) -> Option<Arc<dyn Locker>> {
        self.store.locker(id)
    }

    fn sleep(&self, millis: u64) -> BoxFuture<'_, ()> {
        self.store.sleep(millis)
    }
}

#[tokio::test]
async fn conflicts_on_a_new_index_or_a_version_make_no_writer_lock_its_table() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    for is_version in [false, true] {
        let store = empty(&cluster).await;
        let plain = engine(store(), 0);
        let mut user = plain.session("me", &[]).unwrap();
        for text in [
            "CREATE TABLE t (id int PRIMARY KEY, a int)",
            "INSERT INTO t SELECT n, n FROM generate_series(0, 40) n",
            "CREATE INDEX ASYNC built ON t (a)",
            "INSERT INTO t VALUES (50, 50)",
            // A lock that stops the writers of the table would wait for this transaction.
            "BEGIN; LOCK TABLE t IN ROW EXCLUSIVE MODE",
        ] {
            run(&mut user, text).await.unwrap();
        }
        let reader = store().begin(Begin::only_reading()).await.unwrap();
        let last = last_key(&*reader, keys::table(0).0, keys::table(u32::MAX).0).await;
        let entry = last.unwrap().unwrap();
        assert_eq!(keys::index_of(&entry), Some(2));
        let key = match is_version {
            true => keys::table_version(keys::storage(&entry).unwrap()),
            false => entry,
        };
        let remaining = Arc::<AtomicUsize>::default();
        let overtaken = Overtaken {
            store: store(),
            key,
            remaining: remaining.clone(),
        };
        let writing = engine(overtaken, 0);
        let mut writer = writing.session("me", &[]).unwrap();
        run(&mut writer, "SET lock_timeout = 5000; TABLE t")
            .await
            .unwrap();
        remaining.store(8, Relaxed);
        run(&mut writer, "UPDATE t SET a = 99 WHERE id = 50")
            .await
            .unwrap();
        assert_eq!(remaining.load(Relaxed), 0, "{is_version}");
        let changed = run(&mut writer, "SELECT id FROM t WHERE a = 99").await.unwrap();
        assert_eq!(changed.len(), 1);
    }
}
