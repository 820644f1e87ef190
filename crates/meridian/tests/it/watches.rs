//! Watches in a whole cluster: a copy that is built from one equals a scan.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use meridian::embedded::{Cluster, Options};
use meridian_client::{
    Client, Execute, Expiry, Key, KeyRange, RangeChange, ScanOptions, Timestamp, TxnOptions, Watch,
    WatchEvent, WatchOptions,
};
use tokio::time::{sleep, timeout};

const PATIENCE: Duration = Duration::from_secs(60);

/// The rows of a range, as its watch has reported them.
struct Mirror {
    keys: KeyRange,
    watch: Watch,
    rows: BTreeMap<Key, Bytes>,
    commits: Vec<Timestamp>,
}

impl Mirror {
    async fn new(client: &Client, prefix: &str, options: WatchOptions) -> Self {
        let keys = KeyRange::prefix(prefix.into());
        let options = options.progress_every(Duration::from_millis(100));
        Self {
            watch: client.watch(keys.clone(), options).await.unwrap(),
            keys,
            rows: BTreeMap::new(),
            commits: Vec::new(),
        }
    }

    /// Applies events up to a progress mark at or after `end`, and compares each mark with a scan.
    async fn follow(&mut self, reader: &Client, end: Timestamp) {
        loop {
            match timeout(PATIENCE, self.watch.next()).await.unwrap().unwrap() {
                WatchEvent::Rows(rows) => self.rows.extend(rows.into_iter().map(|row| (row.key, row.value))),
                WatchEvent::Transaction(txn) => {
                    assert!(txn.commit > self.watch.position());
                    self.commits.push(txn.commit);
                    for cleared in &txn.cleared {
                        assert!(self.keys.includes(cleared), "{cleared:?}");
                        self.rows.retain(|key, _| !cleared.contains(key.as_ref()));
                    }
                    for write in &txn.writes {
                        match &write.value {
                            Some(value) => self.rows.insert(write.key.clone(), value.clone()),
                            None => self.rows.remove(&write.key),
                        };
                    }
                }
                WatchEvent::Progress(through) => {
                    assert!(
                        self.rows == scan(reader, &self.keys, through).await,
                        "differs at {through}"
                    );
                    if through >= end {
                        return;
                    }
                }
                other => panic!("{other:?}"),
            }
        }
    }
}

async fn scan(client: &Client, keys: &KeyRange, at: Timestamp) -> BTreeMap<Key, Bytes> {
    let options = TxnOptions {
        deadline: Some(PATIENCE),
        ..TxnOptions::at(at)
    };
    let rows = client.transact_with(options, |txn| async move {
        txn.scan(keys.clone(), ScanOptions::default())
            .await?
            .collect()
            .await
    });
    rows.await
        .unwrap()
        .into_iter()
        .map(|row| (row.key, row.value))
        .collect()
}

