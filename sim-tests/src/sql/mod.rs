//! The clients of the SQL nodes. Their sessions change rows, while others change the schema of the
//! same tables.
//!
//! Sessions keep one snapshot for each transaction. Some workloads also have sessions in READ
//! COMMITTED, on the same tables.
//!
//! Each workload has an invariant that holds in every snapshot. An auditor checks the invariants
//! while the clients work, and again at the end, together with what the clients were told.
//!
//! | module | its invariant |
//! |---|---|
//! | `transfers` | the sum of all accounts is constant, and none is overdrawn |
//! | `names` | no two people have the same name, and none has a forbidden one |
//! | `families` | every child has its parent |
//! | `heirs` | so has a child in a table that is newer than the deletion of that parent |
//! | `counters` | every increment counts once, and none has to be retried by its client |
//! | `crowd` | a read sees every increment that was acknowledged before it |
//! | `forms` | all rows fit the present schema, and none went into a table that was gone |
//! | `loads` | the rows of one COPY become visible atomically |
//! | `piles` | a bulk load into an empty table loses no row of others |
//! | `rooms` | no room is booked beyond its capacity, under a lock or SERIALIZABLE |
//! | `payments` | migrations lose no row of others, and no insert overwrites another |
//! | `serials` | no sequence value is handed out twice, or after it has become void |
//! | `jobs` | every job is done once |
//! | `desks` | row, table and advisory locks exclude each other, shared ones too |
//! | `gates` | no two committed transactions have held conflicting requested locks at once |
//! | `stock` | additions count once, keep their bounds, and serve as a mutex |
//! | `lots` | large transactions are visible atomically, and long ones read one snapshot |
//! | `bales` | large inserts are visible atomically, and take no key twice |
//! | `gauges` | triggers fire once, and notifications arrive once and in order |
//! | `seats` | deferred and exclusion constraints hold |
//! | `offers` | a statement that locks too soon gives way, and loses no update |
//! | `shelves` | partitions keep their bounds, rows and references while others come and go |
//!
//! | module | what it does |
//! |---|---|
//! | `changes` | changes the schema of all these tables |
//! | `auditor` | creates the tables, and checks the invariants |
//! | `features` | uses further databases, roles, slots or session advisory locks |
//! | `stored` | looks at the keys of tables, past the SQL nodes |
//! | `session` | runs and cancels statements, and connects again |
//! | `connection` | speaks PostgreSQL's protocol |
//! | `notes` | what the clients tell each other without the cluster |
//!
//! The invariants hold under all faults, although a lost lock may cause 40001. 40P01 is allowed
//! only on tables that clients lock or that sessions in READ COMMITTED use, and 55P03 only after
//! `NOWAIT` or `lock_timeout`. A connection may end only with its node, with the lease of an
//! advisory lock, or after lost notifications.
//!
//! One seed in 16 is *quiet*: it has no faults, and neither ranges nor the schema change. There,
//! READ COMMITTED and autocommit statements never fail with 40001, and no job is granted twice.
//!
//! Another one in 16 is *large*: transactions of a few rows spill and commit as layers, storage
//! validates those that pause, and the retention is 2 s. SQL nodes crash often. At the end, no
//! layer and no staged key may be left. In a third of these seeds, `lots` is the only workload, and
//! its table often has several layers. A sixth of them run `bales`.
//!
//! One seed in 64 runs only `shelves`.

mod auditor;
mod bales;
mod changes;
mod connection;
mod counters;
mod crowd;
mod desks;
mod families;
mod features;
mod forms;
mod gates;
mod gauges;
mod heirs;
mod jobs;
mod loads;
mod lots;
mod names;
mod notes;
mod offers;
mod payments;
mod piles;
mod rooms;
pub mod round_trips;
pub mod runaways;
mod seats;
mod serials;
mod session;
mod shelves;
mod stock;
pub mod stored;
mod transfers;

