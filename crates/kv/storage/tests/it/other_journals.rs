//! A store whose journal is not the one that it followed, because one of the two was restored from
//! an older copy.

use std::sync::Arc;

use meridian_files::{Files, MemoryFiles};
use meridian_storage::Config;
use meridian_storage::store::MemoryStore;

use crate::journal::{Fact, Mood};
use crate::world::{NOW, Node, World, eventually};

/// Old enough that R4 needs no wait.
const AGO: u64 = NOW - 10_000_000;
/// Later than every commit of these tests.
const END: u64 = AGO + 1_000;

/// A single storage node that keeps its store and files across restarts.
struct Alone {
    world: World,
    store: Arc<MemoryStore>,
    files: MemoryFiles,
}

impl Alone {
    fn new() -> Self {
        Self {
            world: World::new(),
            store: Arc::new(MemoryStore::new()),
            files: MemoryFiles::new(),
        }
    }

    /// Entry `n` writes its own key; `who` identifies the history.
    fn commit(&self, who: &str, n: u64, at: u64) {
        let writes = [(format!("{who}{n}"), n.to_string())];
        let writes: Vec<_> = writes
            .iter()
            .map(|(key, value)| (key.as_str(), Some(value.as_str())))
            .collect();
        self.world.commit(at, &writes);
    }

    fn commit_all(&self, who: &str, all: std::ops::RangeInclusive<u64>, base: u64) {
        for n in all {
            self.commit(who, n, base + n);
        }
    }

    fn start(&self) -> Node {
        self.start_with(self.world.config())
    }

    fn start_with(&self, config: Config) -> Node {
        self.world
            .start_with("st1", config, self.store.clone(), self.files.clone())
    }

    /// Runs the node until it has applied this many entries, and if requested has them in a
    /// checkpoint.
    async fn apply(&self, last: u64, checkpointed: bool) {
        let config = Config {
            checkpoint_interval_ms: if checkpointed { 40 } else { 600_000 },
            ..self.world.config()
        };
        let node = self.start_with(config);
        eventually("applied", || node.applied_lsn() == last).await;
        let written = node.figure("checkpoints_written");
        if checkpointed {
            eventually("written", || node.figure("checkpoints_written") > written).await;
        }
        node.stop().await;
    }

    fn trim(&self, base: u64) {
        for journal in &self.world.journals {
            journal.base.send_replace(base);
        }
    }
}

/// Whether the keys of these entries exist.
async fn check(node: &Node, who: &str, all: std::ops::RangeInclusive<u64>, are_there: bool) {
    let mut reader = node.reader().await;
    for n in all {
        let found = reader.get(&format!("{who}{n}"), END).await.unwrap();
        assert_eq!(found, are_there.then(|| n.to_string()), "{who}{n}");
    }
}

#[tokio::test]
async fn commits_after_restoring_an_older_journal_are_readable() {
    // The restored journal is shorter than, as long as, and longer than the one that the store
    // followed.
    for newer in [0, 2, 5, 9] {
        let alone = Alone::new();
        alone.commit_all("old", 1..=5, AGO);
        let older = alone.world.log.copy();
        alone.commit_all("old", 6..=10, AGO);
        alone.apply(10, false).await;

        alone.world.log.put_back(older);
        alone.commit_all("new", 6..=5 + newer, AGO + 100);
        let node = alone.start();
        check(&node, "old", 1..=5, true).await;
        check(&node, "new", 6..=5 + newer, true).await;
        check(&node, "old", 6..=10, false).await;
        alone.commit("later", 1, END + 1);
        let mut reader = node.reader().await;
        let found = reader.get("later1", END + 1).await.unwrap();
        assert_eq!(found.as_deref(), Some("1"), "{newer}");
        drop(reader);
        node.stop().await;
    }
}

#[tokio::test]
async fn with_a_trimmed_journal_the_node_restores_from_the_matching_checkpoint() {
    let alone = Alone::new();
    alone.commit_all("old", 1..=10, AGO);
    alone.apply(10, true).await;
    alone.commit_all("old", 11..=12, AGO);
    let older = alone.world.log.copy();
    alone.commit_all("old", 13..=15, AGO);
    alone.apply(15, false).await;
    alone.trim(8);
    let newest = alone.world.log.copy();

    alone.world.log.put_back(older);
    alone.commit_all("new", 13..=20, AGO + 100);
    let node = alone.start();
    check(&node, "old", 1..=12, true).await;
    check(&node, "new", 13..=20, true).await;
    check(&node, "old", 13..=15, false).await;
    node.stop().await;

    // The newest journal is put back, and nothing is missing.
    alone.trim(10);
    alone.world.log.put_back(newest);
    let node = alone.start();
    check(&node, "old", 1..=15, true).await;
    check(&node, "new", 13..=20, false).await;
    node.stop().await;
}

