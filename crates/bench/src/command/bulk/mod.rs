//! `bulk`: large tables and large statements, on one node of Meridian and of PostgreSQL.

mod args;
mod writers;

use std::process::Command;
use std::time::Duration;

use serde::Serialize;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

pub use args::{BulkArgs, Part};
pub use writers::{Beside, SharedTable};

use crate::error::{Error, Result};
use crate::output::{note, print};
use crate::procfs::resident_mb;
use crate::report::{json_line, rounded};
use crate::system::{
    Cgroup, MeridianOptions, Regions, SingleServer, SqlSession, StartOptions, SystemKind, output_of,
};
use crate::workload::sql::Isolation;

const SYSTEMS: [SystemKind; 2] = [SystemKind::Meridian, SystemKind::Postgres];
const MEMORY_INTERVAL: Duration = Duration::from_millis(500);
const SUM: &str = "SELECT sum(abalance) FROM pgbench_accounts";

/// Measures one system after the other, and prints each result when it is known.
///
/// # Errors
/// A system does not start, or a statement or pgbench fails.
pub async fn run(args: &BulkArgs) -> Result<()> {
    if let Some(other) = args.systems.iter().find(|system| !SYSTEMS.contains(system)) {
        return Err(Error::Usage(format!(
            "{other} cannot be measured here: choose meridian or postgres"
        )));
    }
    let cgroup = args.cgroup.as_deref().map(Cgroup::open).transpose()?;
    for &kind in &args.systems {
        let dir = args.files.create_dir()?;
        let options = StartOptions {
            dir: dir.path().join(kind.name()),
            regions: Regions::default(),
            has_faults: false,
            max_clients: args.clients.into(),
            programs: args.files.programs.programs(),
            meridian: MeridianOptions {
                settings: args.settings.clone(),
                ..MeridianOptions::default()
            },
        };
        note(&format!("{kind}: starting"));
        let server = SingleServer::start(kind, options, cgroup.as_ref()).await?;
        let mut bench = Bench { kind, server, args };
        let outcome = bench.measure().await;
        // The end of a server explains more than the error of its client.
        bench.server.process.check().and(outcome)?;
    }
    Ok(())
}

/// A multiplicative hash of the accounts' key. Their columns all ascend with it, or are constant.
const SCATTERED: &str = "(aid::bigint * 2654435761 % 4294967296)";

#[derive(Serialize)]
struct Figure<'a> {
    system: &'a str,
    what: &'a str,
    value: f64,
    unit: &'a str,
}

/// The measurements of one server.
struct Bench<'a> {
    kind: SystemKind,
    server: SingleServer,
    args: &'a BulkArgs,
}

impl Bench<'_> {
    async fn measure(&self) -> Result<()> {
        if self.args.part.iter().any(|part| *part != Part::Writers) {
            self.with_peak_memory("load", self.load()).await?;
        }
        if self.args.has(Part::Index) {
            for (what, key) in [("index", "bid"), ("unordered index", SCATTERED)] {
                let create = format!("CREATE INDEX measured ON pgbench_accounts ({key})");
                self.with_peak_memory(what, self.time(what, &create)).await?;
                // The later parts must not depend on the choice of this one.
                self.time(&format!("{what}, dropping"), "DROP INDEX measured")
                    .await?;
            }
        }
        for (part, script) in [(Part::Select, "select-only"), (Part::Tpcb, "tpcb-like")] {
            if self.args.has(part) {
                self.with_peak_memory(script, self.transactions(script)).await?;
            }
        }
        if self.args.has(Part::Writers) {
            self.with_peak_memory("writers", self.writers("default", Isolation::Default))
                .await?;
        }
        // PostgreSQL has only one of the modes.
        if self.args.has(Part::Writers) && self.kind == SystemKind::Meridian {
            let writers = self.writers("read committed", Isolation::ReadCommitted);
            self.with_peak_memory("writers, read committed", writers).await?;
        }
        Ok(())
    }

    async fn load(&self) -> Result<()> {
        let began = Instant::now();
        self.pgbench(&format!("-i -q -s {}", self.args.scale)).await?;
        self.show("load", began.elapsed().as_secs_f64(), "s")?;
        for (when, pause) in [
            ("just afterwards", Duration::ZERO),
            ("after the rest", self.args.rest),
        ] {
            sleep(pause).await;
            self.show(
                &format!("disk, {when}"),
                self.server.disk_bytes() as f64 / 1e6,
                "MB",
            )?;
            if self.args.has(Part::Sum) {
                self.time(&format!("sum, {when}"), SUM).await?;
            }
        }
        Ok(())
    }

    async fn transactions(&self, script: &str) -> Result<()> {
        let BulkArgs { clients, seconds, .. } = self.args;
        let flags = format!("-n -b {script} -c {clients} -j 2 -T {seconds} --max-tries=0");
        let output = self.pgbench(&flags).await?;
        let rate = output.lines().find_map(|line| {
            line.strip_prefix("tps = ")?
                .split(' ')
                .next()?
                .parse::<f64>()
                .ok()
        });
        let rate = rate.ok_or_else(|| Error::Failed(format!("pgbench reported no rate:\n{output}")))?;
        self.show(script, rate, "/s")
    }

    async fn writers(&self, mode: &str, isolation: Isolation) -> Result<()> {
        let table = SharedTable::create(self.server.address, isolation, self.args.rows).await?;
        for (name, statement) in table.statements() {
            let beside = table.measure(&statement, self.args.rest).await?;
            for (what, value, unit) in [
                ("statement", beside.statement.as_secs_f64(), "s"),
                ("writers' p99", beside.p99.as_secs_f64() * 1e3, "ms"),
                ("writers' longest wait", beside.longest.as_secs_f64() * 1e3, "ms"),
                ("writers' retries", beside.conflicts as f64, "times"),
            ] {
                self.show(&format!("{name}, {mode}, {what}"), value, unit)?;
            }
        }
        Ok(())
    }

    async fn time(&self, what: &str, statement: &str) -> Result<()> {
        let session = SqlSession::connect(self.server.address).await?;
        let began = Instant::now();
        session.query_first(statement).await?;
        self.show(what, began.elapsed().as_secs_f64(), "s")
    }

    async fn pgbench(&self, flags: &str) -> Result<String> {
        let programs = self.args.files.programs.programs().postgres()?;
        let mut command = Command::new(programs.join("pgbench"));
        command
            .args(flags.split(' '))
            .arg(self.server.connection_string());
        output_of(command).await
    }

    /// Samples the server's memory during the work, on another thread so that no client waits.
    async fn with_peak_memory(&self, what: &str, work: impl Future<Output = Result<()>>) -> Result<()> {
        let pid = self.server.process.pid();
        let mut peak = resident_mb(&[pid]);
        tokio::pin!(work);
        loop {
            let sample = async {
                sleep(MEMORY_INTERVAL).await;
                spawn_blocking(move || resident_mb(&[pid]))
                    .await
                    .unwrap_or_default()
            };
            tokio::select! {
                outcome = &mut work => break outcome?,
                resident = sample => peak = peak.max(resident),
            }
        }
        self.show(&format!("{what}, peak memory"), peak, "MiB")
    }

    fn show(&self, what: &str, value: f64, unit: &str) -> Result<()> {
        let (system, value) = (self.kind.name(), rounded(value, 1_000.0));
        match self.args.json {
            true => print(&json_line(&Figure {
                system,
                what,
                value,
                unit,
            })),
            false => print(&format!("{system:<10}{what:<48}{value:>12.2} {unit}")),
        }
    }
}
