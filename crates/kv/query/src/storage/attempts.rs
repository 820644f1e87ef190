//! Sends one read to the nodes that hold its keys, until one answers.
//!
//! ```text
//! first node ──────── slow ──┬──────────── fails ──> next node ──> … ──> other regions ──> pause
//! second node                └─ hedge ──> the first answer counts
//! ```
//!
//! Once a node has been silent for the length of an attempt, all other holders stand in. Its
//! silence is timed across reads, so it is also noticed if each client gives up earlier.

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use meridian_rpc::error::KvResult;
use meridian_rpc::internal::storage_read::Read;
use meridian_rpc::internal::storage_read_reply::Result as Answer;
use meridian_rpc::internal::{GetKeys, ScanKeys, ScannedPage, StorageRead, StorageReadReply};
use meridian_rpc::network::links::Fitness;
use meridian_rpc::shorten::ShortKey;
use meridian_rpc::v1::GetResponse;
use meridian_rpc::{KvError, Network};
use meridian_types::mutation::PATHS;
use meridian_types::{Key, KeyRange, Timestamp};
use tokio::time::{Instant, timeout};

use super::hedging::Kind;
use super::routes::{Holders, Node, Routes};
use super::{StorageNodes, unexpected, values_of};
use crate::mux::CallError;
use crate::retry::remaining_ms;
use crate::trace::{Span, storage_hops};

/// How long even a silent node is asked alone. It may only have had no read since an abandoned one.
const MIN_PATIENCE: Duration = Duration::from_millis(20);

/// What all parts of a read have in common.
#[derive(Clone, Copy)]
pub(super) struct Context<'a> {
    pub at: Timestamp,
    pub deadline: Instant,
    /// The traced operation that the read belongs to.
    pub span: &'a Span,
    /// Whether other reads of that operation run concurrently.
    pub beside: bool,
    /// See [`StorageNodes::get_as`].
    pub is_brief: bool,
}

/// A read of keys that lie in one part.
#[derive(Clone, Copy)]
struct Request<'a> {
    read: &'a Read,
    context: &'a Context<'a>,
    /// The end of this attempt.
    until: Instant,
}

/// The holders of a part in the order of one read.
#[derive(Clone, Copy)]
struct Order<'a> {
    /// Those of this region, unless none of them is steady (R41).
    near: &'a [Arc<Node>],
    /// The last resort.
    far: &'a [Arc<Node>],
    /// The index of the fittest near node that is not avoided.
    first: usize,
    /// Whether the unfit nodes of this region come first, because no other region does better.
    lacks_stand_in: bool,
}

impl<'a> Order<'a> {
    fn new(Holders { near, far }: &'a Holders, is_placed: bool, network: &Network) -> Self {
        let fitness = |node: &Arc<Node>| fitness_of(node, network);
        let fitness_for_reads = |node: &Arc<Node>| {
            if node.is_stalled() {
                fitness(node).max(Fitness::Unsteady)
            } else {
                fitness(node)
            }
        };
        let best_near = match near.first().map(fitness_for_reads) {
            // None is better, so most reads look up no link.
            Some(Fitness::Steady) => Fitness::Steady,
            _ => near
                .iter()
                .map(fitness_for_reads)
                .min()
                .unwrap_or(Fitness::Failed),
        };
        // A far node may answer probes promptly and still fail reads, for example while it catches
        // up.
        let can_stand_in = |node: &Arc<Node>| {
            fitness(node) < best_near.min(Fitness::Slow)
                && (!node.is_avoided() || best_near == Fitness::Failed)
        };
        // An unsteady node may flap, and would then stop the reads of its region again and again.
        let needs_stand_in = !far.is_empty() && best_near != Fitness::Steady;
        let is_far_faster = needs_stand_in && far.iter().any(can_stand_in);
        let (near, far) = if is_far_faster {
            (far, &near[..])
        } else if is_placed {
            (near, &far[..])
        } else {
            (near, &[][..])
        };
        let usable = near.iter().enumerate().filter(|(_, node)| !node.is_avoided());
        let steady = usable.clone().find(|(_, node)| fitness(node) == Fitness::Steady);
        let fittest = steady.or_else(|| usable.min_by_key(|(_, node)| fitness(node)));
        let first = fittest.map_or(0, |(index, _)| index);
        Self {
            near,
            far,
            first,
            lacks_stand_in: needs_stand_in && !is_far_faster,
        }
    }

