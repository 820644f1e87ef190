//! Three sessions, two of them on one node, pass an advisory lock on as soon as a release is
//! answered. They take their steps one at a time, so a snapshot may begin at any point of another's
//! tenure. Each holder counts the laps and adds one, which only the lock protects.
//!
//! ```text
//! ∀ committed laps: their holder has counted all acknowledged laps of conflicting holders
//! ```

use meridian_sql::SqlResult;
use meridian_sql::error::state;
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::time::sleep;

use super::{PAUSE, ensure, session};
use crate::sql::Process;
use crate::sql::session::{NO_REPLAY, Session, integer};

const RULE: &str = "SQL: the holder of an advisory lock sees the work of the last one";
const SETUP: &str = "CREATE TABLE IF NOT EXISTS lap (is_shared boolean NOT NULL)";
/// After so many steps, the sessions move on by one node. So some are far from the lock's owner.
const STEPS: usize = 40;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    Shared,
    Exclusive,
}

impl Mode {
    /// That of the functions.
    const fn suffix(self) -> &'static str {
        match self {
            Self::Shared => "_shared",
            Self::Exclusive => "",
        }
    }
}

/// How many laps were acknowledged.
#[derive(Default)]
struct Laps {
    all: i64,
    exclusive: i64,
}

struct Runner {
    session: Session,
    is_in_block: bool,
    /// The lock of the session.
    held: Option<Mode>,
}

pub(super) async fn run(process: &Process) {
    ensure(process, &mut session(process, "starter", 0), SETUP, &[]).await;
    let mut rng = process.rng("sql-handovers");
    let mut laps = Laps::default();
    for node in 0..usize::MAX {
        let places = [("runner", node), ("neighbour", node), ("stranger", node + 1)];
        let mut runners = places.map(|(name, node)| Runner {
            session: session(process, name, node),
            is_in_block: false,
            held: None,
        });
        for _ in 0..STEPS {
            let mode = if rng.random_bool(0.3) {
                Mode::Shared
            } else {
                Mode::Exclusive
            };
            let mut held = runners.iter().filter_map(|runner| runner.held);
            let free = held.all(|other| (mode, other) == (Mode::Shared, Mode::Shared));
            let runner = &mut runners[[0, 0, 1, 1, 2][rng.random_range(0..5_usize)]];
            let stepped = runner.step(process, &mut rng, free.then_some(mode), &mut laps);
            if let Err(error) = stepped.await {
                let lost = state::OBJECT_NOT_IN_PREREQUISITE_STATE;
                process.notes.judge(&runner.session.name, &error, &[lost]);
                // The session may have the lock or not.
                runner.session.hang_up();
                (runner.is_in_block, runner.held) = (false, None);
                sleep(PAUSE).await;
            }
        }
        drop(runners);
        sleep(3 * PAUSE).await;
    }
}

impl Runner {
    /// `free`: a mode in which no session keeps it from the lock.
    async fn step(
        &mut self,
        process: &Process,
        rng: &mut StdRng,
        free: Option<Mode>,
        laps: &mut Laps,
    ) -> SqlResult<()> {
        match (self.held, free) {
            (Some(_), _) if !self.is_in_block && rng.random_bool(0.1) => self.begin(rng).await,
            (Some(mode), _) if rng.random_bool(0.3) => self.add_lap(process, mode, laps).await,
            (Some(mode), _) => self.release(rng, mode).await,
            (None, _) if !self.is_in_block && rng.random_bool(0.8) => self.begin(rng).await,
            (None, Some(mode)) => {
                let is_for_session = !self.is_in_block || rng.random_bool(0.7);
                let kind = if is_for_session { "lock" } else { "xact_lock" };
                let take = format!("SELECT pg_advisory_{kind}{}(8)", mode.suffix());
                self.session.run(&take).await?;
                self.held = is_for_session.then_some(mode);
                if is_for_session && rng.random_bool(0.2) {
                    return Ok(());
                }
                self.add_lap(process, mode, laps).await
            }
            (None, None) => Ok(()),
        }
    }

    /// Takes a snapshot, which mostly cannot advance.
    async fn begin(&mut self, rng: &mut StdRng) -> SqlResult<()> {
        self.is_in_block = true;
        self.session.run("BEGIN; SELECT id FROM gate").await?;
        if rng.random_bool(0.8) {
            self.session.run(NO_REPLAY).await?;
        }
        Ok(())
    }

    async fn release(&mut self, rng: &mut StdRng, mode: Mode) -> SqlResult<()> {
        let release = match rng.random_range(0..5) {
            0 if !self.is_in_block => "DISCARD ALL".to_owned(),
            1 => "SELECT pg_advisory_unlock_all()".to_owned(),
            _ => format!("SELECT pg_advisory_unlock{}(8)", mode.suffix()),
        };
        self.held = None;
        self.session.run(&release).await.map(drop)
    }

    /// Also ends the block.
    async fn add_lap(&mut self, process: &Process, mode: Mode, laps: &mut Laps) -> SqlResult<()> {
        let (is_shared, least) = match mode {
            Mode::Shared => (true, laps.exclusive),
            Mode::Exclusive => (false, laps.all),
        };
        let add = format!(
            "WITH new AS (INSERT INTO lap VALUES ({is_shared}))
             SELECT count(*) FROM lap WHERE NOT (is_shared AND {is_shared})"
        );
        let counted = integer(&self.session.run(&add).await?, 0);
        if std::mem::take(&mut self.is_in_block) {
            match self.session.run("COMMIT").await {
                Err(error) if error.code == state::SERIALIZATION_FAILURE => return Ok(()),
                committed => committed?,
            };
        }
        if counted < least && !process.notes.may_miss_commits.get() {
            let what = format!("{} has counted {counted} of {least} laps", self.session.name);
            process.notes.report(RULE, what);
        }
        laps.all += 1;
        laps.exclusive += i64::from(!is_shared);
        Ok(())
    }
}
