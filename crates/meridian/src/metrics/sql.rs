//! The metrics of SQL. The engine counts without a recorder, and reports figures in its status.

use meridian_metrics::{Family, Kind, names};
use meridian_rpc::v1::ServiceStatus;
use meridian_sql_gateway::figure::{self, labelled};
use metrics_exporter_prometheus::formatting::{sanitize_description, sanitize_label_value};

use super::Labels;

/// The figures and their metrics. In the status, the value of a label follows the name and a dot.
/// Times are in microseconds.
static FIGURES: &[(&str, &Family)] = &[
    (figure::STATEMENTS, &names::SQL_STATEMENTS),
    (figure::ERRORS, &names::SQL_ERRORS),
    (figure::TRANSACTIONS, &names::SQL_TRANSACTIONS),
    (figure::OLDEST_TRANSACTION_US, &names::SQL_OLDEST),
    (figure::CONFLICTS, &names::SQL_CONFLICTS),
    (figure::REPLAYS, &names::SQL_REPLAYS),
    (figure::LOCK_WAITS, &names::SQL_LOCK_WAITS),
    (figure::LOCK_WAIT_US, &names::SQL_LOCK_WAIT_TIME),
    (figure::DEADLOCKS, &names::SQL_DEADLOCKS),
    (figure::SESSIONS, &names::SQL_SESSIONS),
    (figure::REFUSED, &names::SQL_REFUSED),
    (figure::FAILED_LOGINS, &names::SQL_FAILED_LOGINS),
    (figure::MEMORY_BYTES, &names::SQL_MEMORY),
    (figure::MEMORY_LIMIT_BYTES, &names::SQL_MEMORY_LIMIT),
    (figure::OUT_OF_MEMORY, &names::SQL_OUT_OF_MEMORY),
    (figure::TEMP_BYTES, &names::SQL_TEMP),
    (figure::TEMP_LIMIT_BYTES, &names::SQL_TEMP_LIMIT),
    (figure::SPILLED_BYTES, &names::SQL_SPILLED),
    (figure::SUBSCRIPTION_WORKERS, &names::SQL_WORKERS),
    (figure::SUBSCRIPTION_ERRORS, &names::SQL_WORKER_ERRORS),
    (figure::SUBSCRIPTION_LAG_US, &names::SQL_WORKER_LAG),
];

/// The figures in the text format of Prometheus. A recorder takes neither the counts of buckets nor
/// fractions for counters.
pub(super) fn render(labels: &Labels, service: &ServiceStatus) -> String {
    let [node, region] = [&labels.node, &labels.region].map(|value| sanitize_label_value(value));
    let common = format!("node=\"{node}\",region=\"{region}\"");
    let mut text = String::new();
    for (wanted, family) in FIGURES {
        text += &head(family);
        let unit = if wanted.ends_with("_us") { 1e6 } else { 1.0 };
        let mut series = Vec::from_iter(service.figures.iter().filter_map(|(figure, value)| {
            let own = match (figure.strip_prefix(*wanted)?, family.labels) {
                ("", []) => String::new(),
                (rest, [label]) => format!(",{label}=\"{}\"", rest.strip_prefix('.')?),
                _ => return None,
            };
            Some(format!(
                "{}{{{common}{own}}} {}\n",
                family.name,
                *value as f64 / unit
            ))
        }));
        series.sort();
        text.extend(series);
    }
    text + &durations(&common, service)
}

fn head(family: &Family) -> String {
    let (name, help) = (family.name, sanitize_description(family.help));
    format!("# HELP {name} {help}\n# TYPE {name} {}\n", family.kind.name())
}

/// The histogram of statements.
fn durations(common: &str, service: &ServiceStatus) -> String {
    let family = &names::SQL_DURATION;
    let Kind::Histogram(bounds) = family.kind else {
        return String::new();
    };
    let value = |name: &str| service.figures.get(name).copied().unwrap_or_default();
    let (name, mut text, mut count) = (family.name, head(family), 0);
    for bound in bounds {
        count += value(&labelled(figure::LATENCY_US, &format!("{:.0}", bound * 1e6)));
        text += &format!("{name}_bucket{{{common},le=\"{bound}\"}} {count}\n");
    }
    count += value(&labelled(figure::LATENCY_US, figure::LAST_BUCKET));
    text += &format!("{name}_bucket{{{common},le=\"+Inf\"}} {count}\n");
    text += &format!(
        "{name}_sum{{{common}}} {}\n",
        value(figure::STATEMENT_TIME_US) as f64 / 1e6
    );
    text + &format!("{name}_count{{{common}}} {count}\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn figures_become_series_with_labels_seconds_and_cumulative_buckets() {
        let figures = [
            ("sessions.idle", 2),
            ("sessions_open", 9),
            ("lock_wait_us", 1_500_000),
            ("latency_us.50", 3),
            ("latency_us.250", 4),
            ("latency_us.more", 1),
        ];
        let service = ServiceStatus {
            figures: figures.map(|(name, value)| (name.to_owned(), value)).into(),
            ..ServiceStatus::default()
        };
        let labels = Labels {
            node: "n".to_owned(),
            region: "r".to_owned(),
        };
        let text = render(&labels, &service).replace("node=\"n\",region=\"r\"", "");
        for expected in [
            "meridian_sql_sessions{,state=\"idle\"} 2",
            "meridian_sql_lock_wait_seconds_total{} 1.5",
            "meridian_sql_statement_seconds_bucket{,le=\"0.0001\"} 3",
            "meridian_sql_statement_seconds_bucket{,le=\"60\"} 7",
            "meridian_sql_statement_seconds_count{} 8",
        ] {
            assert!(text.lines().any(|line| line == expected), "{expected}\n{text}");
        }
        assert!(!text.contains("} 9"), "{text}");
    }
}
