//! A transaction that is sent again under its id is applied once, wherever it is sent (R22).

use std::time::{Duration, SystemTime};

use meridian::embedded::{Cluster, Delay, Options};
use meridian_client::proto::kv_client::KvClient;
use meridian_client::proto::precondition::Test;
use meridian_client::proto::{
    BeginRequest, CommitRequest, ExecuteRequest, Mutation, Precondition, PutRequest,
};
use meridian_client::{Client, CommitToken, Execute, KvError, Outcome, RangeChange, Timestamp, TxnId};
use tempfile::TempDir;
use tonic::transport::Channel;

/// Two regions that own one range each, so that each chooses the other's range as home.
struct Regions {
    cluster: Cluster,
    client: Client,
    kv: Vec<KvClient<Channel>>,
    ids: u8,
    _dir: TempDir,
}

impl Regions {
    async fn start() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let delays = ["a-b=40ms", "a-w=5ms", "b-w=5ms"].map(|delay| delay.parse::<Delay>().unwrap());
        let mut options = Options::new(dir.path()).regions(3).delays(delays).split_at(["n"]);
        options.listen = Some("127.0.0.1:0".parse().unwrap());
        let cluster = Cluster::start(options).await.unwrap();
        let mut kv = Vec::new();
        for (region, address) in cluster.addresses() {
            // The query processor measures its distance to the owners.
            let client = cluster.client_in(&region).unwrap();
            for _ in 0..2 {
                client
                    .execute(&Execute::new().put("a", "").put("z", ""))
                    .await
                    .unwrap();
            }
            kv.push(KvClient::connect(format!("http://{address}")).await.unwrap());
        }
        Self {
            client: cluster.client().unwrap(),
            cluster,
            kv,
            ids: 0,
            _dir: dir,
        }
    }

    /// Writes these keys under a new id: a UUID from a clock that is so far ahead, or random bytes.
    fn request(&mut self, keys: &[&'static str], ahead: Option<Duration>) -> ExecuteRequest {
        self.ids += 1;
        let id = match ahead {
            Some(ahead) => {
                let now = SystemTime::UNIX_EPOCH.elapsed().unwrap() + ahead;
                uuid::Builder::from_unix_timestamp_millis(
                    now.as_millis().try_into().unwrap(),
                    &[self.ids; 10],
                )
            }
            None => uuid::Builder::from_random_bytes([self.ids; 16]),
        };
        let put = |key: &&'static str| Mutation {
            key: (*key).into(),
            value: Some("sent".into()),
        };
        ExecuteRequest {
            txn_id: TxnId(id.into_uuid()).to_bytes(),
            mutations: keys.iter().map(put).collect(),
            ..ExecuteRequest::default()
        }
    }

    /// Sends one copy, and returns the commit timestamp that `Outcome` gives for its token.
    async fn send(&self, region: usize, request: &ExecuteRequest) -> Timestamp {
        let (token, answered) = match self.kv[region].clone().execute(request.clone()).await {
            Ok(answer) => {
                let answer = answer.into_inner();
                let token = CommitToken::try_from(&answer.token.unwrap()).unwrap();
                (token, Some(Timestamp(answer.commit_timestamp)))
            }
            Err(status) => match KvError::from_status(&status) {
                Some(KvError::OutcomeUnknown { token }) => (token, None),
                _ => panic!("{status}"),
            },
        };
        let Outcome::Committed(commit) = self.client.outcome(token).await.unwrap() else {
            panic!("{token:?} is not reported as committed");
        };
        assert_eq!(answered.unwrap_or(commit), commit);
        commit
    }

    /// Asserts that the newest version of each of the request's keys is from this commit.
    async fn assert_written_at(&self, request: &ExecuteRequest, commit: Timestamp) {
        for Mutation { key, .. } in &request.mutations {
            let read = self.client.execute(&Execute::new().get(&key[..])).await.unwrap();
            assert_eq!(read.values[0].as_ref().unwrap().timestamp, commit, "{key:?}");
        }
    }

    /// Makes the change, and waits until no range's owner is missing and `ranges` are left.
    async fn reshape(&self, change: RangeChange, ranges: usize) {
        self.client.change_ranges(change).await.unwrap();
        loop {
            let nodes = self.client.cluster_status().await.unwrap().nodes;
            let services = nodes.iter().flat_map(|node| &node.services);
            let mut adjudicators = services.filter(|service| service.role == "adjudicator");
            if adjudicators.all(|service| {
                let live = service
                    .ranges
                    .iter()
                    .filter(|range| range.stream != 0 && !range.retired);
                live.count() == ranges
            }) {
                return;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_through_the_other_region_is_not_applied() {
    let mut regions = Regions::start().await;
    for (first, second) in [(0, 1), (1, 0)] {
        let request = regions.request(&["a", "z"], Some(Duration::ZERO));
        let commit = regions.send(first, &request).await;
        // The keys do not show any more who wrote them.
        let later = Execute::new().put("a", "later").put("z", "later");
        let later = regions.client.execute(&later).await.unwrap().committed.timestamp;
        assert_eq!(regions.send(second, &request).await, commit);
        regions.assert_written_at(&request, later).await;
    }

    let request = regions.request(&["b", "y"], None);
    let (first, second) = tokio::join!(regions.send(0, &request), regions.send(1, &request));
    assert_eq!(first, second, "copies that run at the same time");
    regions.assert_written_at(&request, first).await;

    let mut claim = regions.request(&["c", "x"], None);
    claim.preconditions.push(Precondition {
        key: "c".into(),
        test: Some(Test::Exists(false)),
    });
    let commit = regions.send(0, &claim).await;
    assert_eq!(
        regions.send(1, &claim).await,
        commit,
        "its own write breaks its precondition"
    );
    claim.txn_id = regions.request(&[], None).txn_id;
    let refused = regions.kv[1].execute(claim).await.unwrap_err();
    assert_eq!(refused.code(), tonic::Code::FailedPrecondition);

    let mut swap = regions.request(&["d"], None);
    swap.reads.push("d".into());
    regions.send(0, &swap).await;
    let again = regions.kv[1].execute(swap).await.unwrap_err();
    let again = KvError::from_status(&again);
    assert!(
        matches!(again, Some(KvError::OutcomeUnknown { .. })),
        "it would read its own write"
    );

    let request = regions.request(&["e", "w"], None);
    let commit = regions.send(0, &request).await;
    let (kv, txn_id) = (&mut regions.kv[1], request.txn_id.clone());
    let begun = kv
        .begin(BeginRequest {
            txn_id,
            ..BeginRequest::default()
        })
        .await
        .unwrap();
    let transaction = begun.into_inner().transaction;
    for Mutation { key, value } in request.mutations.clone() {
        let (transaction, value) = (transaction.clone(), value.unwrap());
        kv.put(PutRequest {
            transaction,
            key,
            value,
        })
        .await
        .unwrap();
    }
    let again = kv
        .commit(CommitRequest {
            transaction,
            ..CommitRequest::default()
        })
        .await
        .unwrap();
    assert_eq!(
        again.get_ref().commit_timestamp,
        commit.0,
        "a copy in several calls"
    );
    regions.cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_after_a_split_or_merge_is_not_applied() {
    let mut regions = Regions::start().await;
    let changes = [
        (RangeChange::Split("g".into()), 3),
        (RangeChange::Merge("n".into()), 2),
    ];
    for (change, ranges) in changes {
        let requests = [
            regions.request(&["h"], Some(Duration::ZERO)),
            regions.request(&["i"], Some(Duration::from_secs(30))),
            regions.request(&["j"], Some(Duration::from_secs(86_400))),
            regions.request(&["b", "k", "y"], None),
        ];
        let mut commits = Vec::new();
        for request in &requests {
            commits.push(regions.send(1, request).await);
        }
        regions.reshape(change, ranges).await;
        for (request, commit) in requests.iter().zip(commits) {
            assert_eq!(regions.send(0, request).await, commit);
            regions.assert_written_at(request, commit).await;
        }
    }
    regions.cluster.shutdown().await;
}
