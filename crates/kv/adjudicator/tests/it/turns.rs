//! Refusals that wait until it is their transaction's turn, through the RPC.

use std::time::Duration;

use meridian_adjudicator::Config;
use meridian_rpc::internal::refused::Reason;
use meridian_rpc::internal::{Refused, decision};
use meridian_types::Timestamp;
use tokio::time::timeout;

use super::cluster::{Cluster, Decider, Txn};

/// A range whose key `k` was written after `start`.
struct Contended {
    cluster: Cluster,
    decider: Decider,
    start: Timestamp,
}

impl Contended {
    async fn start(config: Config) -> Self {
        let mut cluster = Cluster::start_with(&["a1"], config).await;
        let mut decider = cluster.decider("a1").await;
        let start = cluster.now();
        decider.commit(&Txn::writing(cluster.new_txn(), start, "k")).await;
        // The runs that lose are so long that their turns last 250 ms.
        tokio::time::sleep(Duration::from_millis(100)).await;
        Self {
            cluster,
            decider,
            start,
        }
    }

    async fn lose(&mut self, waits_for_turn: bool) -> u64 {
        let txn = Txn::writing(self.cluster.new_txn(), self.start, "k");
        self.decider
            .send(&Txn {
                waits_for_turn,
                ..txn
            })
            .await
    }

    /// The refusal, if it arrives within this time.
    async fn refusal(&mut self, id: u64, ms: u64) -> Option<Refused> {
        match timeout(Duration::from_millis(ms), self.decider.answer(id))
            .await
            .ok()?
        {
            decision::Result::Refused(refused) if refused.reason() == Reason::Conflict => Some(refused),
            other => panic!("{other:?}"),
        }
    }

    async fn has_turn(&mut self, id: u64, ms: u64) -> Option<bool> {
        Some(self.refusal(id, ms).await?.has_turn)
    }
}

#[tokio::test(start_paused = true)]
async fn the_second_loser_is_refused_when_the_first_has_committed() {
    let mut range = Contended::start(Config::default()).await;
    let (first, second) = (range.lose(true).await, range.lose(true).await);
    assert_eq!(range.has_turn(first, 20).await, Some(true));
    assert_eq!(range.has_turn(second, 20).await, None);
    let plain = range.lose(false).await;
    assert_eq!(
        range.has_turn(plain, 20).await,
        Some(false),
        "it has not asked to wait"
    );

    let again = Txn::writing(range.cluster.new_txn(), range.cluster.now(), "k");
    let committed = range.decider.commit(&again).await;
    let refused = range.refusal(second, 1).await.unwrap();
    assert_eq!((refused.has_turn, refused.with), (true, committed.commit));
}

#[tokio::test(start_paused = true)]
async fn a_wait_ends_when_the_turn_before_it_is_not_used() {
    let mut range = Contended::start(Config::default()).await;
    let (_, second) = (range.lose(true).await, range.lose(true).await);
    assert_eq!(range.has_turn(second, 240).await, None);
    assert_eq!(range.has_turn(second, 15).await, Some(false));
}

#[tokio::test(start_paused = true)]
async fn waiting_refusals_leave_half_of_a_connection_free() {
    let config = Config {
        connection_requests: 2,
        ..Config::default()
    };
    let mut range = Contended::start(config).await;
    let first = range.lose(true).await;
    assert_eq!(range.has_turn(first, 10).await, Some(true));
    let second = range.lose(true).await;
    for _ in 0..10 {
        let further = range.lose(true).await;
        assert_eq!(range.has_turn(further, 10).await, Some(false));
    }
    assert_eq!(range.has_turn(second, 1).await, None);
}

#[tokio::test(start_paused = true)]
async fn an_owner_that_stops_sends_the_refusals_that_wait() {
    let mut range = Contended::start(Config::default()).await;
    let (_, second) = (range.lose(true).await, range.lose(true).await);
    assert_eq!(range.has_turn(second, 20).await, None);
    range.cluster.stop("a1").await;
    assert_eq!(range.has_turn(second, 1).await, Some(false));
}

#[tokio::test(start_paused = true)]
async fn a_transaction_with_little_time_left_takes_no_turn() {
    let mut range = Contended::start(Config::default()).await;
    let hurried = Txn {
        waits_for_turn: true,
        timeout_ms: 999,
        ..Txn::writing(range.cluster.new_txn(), range.start, "k")
    };
    let id = range.decider.send(&hurried).await;
    assert_eq!(range.has_turn(id, 20).await, Some(false));
}
