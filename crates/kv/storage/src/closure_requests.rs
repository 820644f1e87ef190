//! Asks owners to close ranges for waiting reads (R15). All reads of a range share one request. The
//! answer contains the closed timestamp, which goes to the applier and is checked like those from
//! the feed (R14). The node also sends a request from time to time when no read waits: it tells the
//! owner where its range is read (R16).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use meridian_rpc::Env;
use meridian_rpc::closure_streams::ClosureStreams;
use meridian_rpc::dormant::Dormant;
use meridian_rpc::internal::{CloseThroughRequest, CloseThroughResponse, Closure};
use meridian_rpc::running::Running;
use meridian_types::{Epoch, Key, RangeId, StreamId, Timestamp};
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until, timeout};

use crate::intake::{InFlight, OwnerAnswer};
use crate::shared::{Figures, Shared};
use crate::wanted_closures::WantedClosedTs;

/// The most streams that one closed timestamp may depend on. It can depend on every stream that has
/// ever ended, and a node holds at most this many (`max_streams`).
const MAX_DEPENDENCIES: usize = 100_000;
/// The most keys in flight that one answer may name.
const MAX_IN_FLIGHT: usize = 10_000;
/// The initial and the maximum backoff after a failed request.
const FAILURE_PAUSE: (Duration, Duration) = (Duration::from_millis(5), Duration::from_millis(250));
/// The shortest and the longest pause after an owner could not close the range far enough yet.
const SHORT_PAUSE: (Duration, Duration) = (Duration::from_millis(1), Duration::from_millis(20));

pub(crate) struct ClosedTsRequester {
    shared: Arc<Shared>,
    streams: Arc<ClosureStreams>,
    rng: StdRng,
    asked: BTreeMap<RangeId, RangeRequests>,
    /// Sends the answers to the applier.
    answers: mpsc::Sender<OwnerAnswer>,
}

/// The requests for one range.
#[derive(Default)]
struct RangeRequests {
    under_way: bool,
    /// The timestamp through which the owner says that the range is closed.
    answered: Timestamp,
    /// The earliest time of the next request, except for timestamps above `answered`.
    again_at: Option<Instant>,
    /// Consecutive failed requests.
    failures: u32,
}

/// The result of one request.
enum CloseAnswer {
    /// The owner's answer: the closed timestamp, and the message with its dependencies.
    Closed(Timestamp, Option<OwnerAnswer>),
    /// Another process is the owner. `is_known` says whether the answer named it.
    NotOwner { is_known: bool },
    /// No owner was found, or it did not answer.
    Failed(String),
}

type Requests = Running<(RangeId, Timestamp, CloseAnswer)>;

impl ClosedTsRequester {
    pub fn new(shared: Arc<Shared>, env: Env, answers: mpsc::Sender<OwnerAnswer>) -> Self {
        let rng = env.rng();
        Self {
            shared,
            streams: Arc::new(ClosureStreams::new(env.network)),
            rng,
            asked: BTreeMap::new(),
            answers,
        }
    }

    /// Runs until shutdown.
    pub async fn run(mut self) {
        let shared = self.shared.clone();
        let mut shutdown = Dormant::new(shared.shutdown.cancelled());
        let mut requests = Requests::default();
        loop {
            let again = self.ask(&mut requests);
            tokio::select! {
                biased;
                () = &mut shutdown => return,
                (range, asked, answer) = requests.next() => self.answered(range, asked, answer),
                () = shared.wanted.changed.notified() => {}
                () = sleep_until(again.unwrap_or_else(Instant::now)), if again.is_some() => {}
            }
        }
    }

    /// Sends all requests that are due. Returns when to check again.
    fn ask(&mut self, requests: &mut Requests) -> Option<Instant> {
        let now = Instant::now();
        let open = self.shared.wanted.open(&self.shared.closed.borrow());
        for (range, at) in self.shared.wanted.take_read() {
            let asked = self.asked.entry(range).or_default();
            let pauses = asked.failures > 0 && asked.again_at.is_some_and(|again| again > now);
            // Any other request for the range has the same effect.
            if !asked.under_way && !pauses && !open.contains_key(&range) {
                asked.under_way = true;
                requests.push(self.request(range, WantedClosedTs { at, until: now }));
            }
        }
        let mut again: Option<Instant> = None;
        for (range, want) in open {
            let asked = self.asked.entry(range).or_default();
            if asked.under_way {
                continue;
            }
            let wait_until = asked
                .again_at
                .filter(|_| asked.failures > 0 || want.at <= asked.answered);
            match wait_until {
                Some(at) if at > now => again = Some(again.map_or(at, |other| other.min(at))),
                _ => {
                    asked.under_way = true;
                    requests.push(self.request(range, want));
                }
            }
        }
        again
    }

