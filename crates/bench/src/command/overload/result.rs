//! The results of `overload`. Programs read the JSON form, so the names and the order of the fields
//! must not change.

use serde::Serialize;

use crate::report::{Row, fixed};

/// One step of the load. All rates are per second.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct StepResult {
    /// The system.
    pub system: &'static str,
    /// The workload.
    pub workload: &'static str,
    /// The offered load as a multiple of the peak.
    pub load: f64,
    /// Operations that were due in this step.
    pub offered_per_s: f64,
    /// Those that succeeded, even if after the step.
    pub goodput_per_s: f64,
    /// Goodput: operations that succeeded during this step, whenever they were due.
    pub answers_per_s: f64,
    /// Those that the system refused.
    pub shed_per_s: f64,
    /// Those that the client gave up because they could not start in time.
    pub given_up_per_s: f64,
    /// Those that failed for another reason.
    pub errors_per_s: f64,
    /// Median latency of those that succeeded, from when they were due.
    pub p50_ms: f64,
    /// The 99th percentile.
    pub p99_ms: f64,
    /// Processors that the servers kept busy. `None` if they run in this process.
    pub server_cores: Option<f64>,
    /// Processors that the clients kept busy.
    pub client_cores: f64,
    /// The share of processor time that other virtual machines took. `None` if it is unknown.
    pub stolen: Option<f64>,
}

/// The result of the whole run.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct RecoveryResult {
    /// The system.
    pub system: &'static str,
    /// The workload.
    pub workload: &'static str,
    /// Operations per second in the closed loop.
    pub peak_per_s: f64,
    /// The time from the start of the last step until latency and goodput were normal again. `None`
    /// if they never were.
    pub recovery_s: Option<f64>,
}

pub(super) fn row(step: &StepResult) -> Row<'static> {
    let cores = match step.server_cores {
        Some(servers) => format!("{servers:.2} + {:.2}", step.client_cores),
        None => fixed(step.client_cores, 2),
    };
    let stolen = step.stolen.map(|share| format!("{:.0} %", share * 100.0));
    vec![
        ("load", format!("{} x peak", step.load)),
        ("offered/s", fixed(step.offered_per_s, 0)),
        ("goodput/s", fixed(step.goodput_per_s, 0)),
        ("answers/s", fixed(step.answers_per_s, 0)),
        ("shed/s", fixed(step.shed_per_s, 0)),
        ("given up/s", fixed(step.given_up_per_s, 0)),
        ("errors/s", fixed(step.errors_per_s, 0)),
        ("p50 ms", fixed(step.p50_ms, 2)),
        ("p99 ms", fixed(step.p99_ms, 2)),
        ("cores server + client", cores),
        ("stolen", stolen.unwrap_or("-".to_owned())),
    ]
}
