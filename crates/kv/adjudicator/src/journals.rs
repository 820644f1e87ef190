//! Single calls to journal nodes: `State`, `Fence`, `Read`.

mod canvass;

use std::future::Future;
use std::time::Duration;

use futures::stream::FuturesUnordered;
use futures::{StreamExt, TryStreamExt};
use meridian_rpc::Transport;
use meridian_rpc::direct::{self, Messages};
use meridian_rpc::internal::journal_client::JournalClient;
use meridian_rpc::internal::{
    Entry, FenceRequest, FenceResponse, ReadRequest, ReadResponse, StateRequest, StateResponse,
};
use meridian_rpc::journals::journal_client;
use meridian_types::{Epoch, LogBase, Lsn, Position, StreamId, Timestamp};
use tokio::time::Instant;
use tonic::Status;

use crate::context::Context;

pub(crate) use canvass::{Canvass, canvass};

/// A client for one replica.
pub(crate) fn client(ctx: &Context, replica: usize) -> JournalClient<Transport> {
    journal_client(&ctx.env.network, &ctx.journals.name(replica))
}

/// The state of a stream at one replica; `None` without an answer in time.
pub(crate) async fn state(ctx: &Context, replica: usize, stream: StreamId) -> Option<StateResponse> {
    let request = StateRequest {
        streams: vec![stream.0],
        sources: ctx.sources(stream),
    };
    ask_state(ctx, replica, request).await
}

/// The states of several streams at one replica; `None` without an answer in time.
pub(crate) async fn ask_state(ctx: &Context, replica: usize, request: StateRequest) -> Option<StateResponse> {
    let mut client = client(ctx, replica);
    answered(ctx, replica, "State", client.state(request)).await
}

/// Where one replica's log of the stream begins, if it was trimmed and the replica answers.
pub(crate) async fn base(ctx: &Context, replica: usize, stream: StreamId) -> Option<LogBase> {
    let answer = state(ctx, replica, stream).await?;
    let mut states = answer.streams.into_iter();
    let state = states.find(|state| state.stream == stream.0)?;
    state.base.map(LogBase::from)
}

/// Asks one replica to promise `epoch`. `acknowledged`: how far it had persisted the log, according
/// to the other replicas.
pub(crate) async fn fence(
    ctx: &Context,
    replica: usize,
    stream: StreamId,
    epoch: Epoch,
    acknowledged: Option<Position>,
) -> Option<FenceResponse> {
    let request = FenceRequest {
        stream: stream.0,
        epoch: epoch.0,
        owner: ctx.env.node.0.clone(),
        sources: ctx.sources(stream),
        acknowledged: acknowledged.map(Into::into),
    };
    let mut client = client(ctx, replica);
    answered(ctx, replica, "Fence", client.fence(request)).await
}

async fn answered<T>(
    ctx: &Context,
    replica: usize,
    call: &'static str,
    answer: impl Future<Output = Result<tonic::Response<T>, Status>>,
) -> Option<T> {
    let failed = match tokio::time::timeout(ctx.config.call_timeout(), answer).await {
        Ok(Ok(answer)) => return Some(answer.into_inner()),
        Ok(Err(status)) => status.to_string(),
        Err(_) => "no answer in time".to_owned(),
    };
    let node = ctx.journals.name(replica);
    tracing::debug!(journal = %node, call, why = failed, "journal node did not answer");
    None
}

/// Where a read begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReadFrom {
    /// At this entry.
    Entry(Lsn),
    /// After the last commit before this time.
    Time(Timestamp),
}

/// A part of a log, read message by message.
pub(crate) struct LogReader {
    messages: Messages<ReadResponse>,
    timeout: Duration,
    base: Option<LogBase>,
}

impl LogReader {
    /// Entries from `from` to exactly `to`.
    pub(crate) async fn open(
        ctx: &Context,
        replica: usize,
        stream: StreamId,
        from: ReadFrom,
        to: Position,
        headers_only: bool,
    ) -> Result<Self, Status> {
        let (from_lsn, from_timestamp) = match from {
            ReadFrom::Entry(lsn) => (lsn.0.max(1), 0),
            ReadFrom::Time(time) => (0, time.0),
        };
        let request = ReadRequest {
            stream: stream.0,
            from_lsn,
            from_timestamp,
            to: Some(to.into()),
            headers_only,
        };
        let timeout = ctx.config.call_timeout();
        let mut client = client(ctx, replica);
        match tokio::time::timeout(timeout, client.read(direct::subscription(request))).await {
            Ok(answer) => Ok(Self {
                messages: direct::replies(answer?),
                timeout,
                base: None,
            }),
            Err(_) => Err(no_answer()),
        }
    }

    /// The next entries; `None` at the end.
    pub(crate) async fn next(&mut self) -> Result<Option<Vec<Entry>>, Status> {
        match tokio::time::timeout(self.timeout, self.messages.try_next()).await {
            Ok(message) => Ok(message?.map(|message| {
                self.base = self.base.or(message.base.map(LogBase::from));
                message.entries
            })),
            Err(_) => Err(no_answer()),
        }
    }

    /// Where the node's log begins, if it was trimmed. Known after the first [`Self::next`].
    pub(crate) fn base(&self) -> Option<LogBase> {
        self.base
    }
}

fn no_answer() -> Status {
    Status::deadline_exceeded("the journal node did not answer in time")
}

/// How long to wait for slower nodes after a majority has answered.
pub(crate) const GRACE: Duration = Duration::from_millis(50);

/// The state of a stream at its replicas. Waits for a quorum, and then no longer than `grace`.
pub(crate) async fn states(ctx: &Context, stream: StreamId, grace: Duration) -> Canvass<StateResponse> {
    canvass(ctx, stream, |replica| state(ctx, replica, stream), grace).await
}

/// Waits for all calls, but no longer than [`GRACE`] after `enough` of them have returned an
/// answer. The answers are in the order of the calls.
pub(crate) async fn gather<T, F: Future<Output = Option<T>>>(calls: Vec<F>, enough: usize) -> Vec<Option<T>> {
    let mut answers: Vec<Option<T>> = calls.iter().map(|_| None).collect();
    let numbered = |(index, call): (usize, F)| async move { (index, call.await) };
    let mut open: FuturesUnordered<_> = calls.into_iter().enumerate().map(numbered).collect();
    let mut until: Option<Instant> = None;
    let mut answered = 0;
    loop {
        let next = match until {
            None => open.next().await,
            Some(until) => tokio::time::timeout_at(until, open.next())
                .await
                .unwrap_or_default(),
        };
        let Some((index, answer)) = next else {
            return answers;
        };
        answered += usize::from(answer.is_some());
        if let Some(slot) = answers.get_mut(index) {
            *slot = answer;
        }
        if answered >= enough && until.is_none() {
            until = Some(Instant::now() + GRACE);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::gather;

    /// Gathers a near answer of 1, the near result `second` and a far answer of 3.
    async fn gathered(second: Option<u32>) -> Vec<Option<u32>> {
        let call = |(delay, answer)| async move {
            tokio::time::sleep(Duration::from_millis(delay)).await;
            answer
        };
        let calls = [(1, Some(1)), (2, second), (120, Some(3))].map(call);
        gather(calls.into(), 2).await
    }

    #[tokio::test(start_paused = true)]
    async fn only_answers_end_the_wait() {
        assert_eq!(gathered(Some(0)).await, [Some(1), Some(0), None]);
        assert_eq!(gathered(None).await, [Some(1), None, Some(3)]);
    }
}
