//! Commits that add to a counter in each of two ranges (R26).

use std::time::Duration;

use bytes::Bytes;
use meridian_adjudicator::{Config, Lead};
use meridian_clock::Timestamp;
use meridian_rpc::internal::entry::Kind;
use meridian_rpc::internal::refused::Reason;
use meridian_rpc::internal::*;
use meridian_rpc::write_set;
use meridian_types::{Attempt, Epoch, StreamId, TxnId};
use prost::Message;
use tokio::time::{Instant, sleep};

use super::cluster::{Cluster, Decider, Txn};
use super::locks::add_one;

const NODES: [&str; 2] = ["a1", "a2"];
const COUNTERS: [&str; 2] = ["a", "x"];

/// Arrays are by range, whose stream is one above its index.
struct World {
    cluster: Cluster,
    owners: [Decider; 2],
}

/// It has read 0 in both counters, and adds 1 to each.
#[derive(Clone, Copy)]
struct Adder {
    id: TxnId,
    number: u32,
    start: Timestamp,
    home: usize,
    /// Of the request to its home; 0 for none.
    timeout_ms: u64,
}

fn stream(range: usize) -> u64 {
    range as u64 + 1
}

impl World {
    async fn start() -> Self {
        let config = Config {
            lead: Lead::Fixed { ms: 0 },
            ..Config::default()
        };
        let cluster = Cluster::start_two_ranges(NODES, config).await;
        let owners = [
            cluster.decider_of("a1", 1).await,
            cluster.decider_of("a2", 2).await,
        ];
        Self { cluster, owners }
    }

    async fn begin(&mut self, home: usize) -> Adder {
        sleep(Duration::from_millis(1)).await;
        Adder {
            id: self.cluster.new_txn(),
            number: 1,
            start: self.cluster.now(),
            home,
            timeout_ms: 0,
        }
    }

    fn attempt(&self, txn: Adder) -> Option<AttemptName> {
        let attempt = Attempt {
            txn: txn.id,
            number: txn.number,
            home: StreamId(stream(txn.home)),
            home_epoch: Epoch(self.owners[txn.home].epoch),
        };
        Some(attempt.into())
    }

    async fn send_home(&mut self, txn: Adder) -> u64 {
        let record = |key: &'static str| WriteRecord {
            key: key.into(),
            value: Some("1".into()),
        };
        let writes = WriteSet {
            writes: COUNTERS.map(record).into(),
            ..WriteSet::default()
        };
        let attempt = self.attempt(txn);
        let request = |id| DecideRequest {
            id,
            attempt,
            start: txn.start.0,
            write_set: writes.encode_to_vec().into(),
            participants: vec![Participant {
                stream: stream(1 - txn.home),
                node: NODES[1 - txn.home].to_owned(),
            }],
            has_additions: true,
            timeout_ms: txn.timeout_ms,
            ..add_one(COUNTERS[txn.home])
        };
        let batch = |id| DecideBatch {
            requests: vec![request(id)],
            ..DecideBatch::default()
        };
        self.owners[txn.home].send_part(batch).await
    }

    async fn send_prepare(&mut self, txn: Adder, values: Vec<Bytes>) -> u64 {
        let (attempt, range) = (self.attempt(txn), 1 - txn.home);
        let request = |id| PrepareRequest {
            id,
            attempt,
            start: txn.start.0,
            stream: stream(range),
            keys: vec![COUNTERS[range].into()],
            home_node: NODES[txn.home].to_owned(),
            adding: Some(PreparedAdditions {
                additions: add_one(COUNTERS[range]).additions,
                values,
                reads: Vec::new(),
            }),
            ..PrepareRequest::default()
        };
        let batch = |id| DecideBatch {
            prepares: vec![request(id)],
            ..DecideBatch::default()
        };
        self.owners[range].send_part(batch).await
    }

    async fn prepare(&mut self, txn: Adder) -> u64 {
        self.send_prepare(txn, vec!["1".into()]).await
    }

    /// How many additions the commit has repeated, or why it was refused.
    async fn answer(&mut self, range: usize, id: u64) -> Result<usize, Reason> {
        match self.owners[range].answer(id).await {
            decision::Result::Committed(committed) => Ok(committed.repeated_keys.len()),
            decision::Result::Refused(refused) => Err(refused.reason()),
            other => panic!("{other:?}"),
        }
    }

    /// The values of the counters, in the order of the commits.
    fn history(&self) -> Vec<Bytes> {
        let entries = [1, 2].map(|stream| self.cluster.journals[0].entries_of(stream));
        let mut commits = entries.concat();
        commits.retain(|entry| entry.kind() == Kind::Commit);
        commits.sort_by_key(|entry| entry.timestamp);
        let sets = commits
            .into_iter()
            .map(|entry| write_set::decode(entry.payload).unwrap());
        sets.flat_map(|set| set.writes)
            .filter_map(|write| write.value)
            .collect()
    }
}

