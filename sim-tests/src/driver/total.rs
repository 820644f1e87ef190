//! Adds up the results of many seeds from the summary line that each prints last.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use crate::checker::promises;
use crate::run::Report;

/// Marks the last line of a seed's output, which the driver parses.
const SUMMARY: &str = "SUMMARY";
/// Marks a line that names a violated invariant.
const VIOLATED: &str = "VIOLATED";

/// The last line that a seed prints. Two equal lines mean that the two runs were the same.
pub fn summary(report: &Report) -> String {
    let (committed, aborted, unknown) = report.outcomes();
    let mut kinds: BTreeMap<String, u64> = BTreeMap::new();
    for (what, count) in &report.faults {
        // "Crash journal" names the kind of fault, then the role it hit.
        let kind = what.split_whitespace().next().unwrap_or_default();
        *kinds.entry(kind.to_lowercase()).or_default() += count;
    }
    let mut line = format!(
        "{SUMMARY} {:016x}/{} {} {committed} {aborted} {unknown}",
        report.digest,
        report.lines,
        report.simulated.as_millis(),
    );
    for (kind, count) in kinds {
        line += &format!(" {kind}={count}");
    }
    for (workload, [committed, aborted, unknown]) in report.workloads() {
        line += &format!(" {workload}:{committed}/{aborted}/{unknown}");
    }
    for (what, count) in promises::sights(&report.txns) {
        line += &format!(" {}:{count}", what.replace(' ', "-"));
    }
    for (path, count) in &report.paths {
        line += &format!(" {path}:{count}");
    }
    line
}

/// The line that reports a violation, for readers and for the driver.
pub fn violated(invariant: &str, count: usize, what: &str) -> String {
    format!("{VIOLATED}: {invariant} ({count} times): {what}")
}

/// The parsed output of one seed.
#[derive(Debug, Default)]
pub struct SeedOutput {
    /// The last line, without its mark.
    pub summary: String,
    /// Which invariants were violated.
    pub violated: Vec<String>,
    /// All other lines, for a reader.
    pub report: Vec<String>,
}

impl SeedOutput {
    /// Parses what a seed printed.
    pub fn new(output: &str) -> Self {
        let mut said = Self::default();
        for line in output.lines() {
            if let Some(summary) = line.strip_prefix(SUMMARY) {
                summary.clone_into(&mut said.summary);
                continue;
            }
            let named = line
                .strip_prefix(VIOLATED)
                .and_then(|rest| rest.strip_prefix(": "))
                .and_then(|rest| Some(rest.split_once(" times): ")?.0.rsplit_once(" (")?.0));
            said.violated.extend(named.map(str::to_owned));
            said.report.push(line.to_owned());
        }
        said
    }
}

/// The results of all seeds.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Total {
    /// How many seeds ran.
    pub seeds: u64,
    /// Failed seeds in the order of their failures, with the violated invariants.
    pub failed: Vec<(u64, Vec<String>)>,
    /// Simulated time.
    pub simulated: Duration,
    /// Transactions acknowledged, aborted, and in doubt.
    pub outcomes: [u64; 3],
    /// Faults injected, by kind.
    pub faults: BTreeMap<String, u64>,
    /// For each workload, in how many seeds it ran and its transactions acknowledged, aborted and
    /// in doubt. For each effect that must occur now and then, in how many seeds it did and how
    /// often.
    pub workloads: BTreeMap<String, (u64, Vec<u64>)>,
    /// The longest that one seed took.
    pub slowest: (Duration, u64),
    /// Real time of all seeds together.
    pub busy: Duration,
    /// Real time from the first to the last.
    pub wall: Duration,
}

