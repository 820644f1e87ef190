//! Reads at a timestamp from the storage nodes of this region.
//!
//! The snapshot is fixed before the first read, so every node gives the same answer. A read that is
//! lost can simply be sent to another node. Each node is asked only for keys that it holds
//! ([`crate::shards`]).

mod changes;
mod members;
mod pins;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::future::{BoxFuture, try_join_all};
use futures::{FutureExt, StreamExt, TryFutureExt};
use meridian_rpc::error::KvResult;
use meridian_rpc::internal::storage_client::StorageClient;
use meridian_rpc::internal::{
    ClosedQuery, GetKeys, ScanKeys, ScannedPage, StorageRead, StorageReadBatch, StorageReadReply,
    storage_read, storage_read_reply,
};
use meridian_rpc::shorten::ShortKey;
use meridian_rpc::{KvError, Network, Transport, convert, direct, v1};
use meridian_types::mutation::{Rule, is_broken};
use meridian_types::{Key, KeyRange, NodeName, Timestamp, limits};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tonic::Status;

use crate::mux::{Mux, MuxLimits, Opened, Outgoing, Protocol};
use crate::retry::{Retry, remaining_ms};
use crate::shards::{KeyGroup, Shards, StorageNode};
use crate::trace::{Span, storage_hops};

/// The stream `Storage.Read`.
struct Read;

impl Protocol for Read {
    type Request = StorageRead;
    type Reply = StorageReadReply;

    fn set_id(request: &mut StorageRead, id: u64) {
        request.id = id;
    }

    fn id(request: &StorageRead) -> u64 {
        request.id
    }

    fn size(request: &StorageRead) -> usize {
        let content = match &request.read {
            Some(storage_read::Read::Get(get)) => get.keys.iter().map(|key| key.len() + 4).sum(),
            Some(storage_read::Read::Scan(scan)) => {
                let predicates: usize = scan.predicates.iter().map(|test| test.operand.len() + 8).sum();
                let further = scan
                    .further
                    .iter()
                    .map(|span| span.start.len() + span.end.len() + 8);
                scan.start.len() + scan.end.len() + predicates + further.sum::<usize>() + scan.program.len()
            }
            Some(storage_read::Read::Closed(closed)) => closed.start.len() + closed.end.len(),
            Some(storage_read::Read::FirstChange(request)) => prost::Message::encoded_len(request),
            Some(storage_read::Read::Pin(pin)) => prost::Message::encoded_len(pin),
            None => 0,
        };
        content + 48
    }

    fn open(
        transport: Transport,
        requests: Outgoing<StorageRead>,
    ) -> BoxFuture<'static, Result<Opened<Self>, Status>> {
        let batches = requests.map(|reads| StorageReadBatch { reads });
        let request = direct::request(batches.boxed());
        async move {
            let mut client = StorageClient::new(transport)
                .max_decoding_message_size(limits::MAX_MESSAGE_BYTES)
                .max_encoding_message_size(limits::MAX_MESSAGE_BYTES);
            let response = client.read(request).await?;
            let shortcut = direct::shortcut(&response);
            let replies = direct::replies(response).map(|batch| {
                let replies = batch?.replies.into_iter();
                Ok(replies.map(|reply| (reply.id, reply)).collect())
            });
            let incoming = replies.boxed();
            Ok(Opened { incoming, shortcut })
        }
        .boxed()
    }
}

/// One storage node.
struct Node {
    name: NodeName,
    keys: KeyRange,
    reads: Arc<Mux<Read>>,
}

/// The traced operation that a read belongs to, and whether other reads run at the same time.
#[derive(Clone, Copy)]
struct Measured<'a> {
    span: &'a Span,
    beside: bool,
}

/// Makes the stream to a storage node.
type Connect = Arc<dyn Fn(&NodeName) -> Arc<Mux<Read>> + Send + Sync>;

/// The storage nodes of the region at one moment. A read uses the same ones from start to end.
pub(crate) struct StorageNodes {
    nodes: Vec<Node>,
    /// The nodes of other regions, and those that join or leave. They get only pins.
    far: Vec<(NodeName, Arc<Mux<Read>>)>,
    shards: Shards,
    /// The node that is asked first; it changes when another one answers instead.
    preferred: AtomicUsize,
    spread: usize,
    attempt: Duration,
    retry: Retry,
    connect: Connect,
}