use std::rc::Rc;
use std::time::Duration;

use futures::future::LocalBoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use meridian_sql::error::state;
use meridian_sql::{SqlError, SqlResult};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use turmoil::Sim;

use crate::cluster::Shared;
use crate::cluster::time::SimTime;
use crate::plan::SqlClients;
use crate::seams::derive;
use crate::workload::{Control, Phase};
use session::{Level, Session};

pub use features::Feature;
pub use notes::Notes;

/// The host of all SQL clients. Only their auditor uses its network.
pub const HOST: &str = "sql-clients";

/// How long after the faults the sessions of `lots` compete before they yield to a starved one.
const CONTENTION: Duration = Duration::from_secs(10);

/// What a session does again and again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Work {
    /// Transfers between accounts.
    Transfers,
    /// Unique names that are taken and given back.
    Names,
    /// Children whose parents are deleted.
    Families,
    /// Increments.
    Counters,
    /// Rows that must fit a schema that changes.
    Forms,
    /// COPY into a table that was emptied.
    Loads,
    /// Single rows and COPY into a table that is often empty.
    Piles,
    /// Bookings under row and table locks, or SERIALIZABLE.
    Rooms,
    /// Rows in a table that migrations copy and replace.
    Payments,
    /// A queue with SKIP LOCKED.
    Jobs,
    /// Reservations and visits under all kinds of locks.
    Desks,
    /// Only the permits of [`Self::Desks`]. Both have the same tables, so no plan has both.
    Permits,
    /// Additions with bounds, and as a mutex.
    Stock,
    /// Large, small and long transactions on one table.
    Lots,
    /// Large and small inserts into one table.
    Bales,
    /// Increments with triggers and notifications.
    Gauges,
    /// Rows under deferred and exclusion constraints.
    Seats,
    /// Rows of a table whose partitions change.
    Shelves,
}

impl Work {
    /// Those that work with every cluster version.
    pub const OPTIMISTIC: [Self; 9] = [
        Self::Transfers,
        Self::Names,
        Self::Families,
        Self::Counters,
        Self::Forms,
        Self::Loads,
        Self::Piles,
        Self::Rooms,
        Self::Payments,
    ];

    /// Those that are about waiting for locks, or about additions.
    pub const LOCKING: [Self; 3] = [Self::Jobs, Self::Desks, Self::Stock];

    /// Those that run code or checks at their commit.
    pub const DEFERRING: [Self; 2] = [Self::Gauges, Self::Seats];

    /// Those that keep their invariant in READ COMMITTED too.
    pub const READ_COMMITTED: [Self; 10] = [
        Self::Transfers,
        Self::Names,
        Self::Families,
        Self::Counters,
        Self::Payments,
        Self::Jobs,
        Self::Desks,
        Self::Stock,
        Self::Gauges,
        Self::Seats,
    ];

