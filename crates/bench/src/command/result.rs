//! The results of `run`, `compare` and `sql`.

use serde::Serialize;

use crate::load::Summary;
use crate::measure::{LoadOptions, ResourceUsage};
use crate::report::{self, Row, fixed, rounded};
use crate::system::{Region, SystemKind};

/// The result of one system, workload, number of clients and region. Programs read the JSON form,
/// so the names and the order of the fields must not change.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct WorkloadResult {
    /// The system.
    pub system: &'static str,
    /// The workload.
    pub workload: &'static str,
    /// Clients in the region.
    pub clients: usize,
    /// The region of the clients. `None` if there are no delays.
    pub region: Option<&'static str>,
    /// Operations that succeeded, per second.
    pub ops_per_s: f64,
    /// Median latency, retries included. In an open loop it counts from when the operation was due.
    pub p50_ms: f64,
    /// The 95th percentile.
    pub p95_ms: f64,
    /// The 99th percentile.
    pub p99_ms: f64,
    /// The 99.9th percentile.
    pub p999_ms: f64,
    /// How often a transaction was retried because of a conflict. `None` if there were no
    /// transactions.
    pub aborts_per_commit: Option<f64>,
    /// Operations that failed. They are not part of any other figure.
    pub errors: u64,
    /// Processor time of the servers. `None` if they run in this process.
    pub server_cpu_us_per_op: Option<f64>,
    /// Processor time of this process: the clients, and the proxies that delay messages.
    pub client_cpu_us_per_op: f64,
    /// Memory of the servers at the end. `None` if they run in this process.
    pub rss_mb: Option<f64>,
    /// Open loop: the rate that was asked for.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rate: Option<f64>,
    /// Quantiles and latencies in milliseconds, for the chart.
    #[serde(skip)]
    pub distribution: Vec<(f64, f64)>,
}

impl WorkloadResult {
    pub(super) fn new(
        system: SystemKind,
        workload: &'static str,
        region: Option<Region>,
        load: LoadOptions,
        summary: &Summary,
        usage: &ResourceUsage,
    ) -> Self {
        let per_op = |micros: u64| rounded(micros as f64 / usage.operations.max(1) as f64, 10.0);
        let millis = |quantile| rounded(summary.quantile_ms(quantile), 1_000.0);
        let quantiles = [
            0.0, 0.5, 0.75, 0.9, 0.95, 0.98, 0.99, 0.995, 0.998, 0.999, 0.9995, 0.9999,
        ];
        let distribution = quantiles.map(|quantile| (quantile, millis(quantile)));
        Self {
            system: system.name(),
            workload,
            clients: load.clients,
            region: region.map(Region::name),
            ops_per_s: rounded(summary.rate(), 10.0),
            p50_ms: millis(0.5),
            p95_ms: millis(0.95),
            p99_ms: millis(0.99),
            p999_ms: millis(0.999),
            aborts_per_commit: summary
                .aborts_per_commit()
                .map(|aborts| rounded(aborts, 10_000.0)),
            errors: summary.errors,
            server_cpu_us_per_op: usage.server_micros.map(per_op),
            client_cpu_us_per_op: per_op(usage.client_micros),
            rss_mb: usage.rss_mb.map(|megabytes| rounded(megabytes, 10.0)),
            rate: load.rate,
            distribution: if summary.operations == 0 {
                Vec::new()
            } else {
                distribution.to_vec()
            },
        }
    }

    fn row(&self) -> Row<'static> {
        let server = fixed(self.server_cpu_us_per_op, 0);
        let cpu = format!("{server} + {:.0}", self.client_cpu_us_per_op);
        vec![
            ("workload", self.workload.to_string()),
            ("clients", self.clients.to_string()),
            ("system", self.system.to_string()),
            ("region", self.region.unwrap_or("-").to_owned()),
            ("ops/s", fixed(self.ops_per_s, 0)),
            ("p50 ms", fixed(self.p50_ms, 2)),
            ("p95 ms", fixed(self.p95_ms, 2)),
            ("p99 ms", fixed(self.p99_ms, 2)),
            ("p99.9 ms", fixed(self.p999_ms, 2)),
            ("aborts/commit", fixed(self.aborts_per_commit, 3)),
            ("errors", self.errors.to_string()),
            ("cpu us/op server + client", cpu),
            ("rss MB", fixed(self.rss_mb, 0)),
        ]
    }
}

/// A table with a row for each result.
pub(super) fn table(results: &[WorkloadResult]) -> String {
    report::table(4, results.iter().map(WorkloadResult::row).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::json_line;

    fn result() -> WorkloadResult {
        WorkloadResult {
            system: "meridian",
            workload: "txn",
            clients: 16,
            region: None,
            ops_per_s: 1_234.5,
            p50_ms: 1.0,
            p95_ms: 2.0,
            p99_ms: 3.0,
            p999_ms: 4.0,
            aborts_per_commit: Some(0.25),
            errors: 0,
            server_cpu_us_per_op: Some(50.0),
            client_cpu_us_per_op: 25.0,
            rss_mb: Some(100.5),
            rate: None,
            distribution: vec![(0.5, 1.0)],
        }
    }

    /// Programs that read the JSON form rely on every name in it.
    #[test]
    fn json_fields_keep_their_names_and_order() {
        let expected = concat!(
            r#"{"system":"meridian","workload":"txn","clients":16,"region":null,"ops_per_s":1234.5,"#,
            r#""p50_ms":1.0,"p95_ms":2.0,"p99_ms":3.0,"p999_ms":4.0,"aborts_per_commit":0.25,"errors":0,"#,
            r#""server_cpu_us_per_op":50.0,"client_cpu_us_per_op":25.0,"rss_mb":100.5}"#
        );
        assert_eq!(json_line(&result()), expected);
        let open = WorkloadResult {
            region: Some("a"),
            rate: Some(100.0),
            server_cpu_us_per_op: None,
            ..result()
        };
        let open = json_line(&open);
        assert!(
            open.contains(r#""region":"a""#) && open.contains(r#""rate":100.0"#),
            "{open}"
        );
        assert!(open.contains(r#""server_cpu_us_per_op":null"#), "{open}");
    }
}
