//! Transactions that compete for one key, through all services of an embedded cluster.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use meridian::embedded::{Cluster, Options};
use meridian_client::Txn;
use tracing::instrument::WithSubscriber;
use tracing::subscriber::NoSubscriber;
use tracing::{Dispatch, Event, Subscriber};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};

/// More than a session works on at a time, so waiting commits could fill it.
const WRITERS: u32 = 300;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_increment_of_a_contended_counter_counts_once() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(Options::new(dir.path())).await.unwrap();
    let client = cluster.client().unwrap();
    let options = meridian_client::TxnOptions {
        deadline: Some(std::time::Duration::from_secs(120)),
        ..Default::default()
    };
    let runs = Arc::new(AtomicU32::new(0));
    let mut writers = tokio::task::JoinSet::new();
    for _ in 0..WRITERS {
        let (client, runs) = (client.clone(), runs.clone());
        let increment = move |txn: Txn| {
            runs.fetch_add(1, Ordering::Relaxed);
            async move {
                let step = txn.get("step").await?.map_or(1, |step| step.len());
                let count = txn.get("count").await?.map_or(0, |count| count.len());
                txn.put("count", vec![0; count + step]).await
            }
        };
        writers.spawn(async move { client.transact_with(options, increment).await });
    }
    writers.join_all().await.into_iter().for_each(Result::unwrap);
    assert!(runs.load(Ordering::Relaxed) > WRITERS, "they have met conflicts");
    let count = client.get("count").await.unwrap().unwrap();
    assert_eq!(count.len(), WRITERS as usize);
    cluster.shutdown().await;
}

/// Counts the turns that the client library logs.
struct Turns(Arc<AtomicU32>);

impl<S: Subscriber> Layer<S> for Turns {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let is_turn = event.fields().any(|field| field.name() == "turn");
        self.0.fetch_add(is_turn.into(), Ordering::Relaxed);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_loser_gets_ten_turns_from_the_owner_and_then_none() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(Options::new(dir.path())).await.unwrap();
    let client = &cluster.client().unwrap();
    let options = meridian_client::TxnOptions {
        deadline: Some(std::time::Duration::from_secs(120)),
        ..Default::default()
    };
    let (runs, turns) = (&AtomicU32::new(0), Arc::new(AtomicU32::new(0)));
    let loses_twelve_times = |txn: Txn| async move {
        txn.get("k").await?;
        if runs.fetch_add(1, Ordering::Relaxed) < 12 {
            client.put("k", "winner").await?;
        }
        txn.put("k", "loser").await
    };
    // With a single subscriber, `tracing` lets another test's thread switch the event off.
    let _second = Dispatch::new(NoSubscriber::new());
    let counted = tracing_subscriber::registry().with(Turns(turns.clone()));
    let transaction = client.transact_with(options, loses_twelve_times);
    transaction.with_subscriber(counted).await.unwrap();
    assert_eq!(turns.load(Ordering::Relaxed), 10);
    assert_eq!(client.get("k").await.unwrap().unwrap(), "loser");
    cluster.shutdown().await;
}
