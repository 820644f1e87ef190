//! The connection to one journal node, shared by all streams of the process.
//!
//! ```text
//! stream tasks ──LinkMessage──> Batches ──AppendBatch──> journal node
//!      ^────────LinkEvent::Replies──── link task <──AppendReplyBatch──┘
//! ```
//! A connection that breaks is opened again after a random pause, and the streams' tasks send again
//! whatever was in flight. Invariant: a stream's task never waits for a link; a link may wait for a
//! stream's task.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, StreamExt, TryStreamExt};
use meridian_rpc::Backoff;
use meridian_rpc::batch::Batches;
use meridian_rpc::carry;
use meridian_rpc::direct::{self, Messages};
use meridian_rpc::dormant::Dormant;
use meridian_rpc::internal::{AppendBatch, AppendReply, AppendReplyBatch};
use meridian_rpc::timeout::in_time;
use meridian_types::{MemberState, StreamId};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tonic::Status;

use crate::context::Context;
use crate::journals;
use crate::records::entry_bytes;
use crate::registry::{Connection, LinkEvent, LinkMessage, Registry};

/// Messages of all streams that may wait for one journal node. Each has at most about the bytes of
/// one batch.
const QUEUE_MESSAGES: usize = 64;
/// The limit on appends and closed timestamps in one message on the wire.
const BATCH_MESSAGES: usize = 256;
const FIRST_PAUSE: Duration = Duration::from_millis(50);
const LONGEST_PAUSE: Duration = Duration::from_secs(1);

/// The links of this process. With journal groups, it connects only to the nodes that its streams
/// have needed.
pub(crate) struct Links {
    ctx: Arc<Context>,
    registry: Arc<Registry>,
    needed: watch::Receiver<BTreeSet<usize>>,
    stop: CancellationToken,
    started: BTreeMap<usize, CancellationToken>,
}

impl Links {
    /// All links end when `stop` is cancelled.
    pub(crate) fn new(ctx: Arc<Context>, registry: Arc<Registry>, stop: CancellationToken) -> Self {
        Self {
            needed: ctx.journals.needed(),
            ctx,
            registry,
            stop,
            started: BTreeMap::new(),
        }
    }

    /// Starts the links that are missing, and ends those to removed nodes.
    pub(crate) fn update(&mut self, tasks: &mut JoinSet<()>) {
        let map = self.ctx.map.borrow().clone();
        let mut needed = self.needed.borrow_and_update().clone();
        if map.journal.groups.is_empty() {
            needed.extend(self.ctx.journals.founders().all());
        }
        for replica in needed {
            if let Entry::Vacant(slot) = self.started.entry(replica) {
                let stop = slot.insert(self.stop.child_token()).clone();
                tasks.spawn(carry::carried(run(
                    self.ctx.clone(),
                    self.registry.clone(),
                    replica,
                    stop,
                )));
            }
        }
        for (replica, stop) in &self.started {
            if map.members.state(&self.ctx.journals.name(*replica)) == Some(MemberState::Removed) {
                stop.cancel();
            }
        }
    }

    /// Ends when a stream needs another link.
    pub(crate) async fn are_more_needed(&mut self) {
        // The context holds the sender.
        let _ = self.needed.changed().await;
    }
}

/// Keeps the connection to one replica open until `stop` is cancelled.
async fn run(ctx: Arc<Context>, registry: Arc<Registry>, replica: usize, stop: CancellationToken) {
    let mut rng = ctx.env.rng();
    let first_pauses = Backoff::half_jitter(FIRST_PAUSE, LONGEST_PAUSE);
    let mut pauses = first_pauses.clone();
    let node = ctx.journals.name(replica);
    loop {
        let connected = tokio::select! {
            biased;
            () = stop.cancelled() => return,
            connected = connect(&ctx, replica) => connected,
        };
        match connected {
            Ok((outgoing, replies)) => {
                pauses = first_pauses.clone();
                tracing::info!(journal = %node, "connected");
                let why = serve(&registry, replica, outgoing, replies, &stop).await;
                if stop.is_cancelled() {
                    return;
                }
                tracing::warn!(journal = %node, %why, "connection lost");
            }
            Err(status) => tracing::debug!(journal = %node, %status, "connection failed"),
        }
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            () = tokio::time::sleep(pauses.next(&mut rng)) => {}
        }
    }
}