#[tokio::test]
async fn the_matching_checkpoint_stays_while_an_older_journal_is_unreachable() {
    let alone = Alone::new();
    alone.commit_all("old", 1..=10, AGO);
    alone.apply(10, true).await;
    let older = alone.world.log.copy();
    alone.commit_all("old", 11..=15, AGO);
    alone.apply(15, false).await;
    alone.trim(8);

    alone.world.log.put_back(older);
    alone.commit_all("new", 11..=12, AGO + 100);
    let set_all = |mood| {
        alone
            .world
            .journals
            .iter()
            .for_each(|journal| _ = journal.mood.send_replace(mood))
    };
    set_all(Mood::Down);
    let node = alone.start_with(Config {
        checkpoint_interval_ms: 40,
        ..alone.world.config()
    });
    let is_written = || alone.files.content("next").is_some();
    eventually("a checkpoint is due", || {
        is_written() || node.figure("checkpoints_written") > 0
    })
    .await;
    tokio::time::sleep(std::time::Duration::from_millis(200)).await;
    assert_eq!(node.figure("checkpoints_written"), 0);

    set_all(Mood::Well);
    eventually("restored", || node.figure("fills") > 0).await;
    check(&node, "old", 1..=10, true).await;
    check(&node, "new", 11..=12, true).await;
    check(&node, "old", 11..=15, false).await;
    node.stop().await;
}

#[tokio::test]
async fn without_a_matching_checkpoint_the_node_stops_and_its_advice_restores_the_data() {
    let alone = Alone::new();
    alone.commit_all("old", 1..=12, AGO);
    let older = alone.world.log.copy();
    alone.commit_all("old", 13..=15, AGO);
    alone.apply(15, true).await;
    alone.trim(8);
    let newest = alone.world.log.copy();

    alone.world.log.put_back(older);
    for _ in 0..2 {
        let node = alone.start();
        let mut was_ready = false;
        eventually("stopped", || {
            was_ready |= node.started.service.is_ready();
            node.started.stopped.is_finished()
        })
        .await;
        assert!(!was_ready);
        let failure = node.started.stopped.await.unwrap().unwrap_err().to_string();
        let advice = "If the directories of the journal nodes are older copies, put the newest ones back";
        assert!(failure.contains(advice), "{failure}");
    }
    alone.trim(15);
    alone.world.log.put_back(newest);
    let node = alone.start();
    check(&node, "old", 1..=15, true).await;
    node.stop().await;
    assert_eq!(alone.files.list().unwrap(), ["checkpoint"], "it counts again");
}

#[tokio::test]
async fn a_node_that_has_answered_reads_stops_when_the_journal_is_replaced() {
    let alone = Alone::new();
    alone.commit_all("old", 1..=5, AGO);
    let older: Vec<Fact> = alone.world.log.copy();
    alone.commit_all("old", 6..=10, AGO);
    let node = alone.start();
    check(&node, "old", 1..=10, true).await;
    eventually("ready", || node.started.service.is_ready()).await;
    for journal in &alone.world.journals {
        journal.mood.send_replace(Mood::Down);
    }
    eventually("cut off", || !node.started.service.is_ready()).await;
    alone.world.log.put_back(older);
    alone.commit_all("new", 6..=20, END);
    for journal in &alone.world.journals {
        journal.mood.send_replace(Mood::Well);
    }
    let failure = node.started.stopped.await.unwrap().unwrap_err().to_string();
    assert!(failure.contains("Start the node again"), "{failure}");
    let node = alone.start();
    let mut reader = node.reader().await;
    let found = reader.get("new7", END + 20).await.unwrap();
    assert_eq!(found.as_deref(), Some("7"));
    drop(reader);
    node.stop().await;
}

/// I7: applied entries are committed, so the other nodes have them.
#[tokio::test]
async fn a_lagging_journal_node_is_not_mistaken_for_another_journal() {
    let alone = Alone::new();
    alone.commit_all("old", 1..=5, AGO);
    alone.apply(5, false).await;
    let [nearest, other] = &alone.world.journals;
    nearest.mood.send_replace(Mood::Lacks(3));
    let before = nearest.subscriptions();
    let config = Config {
        feed_return_ms: 20,
        ..alone.world.config()
    };
    let node = alone.start_with(config);
    alone.commit("old", 6, AGO + 6);
    check(&node, "old", 1..=6, true).await;
    assert_eq!(
        (nearest.subscriptions(), other.subscriptions()),
        (before.clone(), vec![5])
    );
    assert_eq!(node.figure("entries_applied"), 1, "the store was gone on with");
    nearest.mood.send_replace(Mood::Well);
    eventually("followed again", || nearest.subscriptions().len() > before.len()).await;
    node.stop().await;
}
