//! Clients that use watches and leases, in the simulation and on containers.
//!
//! | module | its clients | checked by |
//! |---|---|---|
//! | `watchers` | watch the keys of all other clients | [`watches`] |
//! | `candidates` | compete for a lock, and write under its guard | [`elections`] |
//! | `expirers` | write keys that expire, and renew leases | [`expiries`] |
//!
//! Reapers delete their keys, so they are not part of the history. Instead each value says what its
//! writer expects, and the checkers read the committed transactions.
//!
//! ```text
//! the writers stop ──> all keys and leases expire ──> a last commit ──> every watch passes it
//! ```

mod candidates;
mod expirers;
mod watchers;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use meridian_client::{Client, Error, Key, KeyRange, LeaseId, ScanOptions, Timestamp};
use meridian_types::LEASES_PREFIX;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::sleep;

use crate::cluster::time::SimTime;
use crate::cluster::watched::Values;
use crate::history::Txn;
use crate::invariants::commits::{self, Commit};
use crate::invariants::watches::{self, Watched};
use crate::invariants::{Log, Violation, elections, expiries};
use crate::plan::{Coordination, Plan};
use crate::seams::derive;
use crate::workload::{Control, Phase};

/// The first byte of some of the keys. They lie in the first range.
pub const LOW: u8 = 0x01;
/// That of the others, which mostly share a range with the records of leases.
pub const HIGH: u8 = 0xfd;
/// These clients must be done this long after the others. A reaper that has missed an entry finds
/// it within a minute.
pub const END_LIMIT: Duration = Duration::from_secs(90);

/// The name of the watch of all keys.
const ALL_KEYS: &str = "watcher-0";
/// What the last commit waits for.
const LAST_EXPIRY: &str = "the expiry of all keys and leases";
/// The pause after a failure, and between two looks.
const PAUSE: Duration = Duration::from_millis(200);

/// A key before those of all workloads.
pub fn low(name: &str) -> Key {
    key(LOW, name)
}

/// A key after them.
pub fn high(name: &str) -> Key {
    key(HIGH, name)
}

fn key(first: u8, name: &str) -> Key {
    let mut bytes = vec![first];
    bytes.extend_from_slice(name.as_bytes());
    Key::from(bytes)
}

/// Whether the key is a low or a high one whose name has this prefix.
pub fn is_named(key: &Key, prefix: &str) -> bool {
    let parts = key.0.split_first();
    parts.is_some_and(|(first, name)| [LOW, HIGH].contains(first) && name.starts_with(prefix.as_bytes()))
}

/// What these clients have seen, and how far they are.
pub struct Notes {
    plan: Coordination,
    seed: u64,
    /// Whether all clocks keep their bounds.
    has_good_clocks: bool,
    /// `None` on containers.
    time: Option<SimTime>,
    watches: RefCell<Vec<Watched>>,
    /// The timestamp before which each lease must not end, if clocks keep their bounds.
    promised: RefCell<BTreeMap<LeaseId, Timestamp>>,
    /// Whether a leader has committed a write that it began after the faults.
    has_led: Cell<bool>,
    /// The clients that have not finished, and how many of them write.
    running: RefCell<BTreeSet<String>>,
    writers: Cell<usize>,
    /// Whether all other clients have finished.
    is_ending: Cell<bool>,
    /// The timestamp of the last commit.
    end: Cell<Option<Timestamp>>,
}

impl Notes {
    /// The state at the start. A real cluster has no true `time`.
    pub fn new(plan: &Plan, time: Option<SimTime>) -> Self {
        Self {
            plan: plan.coordination.clone(),
            seed: plan.seed,
            has_good_clocks: !plan.clocks_beyond_bound,
            time,
            watches: RefCell::default(),
            promised: RefCell::default(),
            has_led: Cell::default(),
            running: RefCell::default(),
            writers: Cell::default(),
            is_ending: Cell::default(),
            end: Cell::default(),
        }
    }

    /// Call this when all other clients have finished, and no commit lies in the future.
    pub fn begin_end(&self) {
        self.is_ending.set(true);
    }

    /// Whether all clients have finished. No reaper commits after that.
    pub fn is_done(&self) -> bool {
        self.running.borrow().is_empty()
    }

    /// Says what has not finished within [`END_LIMIT`].
    pub fn unfinished(&self) -> String {
        let running = self.running.borrow();
        format!("{END_LIMIT:?} after the other clients, these have not finished: {running:?}")
    }

    /// The violations of a finished simulation.
    pub fn check_simulated(&self, log: &Log<'_>, values: &Values) -> Vec<Violation> {
        match commits::of_log(log, values) {
            Ok(commits) => self.check(&commits, Timestamp::MAX),
            Err(what) => vec![Violation::new("storage nodes converge", what, [])],
        }
    }

