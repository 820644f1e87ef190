//! Waits for the subscription, and shows its progress.

use std::collections::BTreeMap;
use std::io::IsTerminal;
use std::time::Duration;

use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use tokio::time::{Instant, sleep};

use super::relations::{self, Relation};
use super::server::Server;
use crate::failure::Failure;
use crate::shell::remark;
use crate::text::grouped;

const POLL_EVERY: Duration = Duration::from_millis(500);
const LINE_EVERY: Duration = Duration::from_secs(5);
/// How often in a row a transient error may end the subscription's worker, which takes two minutes.
pub const MAX_FAILURES: u64 = 24;

/// Waits until all tables are copied.
pub(super) async fn copy(
    source: &Server,
    target: &Server,
    name: &str,
    relations: &[Relation],
) -> Result<(), Failure> {
    let estimates: BTreeMap<_, _> = relations
        .iter()
        .map(|table| (&table.name, table.estimated_rows))
        .collect();
    let query = format!(
        "SELECT n.nspname, c.relname, r.srsubstate = 'r', r.srrows
        FROM pg_subscription_rel r JOIN pg_subscription s ON s.oid = r.srsubid
            JOIN pg_class c ON c.oid = r.srrelid JOIN pg_namespace n ON n.oid = c.relnamespace
        WHERE s.subname = '{name}'"
    );
    let mut meter = Meter::new("copying");
    let mut health = Health::default();
    loop {
        let tables = target.query(&query).await?;
        let (mut ready, mut copied, mut expected) = (0_usize, 0_u64, 0_u64);
        for table in &tables {
            let rows: u64 = table.number(3);
            let estimate = estimates.get(&relations::name(table)).copied().unwrap_or(0);
            ready += usize::from(table.is_true(2));
            copied += rows;
            expected += if table.is_true(2) {
                rows
            } else {
                rows.max(estimate)
            };
        }
        // A new subscription may not show its tables yet.
        if ready == tables.len() && (ready > 0 || !relations.iter().any(Relation::is_table)) {
            return Ok(());
        }
        lag(source, name, "pg_current_wal_lsn()").await?;
        meter.warn(health.check(target, name, ready as u64).await?);
        let message = format!(
            "{} of about {} rows, {ready} of {} tables",
            grouped(copied),
            grouped(expected),
            tables.len()
        );
        meter.show(copied, expected, message);
        sleep(POLL_EVERY).await;
    }
}

/// Waits until the target has caught up with all that the source has committed so far.
pub(super) async fn catch_up(source: &Server, target: &Server, name: &str) -> Result<(), Failure> {
    // With a transaction id this writes a commit record, so that even an idle source sends a later
    // position. Asynchronous commits may be ahead of `pg_current_wal_lsn`.
    let now = source
        .row("SELECT pg_current_wal_insert_lsn(), txid_current()")
        .await?;
    let goal = format!("'{}'::pg_lsn", now.text(0));
    let mut meter = Meter::new("catching up");
    let mut health = Health::default();
    let mut total = 0;
    loop {
        let behind = lag(source, name, &goal).await?;
        if behind == 0 {
            return Ok(());
        }
        total = behind.max(total);
        meter.warn(health.check(target, name, behind).await?);
        meter.show(
            total - behind,
            total,
            format!("{} bytes of WAL to go", grouped(behind)),
        );
        sleep(POLL_EVERY).await;
    }
}

/// The lag: the bytes of WAL before an LSN that the subscription has not confirmed. It confirms
/// only what it has committed.
async fn lag(source: &Server, name: &str, position: &str) -> Result<u64, Failure> {
    // PostgreSQL 12 lacks `wal_status`.
    let query = format!(
        "SELECT greatest({position} - confirmed_flush_lsn, 0) FROM pg_replication_slots s
        WHERE slot_name = '{name}' AND confirmed_flush_lsn IS NOT NULL
            AND to_jsonb(s) ->> 'wal_status' IS DISTINCT FROM 'lost'"
    );
    let row = source.query(&query).await?.pop();
    row.map(|row| row.number(0)).ok_or_else(|| {
        Failure::failed(format!(
            "the source has lost the slot {name}, or the WAL that it needs"
        ))
        .advise("a failover does that, and so does max_slot_wal_keep_size")
        .advise("use --abandon, and begin again with an empty database")
    })
}