    fn count(self) -> usize {
        self.near.len() + self.far.len()
    }

    fn nth(self, index: usize) -> &'a Arc<Node> {
        let Self { near, far, .. } = self;
        match index.checked_sub(near.len()) {
            None => &near[(self.first + index) % near.len()],
            Some(index) => &far[index],
        }
    }

    /// The node for a hedge. Another region is too far.
    fn second(self) -> Option<&'a Arc<Node>> {
        let mut others = (1..self.near.len()).map(|index| self.nth(index));
        others.find(|node| !node.is_avoided())
    }
}

fn fitness_of(node: &Node, network: &Network) -> Fitness {
    if node.name == *network.node() {
        Fitness::Steady
    } else {
        network.links().fitness(&node.name)
    }
}

impl StorageNodes {
    /// Reads keys of one part from its preferred holder, if that is healthy, is in this process and
    /// has the values at once. Otherwise the caller needs [`Self::get`], which tries the others.
    pub(crate) fn get_now(&self, at: Timestamp, keys: &[Bytes]) -> Option<Vec<GetResponse>> {
        let routes = self.routes();
        let key = keys.first().filter(|_| routes.shards.are_together(keys))?;
        let read = || Read::Get(GetKeys { keys: keys.to_vec() });
        let values = values_of(self.ask_local(&routes, key, at, read)?, keys.len()).ok()?;
        self.hedging.note(Kind::Keys, false);
        Some(values)
    }

    /// The same for the first page of a scan of `range`.
    pub(crate) fn scan_now(&self, at: Timestamp, range: &KeyRange, scan: ScanKeys) -> Option<ScannedPage> {
        let routes = self.routes();
        if routes.shards.first(range, false) != *range {
            return None;
        }
        match self.ask_local(&routes, &range.start.0, at, || Read::Scan(scan))? {
            Answer::Page(page) => Some(page),
            _ => None,
        }
    }

    fn ask_local(
        &self,
        routes: &Routes,
        key: &[u8],
        at: Timestamp,
        read: impl FnOnce() -> Read,
    ) -> Option<Answer> {
        let node = routes.holders(key)?.near.first()?;
        let shortcut = node.reads.shortcut()?;
        if node.is_avoided() || fitness_of(node, &self.network) != Fitness::Steady {
            return None;
        }
        let began = self.reads.begin();
        let reply = shortcut(&StorageRead {
            at: at.0,
            read: Some(read()),
            ..StorageRead::default()
        })?;
        let answer = reply
            .result
            .filter(|answer| matches!(answer, Answer::Got(_) | Answer::Page(_)))?;
        node.note_answer(at);
        self.reads.end(began);
        Some(answer)
    }

