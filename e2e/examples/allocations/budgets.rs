//! Compares the measured costs of operations with their budgets.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::Outcome;
use crate::operations::Operation;

/// The file with the recorded costs.
pub const PATH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/examples/allocations/budgets.toml");
const HEADER: &str = "\
# The cost of each operation, client and cluster together, in the build of the tests on x86-64.
# `allocations --record` writes this file. budgets.rs explains the figures and their margins.
";

/// What is counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Figure {
    /// Calls of the allocator that return new, larger or smaller memory.
    Allocations,
    /// The bytes that the allocator returned.
    Bytes,
    /// Requests that the storage node received.
    StorageReads,
    /// Requests to the owner of the range: to commit, to lock, or to close a timestamp.
    OwnerRequests,
    /// Records that the owner appended to the journal.
    JournalRecords,
    /// Machine instructions outside the kernel and the allocator.
    Instructions,
}

impl Figure {
    /// By how much a figure may exceed the recorded one.
    fn margin(self, recorded: f64) -> f64 {
        match self {
            // A busy machine allocates more, because it groups messages differently.
            Self::Allocations | Self::Bytes => recorded * 0.3,
            // Reads that follow each other closely share a request, so a slow machine needs more.
            Self::OwnerRequests if recorded < 0.9 => 1.0,
            // One more request in every second operation fails.
            Self::StorageReads | Self::OwnerRequests | Self::JournalRecords => 0.4,
            // Runs differ by a few per cent, because threads interleave differently.
            Self::Instructions => recorded * 0.1,
        }
    }
}

pub type Figures = BTreeMap<Figure, f64>;
pub type Costs = BTreeMap<Operation, Figures>;

/// What was counted between two totals.
pub fn between(before: &Figures, after: &Figures) -> Figures {
    let counted = |(figure, total): (&Figure, &f64)| (*figure, total - before[figure]);
    after.iter().map(counted).collect()
}

/// The cost of one of `count` operations, to a tenth, from the counts with and without them.
pub fn per_operation(busy: &Figures, idle: &Figures, count: usize) -> Figures {
    let mut costs = between(idle, busy);
    for cost in costs.values_mut() {
        *cost = (cost.max(0.0) / count as f64 * 10.0).round() / 10.0;
    }
    costs
}

/// The lowest count of each figure, because background work adds to some of the rounds.
pub fn lowest(rounds: &[Figures]) -> Figures {
    let mut lowest = Figures::new();
    for (&figure, &count) in rounds.iter().flatten() {
        let least = lowest.entry(figure).or_insert(count);
        *least = least.min(count);
    }
    lowest
}

/// Reads the recorded costs.
pub fn recorded() -> Outcome<Costs> {
    let text = std::fs::read_to_string(PATH).map_err(|error| format!("{PATH}: {error}"))?;
    Ok(toml::from_str(&text)?)
}

/// Replaces the recorded costs.
pub fn record(costs: &Costs) -> Outcome<()> {
    Ok(std::fs::write(
        PATH,
        format!("{HEADER}\n{}", toml::to_string(costs)?),
    )?)
}

/// The result of comparing a figure with its budget.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Above the recorded figure plus the margin.
    Above,
    /// Below the recorded figure minus the margin: the budget is too high to detect a regression.
    FarBelow,
    /// Within the margin.
    Within,
}

/// A figure with its budget.
#[derive(Clone, Debug, PartialEq)]
pub struct Judgement {
    operation: Operation,
    figure: Figure,
    measured: f64,
    recorded: f64,
}

/// Compares each figure with its budget. A figure that is not recorded counts as recorded with 0.
pub fn judge(recorded: &Costs, measured: &Costs) -> Vec<Judgement> {
    let mut judgements = Vec::new();
    for (&operation, figures) in measured {
        for (&figure, &measured) in figures {
            let recorded = recorded.get(&operation).and_then(|figures| figures.get(&figure));
            judgements.push(Judgement {
                operation,
                figure,
                measured,
                recorded: recorded.copied().unwrap_or_default(),
            });
        }
    }
    judgements
}