/// Tells a subscription that gets on from one that fails again and again.
#[derive(Default)]
pub struct Health {
    /// The last progress, and the count of errors when it was first seen. Errors before this run
    /// do not count, because the user may have removed their cause.
    since: Option<(u64, u64)>,
}

impl Health {
    /// Returns the subscription's last error, or the empty text. Fails if waiting will not help.
    /// `progress`: changes whenever the subscription has committed something.
    async fn check(&mut self, target: &Server, name: &str, progress: u64) -> Result<String, Failure> {
        let query = format!(
            "SELECT t.last_error, t.last_error_code, c.apply_error_count + c.sync_error_count
            FROM pg_subscription s JOIN pg_stat_subscription t ON t.subid = s.oid
                JOIN pg_stat_subscription_stats c ON c.subid = s.oid
            WHERE s.subname = '{name}' AND s.subenabled"
        );
        let Some(row) = target.query(&query).await?.pop() else {
            let what = format!("the subscription {name} is disabled or dropped");
            let advice = format!("run in Meridian: ALTER SUBSCRIPTION {name} ENABLE; or use --abandon");
            return Err(Failure::failed(what).advise(advice));
        };
        if !self.is_hopeless(progress, row.number(2), row.value(1)) {
            return Ok(row.text(0).to_owned());
        }
        let failure = Failure::failed("the subscription cannot go on");
        Err(row
            .text(0)
            .lines()
            .fold(failure, Failure::advise)
            .advise(
                "remove the cause, such as a schema change that Meridian lacks, and run the command again",
            )
            .advise("or use --abandon: until then, the slot keeps the source's WAL"))
    }

    pub fn is_hopeless(&mut self, progress: u64, errors: u64, code: Option<&str>) -> bool {
        self.since.take_if(|(known, _)| *known != progress);
        let (_, before) = *self.since.get_or_insert((progress, errors));
        let Some(code) = code else { return false };
        let is_transient = ["08", "40", "53", "55006", "57", "72"]
            .iter()
            .any(|class| code.starts_with(class));
        errors.saturating_sub(before) >= if is_transient { MAX_FAILURES } else { 1 }
    }
}

/// Progress on standard error: a bar on a terminal, otherwise a line every few seconds.
pub(super) struct Meter {
    verb: &'static str,
    bar: Option<ProgressBar>,
    last_line: Instant,
    last_warning: String,
}

impl Meter {
    pub fn new(verb: &'static str) -> Self {
        let style = ProgressStyle::with_template("{prefix} [{bar:30}] {wide_msg}").ok();
        let bar = style.filter(|_| std::io::stderr().is_terminal()).map(|style| {
            ProgressBar::new(1)
                .with_style(style)
                .with_prefix(verb)
                .with_finish(ProgressFinish::AndClear)
        });
        Self {
            verb,
            bar,
            last_line: Instant::now(),
            last_warning: String::new(),
        }
    }

    pub fn show(&mut self, done: u64, total: u64, message: String) {
        match &self.bar {
            Some(bar) => {
                bar.set_length(total.max(1));
                bar.set_position(done);
                bar.set_message(message);
            }
            None if self.last_line.elapsed() >= LINE_EVERY => {
                self.last_line = Instant::now();
                remark(&format!("{}: {message}", self.verb));
            }
            None => {}
        }
    }

    fn warn(&mut self, error: String) {
        if error.is_empty() || error == self.last_warning {
            return;
        }
        let line = format!("the subscription has failed, and tries again: {error}");
        match &self.bar {
            Some(bar) => bar.suspend(|| remark(&line)),
            None => remark(&line),
        }
        self.last_warning = error;
    }
}