    /// Reads from a node that holds `key`. All requested keys must lie in the same part. Returns
    /// `None` if an attempt has failed and the read has to begin anew: there are newer routes,
    /// whose parts may differ, or another region comes first.
    pub(super) async fn read(
        &self,
        routes: &Arc<Routes>,
        key: &[u8],
        read: &Read,
        context: &Context<'_>,
    ) -> KvResult<Option<Answer>> {
        let holders = routes.holders(key).ok_or_else(|| no_holder(key))?;
        let order = Order::new(holders, routes.is_placed, &self.network);
        let near = order.near;
        for skipped in near.iter().take(order.first) {
            self.probe(skipped, read, context);
        }
        if !std::ptr::eq(near, &holders.near[..]) {
            for stalled in holders.near.iter().filter(|node| node.is_stalled()) {
                self.probe(stalled, read, context);
            }
        }
        if order.lacks_stand_in {
            for avoided in holders.far.iter().filter(|node| node.is_avoided()) {
                self.probe(avoided, read, context);
            }
        }
        let refusal = match self.ask_now(order, read, context) {
            Some(Ok(answer)) => {
                // A caller that reads in a loop must still yield to other tasks.
                tokio::task::consume_budget().await;
                return Ok(Some(answer));
            }
            Some(Err(error)) => Some(error),
            None => None,
        };
        // Boxed, so that a read within the process pays for none of its timers and state.
        Box::pin(self.ask_in_turn(routes, holders, order, read, context, refusal)).await
    }

    /// Asks the first node by a function call. `None` if it is in another process, or has to wait.
    fn ask_now(&self, order: Order<'_>, read: &Read, context: &Context<'_>) -> Option<KvResult<Answer>> {
        // `get_now` has asked, unless the keys lie in several parts.
        if context.is_brief && !context.beside {
            return None;
        }
        let node = order.nth(0);
        let shortcut = node.reads.shortcut()?;
        let asked = Instant::now();
        let reply = shortcut(&message(read, context.at, context.deadline, context.span.is_on()))?;
        if let Some(kind) = order.second().and(kind_of(read))
            && self.hedging.threshold(kind).is_some()
        {
            self.hedging.note(kind, false);
        }
        Some(Unanswered::new(node, read, context.at, asked).settle(context, Ok(reply)))
    }

    /// Asks the holders on their streams. `refusal`: the first one has already answered so.
    async fn ask_in_turn(
        &self,
        routes: &Arc<Routes>,
        holders: &Holders,
        order: Order<'_>,
        read: &Read,
        context: &Context<'_>,
        mut refusal: Option<KvError>,
    ) -> KvResult<Option<Answer>> {
        let (deadline, near) = (context.deadline, order.near);
        let is_local = std::ptr::eq(near, &holders.near[..]);
        let mut backoff = self.retry.backoff();
        let mut attempt = 0;
        loop {
            let (round, index) = (attempt / order.count(), attempt % order.count());
            // A region's only replica has until the deadline, unless its shard may move meanwhile.
            let is_last_resort = !routes.is_placed && holders.near.len() == 1 && index + 1 == order.count();
            let until = if is_last_resort {
                deadline
            } else {
                deadline.min(Instant::now() + self.length_of_attempt(routes, round))
            };
            let request = Request { read, context, until };
            let second = order.second().filter(|_| attempt == 0);
            attempt += 1;
            let node = order.nth(index);
            let mut first = pin!(self.ask_hedged(node, second, request));
            let patience = match node.silence(context.at) {
                Some(silence) => Some(self.attempt.saturating_sub(silence).max(MIN_PATIENCE)),
                None => (is_last_resort && !holders.far.is_empty()).then_some(self.attempt),
            };
            let timely = match patience {
                _ if refusal.is_some() => {
                    tokio::task::consume_budget().await;
                    refusal.take().map(Err)
                }
                Some(patience) => timeout(patience, &mut first).await.ok(),
                None => Some(first.as_mut().await),
            };
            let (answer, answerer) = match timely {
                Some(answer) => (answer, node),
                // Boxed because few reads need it.
                None => Box::pin(race_stand_ins(first, node, holders, request)).await,
            };
            let last = match answer {
                Ok(answer) => {
                    let earlier = (0..index.min(near.len())).map(|failed| order.nth(failed));
                    for failed in earlier.filter(|failed| !Arc::ptr_eq(failed, answerer)) {
                        failed.avoid();
                        failed.note_loss();
                    }
                    return Ok(Some(answer));
                }
                // This node may have missed a pin that another one keeps.
                Err(KvError::SnapshotTooOld { .. }) if attempt < order.count() => continue,
                Err(error) if may_work_elsewhere(&error) && Instant::now() < deadline => error,
                Err(error) => return Err(error),
            };
            // After this region's nodes, repeated requests would only prolong the overload.
            let asked_enough = if is_local { near.len() } else { order.count() };
            let is_shed = matches!(last, KvError::Overloaded { .. }) && index + 1 >= asked_enough;
            if is_shed || (index + 1 == order.count() && !backoff.pause(Duration::ZERO, deadline).await) {
                return Err(last);
            }
            let next = Order::new(holders, routes.is_placed, &self.network);
            if !Arc::ptr_eq(routes, &self.routes()) || !std::ptr::eq(near, next.near) {
                tracing::trace!(target: PATHS, path = "read-rerouted");
                return Ok(None);
            }
        }
    }