    fn request(
        &self,
        range: RangeId,
        want: WantedClosedTs,
    ) -> BoxFuture<'static, (RangeId, Timestamp, CloseAnswer)> {
        Figures::add(&self.shared.figures.closes_asked, 1);
        self.shared.common.activity.note();
        let (shared, streams) = (self.shared.clone(), self.streams.clone());
        async move {
            let Some(stream) = stream_of(&shared, range) else {
                return (
                    range,
                    want.at,
                    CloseAnswer::Failed(format!("range {range} is not in the map")),
                );
            };
            let owner = match shared.owners.owner(stream).await {
                Ok(owner) => owner,
                Err(error) => return (range, want.at, CloseAnswer::Failed(error.to_string())),
            };
            let (applied, journal) = (shared.applied_of(stream), shared.following(stream));
            let request = CloseThroughRequest {
                stream: stream.0,
                timestamp: want.at.0,
                journal: journal.map(|journal| journal.0).unwrap_or_default(),
                applied: applied.0,
                follower: String::new(),
            };
            let limit = Duration::from_millis(shared.config.close_timeout_ms);
            let answer = match timeout(limit, streams.ask(&owner.node, request)).await {
                Ok(Ok(response)) => {
                    let CloseThroughResponse {
                        closed,
                        owner: node,
                        epoch,
                        not_owner,
                        closure: closed_ts,
                        in_flight,
                    } = response;
                    if not_owner {
                        shared.owners.forget(stream, owner.epoch);
                        shared.owners.learn(stream, &node, Epoch(epoch));
                        CloseAnswer::NotOwner {
                            is_known: !node.is_empty(),
                        }
                    } else {
                        let fits = |closed_ts: &Closure| {
                            closed_ts.range == range.0 && closed_ts.after.len() <= MAX_DEPENDENCIES
                        };
                        let in_flight = in_flight.filter(|in_flight| in_flight.keys.len() <= MAX_IN_FLIGHT);
                        let in_flight = in_flight.map(|in_flight| InFlight {
                            applied,
                            keys: Arc::new(in_flight.keys.into_iter().map(Key).collect()),
                        });
                        let answered = closed_ts.filter(fits).map(|closed_ts| OwnerAnswer {
                            stream,
                            closed_ts,
                            in_flight,
                        });
                        CloseAnswer::Closed(Timestamp(closed), answered)
                    }
                }
                Ok(Err(status)) => {
                    shared.owners.forget(stream, owner.epoch);
                    CloseAnswer::Failed(format!("{}: {}", owner.node, status.message()))
                }
                Err(_) => {
                    shared.owners.forget(stream, owner.epoch);
                    CloseAnswer::Failed(format!("{} did not answer in {limit:?}", owner.node))
                }
            };
            let (shortcut, map) = (streams.shortcut(stream.0), shared.owners.map());
            shared.local_owners.note(range, stream, shortcut, &map);
            (range, want.at, answer)
        }
        .boxed()
    }

    fn answered(&mut self, range: RangeId, wanted: Timestamp, answer: CloseAnswer) {
        let close_again = Duration::from_millis(self.shared.config.close_again_ms);
        let failures = self.asked.get(&range).map_or(0, |asked| asked.failures);
        let why = match &answer {
            CloseAnswer::Failed(why) => Some(why.clone()),
            _ => None,
        };
        self.shared.wanted.note_failure(range, why);
        let (pause, failures) = match &answer {
            CloseAnswer::Closed(closed, answered) => {
                self.shared.announce(range, *closed);
                if let Some(answered) = answered {
                    // If the queue is full, the closed timestamp is requested again.
                    let _ = self.answers.try_send(answered.clone());
                }
                if *closed >= wanted {
                    (close_again, 0)
                } else {
                    // The rest takes only a moment: clocks differ a little, and open prepares hold
                    // closed timestamps back.
                    let missing = wanted.since(*closed).clamp(SHORT_PAUSE.0, SHORT_PAUSE.1);
                    (self.jittered(missing), 1)
                }
            }
            CloseAnswer::NotOwner { is_known: true } if failures == 0 => (Duration::ZERO, 1),
            CloseAnswer::NotOwner { .. } => (self.failure_pause(failures), failures.saturating_add(1)),
            CloseAnswer::Failed(why) => {
                tracing::debug!(node = %self.shared.node, %range, why, "range could not be closed");
                (self.failure_pause(failures), failures.saturating_add(1))
            }
        };
        let asked = self.asked.entry(range).or_default();
        if let CloseAnswer::Closed(closed, _) = answer {
            asked.answered = asked.answered.max(closed);
        }
        asked.under_way = false;
        asked.failures = failures;
        asked.again_at = Some(Instant::now() + pause);
    }

    fn failure_pause(&mut self, failures: u32) -> Duration {
        let pause = FAILURE_PAUSE
            .0
            .saturating_mul(1 << failures.min(10))
            .min(FAILURE_PAUSE.1);
        self.jittered(pause)
    }

    /// A random pause between half of `pause` and all of it.
    fn jittered(&mut self, pause: Duration) -> Duration {
        pause.mul_f64(self.rng.random_range(0.5..=1.0))
    }
}

fn stream_of(shared: &Shared, range: RangeId) -> Option<StreamId> {
    let map = shared.owners.map();
    map.entries
        .iter()
        .find(|entry| entry.id == range)
        .map(|entry| entry.stream)
}
