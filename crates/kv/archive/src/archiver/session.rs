//! Runs the jobs for one archive concurrently, and keeps their progress for the status.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{join, join5};
use meridian_rpc::figure;
use meridian_rpc::v1::ServiceStatus;
use meridian_types::{Timestamp, millis};
use rand::RngExt;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::transactions::TransactionCopier;
use super::{Archiver, ROLE, checkpoint};
use crate::archive::Archive;
use crate::audit::Report;
use crate::contents::Contents;
use crate::error::{Error, Result};
use crate::name::{Kind, Span, new_tag};
use crate::settings::Settings;

/// How long a node that stops waits for its last transactions to be archived.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// The longest pauses of the jobs that list many files.
const SURVEY_PAUSE: Duration = Duration::from_secs(60);
const PRUNE_PAUSE: Duration = Duration::from_secs(3_600);

/// In the order in which their failures matter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Job {
    Transactions,
    Checkpoint,
    Pack,
    Merge,
    Prune,
    Audit,
}

/// What this archiver knows of the archive.
#[derive(Debug, Default)]
pub(super) struct Progress {
    started: Timestamp,
    pub is_writing: bool,
    /// How many files it has written since it took its turn.
    pub written: u64,
    /// The end of the archived transactions; zero if it is not known.
    pub head: Timestamp,
    /// From the beginning of the newest checkpoint to the last moment that it can restore.
    restorable: Option<Span>,
    failures: BTreeMap<Job, String>,
    /// When the archive was begun, which tells it from others; zero before it is open.
    began: Timestamp,
    shares_disk: bool,
    /// The audit has seen that files behind `restorable` are gone.
    is_survey_due: bool,
    /// The last findings, at the archiver that writes.
    audit: Report,
}

impl Progress {
    pub fn new(started: Timestamp) -> Self {
        Self {
            started,
            ..Self::default()
        }
    }

    pub fn on_listed(&mut self, recent: &Contents, head: Timestamp, is_writing: bool) {
        recent.logged().into_iter().for_each(|span| self.on_logged(span));
        (self.head, self.is_writing) = (head, is_writing);
        if !is_writing {
            self.written = 0;
        }
    }

    pub fn on_logged(&mut self, logged: Span) {
        self.head = self.head.max(logged.to);
        if let Some(restorable) = self.restorable.as_mut().filter(|span| logged.from <= span.to) {
            restorable.to = restorable.to.max(logged.to);
        }
    }

    pub fn on_audited(&mut self, report: Report) {
        self.is_survey_due |= report.lacks_present;
        self.audit = report;
    }

    fn lacks_checkpoint(&self) -> bool {
        self.is_survey_due || self.restorable.is_none_or(|span| span.to < self.head)
    }

    pub fn status(&self, now: Timestamp, settings: &Settings) -> ServiceStatus {
        let restorable = self.restorable.map(|span| span.to);
        let Report {
            damaged,
            gaps,
            diverged,
            ..
        } = &self.audit;
        let figures = [
            (figure::BEGAN, self.began.0),
            ("written", self.written),
            (figure::SHARES_DISK, u64::from(self.shares_disk)),
            (figure::KEEP_MS, millis(settings.keep)),
            (
                figure::FAULTS,
                damaged + gaps.len() as u64 + u64::from(diverged.is_some()),
            ),
            (figure::DAMAGED, *damaged),
            (figure::LATEST_DAMAGED, u64::from(self.audit.is_latest_damaged)),
            (figure::GAPS, gaps.len() as u64),
            (figure::LAST_GAP_FROM, gaps.last().map_or(0, |gap| gap.from.0)),
            (figure::LAST_GAP_TO, gaps.last().map_or(0, |gap| gap.to.0)),
            (figure::DIVERGED_AT, diverged.unwrap_or_default().0),
            (figure::WRITING, u64::from(self.is_writing)),
            (figure::RESTORABLE_TO, restorable.unwrap_or_default().0),
            (
                figure::CHECKPOINT_BEGUN,
                self.restorable.map_or(0, |span| span.from.0),
            ),
            (
                figure::DATA_LOSS_MS,
                millis(now.since(restorable.unwrap_or(self.started))),
            ),
            (figure::INTERVAL_MS, millis(settings.interval)),
        ];
        ServiceStatus {
            role: ROLE.to_owned(),
            state: match self.failures.values().next() {
                Some(failure) => failure.clone(),
                None if restorable.is_none() => "waiting for a checkpoint".to_owned(),
                None => "ready".to_owned(),
            },
            figures: figures.map(|(name, value)| (name.to_owned(), value)).into(),
            ..ServiceStatus::default()
        }
    }
}

impl Archiver {
    /// Records how a job's last step ended. Logs only the first failure in a row.
    pub(super) fn note(&self, job: Job, failure: Option<&Error>) {
        self.progress.send_modify(|progress| match failure {
            None => _ = progress.failures.remove(&job),
            Some(error) => {
                if progress.failures.insert(job, error.to_string()).is_none() {
                    tracing::warn!(node = %self.env.node, ?job, %error, "archiving fails: trying again");
                }
            }
        });
    }
}

pub(super) struct Session {
    pub archiver: Arc<Archiver>,
    pub archive: Archive,
    pub settings: Settings,
}

