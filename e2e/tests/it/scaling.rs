//! What each journal and storage node receives, stores and computes under the same load, with three
//! of each and with six. Prints a table: run it with `--nocapture`. It needs Linux and `ss`.
//!
//! A journal node saves less than half of its CPU time, because it filters its entries for
//! the feeds of all replicas. With single puts, a storage node saves only while its replicas are
//! not read, so that their feeds arrive in batches.

use std::collections::BTreeMap;
use std::process::Command;
use std::time::{Duration, Instant};

use bytes::Bytes;
use meridian_client::{Client, Txn};
use meridian_e2e::{Cluster, Layout, Replicas, key_in};
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{Rng, SeedableRng};
use tokio::task::JoinSet;
use tokio::time::{interval, sleep};

const RANGES: usize = 8;
const KEYS: usize = 8_000;
/// The keys that one transaction per range fills.
const BLOCK: usize = 1_600;
const VALUE_BYTES: usize = 1_000;
const COMMITS: usize = 4_000;
const COMMITS_PER_S: u32 = 400;
/// The puts of a larger transaction.
const PUTS: usize = 20;
/// A machine that is too busy for the rate takes longer.
const MAX_IN_FLIGHT: usize = 32;
/// Longer than a range stays awake after its last use.
const REST: Duration = Duration::from_secs(5);
/// A new replica counts as read for up to a minute, and its feeds gather nothing for so long.
const NEW: Duration = Duration::from_secs(50);
const IDLE: Duration = Duration::from_secs(10);
/// The unit of CPU times in `/proc`.
const TICK_MS: f64 = 10.0;

/// A figure of each node.
type ByNode = BTreeMap<String, f64>;

fn key(number: usize) -> String {
    format!("{}{number:05}", key_in(number % RANGES))
}

/// It cannot be compressed.
fn value(number: usize) -> Vec<u8> {
    let mut value = vec![0; VALUE_BYTES];
    StdRng::seed_from_u64(number as u64).fill_bytes(&mut value);
    value
}

fn processor_ms(cluster: &Cluster) -> ByNode {
    let of_node = |node: String| {
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", cluster.process_id(&node))).unwrap();
        let times = stat.split(' ').skip(13).take(2);
        (
            node,
            times.map(|ticks| ticks.parse::<f64>().unwrap()).sum::<f64>() * TICK_MS,
        )
    };
    cluster.nodes().into_iter().map(of_node).collect()
}

/// What the open TCP connections have received. Nodes keep theirs.
fn received_kb(cluster: &Cluster) -> ByNode {
    let sockets = Command::new("ss")
        .arg("-tinpHO")
        .output()
        .expect("ss runs")
        .stdout;
    let sockets = String::from_utf8(sockets).unwrap();
    let of_node = |node: String| {
        let owner = format!("pid={},", cluster.process_id(&node));
        let own = sockets.lines().filter(|line| line.contains(&owner));
        let counts = own
            .flat_map(str::split_whitespace)
            .filter_map(|word| word.strip_prefix("bytes_received:"));
        (
            node,
            counts.map(|bytes| bytes.parse::<f64>().unwrap()).sum::<f64>() / 1e3,
        )
    };
    cluster.nodes().into_iter().map(of_node).collect()
}

/// The records in the log of a journal node; the keys and newest values of a storage node.
async fn stored_kb(client: &Client) -> ByNode {
    let nodes = client.cluster_status().await.unwrap().nodes.into_iter();
    let of_nodes = nodes.map(|node| {
        let streams = node.services.iter().flat_map(|service| &service.streams);
        let replicas = node.services.iter().flat_map(|service| &service.replicas);
        let bytes = streams
            .map(|stream| stream.bytes)
            .chain(replicas.map(|replica| replica.bytes));
        (node.node.clone(), bytes.sum::<u64>() as f64 / 1e3)
    });
    of_nodes.collect()
}

/// The kilobytes received and the CPU milliseconds during `work`, and its seconds.
async fn costs(cluster: &Cluster, work: impl Future<Output = ()>) -> ([ByNode; 2], f64) {
    let (before, began) = ([received_kb(cluster), processor_ms(cluster)], Instant::now());
    work.await;
    let seconds = began.elapsed().as_secs_f64();
    let mut after = [received_kb(cluster), processor_ms(cluster)];
    for (after, before) in after.iter_mut().zip(before) {
        for (node, figure) in after {
            *figure -= before[node];
        }
    }
    (after, seconds)
}

/// Each transaction stays in one range, because all of its writes go to the log of one.
async fn fill(client: &Client) {
    let blocks = (0..KEYS).step_by(BLOCK);
    for first in blocks.flat_map(|block| block..block + RANGES) {
        let put = |txn: Txn| async move {
            for number in (first..).step_by(RANGES).take(BLOCK / RANGES) {
                txn.put(key(number), value(number)).await?;
            }
            Ok(())
        };
        client.transact(put).await.unwrap();
    }
}