    /// The attempts at placed shards grow, so that a long read ends too.
    fn length_of_attempt(&self, routes: &Routes, round: usize) -> Duration {
        if routes.is_placed {
            self.attempt.saturating_mul(1 << round.min(2))
        } else {
            self.attempt
        }
    }

    async fn ask_hedged(
        &self,
        node: &Node,
        second: Option<&Arc<Node>>,
        request: Request<'_>,
    ) -> KvResult<Answer> {
        let mut first = pin!(ask(node, request));
        let hedge = kind_of(request.read).zip(second);
        let Some((kind, second, threshold)) =
            hedge.and_then(|(kind, second)| Some((kind, second, self.hedging.threshold(kind)?)))
        else {
            return first.await;
        };
        let timely = timeout(threshold, &mut first).await.ok();
        self.hedging.note(kind, timely.is_none());
        match timely {
            Some(answer) => answer,
            // Boxed because few reads need it.
            None => Box::pin(self.race(first, (node, second), request, threshold)).await,
        }
    }

    /// Asks the second node too, as soon as the budget allows it. Once the first node is avoided,
    /// its reads leave it whatever the budget: new ones do too.
    async fn race(
        &self,
        mut first: Pin<&mut impl Future<Output = KvResult<Answer>>>,
        (node, second): (&Node, &Arc<Node>),
        request: Request<'_>,
        mut pause: Duration,
    ) -> KvResult<Answer> {
        while !node.is_avoided() && !self.hedging.spend() {
            if let Ok(answer) = timeout(pause, &mut first).await {
                return answer;
            }
            pause = pause.saturating_mul(2);
        }
        tracing::trace!(target: PATHS, path = "hedged-read");
        let context = &Context {
            beside: true,
            ..*request.context
        };
        tokio::select! {
            biased;
            answer = first => {
                self.hedging.lost.fetch_add(1, Relaxed);
                answer
            }
            Ok(answer) = ask(second, Request { context, ..request }) => {
                self.hedging.won.fetch_add(1, Relaxed);
                node.note_loss();
                Ok(answer)
            }
        }
    }

    /// Sends an avoided node a copy of a read now and then. No client waits for it.
    fn probe(&self, node: &Arc<Node>, read: &Read, context: &Context<'_>) {
        if !shows_progress(read) || !node.take_probe() {
            return;
        }
        let (node, until) = (node.clone(), Instant::now() + self.attempt);
        let at = context.at.max(node.missed());
        let request = message(read, at, until, false);
        tokio::spawn(async move {
            let answer = answer_of(node.reads.call(request, until).await);
            if matches!(answer, Ok(_) | Err(KvError::SnapshotTooOld { .. })) {
                node.note_answer(at);
            }
        });
    }
}

