//! A client of etcd, by its services KV and Watch.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt, stream};
use tonic::transport::Channel;
use tonic::{Code, Request, Status};

use super::super::api::{Client, ComputeValues, Row, WatchedValues, wrong_values};
use super::super::conflicts::ConflictRetries;
use crate::load::Failure;
use proto::kv_client::KvClient;
use proto::watch_client::WatchClient;
use proto::{
    Compare, KeyValue, PutRequest, RangeRequest, RequestOp, TxnRequest, TxnResponse, WatchCreateRequest,
    WatchRequest, WatchResponse, compare, request_op, response_op,
};

/// How long a call may take. The same as Meridian's default.
const DEADLINE: Duration = Duration::from_secs(10);
/// etcd's limit of operations in a transaction.
const BATCH: usize = 128;

/// Generated from `proto/etcd.proto`.
#[allow(missing_docs, unused_qualifications)]
pub mod proto {
    tonic::include_proto!("etcdserverpb");
}

/// A client. Several may share a connection.
pub struct EtcdClient {
    kv: KvClient<Channel>,
    watches: WatchClient<Channel>,
}

impl EtcdClient {
    /// A client on this connection.
    pub fn new(channel: Channel) -> Self {
        Self {
            kv: KvClient::new(channel.clone()),
            watches: WatchClient::new(channel),
        }
    }

    async fn range(&self, request: RangeRequest) -> Result<Vec<KeyValue>, Failure> {
        let answer = self.kv.clone().range(with_deadline(request)).await;
        Ok(answer?.into_inner().kvs)
    }

    async fn read(&self, key: &Bytes) -> Result<Option<KeyValue>, Failure> {
        Ok(self.range(single_key(key)).await?.pop())
    }

    /// Writes `values` if the keys are unchanged since they were read, and otherwise reads them
    /// again in the same call.
    async fn write(
        &self,
        keys: &[Bytes],
        read: &[Option<KeyValue>],
        values: Vec<Bytes>,
    ) -> Result<TxnResponse, Failure> {
        let unchanged = |(key, found): (&Bytes, &Option<KeyValue>)| Compare {
            result: compare::Result::Equal.into(),
            target: compare::Target::Mod.into(),
            key: key.clone(),
            // A missing key has the revision 0.
            mod_revision: Some(found.as_ref().map_or(0, |found| found.mod_revision)),
        };
        let put = |(key, value): (&Bytes, Bytes)| put_op(key.clone(), value);
        let range = |key: &Bytes| RequestOp {
            request: Some(request_op::Request::RequestRange(single_key(key))),
        };
        let request = TxnRequest {
            compare: keys.iter().zip(read).map(unchanged).collect(),
            success: keys.iter().zip(values).map(put).collect(),
            failure: keys.iter().map(range).collect(),
        };
        let answer = self.kv.clone().txn(with_deadline(request)).await;
        Ok(answer?.into_inner())
    }
}

fn single_key(key: &Bytes) -> RangeRequest {
    RangeRequest {
        key: key.clone(),
        ..RangeRequest::default()
    }
}

fn put_op(key: Bytes, value: Bytes) -> RequestOp {
    RequestOp {
        request: Some(request_op::Request::RequestPut(PutRequest { key, value })),
    }
}

fn with_deadline<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.set_timeout(DEADLINE);
    request
}

impl From<Status> for Failure {
    fn from(status: Status) -> Self {
        match status.code() {
            // The message is "etcdserver: too many requests".
            Code::ResourceExhausted => Failure::Refused(status.message().to_owned()),
            code => Failure::Failed(format!("{code:?}: {}", status.message())),
        }
    }
}

/// The values of a transaction that read the keys again instead of writing them.
fn values_read_again(answer: TxnResponse) -> Vec<Option<KeyValue>> {
    let ranges = answer.responses.into_iter().map(|each| match each.response {
        Some(response_op::Response::ResponseRange(range)) => range.kvs,
        Some(response_op::Response::ResponsePut(_)) | None => Vec::new(),
    });
    ranges.map(|mut found| found.pop()).collect()
}

fn watch_request(range: Range<Bytes>) -> WatchRequest {
    let create = WatchCreateRequest {
        key: range.start,
        range_end: range.end,
    };
    WatchRequest {
        create_request: Some(create),
    }
}

fn watched_values(response: Result<WatchResponse, Status>) -> Vec<Result<Bytes, Failure>> {
    match response {
        Ok(response) if response.canceled => vec![Err(Failure::Failed(response.cancel_reason))],
        Ok(response) => {
            let written = response.events.into_iter().filter_map(|event| event.kv);
            written.map(|written| Ok(written.value)).collect()
        }
        Err(status) => vec![Err(status.into())],
    }
}

#[tonic::async_trait]
impl Client for EtcdClient {
    async fn get(&self, key: Bytes) -> Result<Option<Bytes>, Failure> {
        Ok(self.read(&key).await?.map(|found| found.value))
    }

    async fn put(&self, key: Bytes, value: Bytes) -> Result<(), Failure> {
        let request = with_deadline(PutRequest { key, value });
        self.kv.clone().put(request).await?;
        Ok(())
    }

    async fn scan(&self, from: Bytes, to: Bytes, limit: u32) -> Result<Vec<Row>, Failure> {
        let request = RangeRequest {
            key: from,
            range_end: to,
            limit: limit.into(),
        };
        let kvs = self.range(request).await?;
        Ok(kvs.into_iter().map(|found| (found.key, found.value)).collect())
    }

    async fn update(&self, keys: &[Bytes], compute: &ComputeValues) -> Result<u64, Failure> {
        let mut retries = ConflictRetries::new();
        let mut found = Vec::with_capacity(keys.len());
        for key in keys {
            found.push(self.read(key).await?);
        }
        loop {
            let read = Vec::from_iter(found.iter().map(|found| Some(found.as_ref()?.value.clone())));
            let values = compute(&read).ok_or_else(|| wrong_values(&read))?;
            let answer = self.write(keys, &found, values).await?;
            if answer.succeeded {
                return Ok(retries.conflicts());
            }
            // Retry immediately, as etcd's own client library does: the answer has the newest
            // values, and waiting would make them old.
            retries.no_delay()?;
            found = values_read_again(answer);
        }
    }

    async fn load(&self, rows: Vec<Row>) -> Result<(), Failure> {
        for batch in rows.chunks(BATCH) {
            let request = TxnRequest {
                success: batch
                    .iter()
                    .cloned()
                    .map(|(key, value)| put_op(key, value))
                    .collect(),
                ..TxnRequest::default()
            };
            self.kv.clone().txn(with_deadline(request)).await?;
        }
        Ok(())
    }

    /// All watches share one call, as with etcd's own client library.
    async fn watch(&self, ranges: Vec<Range<Bytes>>) -> Result<Vec<WatchedValues>, Failure> {
        let requests: Vec<WatchRequest> = ranges.into_iter().map(watch_request).collect();
        let mut watches = self.watches.clone();
        let count = requests.len();
        let requests = stream::iter(requests).chain(stream::pending());
        let mut responses = watches.watch(requests).await?.into_inner();
        for _ in 0..count {
            match responses.message().await? {
                Some(response) if response.created && !response.canceled => {}
                other => return Err(Failure::Failed(format!("a watch was answered with {other:?}"))),
            }
        }
        let values: WatchedValues = responses.map(watched_values).flat_map(stream::iter).boxed();
        Ok(vec![values])
    }
}