impl StorageNodes {
    /// `spread` makes query processors prefer different nodes.
    pub(crate) fn new(
        network: &Network,
        nodes: &[StorageNode],
        limits: MuxLimits,
        retry: &Retry,
        shutdown: &CancellationToken,
        attempt: Duration,
        spread: usize,
    ) -> Self {
        let (network, retries, shutdown) = (network.clone(), retry.clone(), shutdown.clone());
        let connect: Connect = Arc::new(move |name: &NodeName| {
            Mux::new(network.transport(name), limits, retries.clone(), shutdown.clone())
        });
        let stream = |node: &StorageNode| Node {
            name: node.name.clone(),
            keys: node.keys.clone(),
            reads: connect(&node.name),
        };
        Self {
            nodes: nodes.iter().map(stream).collect(),
            far: Vec::new(),
            shards: Shards::new(nodes),
            preferred: AtomicUsize::new(spread % nodes.len().max(1)),
            spread,
            attempt,
            retry: retry.clone(),
            connect,
        }
    }

    /// Which keys the same nodes hold.
    pub(crate) fn shards(&self) -> &Shards {
        &self.shards
    }

    /// Reads keys at a snapshot. The values are in the order of the keys.
    pub(crate) async fn get(
        &self,
        at: Timestamp,
        keys: Vec<bytes::Bytes>,
        deadline: Instant,
        span: &Span,
    ) -> KvResult<Vec<v1::GetResponse>> {
        if self.shards.is_one_part() {
            let span = Measured { span, beside: false };
            return self.get_part(at, keys, deadline, span).await;
        }
        Box::pin(self.get_parts(at, keys, deadline, span)).await
    }

    /// Reads keys from all their parts at once.
    async fn get_parts(
        &self,
        at: Timestamp,
        keys: Vec<bytes::Bytes>,
        deadline: Instant,
        span: &Span,
    ) -> KvResult<Vec<v1::GetResponse>> {
        let mut values = vec![v1::GetResponse::default(); keys.len()];
        let groups = self.shards.divide(keys);
        let span = Measured {
            span,
            beside: groups.len() > 1,
        };
        let read = groups.into_iter().map(|KeyGroup { positions, keys }| {
            self.get_part(at, keys, deadline, span)
                .map_ok(|got| (positions, got))
        });
        for (positions, got) in try_join_all(read).await? {
            for (position, value) in positions.into_iter().zip(got) {
                if let Some(slot) = values.get_mut(position) {
                    *slot = value;
                }
            }
        }
        Ok(values)
    }

    /// Reads keys that the same nodes hold.
    async fn get_part(
        &self,
        at: Timestamp,
        keys: Vec<bytes::Bytes>,
        deadline: Instant,
        span: Measured<'_>,
    ) -> KvResult<Vec<v1::GetResponse>> {
        let Some(first) = keys.first().cloned() else {
            return Ok(Vec::new());
        };
        let count = keys.len();
        let read = storage_read::Read::Get(GetKeys { keys });
        match self.read(at, &Key(first), read, deadline, span).await? {
            storage_read_reply::Result::Got(got) if got.values.len() == count => Ok(got.values),
            _ => Err(unexpected()),
        }
    }

    /// Reads one page of a scan at a snapshot. A page never extends into keys that other nodes
    /// hold.
    pub(crate) async fn scan(
        &self,
        at: Timestamp,
        mut scan: ScanKeys,
        deadline: Instant,
        span: &Span,
    ) -> KvResult<ScannedPage> {
        let wanted = convert::range_from_bytes(scan.start, scan.end);
        let part = self.shards.first(&wanted, scan.reverse);
        let border = if scan.reverse {
            Some(part.start.clone()).filter(|start| *start != wanted.start)
        } else {
            part.end.clone().filter(|_| part.end != wanted.end)
        };
        let key = part.start.clone();
        if let Some(end) = self.shards.end_of_part(&key) {
            scan.further
                .retain(|span| !span.end.is_empty() && span.end <= end.0);
        }
        (scan.start, scan.end) = convert::range_to_bytes(part);
        let read = storage_read::Read::Scan(scan);
        let span = Measured { span, beside: false };
        match (self.read(at, &key, read, deadline, span).await?, border) {
            (storage_read_reply::Result::Page(page), Some(border)) if !page.more => Ok(ScannedPage {
                more: true,
                resume: border.0,
                ..page
            }),
            (storage_read_reply::Result::Page(page), _) => Ok(page),
            _ => Err(unexpected()),
        }
    }

    /// A timestamp at which these keys can be read without waiting.
    pub(crate) async fn closed(&self, keys: &KeyRange, deadline: Instant) -> KvResult<Timestamp> {
        let parts = self.shards.cut(keys).into_iter();
        let asked = try_join_all(parts.map(|part| self.closed_part(part, deadline))).await?;
        Ok(asked.into_iter().min().unwrap_or_default())
    }