impl Total {
    /// Adds one finished seed.
    pub fn count(&mut self, seed: u64, said: &SeedOutput, is_success: bool, took: Duration) {
        self.seeds += 1;
        if took > self.slowest.0 {
            self.slowest = (took, seed);
        }
        let mut figures = Vec::new();
        for word in said.summary.split_whitespace().skip(1) {
            if let Some((workload, counts)) = word.split_once(':') {
                self.count_workload(workload, counts);
                continue;
            }
            match word.split_once('=') {
                Some((kind, count)) => {
                    *self.faults.entry(kind.to_owned()).or_default() += count.parse().unwrap_or(0);
                }
                None => figures.extend(word.parse::<u64>().ok()),
            }
        }
        if let [simulated_ms, committed, aborted, unknown] = figures[..] {
            self.simulated += Duration::from_millis(simulated_ms);
            for (sum, count) in self.outcomes.iter_mut().zip([committed, aborted, unknown]) {
                *sum += count;
            }
        }
        if !is_success {
            self.failed.push((seed, said.violated.clone()));
        }
    }

    fn count_workload(&mut self, name: &str, counts: &str) {
        let counts: Vec<u64> = counts.split('/').filter_map(|count| count.parse().ok()).collect();
        if counts.first().is_none_or(|first| *first == 0) {
            return;
        }
        let (seeds, sums) = self.workloads.entry(name.to_owned()).or_default();
        *seeds += 1;
        sums.resize(counts.len(), 0);
        for (sum, count) in sums.iter_mut().zip(counts) {
            *sum += count;
        }
    }

    /// One line on what each workload did.
    pub fn describe_workloads(&self) -> String {
        let each = self.workloads.iter().map(|(name, (seeds, sums))| match sums[..] {
            [committed, aborted, unknown] => {
                format!("{name} {committed} commits, {aborted} aborts, {unknown} in doubt in {seeds} seeds")
            }
            _ => format!("{name} seen {} times in {seeds} seeds", sums.iter().sum::<u64>()),
        });
        each.collect::<Vec<_>>().join("; ")
    }

    /// Seeds that failed, in order.
    pub fn failed_seeds(&self) -> Vec<u64> {
        let mut seeds: Vec<u64> = self.failed.iter().map(|(seed, _)| *seed).collect();
        seeds.sort_unstable();
        seeds.dedup();
        seeds
    }
}

impl fmt::Display for Total {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [committed, aborted, unknown] = self.outcomes;
        write!(
            f,
            "{} seeds, {} failed; {:.0} s simulated, {} faults, {committed} commits, {aborted} aborts, {unknown} in doubt; \
             {:.2} s per seed, at most {:.1} s (seed {})",
            self.seeds,
            self.failed.len(),
            self.simulated.as_secs_f64(),
            self.faults.values().sum::<u64>(),
            self.busy.as_secs_f64() / self.seeds.max(1) as f64,
            self.slowest.0.as_secs_f64(),
            self.slowest.1,
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_output_of_a_seed_can_be_parsed() {
        let output = format!(
            "{}\n  T3 a line\n{}\n{SUMMARY} 00ff/12 1500 10 2 1 crash=3 hold=1 bank:7/1/0 lists:0/1/0 skew:2\n",
            violated("I1 recency", 2, "T1 (of 2 times): ..."),
            violated("acknowledged writes are durable (I9)", 1, "lost")
        );
        let said = SeedOutput::new(&output);
        assert_eq!(
            said.violated,
            ["I1 recency", "acknowledged writes are durable (I9)"]
        );
        assert_eq!(said.report.len(), 3);
        let mut total = Total::default();
        total.count(4, &said, false, Duration::from_secs(1));
        total.count(5, &said, true, Duration::from_secs(2));
        assert_eq!(total.outcomes, [20, 4, 2]);
        assert_eq!(total.simulated, Duration::from_secs(3));
        assert_eq!(
            total.faults,
            [("crash".to_owned(), 6), ("hold".to_owned(), 2)].into()
        );
        let bank = (2, vec![14, 2, 0]);
        let skew = (2, vec![4]);
        assert_eq!(
            total.workloads,
            [("bank".to_owned(), bank), ("skew".to_owned(), skew)].into()
        );
        assert_eq!((total.failed_seeds(), total.slowest.1), (vec![4], 5), "{total}");
    }

    #[test]
    fn a_seed_without_output_counts_as_failed() {
        let mut total = Total::default();
        total.count(4, &SeedOutput::new(""), false, Duration::ZERO);
        assert_eq!((total.seeds, total.failed_seeds()), (1, vec![4]));
    }
}