type Opened = (mpsc::Sender<LinkMessage>, Messages<AppendReplyBatch>);

async fn connect(ctx: &Context, replica: usize) -> Result<Opened, Status> {
    let (outgoing, queue) = mpsc::channel(QUEUE_MESSAGES);
    let messages = appends(ctx.env.node.0.clone(), queue, ctx.config.append_batch_bytes);
    let mut client = journals::client(ctx, replica);
    let call = client.append(direct::request(messages.boxed()));
    Ok((
        outgoing,
        direct::replies(in_time(ctx.config.call_timeout(), call).await?),
    ))
}

/// The outgoing messages: first this node's name, then batches of whatever has queued up.
fn appends(
    owner: String,
    queue: mpsc::Receiver<LinkMessage>,
    batch_bytes: usize,
) -> impl Stream<Item = AppendBatch> + Send + 'static {
    let hello = AppendBatch {
        owner,
        ..AppendBatch::default()
    };
    let batches = Batches::new(queue, BATCH_MESSAGES, batch_bytes, message_bytes).map(|messages| {
        let mut batch = AppendBatch::default();
        for message in messages {
            match message {
                LinkMessage::Append(append) => batch.appends.push(append),
                LinkMessage::Closure(closed_ts) => batch.closures.push(closed_ts),
            }
        }
        batch
    });
    futures::stream::iter([hello]).chain(batches)
}

fn message_bytes(message: &LinkMessage) -> usize {
    match message {
        LinkMessage::Append(append) => 64 + append.entries.iter().map(entry_bytes).sum::<usize>(),
        LinkMessage::Closure(_) => 64,
    }
}

/// Hands replies to the streams' tasks until the connection ends. Returns the reason.
async fn serve(
    registry: &Registry,
    replica: usize,
    outgoing: mpsc::Sender<LinkMessage>,
    mut replies: Messages<AppendReplyBatch>,
    stop: &CancellationToken,
) -> String {
    let id = registry.next_connection();
    let connection = Connection { id, outgoing };
    for stream in registry.set_connection(replica, Some(connection.clone())) {
        let connection = connection.clone();
        let _ = stream
            .link_events
            .send((replica, LinkEvent::Connected(connection)))
            .await;
    }
    drop(connection);
    let mut stopped = Dormant::new(stop.cancelled());
    let why = loop {
        let received = tokio::select! {
            biased;
            () = &mut stopped => break "shutdown".to_owned(),
            received = replies.try_next() => received,
        };
        match received {
            Ok(Some(batch)) => {
                for (stream, replies) in by_stream(batch.replies) {
                    if let Some(stream) = registry.stream(stream) {
                        let event = (replica, LinkEvent::Replies(id, replies));
                        let _ = stream.link_events.send(event).await;
                    }
                }
            }
            Ok(None) => break "closed by the journal node".to_owned(),
            Err(status) => break status.to_string(),
        }
    };
    for stream in registry.set_connection(replica, None) {
        let _ = stream
            .link_events
            .send((replica, LinkEvent::Disconnected(id)))
            .await;
    }
    why
}

fn by_stream(replies: Vec<AppendReply>) -> BTreeMap<StreamId, Vec<AppendReply>> {
    let mut grouped: BTreeMap<StreamId, Vec<AppendReply>> = BTreeMap::new();
    for reply in replies {
        grouped.entry(StreamId(reply.stream)).or_default().push(reply);
    }
    grouped
}
