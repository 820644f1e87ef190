//! Repeats the steps of a check, and sends what they find.

use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use meridian_rpc::v1::verify_finding::Kind;
use meridian_rpc::v1::{VerifyCheck, VerifyResponse};
use meridian_sql::engine::Engines;
use meridian_types::is_table_key;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tonic::Status;

use crate::finding::Finding;
use crate::service::Figures;
use crate::throttle::Throttle;

/// Between passes, and before a step is tried again.
const PAUSE: Duration = Duration::from_secs(1);
/// A step that has failed so often is reported, and a single pass goes on without it.
const ATTEMPTS: usize = 3;
/// A continuous check waits longer, so that a restart of a node does not end a pass of many hours.
const CONTINUOUS_ATTEMPTS: usize = 300;
/// The most violations that a step reports.
pub(crate) const MAX_VIOLATIONS: usize = 200;
/// How long it may take to find the tables of keys.
const NAMING_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub(crate) struct Step {
    pub(crate) findings: Vec<Finding>,
    pub(crate) checked: u64,
    pub(crate) ends_pass: bool,
    /// Like the error of a step, after some of its work.
    pub(crate) failure: Option<Finding>,
}

pub(crate) trait Check: Send {
    /// Checks a bounded amount. The error says what cannot be checked now, and the position stays.
    fn step(&mut self) -> BoxFuture<'_, Result<Step, Finding>>;
    /// Goes past what the steps fail at. Returns whether that ends the pass.
    fn skip(&mut self) -> bool;
    fn position(&self) -> Bytes;
}

/// What the checks of one call share.
pub(crate) struct Call<'a> {
    pub(crate) is_continuous: bool,
    pub(crate) throttle: Throttle,
    pub(crate) engines: &'a Engines,
    pub(crate) figures: &'a Figures,
    pub(crate) responses: &'a mpsc::Sender<Result<VerifyResponse, Status>>,
}

impl Call<'_> {
    pub(crate) async fn run(&self, kind: VerifyCheck, mut check: Box<dyn Check>) {
        let max_attempts = if self.is_continuous {
            CONTINUOUS_ATTEMPTS
        } else {
            ATTEMPTS
        };
        let mut failures: usize = 0;
        loop {
            let (result, next_at) = self.throttle.measure(check.step()).await;
            let mut step = result.unwrap_or_else(|failure| Step {
                failure: Some(failure),
                ..Step::default()
            });
            failures = if step.failure.is_some() { failures + 1 } else { 0 };
            if let Some(failure) = step.failure.take() {
                step.findings
                    .extend(failures.is_multiple_of(ATTEMPTS).then_some(failure));
                step.ends_pass = failures.is_multiple_of(max_attempts) && check.skip();
            }
            self.figures.count(kind, &step);
            shorten(&mut step.findings);
            self.name_rows(&mut step.findings).await;
            log(&step.findings);
            let response = VerifyResponse {
                check: kind.into(),
                findings: step.findings.into_iter().map(Into::into).collect(),
                checked: step.checked,
                position: check.position(),
                ends_pass: step.ends_pass,
            };
            if self.responses.send(Ok(response)).await.is_err() || step.ends_pass && !self.is_continuous {
                return;
            }
            if step.ends_pass || failures > 0 {
                sleep(PAUSE).await;
            }
            if next_at > Instant::now() {
                sleep_until(next_at).await;
            }
        }
    }

    /// Adds the tables and rows of SQL's keys. If SQL does not work now, the keys must do.
    async fn name_rows(&self, findings: &mut [Finding]) {
        let is_unnamed = |finding: &Finding| finding.place.table.is_empty() && is_table_key(&finding.key);
        let unnamed: Vec<&mut Finding> = findings
            .iter_mut()
            .filter(|finding| is_unnamed(finding))
            .collect();
        if unnamed.is_empty() {
            return;
        }
        let stored: Vec<_> = unnamed
            .iter()
            .map(|it| (it.key.clone(), it.value.clone()))
            .collect();
        match timeout(NAMING_TIMEOUT, self.engines.places(&stored)).await {
            Ok(Ok(places)) => {
                for (finding, place) in unnamed.into_iter().zip(places) {
                    finding.place = place;
                }
            }
            Ok(Err(error)) => tracing::warn!(%error, "the rows of violations cannot be named"),
            Err(_) => tracing::warn!("the rows of violations were not named in time"),
        }
    }
}

fn shorten(findings: &mut Vec<Finding>) {
    let mut violations = 0;
    findings.retain(|finding| {
        violations += usize::from(finding.kind == Kind::Violation);
        finding.kind != Kind::Violation || violations <= MAX_VIOLATIONS
    });
    if violations > MAX_VIOLATIONS {
        let what = "there are more violations than are listed and counted here";
        findings.push(Finding::note("violations", what));
    }
}

/// The alarm sends operators to this log. The keys of SQL hold values, so it has none.
fn log(findings: &[Finding]) {
    if let Some(finding) = findings.iter().find(|finding| finding.kind == Kind::Violation) {
        let (rule, nodes, table) = (finding.rule, &finding.nodes, &finding.place.table);
        tracing::error!(rule, ?nodes, %table, "an invariant is violated: `kv-cli verify` names the keys");
    }
}
