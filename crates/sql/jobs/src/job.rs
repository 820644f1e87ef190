//! One job: its events, the loop of its runs, and its status.

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use futures::future::{BoxFuture, OptionFuture};
use meridian_sql_types::SqlResult;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep_until};
use tracing::Instrument;

use crate::{Commits, Kind};

/// Due times come from stored values, which may be damaged.
const MAX_DELAY_MICROS: i64 = 86_400_000_000;
/// How much of an error is kept.
const MESSAGE_CHARS: usize = 1_000;

/// Recurring work of a node.
pub struct Job {
    /// What the job does.
    pub kind: Kind,
    object: Option<String>,
    /// Whether there was an event since the last run began. Every transaction reads it.
    is_woken: AtomicBool,
    rescheduled: Notify,
    ended: watch::Sender<()>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// When the job is due, unless its interval ends later.
    due: Option<Instant>,
    /// When the job runs in spite of its interval.
    deadline: Option<Instant>,
    awaits_commit: bool,
    is_running: bool,
    started: Option<Instant>,
    runs: u64,
    failures: u64,
    progress: Option<(u64, Option<u64>)>,
    failing_since: Option<Instant>,
    last_error: Option<(Instant, String)>,
}

/// A row of `meridian.jobs`. Nodes of other releases read it.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Status {
    /// The name of the job's kind.
    pub job: String,
    /// The database or subscription.
    pub object: Option<String>,
    /// `idle`, `scheduled` or `running`.
    pub state: String,
    /// When the last run began.
    pub started_at: Option<i64>,
    /// How many runs have ended.
    pub runs: u64,
    /// How many runs have failed.
    pub failures: u64,
    /// How much the last run has done, and of what total.
    pub progress: Option<(u64, Option<u64>)>,
    /// Since when every run has failed.
    pub failing_since: Option<i64>,
    /// The time and the text of the last error.
    pub last_error: Option<(i64, String)>,
}

fn earlier(a: Option<Instant>, b: Option<Instant>) -> Option<Instant> {
    a.into_iter().chain(b).min()
}

impl Job {
    pub(crate) fn new(kind: Kind, object: Option<&str>) -> Self {
        Self {
            kind,
            object: object.map(str::to_owned),
            is_woken: AtomicBool::new(false),
            rescheduled: Notify::new(),
            ended: watch::Sender::new(()),
            state: Mutex::default(),
        }
    }

    /// Asks for a run, as soon as the job's interval allows.
    pub fn wake(&self) {
        if !self.is_woken() && !self.is_woken.swap(true, SeqCst) {
            self.rescheduled.notify_one();
        }
    }

    /// Whether a run is asked for, and has not begun.
    pub fn is_woken(&self) -> bool {
        self.is_woken.load(SeqCst)
    }

    /// For a run: asks for another one after any commit that this one may have missed.
    pub fn wake_on_commit(&self) {
        self.state.lock().awaits_commit = true;
    }

    /// Asks for a run after a delay. An earlier run forgets the request, and must repeat it.
    pub fn wake_in(&self, micros: i64) {
        let delay = Duration::from_micros(micros.clamp(0, MAX_DELAY_MICROS).unsigned_abs());
        let mut state = self.state.lock();
        state.due = earlier(state.due, Some(Instant::now() + delay));
        self.rescheduled.notify_one();
    }

    /// Asks for a run within this time, even if the job's interval is longer.
    pub fn run_within(&self, delay: Duration) {
        let mut state = self.state.lock();
        state.deadline = earlier(state.deadline, Some(Instant::now() + delay));
        self.rescheduled.notify_one();
    }

    /// Shows how far the current run is.
    pub fn show_progress(&self, done: u64, total: Option<u64>) {
        self.state.lock().progress = Some((done, total));
    }

    /// Counts one more item of the current run.
    pub fn advance(&self) {
        self.state.lock().progress.get_or_insert_default().0 += 1;
    }

    /// Runs `work` after each event, for ever, with a pause of `interval` before each run.
    pub async fn repeat<'a>(
        &self,
        interval: Duration,
        mut commits: Commits,
        work: &(dyn Fn() -> BoxFuture<'a, SqlResult<()>> + Sync),
    ) {
        loop {
            self.wait_until_due(Instant::now() + interval, &mut commits).await;
            commits.take();
            self.run(work()).await;
        }
    }

    async fn wait_until_due(&self, earliest: Instant, commits: &mut Commits) {
        let awaits_commit = self.state.lock().awaits_commit;
        loop {
            let is_woken = self.is_woken();
            let next = {
                let state = self.state.lock();
                let due = if is_woken { Some(earliest) } else { state.due };
                earlier(due.map(|due| due.max(earliest)), state.deadline)
            };
            tokio::select! {
                biased;
                Some(()) = OptionFuture::from(next.map(sleep_until)) => return,
                () = commits.wait(), if !is_woken && awaits_commit => self.wake(),
                () = self.rescheduled.notified() => {}
            }
        }
    }

    /// Runs `work` once, within the job's span, and records the result.
    pub async fn run(&self, work: BoxFuture<'_, SqlResult<()>>) {
        {
            let mut state = self.state.lock();
            self.is_woken.store(false, SeqCst);
            state.due = None;
            state.deadline = None;
            state.awaits_commit = false;
            state.progress = None;
            state.is_running = true;
            state.started = Some(Instant::now());
        }
        let job = self.kind.name();
        let object = self.object.as_deref();
        let result = work.instrument(tracing::info_span!("job", job, object)).await;
        self.ended.send_replace(());
        let mut state = self.state.lock();
        state.is_running = false;
        state.runs += 1;
        let Err(error) = result else {
            state.failing_since = None;
            return;
        };
        let message: String = error.to_string().chars().take(MESSAGE_CHARS).collect();
        let last = state.last_error.as_ref().map(|(_, text)| text);
        if state.failing_since.is_some() && last == Some(&message) {
            tracing::debug!(job, object, %error, "a background job failed again");
        } else {
            tracing::warn!(job, object, %error, "a background job failed, and will run again");
        }
        state.failures += 1;
        state.failing_since.get_or_insert_with(Instant::now);
        state.last_error = Some((Instant::now(), message));
        self.wake();
    }

    /// A receiver that sees a change whenever a run has ended.
    pub fn ends(&self) -> watch::Receiver<()> {
        self.ended.subscribe()
    }

    /// For how long every run has failed.
    pub fn failing_for(&self) -> Duration {
        let since = self.state.lock().failing_since;
        since.map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// `now`: the time of the node in microseconds, from which the result's times are derived.
    pub fn status(&self, now: i64) -> Status {
        let state = self.state.lock();
        let time = |at: Instant| now.saturating_sub_unsigned(at.elapsed().as_micros() as u64);
        let phase = if state.is_running {
            "running"
        } else if self.is_woken() || state.due.or(state.deadline).is_some() {
            "scheduled"
        } else {
            "idle"
        };
        Status {
            job: self.kind.name().to_owned(),
            object: self.object.clone(),
            state: phase.to_owned(),
            started_at: state.started.map(time),
            runs: state.runs,
            failures: state.failures,
            progress: state.progress,
            failing_since: state.failing_since.map(time),
            last_error: state.last_error.clone().map(|(at, text)| (time(at), text)),
        }
    }
}
