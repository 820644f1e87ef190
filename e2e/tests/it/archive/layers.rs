//! Restores and forks of the moments around a large transaction.

use super::*;
use crate::large_transactions::{LAYERS, SUMMARY, TABLE, UPDATE, summary};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow, and needs psql: .ci/run slow-tests"]
async fn every_moment_has_all_of_a_large_transaction_or_none() {
    let _alone = meridian_e2e::alone().await;
    let dir = tempfile::tempdir().unwrap();
    let (dir, dev) = (dir.path(), Dev::start(dir.path(), "dev --data live").await);
    expect(dir, &format!("{} archive start files", dev.here), true, "");
    dev.sql("meridian", TABLE);
    dev.sql("meridian", "create table other as select 1 as n");
    dev.sql("meridian", "create database shop");
    dev.sql("shop", "create table sale as select 2 as n");
    dev.sql("meridian", UPDATE);
    let list_at = async |options| {
        let txn = dev.client.begin(options).await.unwrap();
        txn.get_versioned(LAYERS).await.unwrap().unwrap()
    };
    until("the layer is folded", async || {
        list_at(TxnOptions::read_only()).await.value.len() == 1
    })
    .await;
    let removed = list_at(TxnOptions::read_only()).await.timestamp;
    let published = list_at(TxnOptions::at(Timestamp(removed.0 - 1))).await.timestamp;
    until_archived(&dir.join("files"), removed).await;
    drop(dev);

    let half_folded = Timestamp(published.0.midpoint(removed.0));
    for (at, updates) in [(Timestamp(published.0 - 1), 0), (published, 1), (half_folded, 1)] {
        let fork = Dev::start(dir, &format!("fork --archive files --at {at} --data fork-{at}")).await;
        assert_eq!(fork.sql("meridian", SUMMARY), summary(updates), "{at}");
    }
    let restored = async |name: &str, options: &str| {
        let restore = format!("archive restore --archive files --at {half_folded} --data {name}{options}");
        expect(dir, &restore, true, "");
        Dev::start(dir, &format!("dev --data {name}")).await
    };
    for (name, options) in [("all", ""), ("table", " --table t")] {
        let copy = restored(name, options).await;
        assert_eq!(copy.sql("meridian", SUMMARY), summary(1), "{name}");
        // A writer folds the block with its row.
        copy.sql("meridian", "update t set a = a where id = 1");
        assert_eq!(copy.sql("meridian", SUMMARY), summary(1), "{name}");
    }
    for (name, options) in [
        ("other", " --table other"),
        ("shop", " --database shop --table sale"),
    ] {
        let copy = restored(name, options).await;
        assert_eq!(
            copy.sql("meridian", "insert into t values (0); select count(*) from t"),
            "1",
            "{name}"
        );
    }
}