    const fn name(self) -> &'static str {
        match self {
            Self::Transfers => "transfers",
            Self::Names => "names",
            Self::Families => "families",
            Self::Counters => "counters",
            Self::Forms => "forms",
            Self::Loads => "loads",
            Self::Piles => "piles",
            Self::Rooms => "rooms",
            Self::Payments => "payments",
            Self::Jobs => "jobs",
            Self::Desks => "desks",
            Self::Permits => "permits",
            Self::Stock => "stock",
            Self::Lots => "lots",
            Self::Bales => "bales",
            Self::Gauges => "gauges",
            Self::Seats => "seats",
            Self::Shelves => "shelves",
        }
    }

    /// Creates its tables.
    const fn setup(self) -> &'static str {
        match self {
            Self::Transfers => transfers::SETUP,
            Self::Names => names::SETUP,
            Self::Families => families::SETUP,
            Self::Counters => counters::SETUP,
            Self::Forms => forms::SETUP,
            Self::Loads => loads::SETUP,
            Self::Piles => piles::SETUP,
            Self::Rooms => rooms::SETUP,
            Self::Payments => payments::SETUP,
            Self::Jobs => jobs::SETUP,
            Self::Desks | Self::Permits => desks::SETUP,
            Self::Stock => stock::SETUP,
            Self::Lots => lots::SETUP,
            Self::Bales => bales::SETUP,
            Self::Gauges => gauges::SETUP,
            Self::Seats => seats::SETUP,
            Self::Shelves => shelves::SETUP,
        }
    }

    /// The errors that its clients cause now and then.
    const fn mistakes(self) -> &'static [&'static str] {
        match self {
            Self::Transfers | Self::Stock => &[state::CHECK_VIOLATION],
            Self::Names => &[state::UNIQUE_VIOLATION, state::CHECK_VIOLATION],
            Self::Payments | Self::Bales => &[state::UNIQUE_VIOLATION],
            Self::Families => &[state::FOREIGN_KEY_VIOLATION, state::UNIQUE_VIOLATION],
            Self::Seats => &[state::UNIQUE_VIOLATION, state::EXCLUSION_VIOLATION],
            Self::Shelves => &[
                state::FOREIGN_KEY_VIOLATION,
                state::UNIQUE_VIOLATION,
                state::CHECK_VIOLATION,
            ],
            _ => &[],
        }
    }

    /// The pause after a commit when all clients must make progress. Loads empty a table that other
    /// processes load too, and a process far from its range needs longer than the others.
    const fn rest(self) -> Duration {
        match self {
            Self::Loads => Duration::from_secs(3),
            _ => Duration::ZERO,
        }
    }

    async fn step(self, session: &mut Session, rng: &mut StdRng, notes: &Notes) -> SqlResult<()> {
        match self {
            Self::Transfers => transfers::step(session, rng, notes).await,
            Self::Names => names::step(session, rng).await,
            Self::Families => families::step(session, rng, notes).await,
            Self::Counters => counters::step(session, rng, notes).await,
            Self::Forms => forms::step(session, rng, notes).await,
            Self::Loads => loads::step(session, rng, notes).await,
            Self::Piles => piles::step(session, rng).await,
            Self::Rooms => rooms::step(session, rng).await,
            Self::Payments => payments::step(session, rng, notes).await,
            Self::Jobs => jobs::step(session, rng, notes).await,
            Self::Desks => desks::step(session, rng).await,
            Self::Permits => desks::permit_step(session, rng).await,
            Self::Stock => stock::step(session, rng, notes).await,
            Self::Lots => lots::step(session, rng, notes).await,
            Self::Bales => bales::step(session, rng, notes).await,
            Self::Gauges => gauges::step(session, rng, notes).await,
            Self::Seats => seats::step(session, rng).await,
            Self::Shelves => shelves::step(session, rng, notes).await,
        }
    }

    /// Describes what is wrong in the session's snapshot.
    async fn check(self, session: &mut Session) -> SqlResult<Option<String>> {
        match self {
            Self::Transfers => transfers::check(session).await,
            Self::Names => names::check(session).await,
            Self::Families => families::check(session).await,
            Self::Counters => Ok(None),
            Self::Forms => forms::check(session).await,
            Self::Loads => loads::check(session, false).await,
            Self::Piles => piles::check(session).await,
            Self::Rooms => rooms::check(session).await,
            Self::Payments => payments::check(session).await,
            Self::Jobs => jobs::check(session).await,
            Self::Desks | Self::Permits => desks::check(session).await,
            Self::Stock => stock::check(session).await,
            Self::Lots => lots::check(session).await,
            Self::Bales => bales::check(session).await,
            Self::Gauges => gauges::check(session).await,
            Self::Seats => seats::check(session).await,
            Self::Shelves => shelves::check(session).await,
        }
    }
}

