//! Reads at a timestamp from the storage nodes.
//!
//! The snapshot is fixed before the first read, so every replica gives the same answer. A read that
//! is lost or slow can simply be sent to another node. Each node is asked only for keys that it
//! holds ([`crate::shards`]). If shards move or split under a read, it is divided again.

mod attempts;
mod changes;
mod hedging;
mod pins;
mod routes;
mod stream;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures::future::try_join_all;
use meridian_rpc::error::KvResult;
use meridian_rpc::figure;
use meridian_rpc::internal::storage_read::Read;
use meridian_rpc::internal::storage_read_reply::Result as Answer;
use meridian_rpc::internal::{ClosedQuery, GetKeys, ScanKeys, ScannedPage};
use meridian_rpc::v1::GetResponse;
use meridian_rpc::{Env, KvError, Network, convert};
use meridian_types::{Key, KeyRange, Members, NodeName, Timestamp};
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::config::Config;
use crate::latencies::Reads;
use crate::mux::{Mux, MuxLimits};
use crate::retry::Retry;
use crate::shards::StorageNode;
use crate::trace::Span;
use attempts::Context;
use hedging::Hedging;
use routes::{Node, Preference, Routes};

/// Makes the stream to a storage node.
type Connect = Box<dyn Fn(&NodeName) -> Arc<Node> + Send + Sync>;

/// The storage nodes, as one query processor reads them.
pub(crate) struct StorageNodes {
    routes: watch::Sender<Arc<Routes>>,
    preference: Preference,
    hedging: Hedging,
    attempt: Duration,
    retry: Retry,
    connect: Connect,
    network: Network,
    pub(crate) reads: Reads,
}

impl StorageNodes {
    /// `near`: those of the region by the configuration. `spread` makes query processors prefer
    /// different nodes.
    pub(crate) fn new(
        config: &Config,
        env: &Env,
        near: &[StorageNode],
        limits: MuxLimits,
        retry: &Retry,
        shutdown: &CancellationToken,
        spread: usize,
    ) -> Self {
        let (network, retries, shutdown) = (env.network.clone(), retry.clone(), shutdown.clone());
        let connect: Connect = Box::new(move |name: &NodeName| {
            let reads = Mux::new(network.transport(name), limits, retries.clone(), shutdown.clone());
            Arc::new(Node::new(name.clone(), reads))
        });
        let own = env.node.clone();
        let preference = Preference { own, spread };
        let routes = Routes::configured(near, &config.far_storage, &preference, &connect);
        Self {
            routes: watch::Sender::new(Arc::new(routes)),
            preference,
            hedging: Hedging::new(config.hedge_percent),
            attempt: Duration::from_millis(config.read_attempt_ms),
            retry: retry.clone(),
            connect,
            network: env.network.clone(),
            reads: Reads::default(),
        }
    }

    /// Which nodes hold which keys at present.
    pub(crate) fn routes(&self) -> Arc<Routes> {
        self.routes.borrow().clone()
    }

    /// Reads from the replicas of these members from now on. Nodes that stay keep their streams.
    pub(crate) fn follow(&self, members: &Members, region: &str) {
        let before = self.routes();
        let connect = |name: &NodeName| {
            before
                .nodes
                .get(name)
                .cloned()
                .unwrap_or_else(|| (self.connect)(name))
        };
        let routes = Routes::among(members, region, &self.preference, connect);
        self.routes.send_replace(Arc::new(routes));
    }

    /// The counters that the status shows.
    pub(crate) fn figures(&self) -> [(String, u64); 3] {
        let counters = [
            (figure::READS, &self.reads.answered),
            (figure::HEDGES_WON, &self.hedging.won),
            (figure::HEDGES_LOST, &self.hedging.lost),
        ];
        counters.map(|(name, counter)| (name.to_owned(), counter.load(Ordering::Relaxed)))
    }

    /// Reads keys at a snapshot. The values are in the order of the keys.
    pub(crate) fn get(
        &self,
        at: Timestamp,
        keys: Vec<Bytes>,
        deadline: Instant,
        span: &Span,
    ) -> impl Future<Output = KvResult<Vec<GetResponse>>> {
        self.get_as(at, keys, deadline, span, false)
    }

    /// `is_brief`: [`Self::get_now`] has just failed. After the deadline the caller reads again.
    pub(crate) async fn get_as(
        &self,
        at: Timestamp,
        keys: Vec<Bytes>,
        deadline: Instant,
        span: &Span,
        is_brief: bool,
    ) -> KvResult<Vec<GetResponse>> {
        let context = Context {
            at,
            deadline,
            span,
            beside: false,
            is_brief,
        };
        let read = Read::Get(GetKeys { keys });
        let Read::Get(GetKeys { keys }) = &read else {
            return Err(unexpected());
        };
        let Some(first) = keys.first() else {
            return Ok(Vec::new());
        };
        let began = self.reads.begin();
        loop {
            let routes = self.routes();
            let values = if routes.shards.are_together(keys) {
                let answer = self.read(&routes, first, &read, &context).await?;
                answer.map(|answer| values_of(answer, keys.len())).transpose()?
            } else {
                Box::pin(self.get_parts(&routes, keys, context)).await?
            };
            if let Some(values) = values {
                self.reads.end(began);
                return Ok(values);
            }
        }
    }

