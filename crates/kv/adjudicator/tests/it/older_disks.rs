//! R40: every acknowledged commit that the cluster has lost is still kept by a node that had it.
//!
//! Each seed lets an older copy of a disk vote while the only other node with some commits is away.

use std::collections::BTreeSet;
use std::time::Duration;

use meridian_adjudicator::Config;
use meridian_journal::files::{Files, MemoryFiles};
use meridian_journal::kept;
use meridian_rpc::internal::outcome_answer::Outcome;
use meridian_types::NodeName;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use tokio::time::sleep;

use super::cluster::{Cluster, Txn};
use super::real_journal::RealJournal;

struct Run {
    cluster: Cluster,
    journal: RealJournal,
    rng: StdRng,
    acknowledged: Vec<Txn>,
}

impl Run {
    /// Commits a few transactions, in one epoch or two.
    async fn write(&mut self) {
        for is_takeover in [false, self.rng.random_bool(0.3)] {
            if is_takeover {
                self.cluster.kill("a1").await;
                self.cluster.start_adjudicator("a1").await;
            }
            let mut decider = self.cluster.decider("a1").await;
            sleep(Duration::from_millis(1_500)).await;
            for _ in 0..self.rng.random_range(1..4) {
                let txn = Txn::writing(self.cluster.new_txn(), self.cluster.now(), "k");
                decider.commit(&txn).await;
                self.acknowledged.push(txn);
            }
        }
    }

    /// Kills a journal node, or cuts its power, after which it knows less of what is committed.
    async fn crash(&mut self, name: &str) {
        let durable = self.journal.copy_of(name);
        self.journal.kill(&self.cluster, name).await;
        if self.rng.random() {
            self.journal.restore(name, durable);
        }
    }

    /// Returns the disk of the node that was away, once it has met the others again.
    async fn lose_commits(&mut self, [older, holder, lagging]: [&str; 3]) -> MemoryFiles {
        self.write().await;
        self.crash(lagging).await;
        if self.rng.random() {
            self.write().await;
        }
        let copy = self.journal.copy_of(older);
        self.write().await;
        self.cluster.kill("a1").await;
        self.crash(holder).await;
        self.crash(older).await;
        self.journal.restore(older, copy);
        for name in [older, lagging] {
            self.journal.run(&self.cluster, name).await;
        }
        self.cluster.start_adjudicator("a1").await;
        self.write().await;
        for _ in 0..self.rng.random_range(0..3) {
            self.journal.run(&self.cluster, holder).await;
            sleep(Duration::from_millis(1 << self.rng.random_range(0..11))).await;
            self.crash(holder).await;
        }
        self.journal.run(&self.cluster, holder).await;
        self.write().await;
        self.journal.copy_of(holder)
    }
}

/// Returns the kinds of files in which the commits were kept.
async fn check(seed: u64) -> BTreeSet<String> {
    let mut kinds_of_files = BTreeSet::new();
    let mut names = ["j1", "j2", "j3"];
    let voters = names.map(NodeName::from).to_vec();
    let cluster = Cluster::bare(voters.clone(), &["a1"], Config::default());
    let config = meridian_journal::Config {
        segment_bytes: 8 << 10,
        ..meridian_journal::Config::default()
    };
    let mut run = Run {
        journal: RealJournal::start_with(&cluster, &voters, config).await,
        cluster,
        rng: StdRng::seed_from_u64(seed),
        acknowledged: Vec::new(),
    };
    run.cluster.start_adjudicator("a1").await;
    names.shuffle(&mut run.rng);
    let disk = run.lose_commits(names).await;

    let mut kept = Vec::new();
    for name in disk
        .list()
        .unwrap()
        .iter()
        .filter(|name| name.ends_with(kept::SUFFIX))
    {
        kinds_of_files.insert(name.split('-').next().unwrap().to_owned());
        kept::read(&*disk.open(name).unwrap(), |commit| {
            kept.push(commit.entry.unwrap().txn)
        })
        .unwrap();
    }
    let mut lost = 0;
    for txn in &run.acknowledged {
        if run.cluster.outcome("a1", txn.id, txn.start).await.outcome() != Outcome::Committed {
            assert!(
                kept.contains(&txn.id.to_bytes()),
                "seed {seed}: {} is gone",
                txn.id
            );
            lost += 1;
        }
    }
    assert!(lost > 0, "seed {seed}: the older disk has not voted");
    kinds_of_files
}

/// `OLDER_DISK_SEEDS` asks for more seeds.
#[test]
fn acknowledged_commits_that_an_older_disk_has_lost_are_kept() {
    let seeds = std::env::var("OLDER_DISK_SEEDS").map_or(3, |seeds| seeds.parse().unwrap());
    let kinds_of_files = BTreeSet::from_iter((0..seeds).flat_map(|seed| {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        runtime
            .enable_time()
            .start_paused(true)
            .build()
            .unwrap()
            .block_on(check(seed))
    }));
    assert_eq!(Vec::from_iter(kinds_of_files), ["lost", "replaced"]);
}
