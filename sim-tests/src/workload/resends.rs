//! A client without the library, which sends each `Execute` several times under one id: through
//! different query processors, concurrently or after pauses in which ranges may change. It must be
//! applied exactly once, and `Outcome` must say so for the token of every copy (R22, I9).

use std::rc::Rc;
use std::time::Duration;

use meridian_client::proto::kv_client::KvClient;
use meridian_client::proto::{ExecuteRequest, Mutation, Precondition, precondition};
use meridian_client::{CommitToken, KvError, Timestamp, TxnId};
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};
use tonic::transport::Channel;

use super::{Connect, Connector, Control, Phase, Recorder};
use crate::cluster::{Role, Shared};
use crate::faults::FARTHEST;
use crate::history::{History, Mode, Op};
use crate::plan::ClientHost;
use crate::seams::derive;

/// The name of the client and of its host.
pub const RESENDER: &str = "resender-1";
/// Its keys lie before, among and behind those of the other workloads, so any range boundary
/// divides them.
const PREFIXES: [&str; 3] = ["!resent/", "m/resent/", "~resent/"];

/// Sends transactions until the run ends.
pub async fn run(shared: Rc<Shared>, history: History, control: Rc<Control>) -> turmoil::Result {
    let client = Connector::new(RESENDER, &shared, &ClientHost::plain()).client()?;
    let dialer = shared.dialer(RESENDER);
    let queries = shared.names(Role::Query);
    let queries: Option<Vec<Channel>> = queries.iter().map(|node| dialer.channel(&node.0)).collect();
    let mut resender = Resender {
        recorder: Recorder::new(RESENDER, client, history, control.clone()),
        rng: StdRng::seed_from_u64(derive(shared.plan.seed, RESENDER)),
        queries: queries.ok_or("a query processor has no address")?,
        shared,
    };
    control.reached(Phase::Chaos).await;
    let mut number = 0;
    while control.phase.get() < Phase::Finish {
        number += 1;
        resender.step(number).await;
    }
    resender.recorder.settle().await;
    control.working.set(control.working.get() - 1);
    Ok(())
}

struct Resender {
    recorder: Recorder,
    rng: StdRng,
    queries: Vec<Channel>,
    shared: Rc<Shared>,
}

impl Resender {
    async fn step(&mut self, number: u64) {
        let is_calm = self.recorder.control.phase.get() >= Phase::Calm;
        let now = Timestamp(self.shared.time.epoch_ns());
        let txn = self.new_id(now);
        let id = self.recorder.history.begin(RESENDER, Mode::default());
        let request = ExecuteRequest {
            txn_id: txn.to_bytes(),
            mutations: self.write(id, number),
            ..ExecuteRequest::default()
        };
        let longest_pause = Duration::from_millis(if self.rng.random() { 30 } else { 1_000 });
        self.queries.shuffle(&mut self.rng);
        let copies = self.queries.iter().cycle().take(self.rng.random_range(2..=3));
        let copies = copies.map(|query| {
            let pause = self.rng.random_range(Duration::ZERO..longest_pause);
            let mut request = request.clone();
            // Copies have the same writes, but may check other keys.
            let checked = PREFIXES.choose(&mut self.rng).filter(|_| self.rng.random());
            request.preconditions.extend(checked.map(|prefix| Precondition {
                key: format!("{prefix}absent").into(),
                test: Some(precondition::Test::Exists(false)),
            }));
            send(query.clone(), request, pause, self.shared.plan.deadline)
        });
        let tokens = futures::future::join_all(copies).await;
        let mut tokens: Vec<CommitToken> = tokens.into_iter().flatten().collect();
        // The start in an answer is that of its copy, which need not be the one that has committed.
        let of_any_copy = CommitToken {
            txn,
            start: now.saturating_sub(2 * FARTHEST),
            home: None,
        };
        self.recorder.history.token(id, of_any_copy);
        let token = tokens.pop().unwrap_or(of_any_copy);
        self.recorder.resolve(id, token, is_calm).await;
        for token in tokens {
            self.recorder.doubts.told(id, Some(token), false);
        }
    }

    /// Random bytes, or a UUID of version 7 from a clock that may be ahead.
    fn new_id(&mut self, now: Timestamp) -> TxnId {
        if self.rng.random_bool(0.3) {
            return TxnId(uuid::Builder::from_random_bytes(self.rng.random()).into_uuid());
        }
        let millis = now.0 / 1_000_000 + self.rng.random_range(0..2) * self.rng.random_range(0..120_000);
        TxnId(uuid::Builder::from_unix_timestamp_millis(millis, &self.rng.random()).into_uuid())
    }

    /// Chooses and records the writes of a transaction.
    fn write(&mut self, id: usize, number: u64) -> Vec<Mutation> {
        let mut prefixes = PREFIXES;
        prefixes.shuffle(&mut self.rng);
        let prefixes = prefixes.into_iter().take(self.rng.random_range(1..=3));
        let write = |prefix: &str| {
            let (key, value) = (format!("{prefix}{number:05}"), format!("{RESENDER}.{number}"));
            let mutation = Mutation {
                key: key.clone().into(),
                value: Some(value.clone().into()),
            };
            self.recorder.history.op(id, Op::Write { key, value });
            mutation
        };
        prefixes.map(write).collect()
    }
}

/// Sends one copy after a pause, and returns the token in its answer or its error.
async fn send(
    query: Channel,
    request: ExecuteRequest,
    pause: Duration,
    deadline: Duration,
) -> Option<CommitToken> {
    tokio::time::sleep(pause).await;
    let mut request = tonic::Request::new(request);
    request.set_timeout(deadline);
    let mut client = KvClient::new(query);
    match tokio::time::timeout(deadline, client.execute(request))
        .await
        .ok()?
    {
        Ok(answer) => CommitToken::try_from(answer.get_ref().token.as_ref()?).ok(),
        Err(status) => match KvError::from_status(&status)? {
            KvError::OutcomeUnknown { token } => Some(token),
            _ => None,
        },
    }
}