    /// Reads keys from all their parts in parallel. `None` if the routes have changed.
    async fn get_parts(
        &self,
        routes: &Arc<Routes>,
        keys: &[Bytes],
        context: Context<'_>,
    ) -> KvResult<Option<Vec<GetResponse>>> {
        let (mut positions, mut parts) = (Vec::new(), Vec::new());
        for group in routes.shards.divide(keys.to_vec()) {
            let first = Key(group.keys.first().cloned().unwrap_or_default());
            parts.push((first, Read::Get(GetKeys { keys: group.keys })));
            positions.push(group.positions);
        }
        let context = Context {
            beside: true,
            ..context
        };
        let Some(answers) = self.read_parts(routes, &parts, &context).await? else {
            return Ok(None);
        };
        let mut values = vec![GetResponse::default(); keys.len()];
        for (positions, answer) in positions.into_iter().zip(answers) {
            for (position, value) in positions.iter().zip(values_of(answer, positions.len())?) {
                if let Some(slot) = values.get_mut(*position) {
                    *slot = value;
                }
            }
        }
        Ok(Some(values))
    }

    /// Sends reads in parallel, each to the part of its key. `None` if the routes have changed.
    async fn read_parts(
        &self,
        routes: &Arc<Routes>,
        parts: &[(Key, Read)],
        context: &Context<'_>,
    ) -> KvResult<Option<Vec<Answer>>> {
        let mut asked = Vec::with_capacity(parts.len());
        for (key, read) in parts {
            asked.push(self.read(routes, key.as_ref(), read, context));
        }
        Ok(try_join_all(asked).await?.into_iter().collect())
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
        let context = Context {
            at,
            deadline,
            span,
            beside: false,
            is_brief: false,
        };
        let wanted =
            convert::range_from_bytes(std::mem::take(&mut scan.start), std::mem::take(&mut scan.end));
        let began = self.reads.begin();
        loop {
            let routes = self.routes();
            let part = routes.shards.first(&wanted, scan.reverse);
            let border = if scan.reverse {
                Some(part.start.clone()).filter(|start| *start != wanted.start)
            } else {
                part.end.clone().filter(|_| part.end != wanted.end)
            };
            let key = part.start.clone();
            if let Some(end) = routes.shards.end_of_part(&key) {
                scan.further
                    .retain(|span| !span.end.is_empty() && span.end <= end.0);
            }
            (scan.start, scan.end) = convert::range_to_bytes(part);
            let read = Read::Scan(scan);
            let answer = self.read(&routes, key.as_ref(), &read, &context).await?;
            if answer.is_some() {
                self.reads.end(began);
            }
            scan = match (answer, border, read) {
                (None, _, Read::Scan(scan)) => scan,
                (Some(Answer::Page(page)), Some(border), _) if !page.more => {
                    let (more, resume) = (true, border.0);
                    return Ok(ScannedPage { more, resume, ..page });
                }
                (Some(Answer::Page(page)), ..) => return Ok(page),
                _ => return Err(unexpected()),
            };
        }
    }

    /// A timestamp at which these keys can be read without waiting.
    pub(crate) async fn closed(&self, keys: &KeyRange, deadline: Instant) -> KvResult<Timestamp> {
        // Not traced separately: choosing the snapshot is measured as a whole.
        let context = Context {
            at: Timestamp::ZERO,
            deadline,
            span: &Span::default(),
            beside: true,
            is_brief: false,
        };
        let query = |part: KeyRange| {
            let (start, end) = convert::range_to_bytes(part);
            (Key(start.clone()), Read::Closed(ClosedQuery { start, end }))
        };
        let answers = loop {
            let routes = self.routes();
            let parts: Vec<_> = routes.shards.cut(keys).into_iter().map(query).collect();
            if let Some(answers) = self.read_parts(&routes, &parts, &context).await? {
                break answers;
            }
        };
        answers
            .into_iter()
            .try_fold(Timestamp::MAX, |lowest, answer| match answer {
                Answer::Closed(answer) => Ok(lowest.min(Timestamp(answer.closed))),
                _ => Err(unexpected()),
            })
    }
}

fn values_of(answer: Answer, count: usize) -> KvResult<Vec<GetResponse>> {
    match answer {
        Answer::Got(got) if got.values.len() == count => Ok(got.values),
        _ => Err(unexpected()),
    }
}

fn unexpected() -> KvError {
    KvError::internal("a storage node sent an unexpected answer")
}
