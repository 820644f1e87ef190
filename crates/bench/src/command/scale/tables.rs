//! Tables of the results.

use meridian::config::Role;

use super::by_role::ByRole;
use super::result::Measurement;
use crate::report::{self, Row, fixed};

/// A table of results of one kind, and of their growth.
pub(super) fn table(results: &[Measurement]) -> String {
    let Some(first) = results.first() else {
        return String::new();
    };
    let (title, text_columns) = match first {
        Measurement::Growth(_) => ("Processor time of servers, us per operation", 0),
        Measurement::Idle(_) | Measurement::IdleRange(_) => (
            "Idle: processor time, ms per second, and memory of all servers, MB",
            1,
        ),
        Measurement::Memory(_)
        | Measurement::MemoryPerMillionKeys(_)
        | Measurement::Transactions(_)
        | Measurement::MemoryPerThousandTransactions(_) => ("Memory of servers, MB", 1),
        Measurement::Recovery(_) => ("Recovery", 0),
        Measurement::Loading(_) => ("Loading, and memory of servers, MB", 0),
        Measurement::LargeReads(_) => ("Random reads", 1),
        Measurement::Restart(_) => ("Restart without page cache", 1),
        Measurement::Takeover(_) => ("Takeover", 0),
    };
    let table = report::table(text_columns, results.iter().map(row).collect());
    format!("{title}\n{table}\n")
}

fn row(one: &Measurement) -> Row<'static> {
    match one {
        Measurement::Growth(cost) => {
            let first = vec![
                ("ranges", cost.ranges.to_string()),
                ("adj.", cost.adjudicators.to_string()),
                ("stor.", cost.storage_nodes.to_string()),
                ("query p.", cost.query_processors.to_string()),
                ("workload", cost.workload.to_string()),
                ("ops/s", fixed(cost.ops_per_s, 0)),
                ("p50 ms", fixed(cost.p50_ms, 2)),
                ("p99 ms", fixed(cost.p99_ms, 2)),
                ("errors", cost.errors.to_string()),
            ];
            with_figures(first, &cost.cpu_us_per_op, 0)
        }
        Measurement::Idle(idle) => {
            let first = vec![
                ("ranges", idle.ranges.to_string()),
                ("rss MB", fixed(idle.rss_mb.total, 1)),
            ];
            with_figures(first, &idle.cpu_ms_per_s, 2)
        }
        Measurement::IdleRange(more) => {
            let first = vec![
                ("ranges", "one more costs".to_owned()),
                ("rss MB", fixed(more.rss_kb.total / 1024.0, 3)),
            ];
            with_figures(first, &more.cpu_us_per_s.times(1e-3), 3)
        }
        Measurement::Memory(used) => with_figures(vec![("keys", used.count.to_string())], &used.rss_mb, 1),
        Measurement::Transactions(used) => {
            let first = vec![("open transactions", used.count.to_string())];
            with_figures(first, &used.rss_mb, 2)
        }
        Measurement::MemoryPerMillionKeys(more) => {
            let first = vec![("keys", "a million more cost".to_owned())];
            with_figures(first, &more.rss_mb, 1)
        }
        Measurement::MemoryPerThousandTransactions(more) => {
            let first = vec![("open transactions", "a thousand more cost".to_owned())];
            with_figures(first, &more.rss_mb, 2)
        }
        Measurement::Recovery(times) => vec![
            ("log MB", times.log_mb.to_string()),
            ("killed: read again s", seconds(times.read_s)),
            ("written again s", seconds(times.written_s)),
            ("disk lost: read again s", seconds(times.rebuilt_s)),
        ],
        Measurement::Loading(part) => {
            let first = vec![
                ("keys", part.keys.to_string()),
                ("keys/s", fixed(part.keys_per_s, 0)),
            ];
            with_figures(first, &part.rss_mb, 0)
        }
        Measurement::LargeReads(times) => vec![
            ("", times.what.to_string()),
            ("clients", times.clients.to_string()),
            ("ops/s", fixed(times.ops_per_s, 0)),
            ("p50 ms", fixed(times.p50_ms, 3)),
            ("p99 ms", fixed(times.p99_ms, 2)),
            ("disk KiB", fixed(times.disk_kib, 1)),
            ("errors", times.errors.to_string()),
        ],
        Measurement::Restart(times) => vec![
            ("killed", times.killed.to_string()),
            ("read again s", seconds(times.read_s)),
            ("written again s", seconds(times.written_s)),
        ],
        Measurement::Takeover(times) => vec![
            ("recent transactions", times.recent.to_string()),
            ("owner killed: written again s", seconds(times.killed_s)),
            ("back: longest write s", fixed(times.moved_s, 2)),
        ],
    }
}

/// `None` is a timeout after a minute.
fn seconds(time: Option<f64>) -> String {
    time.map_or_else(|| "not in 60".to_owned(), |time| format!("{time:.2}"))
}

fn with_figures(mut row: Row<'static>, by_role: &ByRole, digits: usize) -> Row<'static> {
    row.push(("all", fixed(by_role.total, digits)));
    row.extend(Role::NEEDED.map(|role| (role.name(), fixed(by_role.of(role), digits))));
    row
}

#[cfg(test)]
mod tests {
    use super::super::result::{
        IdleCost, IdleRangeCost, MemoryGrowth, MemoryUse, OperationCost, RecoveryTimes, TakeoverTimes,
    };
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