    async fn closed_part(&self, part: KeyRange, deadline: Instant) -> KvResult<Timestamp> {
        let key = part.start.clone();
        let (start, end) = convert::range_to_bytes(part);
        let read = storage_read::Read::Closed(ClosedQuery { start, end });
        // Not traced separately: choosing the snapshot is measured as a whole.
        let span = Measured {
            span: &Span::default(),
            beside: true,
        };
        match self.read(Timestamp::ZERO, &key, read, deadline, span).await? {
            storage_read_reply::Result::Closed(answer) => Ok(Timestamp(answer.closed)),
            _ => Err(unexpected()),
        }
    }

    /// The nodes that hold the key, the preferred one first.
    fn holders(&self, key: &Key) -> Vec<usize> {
        let first = self.preferred.load(Ordering::Relaxed);
        let positions = (0..self.nodes.len()).filter_map(|step| {
            let position = first.wrapping_add(step).checked_rem(self.nodes.len())?;
            let node = self.nodes.get(position)?;
            (node.keys.contains(key.as_ref()) || is_broken(Rule::HeldKeys)).then_some(position)
        });
        positions.collect()
    }

    /// Reads from a node that holds `key`. All requested keys must lie in the same part.
    async fn read(
        &self,
        at: Timestamp,
        key: &Key,
        read: storage_read::Read,
        deadline: Instant,
        Measured { span, beside }: Measured<'_>,
    ) -> KvResult<storage_read_reply::Result> {
        let holders = self.holders(key);
        let mut backoff = self.retry.backoff();
        for (attempt, position) in holders.iter().copied().cycle().enumerate() {
            let Some(node) = self.nodes.get(position) else {
                break;
            };
            let until = if holders.len() > 1 {
                deadline.min(Instant::now() + self.attempt)
            } else {
                deadline
            };
            let request = StorageRead {
                id: 0,
                at: at.0,
                timeout_ms: remaining_ms(until),
                read: Some(read.clone()),
                trace: span.is_on(),
            };
            let asked = Instant::now();
            let answer = node.reads.call(request, until).await;
            span.add(|| {
                let trace = answer.as_ref().ok().and_then(|reply| reply.trace);
                storage_hops(&node.name.0, asked.elapsed(), beside, trace)
            });
            let last = match answer.map(|reply| reply.result) {
                Ok(Some(storage_read_reply::Result::Error(error))) => match KvError::from_proto(&error) {
                    error if may_work_elsewhere(&error) => error,
                    // This node may have missed a pin that another one keeps.
                    KvError::SnapshotTooOld { .. } if attempt + 1 < holders.len() => continue,
                    error => return Err(error),
                },
                Ok(Some(result)) => {
                    if attempt > 0 {
                        self.preferred.store(position, Ordering::Relaxed);
                    }
                    return Ok(result);
                }
                Ok(None) => return Err(unexpected()),
                Err(error) => KvError::unavailable(format!("storage node {}", error.what())),
            };
            if Instant::now() >= deadline {
                return Err(last);
            }
            let round_ended = (attempt + 1).is_multiple_of(holders.len());
            // Repeated requests would only prolong the overload.
            let shed = matches!(last, KvError::Overloaded { .. });
            if round_ended && (shed || !backoff.pause(Duration::ZERO, deadline).await) {
                return Err(last);
            }
        }
        Err(KvError::unavailable(format!(
            "no storage node of this region holds key {}",
            ShortKey(key)
        )))
    }
}

/// Whether a read that failed with this error may succeed on another node, or on the same one
/// later.
fn may_work_elsewhere(error: &KvError) -> bool {
    match error {
        KvError::Unavailable { .. }
        | KvError::Overloaded { .. }
        | KvError::DeadlineExceeded { .. }
        | KvError::Internal { .. } => true,
        KvError::Invalid { .. }
        | KvError::LimitExceeded { .. }
        | KvError::TransactionNotFound { .. }
        | KvError::Aborted { .. }
        | KvError::Conflict { .. }
        | KvError::SnapshotTooOld { .. }
        | KvError::PreconditionFailed { .. }
        | KvError::ReadOnly
        | KvError::OutcomeUnknown { .. }
        | KvError::WrongCluster { .. }
        | KvError::UnsupportedFormat { .. } => false,
    }
}

fn unexpected() -> KvError {
    KvError::internal("a storage node sent an unexpected answer")
}
