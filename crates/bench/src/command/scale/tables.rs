//! Tables of the results.

use super::by_role::ByRole;
use super::result::{Measurement, MemoryGrowth, MemoryUse, OperationCost, RecoveryTimes};
use crate::report;

const ROLES: [&str; 6] = ["all", "journal", "adjudicator", "storage", "query", "router"];

/// A table of results of one kind, and of their growth.
pub(super) fn table(results: &[Measurement]) -> String {
    let rows = results.iter().map(row);
    match results.first() {
        None => String::new(),
        Some(Measurement::Growth(_)) => {
            let first = [
                "ranges", "adj.", "stor.", "query p.", "workload", "ops/s", "p50 ms", "p99 ms", "errors",
            ];
            titled(
                "Processor time of servers, us per operation",
                report::table(&with_roles(&first), 0, rows),
            )
        }
        Some(Measurement::Idle(_) | Measurement::IdleRange(_)) => titled(
            "Idle: processor time, ms per second, and memory of all servers, MB",
            report::table(&with_roles(&["ranges", "rss MB"]), 1, rows),
        ),
        Some(Measurement::Memory(_) | Measurement::MemoryPerMillionKeys(_)) => titled(
            "Memory of servers, MB",
            report::table(&with_roles(&["keys"]), 1, rows),
        ),
        Some(Measurement::Transactions(_) | Measurement::MemoryPerThousandTransactions(_)) => titled(
            "Memory of servers, MB",
            report::table(&with_roles(&["open transactions"]), 1, rows),
        ),
        Some(Measurement::Recovery(_)) => {
            let header = [
                "log MB",
                "killed: read again s",
                "written again s",
                "disk lost: read again s",
            ];
            titled("Recovery", report::table(&header, 0, rows))
        }
        Some(Measurement::Loading(_)) => titled(
            "Loading, and memory of servers, MB",
            report::table(&with_roles(&["keys", "keys/s"]), 0, rows),
        ),
        Some(Measurement::LargeReads(_)) => {
            let header = ["", "clients", "ops/s", "p50 ms", "p99 ms", "disk KiB", "errors"];
            titled("Random reads", report::table(&header, 1, rows))
        }
        Some(Measurement::Restart(_)) => {
            let header = ["killed", "read again s", "written again s"];
            titled("Restart without page cache", report::table(&header, 1, rows))
        }
        Some(Measurement::Takeover(_)) => {
            let header = [
                "recent transactions",
                "owner killed: written again s",
                "back: longest write s",
            ];
            titled("Takeover", report::table(&header, 0, rows))
        }
    }
}

fn titled(title: &str, table: String) -> String {
    format!("{title}\n{table}\n")
}