/// Runs until shutdown, or until the place holds another archive or none.
pub(super) async fn run(archiver: Arc<Archiver>, settings: Settings) {
    let shutdown = archiver.shutdown.clone();
    let open = async {
        loop {
            match archiver.reopen(&settings).await {
                Ok(archive) => return archive,
                Err(error) => archiver.note(Job::Transactions, Some(&error)),
            }
            sleep(RETRY_PAUSE).await;
        }
    };
    let Some(archive) = shutdown.run_until_cancelled(open).await else {
        return;
    };
    let session = Session {
        archiver,
        archive,
        settings,
    };
    let (began, shares_disk) = (session.archive.began(), session.shares_disk());
    let progress = &session.archiver.progress;
    progress.send_modify(|progress| (progress.began, progress.shares_disk) = (began, shares_disk));
    let mut copier = TransactionCopier::new(&session);
    let Settings {
        interval,
        checkpoint_interval,
        ..
    } = session.settings;
    let jobs = join5(
        session.copy_transactions(&mut copier),
        session.keep_checkpoint(),
        session.maintain(Job::Pack, 4 * interval, || session.pack()),
        session.maintain(Job::Merge, checkpoint_interval.min(2 * SURVEY_PAUSE) / 4, || {
            session.merge()
        }),
        session.maintain(Job::Prune, checkpoint_interval.min(PRUNE_PAUSE), || {
            session.prune()
        }),
    );
    tokio::select! {
        biased;
        () = shutdown.cancelled() => {}
        error = session.until_replaced() => {
            progress.send_replace(Progress::new(session.archiver.env.clock.now().latest));
            return session.archiver.note(Job::Transactions, Some(&error));
        }
        _ = join(jobs, session.audit()) => {}
    }
    let flush = async {
        while copier.step().await? {}
        Ok::<(), Error>(())
    };
    let error = match timeout(FLUSH_TIMEOUT, flush).await {
        Ok(Ok(())) => return,
        Ok(Err(error)) => error.to_string(),
        Err(_) => format!("not done after {FLUSH_TIMEOUT:?}"),
    };
    tracing::warn!(node = %session.archiver.env.node, %error, "stopping before the archive has caught up");
}

impl Session {
    pub fn new_tag(&self) -> String {
        let env = &self.archiver.env;
        new_tag(env.clock.now().latest, env.rng().random())
    }

    pub fn retry_pause(&self) -> Duration {
        self.settings.interval.min(RETRY_PAUSE)
    }

    async fn copy_transactions(&self, copier: &mut TransactionCopier<'_>) {
        while let Err(error) = self.compare_history().await {
            self.archiver.note(Job::Transactions, Some(&error));
            sleep(self.retry_pause() / 2).await;
        }
        loop {
            let began = Instant::now();
            let step = copier.step().await;
            self.archiver.note(Job::Transactions, step.as_ref().err());
            match step {
                Ok(true) => {}
                Ok(false) => sleep_until(began + self.settings.interval).await,
                Err(_) => sleep(self.retry_pause() / 2).await,
            }
        }
    }

    /// Repeats a job of the archiver that writes. `step` returns whether there is more to do.
    async fn maintain<F: Future<Output = Result<bool>>>(
        &self,
        job: Job,
        pause: Duration,
        step: impl Fn() -> F,
    ) {
        let mut progress = self.archiver.progress.subscribe();
        loop {
            if !progress.borrow().is_writing {
                self.archiver.note(job, None);
                let _ = progress.wait_for(|progress| progress.is_writing).await;
            }
            let step = step().await;
            self.archiver.note(job, step.as_ref().err());
            match step {
                Ok(true) => {}
                Ok(false) => sleep(pause).await,
                Err(_) => sleep(pause.min(SURVEY_PAUSE)).await,
            }
        }
    }

    async fn pack(&self) -> Result<bool> {
        self.archive
            .pack(self.archiver.config.sizes, self.new_tag())
            .await
    }

    async fn merge(&self) -> Result<bool> {
        let Some(Span { from, .. }) = self.archiver.progress.borrow().restorable else {
            return Ok(false);
        };
        self.archive
            .merge_deltas(from, self.archiver.config.sizes, self.new_tag())
            .await
    }

    async fn prune(&self) -> Result<bool> {
        self.archive.prune(&self.settings).await.map(|()| false)
    }

    async fn keep_checkpoint(&self) {
        let mut progress = self.archiver.progress.subscribe();
        loop {
            let step = self.checkpoint_if_due().await;
            self.archiver.note(Job::Checkpoint, step.as_ref().err());
            if step == Ok(true) {
                continue;
            }
            sleep(self.retry_pause()).await;
            if step.is_ok() {
                let pause = SURVEY_PAUSE.min(self.settings.checkpoint_interval / 4);
                let _ = timeout(pause, progress.wait_for(Progress::lacks_checkpoint)).await;
            }
        }
    }

    /// Finds out what can be restored. Writes a checkpoint if the newest is old, or if a gap
    /// follows it. Returns whether it did.
    async fn checkpoint_if_due(&self) -> Result<bool> {
        // Taken first: the listings then show every file up to here.
        let head = self.archiver.progress.borrow().head;
        let checkpoints = self.archive.list(&[Kind::Checkpoint], Timestamp::ZERO).await?;
        let since = checkpoints.files().last().map_or(head, |file| file.span.from);
        let contents = self
            .archive
            .list(&[Kind::Checkpoint, Kind::Recent, Kind::Log], since)
            .await?;
        let newest = contents.usable_checkpoints().pop();
        let restorable = newest.map(|(file, to)| Span {
            from: file.span.from,
            to,
        });
        self.archiver
            .progress
            .send_modify(|progress| (progress.restorable, progress.is_survey_due) = (restorable, false));
        let is_due = restorable
            .is_none_or(|span| span.to < head || head.since(span.from) >= self.settings.checkpoint_interval);
        // After a stall all archivers write one file. Then all but one yield.
        let is_writing = self.archiver.progress.borrow().written > 1;
        if is_due && is_writing {
            checkpoint::write(self, head).await?;
        }
        Ok(is_due && is_writing)
    }
}