    /// The violations of a finished run on containers. The watch of all keys stands for the log, so
    /// it must agree with what the other clients were told.
    pub fn check_live(&self, txns: &[Txn]) -> Vec<Violation> {
        let all = self.watches.borrow();
        let first = all.iter().find(|watched| watched.name == ALL_KEYS);
        let (commits, through) = first.map(Watched::commits).unwrap_or_default();
        let end = self.end.get().unwrap_or(Timestamp::MAX);
        if through < end {
            let what = format!("{ALL_KEYS} has ended at {through}, before the last commit at {end}");
            return vec![Violation::new("liveness", what, [])];
        }
        let mut violations = self.check(&commits, through);
        violations.extend(watches::check_acknowledged(txns, &commits, through));
        violations
    }

    /// `commits` are complete up to `through`.
    fn check(&self, commits: &[Commit], through: Timestamp) -> Vec<Violation> {
        let mut violations = Vec::new();
        for watched in self.watches.borrow().iter() {
            violations.extend(watches::check(watched, commits, through, self.has_good_clocks));
        }
        violations.extend(elections::check(commits));
        violations.extend(expiries::check(commits, &self.promised.borrow()));
        violations
    }

    /// Runs a client, if the plan has it.
    async fn track(&self, is_planned: bool, name: String, work: impl Future<Output = ()>) {
        if is_planned {
            self.running.borrow_mut().insert(name.clone());
            work.await;
            self.running.borrow_mut().remove(&name);
        }
    }

    /// The same for one that writes.
    async fn track_writer(&self, is_planned: bool, name: String, work: impl Future<Output = ()>) {
        self.writers.set(self.writers.get() + 1);
        self.track(is_planned, name, work).await;
        self.writers.set(self.writers.get() - 1);
    }
}

/// Runs the clients of the host with this index, until the run ends.
pub async fn run(index: usize, client: &Client, control: &Control, notes: &Notes) {
    control.reached(Phase::Chaos).await;
    let actor = |name: &str| Actor {
        name: name.to_owned(),
        rng: StdRng::seed_from_u64(derive(notes.seed, name)),
        client,
        control,
        notes,
    };
    let [watcher, candidate, expirer] =
        ["watcher", "candidate", "expirer"].map(|kind| format!("{kind}-{}", index + 1));
    let (plan, is_first) = (&notes.plan, index == 0);
    let (watching, campaigning, expiring) = (
        actor(&watcher).watch(),
        actor(&candidate).campaign(),
        actor(&expirer).expire(),
    );
    tokio::join!(
        notes.track(
            plan.has_watches && is_first,
            ALL_KEYS.to_owned(),
            actor(ALL_KEYS).watch_all()
        ),
        notes.track(plan.has_watches, watcher, watching),
        notes.track_writer(plan.has_election, candidate, campaigning),
        notes.track_writer(plan.has_expiries, expirer, expiring),
        notes.track(is_first, LAST_EXPIRY.to_owned(), actor(LAST_EXPIRY).close()),
    );
}

/// One client.
struct Actor<'a> {
    name: String,
    rng: StdRng,
    client: &'a Client,
    control: &'a Control,
    notes: &'a Notes,
}

impl Actor<'_> {
    fn is_calm(&self) -> bool {
        self.control.phase.get() >= Phase::Calm
    }

    fn is_finishing(&self) -> bool {
        self.control.phase.get() >= Phase::Finish
    }

    /// Much longer than other clients think, so that these add little work.
    async fn think(&mut self) {
        sleep(Duration::from_millis(self.rng.random_range(50..400))).await;
    }

    /// A low or a high key.
    fn key(&mut self, name: &str) -> Key {
        if self.rng.random() { low(name) } else { high(name) }
    }

    /// Makes the last commit, when nothing is left to expire.
    async fn close(self) {
        let notes = self.notes;
        while !notes.is_ending.get() || notes.writers.get() > 0 {
            sleep(PAUSE).await;
        }
        let has_leases = notes.plan.has_election || notes.plan.has_expiries;
        while has_leases && self.has_all_expired().await != Ok(true) {
            sleep(PAUSE).await;
        }
        while notes.end.get().is_none() {
            match self.client.put(high("end"), "end").await {
                Ok(committed) => notes.end.set(Some(committed.timestamp)),
                Err(_) => sleep(PAUSE).await,
            }
        }
    }

    async fn has_all_expired(&self) -> Result<bool, Error> {
        if self.notes.time.is_some() {
            // Only a cluster without users shows the records. None may be left behind.
            let records = KeyRange::prefix(Key::from_static(LEASES_PREFIX));
            let first = self.client.scan(records, ScanOptions::default().limit(1)).await?;
            return Ok(first.is_empty());
        }
        let keys = self.client.expiring_keys(KeyRange::all(), 1).await?;
        Ok(keys.is_empty() && self.client.leases().await?.is_empty())
    }
}
