//! Reads the same keys at the same timestamp from all storage nodes that hold them (R6, I6).

mod compare;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, join_all};
use futures::stream;
use meridian_rpc::convert::range_to_bytes;
use meridian_rpc::internal::storage_client::StorageClient;
use meridian_rpc::internal::storage_read::Read;
use meridian_rpc::internal::storage_read_reply::Result as Answer;
use meridian_rpc::internal::{ScanKeys, ScannedPage, StorageRead, StorageReadBatch};
use meridian_rpc::{Env, KvError};
use meridian_types::limits::MAX_MESSAGE_BYTES;
use meridian_types::{Key, KeyRange, NodeName, Timestamp};
use tokio::time::{Instant, timeout};

use self::compare::{compare, shard};
use crate::Members;
use crate::finding::Finding;
use crate::run::{Check, Step};

const RULE: &str = "replica";
const READ_TIMEOUT_MS: u64 = 4_000;
/// A snapshot serves for so long, because the first read at a new one makes an owner close.
const SNAPSHOT_AGE: Duration = Duration::from_secs(2);
/// For so long the others are compared without a node that has failed.
const ABSENCE: Duration = Duration::from_secs(30);

pub(crate) struct StorageCheck {
    env: Env,
    nodes: Vec<(NodeName, KeyRange)>,
    next: Key,
    snapshot: Timestamp,
    /// The nodes that have failed, and when.
    absent: BTreeMap<NodeName, Instant>,
}

impl StorageCheck {
    pub(crate) fn new(env: Env, members: &Members, position: Bytes) -> Self {
        Self {
            env,
            nodes: members.storage.clone(),
            next: Key(position),
            snapshot: Timestamp::ZERO,
            absent: BTreeMap::new(),
        }
    }

    async fn page(&self, node: &NodeName, keys: &KeyRange) -> Result<ScannedPage, String> {
        let (start, end) = range_to_bytes(keys.clone());
        let scan = ScanKeys {
            start,
            end,
            ..ScanKeys::default()
        };
        match read(&self.env, node, self.snapshot, Read::Scan(scan)).await? {
            Answer::Page(page) if !page.more || page.resume > keys.start.0 => Ok(page),
            _ => Err("it has sent an unexpected answer".to_owned()),
        }
    }

    /// Returns whether that ends the pass.
    fn continue_at(&mut self, next: Option<Key>) -> bool {
        let ends_pass = next.is_none();
        self.next = next.unwrap_or_default();
        if ends_pass {
            self.absent.clear();
        }
        ends_pass
    }

    async fn compare_page(&mut self) -> Result<Step, Finding> {
        let (keys, mut holders) = shard(&self.nodes, &self.next);
        if holders.len() < 2 {
            let what = "some keys have only one storage node, so there is nothing to compare them with";
            return Ok(Step {
                findings: vec![Finding::note(RULE, what).on(&holders)],
                checked: 0,
                ends_pass: self.continue_at(keys.end),
                failure: None,
            });
        }
        let now = self.env.clock.now().latest;
        if now.since(self.snapshot) > SNAPSHOT_AGE {
            self.snapshot = now;
        }
        self.absent.retain(|_, since| since.elapsed() < ABSENCE);
        if holders
            .iter()
            .filter(|node| !self.absent.contains_key(*node))
            .count()
            >= 2
        {
            holders.retain(|node| !self.absent.contains_key(node));
        }
        let mut asked = Vec::new();
        for node in &holders {
            asked.push(self.page(node, &keys));
        }
        let answers = join_all(asked).await;
        let (mut pages, mut failed) = (Vec::new(), Vec::new());
        for (node, answer) in holders.into_iter().zip(answers) {
            match answer {
                Ok(page) => pages.push((node, page)),
                Err(why) => failed.push((node, why)),
            }
        }
        let missing = failed.first().map(|(_, why)| {
            let nodes = failed.iter().map(|(node, _)| node);
            Finding::unchecked(RULE, format!("some keys are not compared: {why}")).on(nodes)
        });
        if let Some(missing) = missing.as_ref().filter(|_| pages.len() < 2) {
            self.absent.clear();
            return Err(missing.clone());
        }
        self.absent
            .extend(failed.into_iter().map(|(node, _)| (node, Instant::now())));
        let mut compared = compare(&pages, self.snapshot);
        compared.findings.extend(missing);
        Ok(Step {
            findings: compared.findings,
            checked: compared.keys,
            ends_pass: self.continue_at(compared.until.or(keys.end)),
            failure: None,
        })
    }
}

impl Check for StorageCheck {
    fn step(&mut self) -> BoxFuture<'_, Result<Step, Finding>> {
        Box::pin(self.compare_page())
    }

    fn skip(&mut self) -> bool {
        let (keys, _) = shard(&self.nodes, &self.next);
        self.continue_at(keys.end)
    }

    fn position(&self) -> Bytes {
        self.next.0.clone()
    }
}

/// One read from one node. The error is the same text for the same cause, so that it is shown once.
pub(crate) async fn read(env: &Env, node: &NodeName, at: Timestamp, read: Read) -> Result<Answer, String> {
    let reads = vec![StorageRead {
        id: 1,
        at: at.0,
        timeout_ms: READ_TIMEOUT_MS,
        read: Some(read),
        trace: false,
    }];
    // The requests must end. HTTP/2 otherwise keeps the call open after its answer is dropped, and
    // such calls fill the connection that all services of the two nodes share.
    let requests = stream::iter([StorageReadBatch { reads }]);
    let mut client =
        StorageClient::new(env.network.transport(node)).max_decoding_message_size(MAX_MESSAGE_BYTES);
    let call = async { client.read(requests).await?.into_inner().message().await };
    let answered: Result<Result<_, tonic::Status>, _> =
        timeout(Duration::from_millis(READ_TIMEOUT_MS + 500), call).await;
    let Ok(Ok(Some(batch))) = answered else {
        tracing::debug!(%node, ?answered, "a storage node has not answered a read");
        return Err("it does not answer".to_owned());
    };
    match batch.replies.into_iter().next().and_then(|reply| reply.result) {
        Some(Answer::Error(error)) => Err(format!("it answers {}", KvError::from_proto(&error).reason())),
        answer => answer.ok_or_else(|| "it has sent an empty answer".to_owned()),
    }
}
