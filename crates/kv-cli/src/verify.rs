//! `verify`: lets a router check the cluster against its invariants, and prints what it finds.

mod report;

use std::collections::BTreeMap;
use std::future::pending;
use std::time::Duration;

use bytes::Bytes;
use clap::{Args, ValueEnum};
use meridian_client::Client;
use meridian_client::proto::{VerifyCheck, VerifyRequest, VerifyStart};
use tokio::time::sleep;

use self::report::Report;
use crate::args::seconds;
use crate::failure::{Code, Failure};
use crate::interrupt::Interrupt;
use crate::output::Printer;
use crate::shell::remark;

const CONTINUOUS_PERCENT: u32 = 5;
/// How often in a row a single pass tries to find a router.
const ATTEMPTS: usize = 3;
const PAUSE: Duration = Duration::from_secs(1);

/// `verify`.
#[derive(Clone, Debug, Default, Args)]
pub struct Verify {
    /// Run only these checks, separated by commas.
    #[arg(long, value_enum, value_delimiter = ',')]
    pub check: Vec<Check>,
    /// Repeat the checks until ^C, also through restarts of nodes. The routers' metrics count what
    /// they find.
    #[arg(long)]
    pub continuous: bool,
    /// With --continuous: stop after this time.
    #[arg(long, value_name = "SECONDS", requires = "continuous", value_parser = seconds)]
    pub time: Option<Duration>,
    /// Use about this share of one processor core: 100 by default, and 5 with --continuous.
    #[arg(long, value_name = "PERCENT", value_parser = clap::value_parser!(u32).range(1..=100))]
    pub cpu_percent: Option<u32>,
}

/// What `verify` can check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Check {
    /// The copies of the journal agree, and its commits obey the conflict and timestamp rules.
    Journal,
    /// Storage nodes that hold the same keys agree.
    Storage,
    /// Indexes match their tables, and constraints hold.
    Sql,
}

impl Check {
    fn wire(self) -> VerifyCheck {
        match self {
            Self::Journal => VerifyCheck::Journal,
            Self::Storage => VerifyCheck::Storage,
            Self::Sql => VerifyCheck::Sql,
        }
    }

    /// Its name, and what it counts.
    fn words(self) -> (&'static str, &'static str) {
        match self {
            Self::Journal => ("journal", "commits"),
            Self::Storage => ("storage", "keys"),
            Self::Sql => ("sql", "rows and index entries"),
        }
    }
}

/// Runs the command until it ends, or until its time is over or ^C.
pub(crate) async fn command(client: &Client, args: &Verify, printer: &mut Printer) -> Result<(), Failure> {
    let (mut interrupt, mut report) = (Interrupt::listen()?, Report::new(&args.checks(), printer));
    let time = async {
        match args.time {
            Some(time) => sleep(time).await,
            None => pending().await,
        }
    };
    let ended = tokio::select! {
        ended = interrupt.stops(follow(client, args, &mut report)) => ended,
        () = time => Ok(()),
    };
    match ended {
        Err(failure) if failure.code == Code::Interrupted && args.continuous => report.finish(Ok(())),
        ended => report.finish(ended),
    }
}

/// One pass of all checks, for the shell.
pub(crate) async fn once(client: &Client, printer: &mut Printer) -> Result<(), Failure> {
    let args = Verify::default();
    let mut report = Report::new(&args.checks(), printer);
    let ended = follow(client, &args, &mut report).await;
    report.finish(ended)
}

impl Verify {
    fn checks(&self) -> Vec<Check> {
        let all = Check::value_variants().iter().copied();
        all.filter(|check| self.check.is_empty() || self.check.contains(check))
            .collect()
    }

    fn request(&self, open: &BTreeMap<Check, Bytes>) -> VerifyRequest {
        let checks = open.iter().map(|(check, position)| VerifyStart {
            check: check.wire().into(),
            position: position.clone(),
        });
        let default = if self.continuous { CONTINUOUS_PERCENT } else { 100 };
        VerifyRequest {
            checks: checks.collect(),
            continuous: self.continuous,
            cpu_percent: self.cpu_percent.unwrap_or(default),
        }
    }
}

/// Reads the steps of all checks. When a router is lost, the next one continues where they were.
async fn follow(client: &Client, args: &Verify, report: &mut Report<'_>) -> Result<(), Failure> {
    let mut open: BTreeMap<Check, Bytes> = args
        .checks()
        .into_iter()
        .map(|check| (check, Bytes::new()))
        .collect();
    let mut failures = 0;
    loop {
        let before = open.clone();
        let failure = match follow_router(client, args, &mut open, report).await {
            Err(failure) if failure.code == Code::Unavailable => failure,
            ended => return ended,
        };
        failures = if open == before { failures + 1 } else { 1 };
        if failures >= ATTEMPTS && !args.continuous {
            return Err(failure);
        }
        if failures == 1 {
            remark(&format!("{}; trying again", failure.what));
        }
        sleep(PAUSE).await;
    }
}

/// `open`: the checks that have not ended, with their positions.
async fn follow_router(
    client: &Client,
    args: &Verify,
    open: &mut BTreeMap<Check, Bytes>,
    report: &mut Report<'_>,
) -> Result<(), Failure> {
    let mut verification = client.verify(args.request(open)).await?;
    while !open.is_empty() {
        let Some(step) = verification.step().await? else {
            return Err(Failure::new(
                Code::Unavailable,
                "the router has ended the checks early",
            ));
        };
        let Some(check) = open.keys().copied().find(|check| check.wire() == step.check()) else {
            continue;
        };
        report.add(check, &step)?;
        match step.ends_pass && !args.continuous {
            true => open.remove(&check),
            false => open.insert(check, step.position),
        };
    }
    Ok(())
}