/// Commits transactions at a fixed rate. Each overwrites `puts` keys of one range, and may then
/// read the first.
async fn overwrite(client: &Client, puts: usize, reads: bool) {
    let mut firsts: Vec<usize> = (0..KEYS)
        .filter(|number| (number / RANGES).is_multiple_of(puts))
        .collect();
    firsts.shuffle(&mut StdRng::seed_from_u64(0));
    let values: Vec<Bytes> = (0..KEYS).map(|number| value(KEYS + number).into()).collect();
    let (mut ticks, mut commits) = (interval(Duration::from_secs(1) / COMMITS_PER_S), JoinSet::new());
    for first in firsts.into_iter().cycle().take(COMMITS) {
        ticks.tick().await;
        if commits.len() == MAX_IN_FLIGHT {
            commits.join_next().await.unwrap().unwrap();
        }
        let numbers = (first..).step_by(RANGES).take(puts);
        let writes: Vec<_> = numbers
            .map(|number| (key(number), values[number].clone()))
            .collect();
        let client = client.clone();
        commits.spawn(async move {
            let writes = &writes;
            let put = |txn: Txn| async move {
                for (key, value) in writes {
                    txn.put(key.clone(), value.clone()).await?;
                }
                Ok(())
            };
            client.transact(put).await.unwrap();
            if reads {
                assert!(client.get(key(first)).await.unwrap().is_some());
            }
        });
    }
    commits.join_all().await;
}

/// Whether all keys have three replicas, and no node has much more than half of the keys.
fn is_halved(replicas: &Replicas) -> bool {
    let keys: Vec<Vec<u8>> = (0..KEYS)
        .step_by(7)
        .map(|number| key(number).into_bytes())
        .collect();
    let held = replicas.values().map(|replicas| {
        let counts = replicas.iter().map(|replica| {
            let holds = |key: &&Vec<u8>| {
                replica.start[..] <= key[..] && (replica.end.is_empty() || key[..] < replica.end[..])
            };
            keys.iter().filter(holds).count()
        });
        counts.sum::<usize>()
    });
    let held: Vec<usize> = held.collect();
    held.iter().sum::<usize>() == 3 * keys.len() && held.iter().all(|held| held * 10 <= keys.len() * 6)
}

async fn measure(is_doubled: bool) -> [(&'static str, ByNode); 6] {
    let layout = Layout {
        journals: 3,
        storages: 3,
        ranges: RANGES,
        ..Layout::one_of_each()
    };
    let mut cluster = Cluster::start(layout).await;
    let client = cluster.client().await;
    if is_doubled {
        let journals = ["journal-4", "journal-5", "journal-6"];
        cluster
            .join_all(&journals.map(|name| (name, "", "journal")))
            .await;
        cluster.wait_until_grouped(2).await;
        // A further move may follow, and its former voters would keep what was filled before it.
        sleep(REST).await;
        cluster.wait_until_grouped(2).await;
    }
    fill(&client).await;
    if is_doubled {
        let storage = ["storage-4", "storage-5", "storage-6"];
        cluster.join_all(&storage.map(|name| (name, "", "storage"))).await;
        cluster.wait_until_placed(is_halved).await;
        sleep(NEW).await;
    }
    sleep(REST).await;
    let ([_, mut idle], idle_seconds) = costs(&cluster, sleep(IDLE)).await;
    let ([received, single], seconds) = costs(&cluster, overwrite(&client, 1, false)).await;
    let stored = stored_kb(&client).await;
    let ([_, larger], _) = costs(&cluster, overwrite(&client, PUTS, false)).await;
    let ([_, with_reads], _) = costs(&cluster, overwrite(&client, PUTS, true)).await;
    let replicas: usize = cluster.replicas().await.values().map(Vec::len).sum();
    println!("{COMMITS} commits in {seconds:.1} s; {replicas} replicas");
    idle.values_mut().for_each(|idle| *idle *= seconds / idle_seconds);
    for number in (0..KEYS).step_by(97) {
        assert_eq!(
            client.get(key(number)).await.unwrap().unwrap(),
            value(KEYS + number)
        );
    }
    [
        ("kB received", received),
        ("kB stored", stored),
        ("ms, idle", idle),
        ("ms, one put", single),
        ("ms, 20 puts", larger),
        ("ms, and a get", with_reads),
    ]
}

/// The mean and the highest figure of the nodes with this role.
fn summary(figures: &ByNode, role: &str) -> (f64, f64) {
    let own = figures.iter().filter(|(node, _)| node.starts_with(role));
    let own: Vec<f64> = own.map(|(_, figure)| *figure).collect();
    (
        own.iter().sum::<f64>() / own.len() as f64,
        own.into_iter().fold(0.0, f64::max),
    )
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow, and needs ss: .ci/run slow-tests"]
async fn twice_the_nodes_receive_and_store_about_half_as_much_each() {
    let (three, six) = (measure(false).await, measure(true).await);
    println!(
        "{:<28}{:>10}{:>10}{:>8}{:>10}",
        "mean per node", "3 + 3", "6 + 6", "ratio", "busiest"
    );
    let mut missed = Vec::new();
    for role in ["journal", "storage", "adjudicator"] {
        for ((what, three), (_, six)) in three.iter().zip(&six) {
            let ((three, _), (six, highest)) = (summary(three, role), summary(six, role));
            let (ratio, busiest) = (six / three, highest / three);
            println!("{role:<12}{what:<16}{three:>10.1}{six:>10.1}{ratio:>8.2}{busiest:>10.2}");
            // CPU times depend on the machine.
            if role != "adjudicator" && what.starts_with("kB") && !(0.4..=0.6).contains(&ratio) {
                missed.push((role, what));
            }
        }
    }
    assert!(missed.is_empty(), "{missed:?}");
}
