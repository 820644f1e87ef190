//! Asks the replicas of a stream until a quorum has answered. The range map says where to begin,
//! and the logs in the answers say who votes (R32).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use meridian_protocol::quorum::Voters;
use meridian_rpc::internal::{self, FenceResponse, StateResponse};
use meridian_types::{Position, StreamId};
use tokio::time::{Instant, timeout_at};

use crate::context::Context;

/// A replica's answer about one stream.
pub(crate) trait Answer {
    /// Whether the node is being rebuilt. It then holds no promise and does not know the stream's
    /// entries, so it does not count towards a quorum.
    fn is_rejoining(&self) -> bool;

    /// The end of its log and the voters that it names, if the answer says both.
    fn log(&self) -> Option<(Position, Option<&internal::Voters>)>;
}

impl Answer for StateResponse {
    fn is_rejoining(&self) -> bool {
        self.rejoining
    }

    fn log(&self) -> Option<(Position, Option<&internal::Voters>)> {
        let state = self.streams.first().filter(|state| !state.voters_unknown)?;
        Some((state.last?.into(), state.voters.as_ref()))
    }
}

impl Answer for FenceResponse {
    fn is_rejoining(&self) -> bool {
        self.rejoining
    }

    fn log(&self) -> Option<(Position, Option<&internal::Voters>)> {
        let last = self.last.filter(|_| !self.voters_unknown)?;
        Some((last.into(), self.voters.as_ref()))
    }
}

/// The answers of a stream's replicas.
pub(crate) struct Canvass<T> {
    /// By the numbers of the replicas.
    pub(crate) answers: BTreeMap<usize, T>,
    /// Those of the newest log among the answers; without one, those of the range map.
    pub(crate) voters: Voters,
    newest: Position,
}

impl<T: Answer> Canvass<T> {
    /// Whether a quorum has answered.
    pub(crate) fn has_quorum(&self) -> bool {
        let counts = |voter: usize| {
            self.answers
                .get(&voter)
                .is_some_and(|answer| !answer.is_rejoining())
        };
        self.voters.is_quorum(counts)
    }

    fn add(&mut self, ctx: &Context, replica: usize, answer: T) {
        if let Some((last, named)) = answer.log()
            && last > self.newest
            && !answer.is_rejoining()
            && let Some(voters) = ctx.journals.voters_of_log(last, named)
        {
            (self.newest, self.voters) = (last, voters);
        }
        self.answers.insert(replica, answer);
    }
}

/// Calls each replica once. Waits for a quorum, and then no longer than `grace`.
pub(crate) async fn canvass<T: Answer, F: Future<Output = Option<T>>>(
    ctx: &Context,
    stream: StreamId,
    call: impl Fn(usize) -> F,
    grace: Duration,
) -> Canvass<T> {
    let mut heard = Canvass {
        answers: BTreeMap::new(),
        voters: ctx.voters(stream),
        newest: Position::START,
    };
    let mut wanted = ctx.replicas(stream);
    let mut asked = BTreeSet::new();
    let mut open = FuturesUnordered::new();
    let mut until: Option<Instant> = None;
    loop {
        wanted.extend(heard.voters.all());
        for replica in wanted.drain(..) {
            if asked.insert(replica) {
                open.push(numbered(replica, call(replica)));
            }
        }
        let next = match until {
            None => open.next().await,
            Some(until) => timeout_at(until, open.next()).await.unwrap_or_default(),
        };
        let Some((replica, answer)) = next else {
            return heard;
        };
        if let Some(answer) = answer {
            heard.add(ctx, replica, answer);
        }
        // A newer log may name voters that have not answered yet.
        until = heard
            .has_quorum()
            .then(|| until.unwrap_or_else(|| Instant::now() + grace));
    }
}

async fn numbered<F: Future>(replica: usize, call: F) -> (usize, F::Output) {
    (replica, call.await)
}
