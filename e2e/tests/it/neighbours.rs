//! Misbehaving clients with generated code share a router and a query processor with a normal
//! client. Whatever they do to their connections, the normal client is served.

use std::time::Duration;

use bytes::Bytes;
use meridian_client::{Client, Transaction, TxnOptions};
use meridian_e2e::{Cluster, Layout};
use meridian_rpc::KvError;
use meridian_rpc::v1::kv_client::KvClient;
use meridian_rpc::v1::precondition::Test;
use meridian_rpc::v1::{BeginRequest, CommitRequest, ExecuteRequest, Mutation, Precondition, ScanRequest};
use meridian_types::limits::MAX_KEY_BYTES;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};

/// Longer than any answer takes on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(20);

async fn start() -> Cluster {
    Cluster::start(Layout::one_of_each()).await
}

/// A client generated from the protos, with its own connection and typical gRPC windows, which let
/// it leave many answers unread.
async fn generated(cluster: &Cluster) -> KvClient<Channel> {
    let address = format!("http://{}", cluster.endpoints()[0]);
    let endpoint = Endpoint::from_shared(address).unwrap();
    let endpoint = endpoint
        .initial_stream_window_size(64 << 10)
        .initial_connection_window_size(4 << 20);
    KvClient::new(endpoint.connect().await.unwrap())
}

async fn within<F: Future>(future: F) -> F::Output {
    tokio::time::timeout(TIMEOUT, future).await.expect("no answer")
}

/// Reads, writes, and a transaction that was open the whole time must succeed.
async fn assert_served(client: &Client, open: Transaction) {
    within(client.put("served", "yes")).await.unwrap();
    assert_eq!(
        within(client.get("served")).await.unwrap().as_deref(),
        Some(&b"yes"[..])
    );
    within(open.put("open", "yes")).await.unwrap();
    within(open.commit()).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unread_scans_do_not_block_other_clients() {
    let cluster = start().await;
    let client = cluster.client().await;
    let value = Bytes::from(vec![b'v'; 1 << 20]);
    for row in 0..16 {
        client.put(format!("big/{row}"), value.clone()).await.unwrap();
    }
    let open = client.begin(TxnOptions::default()).await.unwrap();
    let mut other = generated(&cluster).await;
    let mut scans = Vec::new();
    for _ in 0..12 {
        let begun = other.begin(BeginRequest {
            read_only: true,
            ..BeginRequest::default()
        });
        let request = ScanRequest {
            transaction: within(begun).await.unwrap().into_inner().transaction,
            start: "big/".into(),
            end: "big0".into(),
            ..ScanRequest::default()
        };
        let mut pages = within(other.scan(request)).await.unwrap().into_inner();
        assert!(within(pages.message()).await.unwrap().is_some());
        scans.push(pages);
    }
    // Meanwhile all buffers on the path fill up.
    for _ in 0..20 {
        within(client.put("meanwhile", "yes")).await.unwrap();
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert_served(&client, open).await;
    // A scan that the client continues to read returns all of its rows.
    let mut rows = 0;
    while let Some(page) = within(scans[0].message()).await.unwrap() {
        rows += page.rows.len();
    }
    assert_eq!(rows, 15, "the first page had one");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_error_with_the_longest_key_is_delivered_intact() {
    let cluster = start().await;
    let client = cluster.client().await;
    let open = client.begin(TxnOptions::default()).await.unwrap();
    let mut other = generated(&cluster).await;
    for key in [600, MAX_KEY_BYTES] {
        let request = ExecuteRequest {
            preconditions: vec![Precondition {
                key: vec![0xff; key].into(),
                test: Some(Test::Exists(true)),
            }],
            mutations: vec![Mutation {
                key: "a".into(),
                value: Some("1".into()),
            }],
            ..ExecuteRequest::default()
        };
        let refused: Status = within(other.execute(request)).await.unwrap_err();
        assert_eq!(refused.code(), Code::FailedPrecondition, "{refused:?}");
        let error = KvError::from_status(&refused);
        assert!(
            matches!(error, Some(KvError::PreconditionFailed { index: 0, .. })),
            "{refused:?}"
        );
        let length = format!("({key} bytes)");
        assert!(refused.message().contains(&length), "{}", refused.message());
    }
    assert_served(&client, open).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hundreds_of_cancelled_calls_end_no_transaction() {
    let cluster = start().await;
    let client = cluster.client().await;
    let open = client.begin(TxnOptions::default()).await.unwrap();
    let mut other = generated(&cluster).await;
    let begun = within(other.begin(BeginRequest::default())).await.unwrap();
    for round in 0..10 {
        let calls: Vec<_> = (0..400)
            .map(|_| {
                let mut other = other.clone();
                let request = ExecuteRequest {
                    reads: vec!["a".into()],
                    ..ExecuteRequest::default()
                };
                tokio::spawn(async move { other.execute(request).await })
            })
            .collect();
        // Cancel some calls before they are sent, and some before they are answered.
        tokio::time::sleep(Duration::from_millis(round)).await;
        for call in calls {
            call.abort();
        }
    }
    assert_served(&client, open).await;
    // The client's own transaction is still open too.
    let commit = CommitRequest {
        transaction: begun.into_inner().transaction,
        ..Default::default()
    };
    within(other.commit(commit)).await.unwrap();
}