/// The names of the sessions that must commit again after the faults.
pub fn workers(plan: &SqlClients) -> Vec<String> {
    let all = (1..=plan.nodes).flat_map(|host| workers_of(plan, host));
    all.map(|(name, ..)| name).collect()
}

/// The names, workloads and levels of those on one host.
fn workers_of(plan: &SqlClients, host: usize) -> Vec<(String, Work, Level)> {
    let name = |work: &Work| format!("sql-{host}-{}", work.name());
    let mut all: Vec<_> = (plan.works.iter())
        .map(|work| (name(work), *work, Level::Snapshot))
        .collect();
    for work in &plan.read_committed {
        let numbers = 1..=plan.read_committed_sessions;
        all.extend(numbers.map(|number| (format!("{}-rc{number}", name(work)), *work, Level::ReadCommitted)));
    }
    all
}

/// Starts the SQL clients: one process for each SQL node.
pub fn start(
    sim: &mut Sim<'_>,
    shared: &Rc<Shared>,
    control: &Rc<Control>,
    notes: &Rc<Notes>,
    plan: &SqlClients,
) {
    notes.may_miss_commits.set(shared.plan.clocks_beyond_bound);
    notes.is_quiet.set(shared.plan.is_quiet);
    notes.large.set(shared.plan.large);
    notes.gates.follow(&shared.plan);
    let has_faults = shared.plan.large.is_none_or(|large| large.has_faults);
    notes
        .may_lose_snapshots
        .set(shared.plan.short_retention.is_some() && has_faults);
    let process = |number| Process {
        number,
        shared: shared.clone(),
        time: shared.time.clone(),
        control: control.clone(),
        notes: notes.clone(),
        plan: plan.clone(),
    };
    let processes: Vec<Process> = (1..=plan.nodes).map(process).collect();
    let control = control.clone();
    sim.client(HOST, async move {
        control.reached(Phase::Chaos).await;
        let mut all: FuturesUnordered<_> = processes.iter().flat_map(Process::clients).collect();
        while all.next().await.is_some() {}
        Ok(())
    });
}

/// The clients that prefer the SQL node with this number.
struct Process {
    number: usize,
    shared: Rc<Shared>,
    time: SimTime,
    control: Rc<Control>,
    notes: Rc<Notes>,
    plan: SqlClients,
}