/// Asks all other holders beside a silent node. Returns the first answer, and who gave it.
async fn race_stand_ins<'a>(
    mut first: Pin<&mut impl Future<Output = KvResult<Answer>>>,
    node: &'a Arc<Node>,
    holders: &'a Holders,
    request: Request<'_>,
) -> (KvResult<Answer>, &'a Arc<Node>) {
    let context = &Context {
        beside: true,
        ..*request.context
    };
    let request = Request { context, ..request };
    let mut others = FuturesUnordered::new();
    for other in holders.near.iter().chain(&holders.far) {
        if !Arc::ptr_eq(other, node) {
            others.push(async move { (ask(other, request).await, other) });
        }
    }
    loop {
        tokio::select! {
            biased;
            answer = &mut first => return (answer, node),
            Some((answer, other)) = others.next() => if answer.is_ok() {
                node.note_loss();
                return (answer, other);
            },
        }
    }
}

/// Notes a node's silence when a read ends without its answer, also by cancellation.
struct Unanswered<'a> {
    node: &'a Node,
    /// The read shows the node's progress, and has no answer yet.
    is_owed: bool,
    at: Timestamp,
    asked: Instant,
}

impl<'a> Unanswered<'a> {
    fn new(node: &'a Node, read: &Read, at: Timestamp, asked: Instant) -> Self {
        Self {
            node,
            is_owed: shows_progress(read),
            at,
            asked,
        }
    }

    /// Notes what a reply says about the node, and returns its answer.
    fn settle(
        mut self,
        context: &Context<'_>,
        reply: Result<StorageReadReply, CallError>,
    ) -> KvResult<Answer> {
        context.span.add(|| {
            let trace = reply.as_ref().ok().and_then(|reply| reply.trace);
            storage_hops(&self.node.name.0, self.asked.elapsed(), context.beside, trace)
        });
        let answer = answer_of(reply);
        let is_missed = matches!(
            answer,
            Err(KvError::Unavailable { .. } | KvError::DeadlineExceeded { .. })
        );
        if !is_missed && std::mem::take(&mut self.is_owed) && answer.is_ok() {
            self.node.note_answer(self.at);
        }
        answer
    }
}

impl Drop for Unanswered<'_> {
    fn drop(&mut self) {
        if self.is_owed {
            self.node.note_silence(self.at, self.asked);
        }
    }
}

/// `None`: the read takes as long as its work, on any node.
fn kind_of(read: &Read) -> Option<Kind> {
    match read {
        Read::Get(_) | Read::Closed(_) => Some(Kind::Keys),
        Read::Scan(scan) if scan.program.is_empty() => Some(Kind::Page),
        Read::Scan(_) | Read::FirstChange(_) | Read::Pin(_) => None,
    }
}

async fn ask(node: &Node, Request { read, context, until }: Request<'_>) -> KvResult<Answer> {
    let unanswered = Unanswered::new(node, read, context.at, Instant::now());
    let mut request = message(read, context.at, until, context.span.is_on());
    if context.is_brief && until == context.deadline {
        // The node's default, so that it counts no timeout where no client sees one.
        request.timeout_ms = 0;
    }
    let reply = node.reads.call(request, until).await;
    unanswered.settle(context, reply)
}

/// Even a stalled node can tell up to when it is closed.
fn shows_progress(read: &Read) -> bool {
    !matches!(read, Read::Closed(_))
}

fn message(read: &Read, at: Timestamp, until: Instant, trace: bool) -> StorageRead {
    StorageRead {
        id: 0,
        at: at.0,
        timeout_ms: remaining_ms(until),
        read: Some(read.clone()),
        trace,
    }
}

pub(super) fn answer_of(reply: Result<StorageReadReply, CallError>) -> KvResult<Answer> {
    match reply.map(|reply| reply.result) {
        Ok(Some(Answer::Error(error))) => Err(KvError::from_proto(&error)),
        Ok(Some(answer)) => Ok(answer),
        Ok(None) => Err(unexpected()),
        Err(error) => Err(KvError::unavailable(format!("storage node {}", error.what()))),
    }
}

fn no_holder(key: &[u8]) -> KvError {
    let key = Key::from(key);
    KvError::unavailable(format!(
        "no storage node of this region holds key {}",
        ShortKey(&key)
    ))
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