impl Judgement {
    fn budget(&self) -> f64 {
        self.recorded + self.figure.margin(self.recorded)
    }

    pub fn verdict(&self) -> Verdict {
        if self.measured > self.budget() {
            Verdict::Above
        } else if self.measured < self.recorded - self.figure.margin(self.recorded) {
            Verdict::FarBelow
        } else {
            Verdict::Within
        }
    }

    /// A row for the table.
    pub fn row(&self) -> [String; 6] {
        [
            format!("{:?}", self.operation),
            format!("{:?}", self.figure),
            format!("{:.1}", self.measured),
            format!("{:.1}", self.recorded),
            format!("{:.1}", self.budget()),
            match self.verdict() {
                Verdict::Above => "ABOVE".to_owned(),
                Verdict::FarBelow => "far below".to_owned(),
                Verdict::Within => "within".to_owned(),
            },
        ]
    }
}

impl fmt::Display for Judgement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [operation, figure, measured, recorded, budget, _] = self.row();
        write!(
            f,
            "{operation} with {measured} {figure} per operation (recorded {recorded}, budget {budget})"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_recorded_budgets_can_be_read() {
        let costs = recorded().unwrap();
        assert!(costs.keys().eq(&Operation::ALL));
        let allocations = |operation| costs[&operation][&Figure::Allocations];
        assert!(allocations(Operation::Get) < allocations(Operation::Txn));
        // A transaction needs some of everything, so a zero means that a counter is broken.
        assert!(costs[&Operation::Txn].values().all(|figure| *figure > 0.0));
    }

    #[test]
    fn a_figure_is_above_within_or_far_below() {
        let judged = |figure, recorded, measured| {
            let costs = |value| Costs::from([(Operation::Put, Figures::from([(figure, value)]))]);
            judge(&costs(recorded), &costs(measured)).remove(0)
        };
        for (figure, recorded, measured, verdict) in [
            (Figure::Allocations, 100.0, 131.0, Verdict::Above),
            (Figure::Allocations, 100.0, 69.0, Verdict::FarBelow),
            (Figure::Bytes, 1_000.0, 1_299.0, Verdict::Within),
            (Figure::Bytes, 1_000.0, 701.0, Verdict::Within),
            (Figure::StorageReads, 9.0, 10.0, Verdict::Above),
            (Figure::JournalRecords, 0.0, 0.1, Verdict::Within),
            (Figure::Instructions, 1_000.0, 1_099.0, Verdict::Within),
            (Figure::Instructions, 1_000.0, 1_101.0, Verdict::Above),
        ] {
            let judgement = judged(figure, recorded, measured);
            assert_eq!(judgement.verdict(), verdict, "{judgement}");
        }
        assert_eq!(
            judged(Figure::Allocations, 100.0, 131.0).to_string(),
            "Put with 131.0 Allocations per operation (recorded 100.0, budget 130.0)"
        );
    }

    #[test]
    fn each_figure_has_its_own_lowest_round() {
        let figures = |(calls, bytes)| Figures::from([(Figure::Allocations, calls), (Figure::Bytes, bytes)]);
        let rounds = [(9.0, 2.0), (10.0, 900.0), (500.0, 3.0), (90.0, 1.0)].map(figures);
        assert_eq!(lowest(&rounds), figures((9.0, 1.0)));
        assert_eq!(lowest(&[]), Figures::default());
    }

    #[test]
    fn the_idle_cost_is_subtracted() {
        let [before, after, end] = [5.0, 35.0, 45.0].map(|total| Figures::from([(Figure::Bytes, total)]));
        let (busy, idle) = (between(&before, &after), between(&after, &end));
        assert_eq!(per_operation(&busy, &idle, 2)[&Figure::Bytes], 10.0);
    }
}
