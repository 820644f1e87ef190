//! Point-in-time recovery: forks, single prefixes and single tables.

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fork_and_a_prefix_bring_deleted_keys_back() {
    let _alone = meridian_e2e::alone().await;
    let dir = tempfile::tempdir().unwrap();
    let (dir, dev) = (dir.path(), Dev::start(dir.path(), "dev --data live").await);
    let run = |line: &str, succeeds, expected: &str| {
        expect(dir, &format!("{} {line}", dev.here), succeeds, expected)
    };
    dev.fill(3).await;
    run("archive list", false, "kv-cli archive start");
    run("archive start files --keep 30d", true, "can be restored");
    run("archive start files --interval 100ms", true, "keeping 720h");
    dev.client.delete("k/00001").await.unwrap();
    dev.client.put("k/00002", "changed").await.unwrap();
    let (mut rows, at) = everything(&dev.client).await;
    dev.client
        .transact(|txn| async move { txn.clear_range(KeyRange::prefix("k".into())).await })
        .await
        .unwrap();
    run("archive check", true, ": 0 keys");

    let beside = format!("archive restore --at {at} --prefix k/ --into old/");
    run(&beside, true, "restored 2,999 ");
    // What an interruption leaves.
    dev.client
        .transact(|txn| async move { txn.clear_range(KeyRange::prefix("old/02".into())).await })
        .await
        .unwrap();
    run(&beside, false, "--resume");
    run(&format!("{beside} --resume"), true, "restored 1,000 ");
    let (copies, _) = everything(&dev.client).await;
    assert!(
        copies
            .iter()
            .map(|row| (&row.key.0[4..], &row.value))
            .eq(rows.iter().map(|row| (&row.key.0[2..], &row.value)))
    );

    let fork = Dev::start(dir, &format!("fork --archive files --at {at} --data fork")).await;
    assert_eq!(everything(&fork.client).await.0, rows);
    assert_eq!(fork.client.get("k/00002").await.unwrap().unwrap(), "changed");
    fork.client.delete("k/00000").await.unwrap();
    fork.client
        .transact(|txn| async move { txn.clear_range(KeyRange::prefix("k/01".into())).await })
        .await
        .unwrap();
    expect(
        dir,
        &format!("{} archive start files", fork.here),
        false,
        "a place of its own",
    );
    expect(
        dir,
        &format!("{} archive check --archive files --at latest", fork.here),
        false,
        "the restore differs",
    );
    drop(fork);
    let fork = Dev::start(dir, "dev --data fork").await;
    rows.retain(|row| row.key != "k/00000".into() && !row.key.0.starts_with(b"k/01"));
    rows.reverse();
    assert_eq!(
        fork.client
            .scan(KeyRange::all(), ScanOptions::default().reverse())
            .await
            .unwrap(),
        rows
    );
    assert_eq!(fork.client.get("k/01500").await.unwrap(), None);
    assert_eq!(everything(&dev.client).await.0, copies);

    let id = fork
        .client
        .cluster_status()
        .await
        .unwrap()
        .nodes
        .remove(0)
        .cluster_id;
    drop(fork);
    run(
        "archive restore --at latest --data fork",
        false,
        "another restore or fork",
    );
    run(
        "archive restore --at 2020-01-01 --data early",
        false,
        "choose a moment from",
    );
    run("archive list", true, &id);
    run(&format!("archive unpin {id}"), true, "");
    assert!(!run("archive list", true, "restorable").contains(&id));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs psql"]
async fn a_dropped_table_comes_back_with_the_tables_that_it_refers_to() {
    let _alone = meridian_e2e::alone().await;
    let dir = tempfile::tempdir().unwrap();
    let (dir, dev) = (dir.path(), Dev::start(dir.path(), "dev --data live").await);
    expect(dir, &format!("{} archive start files", dev.here), true, "");
    dev.sql("meridian", "create database shop");
    for database in ["meridian", "shop"] {
        dev.sql(
            database,
            "create table customer (id int primary key) partition by range (id);
             create table any_customer partition of customer default; insert into customer values (1), (2);
             create table sale (id serial primary key, buyer int references customer);
             insert into sale (buyer) values (1), (1), (2); create table other as select 1 as n",
        );
        let (_, at) = everything(&dev.client).await;
        dev.sql(database, "drop table sale");
        until_archived(&dir.join("files"), everything(&dev.client).await.1).await;
        let restore =
            format!("archive restore --archive files --data {database} --database {database} --table sale");
        expect(
            dir,
            &format!("{restore} --at latest"),
            false,
            "there was no table",
        );
        expect(
            dir,
            &format!("{restore} --at {at}"),
            true,
            "public.customer, public.any_customer, public.sale;",
        );
        let restored = Dev::start(dir, &format!("dev --data {database}")).await;
        restored.sql(
            database,
            "insert into sale (buyer) values (2); insert into other values (5)",
        );
        let counts = "select (select count(*) from sale), (select count(*) from customer), sum(n) from other";
        assert_eq!(restored.sql(database, counts), "4|2|5");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_complete_restore_keeps_leases() {
    let _alone = meridian_e2e::alone().await;
    let dir = tempfile::tempdir().unwrap();
    let (dir, dev) = (dir.path(), Dev::start(dir.path(), "dev --data live").await);
    // Before the archive begins, so that only its checkpoint has the lease.
    let lease = dev.client.grant_lease(Duration::from_secs(3_600)).await.unwrap();
    let expiry = meridian_client::Expiry::Lease(lease);
    dev.client.put_expiring("k", "1", expiry).await.unwrap();
    expect(dir, &format!("{} archive start files", dev.here), true, "");
    let (_, at) = everything(&dev.client).await;
    until_archived(&dir.join("files"), at).await;

    let restore = format!("archive restore --archive files --at {at}");
    expect(
        dir,
        &format!("{restore} --data part --prefix k"),
        true,
        "never expire",
    );
    expect(dir, &format!("{restore} --data whole"), true, "");
    let whole = Dev::start(dir, "dev --data whole").await;
    assert_eq!(everything(&whole.client).await.0.len(), 1);
    assert!(whole.client.revoke_lease(lease).await.unwrap());
    assert_eq!(whole.client.get("k").await.unwrap(), None);
}
