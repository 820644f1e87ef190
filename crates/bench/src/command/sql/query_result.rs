//! The results of suites of queries.

use std::time::Duration;

use serde::Serialize;

use crate::measure::sql::queries::Timed;
use crate::report::{self, fixed};
use crate::system::SystemKind;

/// The time of one query, or of loading one file, on one system.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct QueryResult {
    /// The system.
    pub system: &'static str,
    /// The suite, or `load`.
    pub workload: &'static str,
    /// The name of the query or the file.
    pub query: &'static str,
    /// The median of the runs. `None` after a failure.
    pub p50_ms: Option<f64>,
    /// The first run, which may find caches cold.
    pub first_ms: Option<f64>,
    /// The median as a multiple of PostgreSQL's. `None` for PostgreSQL itself.
    pub ratio: Option<f64>,
    /// The error, the timeout or the wrong answer.
    pub failure: Option<String>,
}

/// The ratios of one system in one suite.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(super) struct SuiteResult {
    system: &'static str,
    workload: &'static str,
    /// Of the queries that did not fail.
    geometric_mean: f64,
    worst_ratio: f64,
    worst_query: &'static str,
    failures: usize,
}

impl QueryResult {
    /// The results of all systems for one query.
    pub(super) fn of(
        workload: &'static str,
        query: &'static str,
        timed: &[(SystemKind, Timed)],
    ) -> Vec<Self> {
        let postgres = timed.iter().find(|(system, _)| *system == SystemKind::Postgres);
        let postgres_ms = postgres.and_then(|(_, timed)| median_ms(timed));
        let results = timed.iter().map(|(system, timed)| {
            let p50_ms = median_ms(timed);
            let compared = p50_ms
                .zip(postgres_ms)
                .filter(|_| *system != SystemKind::Postgres);
            Self {
                system: system.name(),
                workload,
                query,
                p50_ms,
                first_ms: timed.iter().flatten().next().map(millis),
                ratio: compared.map(|(own, postgres)| own / postgres),
                failure: timed.as_ref().err().cloned(),
            }
        });
        results.collect()
    }
}

impl SuiteResult {
    /// `None` if the system has no ratios in the suite.
    pub(super) fn of(results: &[QueryResult], workload: &'static str, system: SystemKind) -> Option<Self> {
        let own = results.iter();
        let own = own.filter(|result| result.workload == workload && result.system == system.name());
        let ratios: Vec<_> = own
            .clone()
            .filter_map(|result| Some((result.ratio?, result.query)))
            .collect();
        let (worst_ratio, worst_query) = *ratios.iter().max_by(|a, b| a.0.total_cmp(&b.0))?;
        let logarithms: f64 = ratios.iter().map(|(ratio, _)| ratio.ln()).sum();
        Some(Self {
            system: system.name(),
            workload,
            geometric_mean: (logarithms / ratios.len() as f64).exp(),
            worst_ratio,
            worst_query,
            failures: own.filter(|result| result.failure.is_some()).count(),
        })
    }
}

fn millis(time: &Duration) -> f64 {
    time.as_micros() as f64 / 1_000.0
}

fn median_ms(timed: &Timed) -> Option<f64> {
    let mut times = timed.as_ref().ok()?.clone();
    times.sort_unstable();
    times.get(times.len().checked_sub(1)? / 2).map(millis)
}

/// A table with a row for each query, and columns for each system.
pub(super) fn query_table(results: &[QueryResult], systems: &[SystemKind]) -> String {
    let titles: Vec<String> = systems.iter().map(|system| format!("{system} ms")).collect();
    let queries = results.chunk_by(|a, b| (a.workload, a.query) == (b.workload, b.query));
    let rows = queries.map(|query| {
        let mut row = vec![
            ("workload", query[0].workload.to_string()),
            ("query", query[0].query.to_string()),
        ];
        for (system, title) in systems.iter().zip(&titles) {
            for result in query.iter().filter(|result| result.system == system.name()) {
                let median = result.p50_ms.map_or("FAILED".to_owned(), |ms| fixed(ms, 2));
                row.extend([(title.as_str(), median), ("first run", fixed(result.first_ms, 2))]);
                row.extend((*system != SystemKind::Postgres).then(|| ("ratio", fixed(result.ratio, 2))));
            }
        }
        row
    });
    report::table(2, rows.collect())
}

/// A table with a row for each suite and system.
pub(super) fn suite_table(results: &[SuiteResult]) -> String {
    let rows = results.iter().map(|result| {
        vec![
            ("workload", result.workload.to_string()),
            ("system", result.system.to_string()),
            ("worst query", result.worst_query.to_string()),
            ("its ratio", fixed(result.worst_ratio, 2)),
            ("geometric mean", fixed(result.geometric_mean, 2)),
            ("failures", result.failures.to_string()),
        ]
    });
    report::table(3, rows.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn results(query: &'static str, meridian: Result<&[u64], &str>) -> Vec<QueryResult> {
        let times = |millis: &[u64]| millis.iter().copied().map(Duration::from_millis).collect();
        let timed = [
            (SystemKind::Postgres, Ok(times(&[2]))),
            (SystemKind::Meridian, meridian.map(times).map_err(str::to_owned)),
        ];
        QueryResult::of("suite", query, &timed)
    }

    #[test]
    fn a_suite_has_the_mean_of_its_medians_and_counts_failures_apart() {
        let all = [
            results("slow", Ok(&[90, 15, 16])),
            results("quick", Ok(&[1])),
            results("broken", Err("timeout")),
        ];
        let all = all.concat();
        assert_eq!((all[1].p50_ms, all[1].first_ms), (Some(16.0), Some(90.0)));
        let suite = SuiteResult::of(&all, "suite", SystemKind::Meridian).unwrap();
        assert_eq!(
            (suite.worst_query, suite.worst_ratio, suite.failures),
            ("slow", 8.0, 1)
        );
        assert!((suite.geometric_mean - 2.0).abs() < 1e-9);
        assert_eq!(SuiteResult::of(&all, "suite", SystemKind::Postgres), None);
        let table = query_table(&all, &[SystemKind::Meridian, SystemKind::Postgres]);
        let last: Vec<_> = table.lines().last().unwrap().split_whitespace().collect();
        assert_eq!(last, ["suite", "broken", "FAILED", "-", "-", "2.00", "2.00"]);
    }
}