impl Process {
    fn clients(&self) -> Vec<LocalBoxFuture<'_, ()>> {
        let mut all = Vec::new();
        let session = |name: &str, level| Session::new(name, self, level);
        for (name, work, level) in workers_of(&self.plan, self.number) {
            all.push(
                self.work(work, session(&name, level), self.rng(&name))
                    .boxed_local(),
            );
        }
        if let Some(every) = self.plan.change_every {
            let name = format!("sql-{}-changes", self.number);
            let waiting = session(&format!("{name}-rc"), Level::ReadCommitted);
            let sessions = [session(&name, Level::Snapshot), waiting];
            all.push(changes::run(self, every, sessions, self.rng(&name)).boxed_local());
        }
        if self.plan.works.contains(&Work::Counters) {
            let name = format!("sql-{}-crowd", self.number);
            let names = (0..crowd::SESSIONS).map(|number| format!("{name}-{number}"));
            let sessions = names.map(|name| session(&name, Level::Snapshot)).collect();
            all.push(crowd::run(self, sessions, self.rng(&name)).boxed_local());
        }
        if self.plan.works.iter().any(|work| Work::LOCKING.contains(work)) {
            for level in [Level::Snapshot, Level::ReadCommitted] {
                let name = format!("sql-{}-gates-{level:?}", self.number);
                all.push(gates::run(self, session(&name, level), self.rng(&name)).boxed_local());
            }
        }
        if self.plan.works.contains(&Work::Gauges) {
            let listener = session(&format!("sql-{}-listener", self.number), Level::Snapshot);
            all.push(gauges::listen(self, listener).boxed_local());
        }
        if self.number == 1 {
            all.push(auditor::run(self).boxed_local());
            if self.plan.change_every.is_some() && self.plan.works.contains(&Work::Families) {
                all.push(heirs::run(self).boxed_local());
            }
            if self.plan.works.contains(&Work::Shelves) {
                all.push(shelves::race(self).boxed_local());
                all.push(shelves::annex::run(self).boxed_local());
            }
            if self.plan.has_offers {
                all.push(offers::run(self).boxed_local());
            }
            if self.plan.has_temporary_tables {
                all.push(features::posters::run(self).boxed_local());
            }
            if self.plan.has_leaders {
                all.push(features::leaders::run(self).boxed_local());
            }
            all.extend(self.plan.feature.map(|feature| feature.run(self).boxed_local()));
        }
        all
    }

    fn rng(&self, purpose: &str) -> StdRng {
        StdRng::seed_from_u64(derive(self.shared.plan.seed, purpose))
    }

    /// Any session can close a cycle with requested locks, or with those of READ COMMITTED.
    fn may_deadlock(&self, work: Work) -> bool {
        let asks_for_locks = matches!(
            work,
            Work::Rooms | Work::Payments | Work::Jobs | Work::Desks | Work::Permits | Work::Transfers
        );
        asks_for_locks || self.plan.read_committed.contains(&work)
    }

    /// Reports an error that the session's last statement should not have got.
    fn judge(&self, work: Work, session: &Session, error: &SqlError) {
        let never_conflicts = session.level == Level::ReadCommitted || session.was_autocommit();
        if self.notes.is_quiet.get() && never_conflicts && error.code == state::SERIALIZATION_FAILURE {
            let what = format!("{}: {} {:?}", session.name, error.message, error.detail);
            let rule = "SQL: without faults, READ COMMITTED and autocommit never conflict";
            self.notes.report(rule, what);
        }
        let mut expected = work.mistakes().to_vec();
        if self.may_deadlock(work) {
            expected.push(state::DEADLOCK_DETECTED);
        }
        if session.may_give_up {
            expected.push(state::LOCK_NOT_AVAILABLE);
        }
        self.notes.judge(&session.name, error, &expected);
    }

    /// Whether this session has committed since the faults, and an optimistic one of its workload
    /// has not. On hot rows, that one can lose every conflict against nearer or locking sessions.
    fn starves_another(&self, work: Work, name: &str) -> bool {
        let progress = self.control.progress.borrow();
        let is_behind = |name: &str| progress.get(name).is_some_and(Option::is_none);
        let mut all = (1..=self.plan.nodes).flat_map(|host| workers_of(&self.plan, host));
        !is_behind(name)
            && all.any(|(other, its_work, level)| {
                its_work == work && level == Level::Snapshot && is_behind(&other)
            })
    }

    /// Runs transactions until the run ends.
    async fn work(&self, work: Work, mut session: Session, mut rng: StdRng) {
        self.notes.ready().await;
        let mut calm_since: Option<Duration> = None;
        while self.control.phase.get() < Phase::Finish {
            let is_calm = self.control.phase.get() >= Phase::Calm;
            if is_calm && work == Work::Lots {
                let now = self.time.elapsed();
                let since = *calm_since.get_or_insert(now);
                if now >= since + CONTENTION && self.starves_another(work, &session.name) {
                    tokio::time::sleep(Duration::from_millis(100)).await;
                    continue;
                }
            }
            let result = work.step(&mut session, &mut rng, &self.notes).await;
            if let Err(error) = &result {
                self.judge(work, &session, error);
            }
            session.leave().await;
            if result.is_ok() && is_calm {
                self.control.got_on(&session.name, self.time.elapsed());
                tokio::time::sleep(work.rest()).await;
            }
            tokio::time::sleep(rng.random_range(Duration::ZERO..=self.shared.plan.think)).await;
        }
        self.control.working.set(self.control.working.get() - 1);
    }
}