#[tokio::test(start_paused = true)]
async fn concurrent_commits_take_turns_at_the_participant_and_none_is_refused() {
    let mut world = World::start().await;
    let txns = [world.begin(0).await, world.begin(0).await, world.begin(0).await];
    let mut sent = Vec::new();
    for txn in txns {
        world.prepare(txn).await;
    }
    for txn in txns {
        sent.push(world.send_home(txn).await);
    }
    for (id, repeated) in sent.into_iter().zip([0, 2, 2]) {
        assert_eq!(world.answer(0, id).await, Ok(repeated));
    }
    assert_eq!(world.history(), ["1", "1", "2", "2", "3", "3"]);
}

#[tokio::test(start_paused = true)]
async fn of_two_attempts_that_wait_for_each_other_the_younger_gives_way() {
    let mut world = World::start().await;
    let (older, mut younger) = (world.begin(0).await, world.begin(1).await);
    world.prepare(older).await;
    world.prepare(younger).await;
    sleep(Duration::from_millis(5)).await;
    let began = Instant::now();
    let (first, second) = (world.send_home(older).await, world.send_home(younger).await);
    assert_eq!(world.answer(0, first).await, Ok(0));
    assert_eq!(world.answer(1, second).await, Err(Reason::GaveUp));
    assert!(
        began.elapsed() < Duration::from_millis(100),
        "no timeout has ended the wait"
    );
    younger.number += 1;
    world.prepare(younger).await;
    let again = world.send_home(younger).await;
    assert_eq!(world.answer(1, again).await, Ok(2));
    assert_eq!(world.history(), ["1", "1", "2", "2"]);
}

#[tokio::test(start_paused = true)]
async fn an_attempt_without_a_valid_vote_is_given_up() {
    let mut world = World::start().await;
    let txn = world.begin(0).await;
    let (at_home, without_value) = (
        world.send_home(txn).await,
        world.send_prepare(txn, Vec::new()).await,
    );
    assert_eq!(world.answer(1, without_value).await, Err(Reason::Invalid));
    assert_eq!(world.answer(0, at_home).await, Err(Reason::GaveUp));
    world.prepare(txn).await;
    let late = world.send_home(txn).await;
    assert_eq!(world.answer(0, late).await, Err(Reason::GaveUp));
    assert!(world.history().is_empty());
}

#[tokio::test(start_paused = true)]
async fn no_addition_builds_on_an_attempt_whose_transaction_has_committed_other_writes() {
    for votes_again in [false, true] {
        let mut world = World::start().await;
        let (mut first_run, next) = (world.begin(0).await, world.begin(0).await);
        first_run.number = 7;
        world.prepare(first_run).await;
        sleep(Duration::from_millis(20)).await;
        let further_run = Txn::writing(first_run.id, world.cluster.now(), "b");
        world.owners[0].commit(&further_run).await;
        if votes_again {
            world.prepare(first_run).await;
        }
        sleep(Duration::from_secs(3)).await;
        let id = world.prepare(next).await;
        assert_eq!(world.answer(1, id).await, Err(Reason::Conflict));
    }
}

#[tokio::test(start_paused = true)]
async fn a_home_aborts_an_attempt_whose_deadline_passes_while_it_waits() {
    let mut world = World::start().await;
    let mut txn = world.begin(0).await;
    txn.timeout_ms = 20;
    let id = world.send_home(txn).await;
    assert_eq!(world.answer(0, id).await, Err(Reason::GaveUp));
}

#[tokio::test(start_paused = true)]
async fn the_queue_behind_a_vote_is_limited() {
    let mut world = World::start().await;
    let mut txns = Vec::new();
    for _ in 0..258 {
        txns.push(world.begin(0).await);
    }
    let mut last = 0;
    for txn in txns {
        last = world.prepare(txn).await;
    }
    let began = Instant::now();
    assert_eq!(world.answer(1, last).await, Err(Reason::Held));
    assert!(began.elapsed() < Duration::from_millis(100), "it has not waited");
}