/// Writes on both sides of `k/m`, and outside of `k/`. Returns the commit timestamp.
async fn write(client: &Client, number: u64) -> Timestamp {
    let options = TxnOptions {
        deadline: Some(PATIENCE),
        ..TxnOptions::default()
    };
    let written = client.transact_with(options, |txn| async move {
        for prefix in ["k/a", "k/z", "other"] {
            txn.put(format!("{prefix}{}", number % 5), number.to_string())
                .await?;
        }
        txn.delete(format!("k/a{}", (number + 2) % 5)).await
    });
    written.await.unwrap();
    let key = format!("k/z{}", number % 5);
    let read = client.execute(&Execute::new().get(key)).await.unwrap();
    read.values[0].as_ref().unwrap().timestamp
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_way_to_begin_gives_whole_transactions_through_a_split_and_a_merge() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(Options::new(dir.path())).await.unwrap();
    let client = cluster.client().unwrap();
    // Before the shared reader starts, so that it has to be read from the journal.
    let mut commits = vec![write(&client, 0).await];
    let mut from_snapshot = Mirror::new(&client, "k/", WatchOptions::snapshot()).await;
    let mut from_zero = Mirror::new(&client, "k/", WatchOptions::after(Timestamp::ZERO)).await;
    for change in [RangeChange::Split("k/m".into()), RangeChange::Merge("k/m".into())] {
        // A merge is refused until the split is complete.
        let changed = async {
            while client.change_ranges(change.clone()).await.is_err() {
                sleep(Duration::from_millis(50)).await;
            }
        };
        timeout(PATIENCE, changed).await.unwrap();
        for _ in 0..20 {
            commits.push(write(&client, commits.len() as u64).await);
            sleep(Duration::from_millis(10)).await;
        }
        from_snapshot.follow(&client, *commits.last().unwrap()).await;
    }
    from_zero.follow(&client, *commits.last().unwrap()).await;
    assert_eq!(from_zero.commits, commits);
    assert_eq!(from_snapshot.commits, commits[1..]);

    // A deletion of more than the watched keys, and values that need several messages.
    let large = client.transact(|txn| async move {
        txn.clear_range(KeyRange::new("a".into(), "p".into())).await?;
        for number in 0..3 {
            txn.put(format!("k/{number}"), vec![7; 2 << 20]).await?;
        }
        Ok(())
    });
    large.await.unwrap();
    let end = client.put("other", "").await.unwrap().timestamp;
    from_snapshot.follow(&client, end).await;
    assert_eq!(
        (from_snapshot.rows.len(), from_snapshot.commits.len()),
        (3, commits.len())
    );
    drop((from_snapshot, from_zero, client));
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_of_a_thousand_watches_gets_only_its_own_keys() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(Options::new(dir.path()).split_at(["500"]))
        .await
        .unwrap();
    let client = cluster.client().unwrap();
    let keys: Vec<Key> = (0..1_000).map(|number| format!("{number:03}").into()).collect();
    let started = keys
        .iter()
        .map(|key| client.watch(KeyRange::prefix(key.clone()), WatchOptions::default()));
    let watches = futures::future::try_join_all(started).await.unwrap();
    let all = keys
        .iter()
        .fold(Execute::new(), |all, key| all.put(key.clone(), "1"));
    let commit = client.execute(&all).await.unwrap().committed.timestamp;
    for (key, mut watch) in keys.into_iter().zip(watches) {
        let txn = loop {
            if let WatchEvent::Transaction(txn) = timeout(PATIENCE, watch.next()).await.unwrap().unwrap() {
                break txn;
            }
        };
        assert_eq!(
            (txn.commit, txn.writes.len(), &txn.writes[0].key),
            (commit, 1, &key)
        );
    }
    let tables = KeyRange::prefix(b"\xffS".into());
    let refused = client.watch(tables, WatchOptions::default()).await.unwrap_err();
    assert!(refused.to_string().contains("keys of SQL"), "{refused}");
    drop(client);
    cluster.shutdown().await;
}

/// The writes of the next transaction: `key=value`, or only the key of a deletion.
async fn next_writes(watch: &mut Watch) -> Vec<String> {
    let next = async {
        loop {
            if let WatchEvent::Transaction(txn) = watch.next().await.unwrap() {
                break txn;
            }
        }
    };
    let txn = timeout(PATIENCE, next).await.unwrap();
    let shown = txn.writes.iter().map(|write| match &write.value {
        Some(value) => format!("{}={}", write.key, value.escape_ascii()),
        None => write.key.to_string(),
    });
    shown.collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_expiry_is_a_deletion_and_its_records_are_not_shown() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(Options::new(dir.path()).split_at(["n"]))
        .await
        .unwrap();
    let client = cluster.client().unwrap();
    let mut watch = client
        .watch(KeyRange::all(), WatchOptions::default())
        .await
        .unwrap();
    let ttl = Expiry::Ttl(Duration::from_millis(100));
    client.put_expiring("k", "1", ttl).await.unwrap();
    assert_eq!(next_writes(&mut watch).await, ["k=1"]);
    assert_eq!(next_writes(&mut watch).await, ["k"]);

    let lease = client.grant_lease(Duration::from_secs(3)).await.unwrap();
    let both = ["a", "z"].into_iter().fold(Execute::new(), |both, key| {
        both.put(key, "2").expire(key, Expiry::Lease(lease))
    });
    client.execute(&both).await.unwrap();
    assert_eq!(next_writes(&mut watch).await, ["a=2", "z=2"]);
    assert_eq!(next_writes(&mut watch).await, ["a", "z"]);
    drop((watch, client));
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "waits for takeovers and for the client to give up on a region"]
async fn a_watch_continues_in_the_other_region() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(Options::new(dir.path()).regions(3).split_at(["k/m"]))
        .await
        .unwrap();
    let (a, b) = (cluster.client_in("a").unwrap(), cluster.client_in("b").unwrap());
    let region = cluster.place("a").unwrap();
    let mut mirror = Mirror::new(&a, "k/", WatchOptions::default()).await;
    let mut commits = Vec::new();
    for step in ["cut", "heal", "crash"] {
        commits.push(write(&b, commits.len() as u64).await);
        match step {
            "cut" => cluster.cut(&region).unwrap(),
            "heal" => cluster.heal(&region).unwrap(),
            _ => cluster.crash(&region).await.unwrap(),
        }
        commits.push(write(&b, commits.len() as u64).await);
        mirror.follow(&b, *commits.last().unwrap()).await;
    }
    assert_eq!(mirror.commits, commits);
    drop((mirror, a, b));
    cluster.shutdown().await;
}