fn with_roles(first: &[&'static str]) -> Vec<&'static str> {
    first.iter().copied().chain(ROLES).collect()
}

fn row(one: &Measurement) -> Vec<String> {
    match one {
        Measurement::Growth(cost) => growth_row(cost),
        Measurement::Idle(idle) => {
            let first = vec![idle.ranges.to_string(), format!("{:.1}", idle.rss_mb.total)];
            with_figures(first, &idle.cpu_ms_per_s, 2)
        }
        Measurement::IdleRange(more) => {
            let first = vec![
                "one more costs".to_owned(),
                format!("{:.3}", more.rss_kb.total / 1024.0),
            ];
            with_figures(first, &more.cpu_us_per_s.times(1e-3), 3)
        }
        Measurement::Memory(MemoryUse { count, rss_mb }) => with_figures(vec![count.to_string()], rss_mb, 1),
        Measurement::Transactions(MemoryUse { count, rss_mb }) => {
            with_figures(vec![count.to_string()], rss_mb, 2)
        }
        Measurement::MemoryPerMillionKeys(MemoryGrowth { rss_mb }) => {
            with_figures(vec!["a million more cost".to_owned()], rss_mb, 1)
        }
        Measurement::MemoryPerThousandTransactions(MemoryGrowth { rss_mb }) => {
            with_figures(vec!["a thousand more cost".to_owned()], rss_mb, 2)
        }
        Measurement::Recovery(times) => recovery_row(times),
        Measurement::Loading(part) => {
            let first = vec![part.keys.to_string(), format!("{:.0}", part.keys_per_s)];
            with_figures(first, &part.rss_mb, 0)
        }
        Measurement::LargeReads(times) => vec![
            times.what.to_owned(),
            times.clients.to_string(),
            format!("{:.0}", times.ops_per_s),
            format!("{:.3}", times.p50_ms),
            format!("{:.2}", times.p99_ms),
            times.disk_kib.map_or("-".to_owned(), |kib| format!("{kib:.1}")),
            times.errors.to_string(),
        ],
        Measurement::Restart(times) => vec![
            times.killed.to_owned(),
            seconds(times.read_s),
            seconds(times.written_s),
        ],
        Measurement::Takeover(times) => vec![
            times.recent.to_string(),
            seconds(times.killed_s),
            seconds(Some(times.moved_s)),
        ],
    }
}

fn growth_row(cost: &OperationCost) -> Vec<String> {
    let first = vec![
        cost.ranges.to_string(),
        cost.adjudicators.to_string(),
        cost.storage_nodes.to_string(),
        cost.query_processors.to_string(),
        cost.workload.to_owned(),
        format!("{:.0}", cost.ops_per_s),
        format!("{:.2}", cost.p50_ms),
        format!("{:.2}", cost.p99_ms),
        cost.errors.to_string(),
    ];
    with_figures(first, &cost.cpu_us_per_op, 0)
}

fn recovery_row(times: &RecoveryTimes) -> Vec<String> {
    vec![
        times.log_mb.to_string(),
        seconds(times.read_s),
        seconds(times.written_s),
        seconds(times.rebuilt_s),
    ]
}

/// `None` is a timeout after a minute.
fn seconds(time: Option<f64>) -> String {
    time.map_or_else(|| "not in 60".to_owned(), |time| format!("{time:.2}"))
}

fn with_figures(first: Vec<String>, by_role: &ByRole, digits: usize) -> Vec<String> {
    first.into_iter().chain(figures(by_role, digits)).collect()
}

fn figures(by_role: &ByRole, digits: usize) -> Vec<String> {
    let each = [
        by_role.total,
        by_role.journal,
        by_role.adjudicator,
        by_role.storage,
        by_role.query,
        by_role.router,
    ];
    each.iter().map(|figure| format!("{figure:.digits$}")).collect()
}

#[cfg(test)]
mod tests {
    use super::super::result::{IdleCost, IdleRangeCost, TakeoverTimes};
    use super::*;
    use crate::report::json_line;

    fn one() -> ByRole {
        ByRole::new(|_| 1.0)
    }

    #[test]
    fn every_row_has_a_cell_for_each_column() {
        let growth = OperationCost {
            ranges: 4,
            adjudicators: 1,
            storage_nodes: 1,
            query_processors: 1,
            workload: "put",
            ops_per_s: 300.0,
            p50_ms: 2.0,
            p99_ms: 3.0,
            errors: 0,
            cpu_us_per_op: one(),
        };
        let idle = IdleCost {
            ranges: 4,
            cpu_ms_per_s: one(),
            rss_mb: one(),
        };
        let more = IdleRangeCost {
            cpu_us_per_s: one(),
            rss_kb: one(),
        };
        let memory = MemoryUse {
            count: 7,
            rss_mb: one(),
        };
        let recovery = RecoveryTimes {
            log_mb: 16,
            read_s: Some(1.0),
            written_s: None,
            rebuilt_s: Some(2.0),
        };
        let takeover = TakeoverTimes {
            recent: 10,
            killed_s: None,
            moved_s: 0.1,
        };
        let parts = [
            vec![Measurement::Takeover(takeover)],
            vec![Measurement::Growth(growth)],
            vec![Measurement::Idle(idle), Measurement::IdleRange(more)],
            vec![
                Measurement::Memory(memory.clone()),
                Measurement::MemoryPerMillionKeys(MemoryGrowth { rss_mb: one() }),
            ],
            vec![Measurement::Transactions(memory)],
            vec![Measurement::Recovery(recovery)],
        ];
        for results in parts {
            let text = table(&results);
            // The title, the header, and the rows.
            assert_eq!(text.trim_end().lines().count(), results.len() + 2, "{text}");
        }
        assert_eq!(table(&[]), "");
    }

    /// Programs that read the JSON form rely on every name in it.
    #[test]
    fn the_json_form_names_the_measurement() {
        let memory = MemoryUse {
            count: 7,
            rss_mb: one(),
        };
        let expected = concat!(
            r#"{"measurement":"transactions","count":7,"rss_mb":{"total":5.0,"journal":1.0,"adjudicator":1.0,"#,
            r#""storage":1.0,"query":1.0,"router":1.0}}"#
        );
        assert_eq!(json_line(&Measurement::Transactions(memory)), expected);
    }
}
