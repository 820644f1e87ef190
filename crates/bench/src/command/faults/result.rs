//! The figures of a trial, and the targets that Meridian must meet.

use std::fmt;

use serde::Serialize;

use super::cases::{CASES, Trial};
use crate::system::SystemKind;

const MAX_FAILURE_PAUSE_S: f64 = 5.0;
const MIN_SHARE: f64 = 0.8;
const MAX_CHANGE_PAUSE_S: f64 = 0.5;
const MAX_P99_MS: f64 = 50.0;
const MAX_CANCEL_S: f64 = 0.5;

#[derive(Debug, Serialize)]
pub(super) struct Percentile {
    pub(super) before_ms: f64,
    pub(super) during_ms: f64,
}

impl fmt::Display for Percentile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.1} ms (before {:.1})", self.during_ms, self.before_ms)
    }
}

#[derive(Debug, Serialize)]
#[serde(untagged)]
pub(super) enum Figures {
    Failure {
        longest_pause_s: f64,
        pauses: usize,
        errors: usize,
    },
    Gray {
        share: f64,
        /// The share without the think time.
        unpaced_share: f64,
        before_per_s: f64,
        /// The findings of `doctor` that name the node. `None` for etcd.
        findings: Option<Vec<String>>,
        errors: usize,
    },
    Change {
        longest_pause_s: f64,
        round_before_s: f64,
        errors: usize,
    },
    Runaways {
        read_p99: Percentile,
        commit_p99: Percentile,
        has_takeover: bool,
        /// `None` if all queries had ended by themselves.
        cancel_s: Option<f64>,
        /// A query still ran after `cancel_s`.
        is_unstoppable: bool,
        ended_early: usize,
        errors: usize,
    },
    Unmeasured {
        failure: String,
    },
}

impl Figures {
    /// The names of the targets that are not met.
    fn missed(&self) -> Vec<&'static str> {
        let targets = match self {
            Self::Failure {
                longest_pause_s,
                pauses,
                ..
            } => vec![
                ("pause", *longest_pause_s <= MAX_FAILURE_PAUSE_S),
                ("once", *pauses <= 1),
            ],
            Self::Gray { share, findings, .. } => vec![
                ("rate", *share >= MIN_SHARE),
                ("doctor", findings.as_ref().is_some_and(|kinds| !kinds.is_empty())),
            ],
            Self::Change {
                longest_pause_s,
                errors,
                ..
            } => vec![
                ("pause", *longest_pause_s <= MAX_CHANGE_PAUSE_S),
                ("errors", *errors == 0),
            ],
            Self::Runaways {
                read_p99,
                commit_p99,
                has_takeover,
                cancel_s,
                errors,
                ..
            } => vec![
                ("reads", read_p99.during_ms < MAX_P99_MS),
                ("commits", commit_p99.during_ms < MAX_P99_MS),
                ("takeover", !has_takeover),
                ("cancel", cancel_s.is_none_or(|seconds| seconds < MAX_CANCEL_S)),
                ("errors", *errors == 0),
            ],
            Self::Unmeasured { .. } => vec![("all", false)],
        };
        targets
            .into_iter()
            .filter(|(_, is_met)| !is_met)
            .map(|(name, _)| name)
            .collect()
    }
}

impl fmt::Display for Figures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Failure {
                longest_pause_s,
                pauses,
                errors,
            } => write!(
                f,
                "longest pause {longest_pause_s:.2} s, pauses {pauses}, errors {errors}"
            ),
            Self::Gray {
                share,
                unpaced_share,
                before_per_s,
                findings,
                errors,
            } => {
                write!(
                    f,
                    "{:.0} % of {before_per_s:.1}/s ({:.0} % without think time), errors {errors}",
                    share * 100.0,
                    unpaced_share * 100.0
                )?;
                findings
                    .iter()
                    .try_for_each(|kinds| write!(f, ", doctor {kinds:?}"))
            }
            Self::Change {
                longest_pause_s,
                round_before_s,
                errors,
            } => write!(
                f,
                "longest pause {longest_pause_s:.2} s (a round before {round_before_s:.2}), errors {errors}"
            ),
            Self::Runaways {
                read_p99,
                commit_p99,
                has_takeover,
                cancel_s,
                is_unstoppable,
                ended_early,
                errors,
            } => {
                write!(f, "p99 of reads {read_p99}, of commits {commit_p99}, ")?;
                write!(
                    f,
                    "takeover {has_takeover}, errors {errors}, ended early {ended_early}"
                )?;
                let over = if *is_unstoppable { "over " } else { "" };
                cancel_s
                    .iter()
                    .try_for_each(|seconds| write!(f, ", cancel {over}{seconds:.2} s"))
            }
            Self::Unmeasured { failure } => write!(f, "not measured: {failure}"),
        }
    }
}

/// One line of the output.
#[derive(Debug, Serialize)]
pub(super) struct Outcome {
    case: &'static str,
    what: &'static str,
    /// The place of the case in the list, because results come in any order.
    number: usize,
    layout: &'static str,
    system: &'static str,
    #[serde(flatten)]
    pub(super) figures: Figures,
    pub(super) missed: Vec<&'static str>,
}

impl Outcome {
    pub(super) fn new(trial: &Trial, figures: Figures) -> Self {
        let is_judged = trial.system == SystemKind::Meridian || matches!(figures, Figures::Unmeasured { .. });
        Self {
            case: trial.case.name,
            what: trial.case.what,
            number: CASES
                .iter()
                .take_while(|case| case.name != trial.case.name)
                .count(),
            layout: trial.layout.name(),
            system: trial.system.name(),
            missed: if is_judged { figures.missed() } else { Vec::new() },
            figures,
        }
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{:18} {:8} {:9} {}",
            self.case, self.layout, self.system, self.figures
        )?;
        if !self.missed.is_empty() {
            write!(f, "  MISSED: {}", self.missed.join(", "))?;
        }
        Ok(())
    }
}
