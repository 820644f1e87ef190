//! Converts a node's status into metrics at each scrape, with a new recorder each time. So a range
//! that has moved to another owner leaves no stale series behind.

use meridian_clock::BoundSource;
use meridian_metrics::{Family, Kind, names};
use meridian_rpc::disk_stall;
use meridian_rpc::figure;
use meridian_rpc::v1::{NodeStatus, OwnedRangeStatus, ServiceStatus};
use metrics_exporter_prometheus::BuildError;

use super::{Labels, sql};
use crate::logging;

/// The figures of the services' status that are published as metrics, with their label values.
static FIGURES: &[(&str, &str, &Family, &[&str])] = &[
    ("router", "requests_served", &names::ROUTER_REQUESTS, &[]),
    ("router", "sessions_served", &names::ROUTER_SESSIONS, &[]),
    (
        "router",
        "refused_overloaded",
        &names::ROUTER_REFUSED,
        &["overloaded"],
    ),
    (
        "router",
        "refused_draining",
        &names::ROUTER_REFUSED,
        &["draining"],
    ),
    ("router", "answers_broken", &names::ROUTER_BROKEN, &[]),
    (
        "router",
        "shards_under_replicated",
        &names::ROUTER_UNDER_REPLICATED,
        &[],
    ),
    ("router", "replicas_added", &names::ROUTER_REPLICAS_ADDED, &[]),
    ("router", "requests", &names::ROUTER_OPEN_REQUESTS, &[]),
    ("router", "sessions", &names::ROUTER_OPEN_SESSIONS, &[]),
    ("router", "query_processors_ready", &names::ROUTER_READY, &[]),
    (
        "router",
        "journal_groups_sound",
        &names::ROUTER_JOURNAL_GROUPS,
        &["sound"],
    ),
    (
        "router",
        "journal_groups_at_risk",
        &names::ROUTER_JOURNAL_GROUPS,
        &["at_risk"],
    ),
    (
        "router",
        "journal_groups_lost",
        &names::ROUTER_JOURNAL_GROUPS,
        &["lost"],
    ),
    ("query", "transactions_begun", &names::QUERY_BEGUN, &[]),
    ("query", "transactions_open", &names::QUERY_OPEN, &[]),
    ("query", "sessions", &names::QUERY_SESSIONS, &[]),
    ("query", "sessions_open", &names::QUERY_OPEN_SESSIONS, &[]),
    ("query", "watches_open", &names::QUERY_OPEN_WATCHES, &[]),
    ("query", "bytes_held", &names::QUERY_BUFFERED, &[]),
    ("query", "refused_overloaded", &names::QUERY_REFUSED, &[]),
    ("query", figure::COMMITS, &names::QUERY_COMMITS, &[]),
    ("query", "commits_told_by_journal", &names::QUERY_TOLD_EARLY, &[]),
    ("query", "keys_expired", &names::QUERY_EXPIRED, &["key"]),
    ("query", "leases_expired", &names::QUERY_EXPIRED, &["lease"]),
    ("query", "hedges_won", &names::QUERY_HEDGES, &["won"]),
    ("query", "hedges_lost", &names::QUERY_HEDGES, &["lost"]),
    ("sql", "garbage_failing_s", &names::SQL_FAILING, &["garbage"]),
    ("sql", "indexes_failing_s", &names::SQL_FAILING, &["indexes"]),
    ("sql", "layers_failing_s", &names::SQL_FAILING, &["layers"]),
    ("sql", "locks_failing_s", &names::SQL_FAILING, &["locks"]),
    ("sql", "removals_failing_s", &names::SQL_FAILING, &["removals"]),
    ("sql", "roles_failing_s", &names::SQL_FAILING, &["roles"]),
    ("sql", "slots_failing_s", &names::SQL_FAILING, &["slots"]),
    (
        "sql",
        "statistics_failing_s",
        &names::SQL_FAILING,
        &["statistics"],
    ),
    ("adjudicator", "queued_requests", &names::ADJUDICATOR_QUEUE, &[]),
    (
        "journal",
        "lost_commits_alarms",
        &names::JOURNAL_LOST_COMMITS,
        &[],
    ),
    ("journal", "waiting_messages", &names::JOURNAL_WAITING, &[]),
    ("journal", "append_connections", &names::JOURNAL_CONNECTIONS, &[]),
    ("journal", figure::LOG_BYTES, &names::JOURNAL_LOG, &[]),
    ("journal", "slot_held_bytes", &names::JOURNAL_SLOT_HELD, &[]),
    (
        "journal",
        figure::SLOT_HOLD_BYTES,
        &names::JOURNAL_SLOT_LIMIT,
        &[],
    ),
    (
        "journal",
        figure::SLOTS_UNREPORTED_S,
        &names::JOURNAL_SLOTS_UNREPORTED,
        &[],
    ),
    ("journal", "lost_slots", &names::JOURNAL_SLOTS_LOST, &[]),
    ("journal", "tail_bytes", &names::JOURNAL_TAIL, &[]),
    ("storage", "entries_applied", &names::STORAGE_ENTRIES, &[]),
    ("storage", "versions_applied", &names::STORAGE_VERSIONS, &[]),
    ("storage", "versions_dropped", &names::STORAGE_DROPPED, &[]),
    ("storage", figure::READS, &names::STORAGE_READS, &[]),
    ("storage", "reads_waited", &names::STORAGE_WAITED, &[]),
    ("storage", "reads_refused", &names::STORAGE_REFUSED, &[]),
    ("storage", "reads_timed_out", &names::STORAGE_TIMED_OUT, &[]),
    ("storage", "reads_open", &names::STORAGE_OPEN, &[]),
    ("storage", "read_bytes_open", &names::STORAGE_OPEN_BYTES, &[]),
    ("storage", "closes_asked", &names::STORAGE_CLOSES, &[]),
    ("storage", "feeds_opened", &names::STORAGE_FEEDS, &[]),
    ("storage", "feed_bytes", &names::STORAGE_FEED_BYTES, &[]),
    ("storage", "disk_bytes", &names::STORAGE_BYTES, &[]),
    (
        "storage",
        "checkpoints_written",
        &names::STORAGE_CHECKPOINTS,
        &["written"],
    ),
    (
        "storage",
        "checkpoints_failed",
        &names::STORAGE_CHECKPOINTS,
        &["failed"],
    ),
    (
        "storage",
        "checkpoint_bytes",
        &names::STORAGE_CHECKPOINT_BYTES,
        &[],
    ),
    ("storage", figure::KEPT_CHECKPOINTS, &names::STORAGE_KEPT, &[]),
    ("storage", "fills", &names::STORAGE_FILLS, &[]),
    (
        "storage",
        figure::REPLICAS_READY,
        &names::STORAGE_REPLICAS,
        &["ready"],
    ),
    (
        "storage",
        "replicas_starting",
        &names::STORAGE_REPLICAS,
        &["starting"],
    ),
    (
        "storage",
        "replicas_failed",
        &names::STORAGE_REPLICAS,
        &["failed"],
    ),
    ("storage", "newest_hits", &names::STORAGE_HITS, &[]),
    ("storage", "newest_misses", &names::STORAGE_MISSES, &[]),
    ("archive", figure::FAULTS, &names::ARCHIVE_FAULTS, &[]),
    ("archive", figure::WRITING, &names::ARCHIVE_WRITING, &[]),
];

/// The status in the text format of Prometheus.
pub(super) fn status(labels: &Labels, status: &NodeStatus) -> Result<String, BuildError> {
    let recorder = labels.recorder()?;
    metrics::with_local_recorder(&recorder, || record(status));
    let mut text = recorder.handle().render();
    let of_sql = status.services.iter().find(|service| service.role == "sql");
    text.extend(of_sql.map(|service| sql::render(labels, service)));
    Ok(text)
}

fn record(status: &NodeStatus) {
    names::BUILD.gauge(&[&status.version]).set(1.0);
    set(&names::UPTIME, &[], status.uptime_s);
    set(&names::MEMORY, &[], resident_bytes().unwrap_or_default());
    names::CLOCK_BOUND.gauge(&[]).set(seconds(status.clock_bound, 0));
    set(&names::CLOCK_HEALTHY, &[], u64::from(status.clock_healthy));
    for source in BoundSource::all() {
        let is_used = status.clock_source == source.name();
        set(&names::CLOCK_SOURCE, &[source.name()], u64::from(is_used));
    }
    let ends = [status.certificate_expires, status.authority_expires];
    if let Some(first) = ends.into_iter().filter(|end| *end > 0).min() {
        let expires = first.saturating_mul(1_000_000_000);
        let left = seconds(expires, status.clock_latest);
        names::CERTIFICATE.gauge(&[]).set(left);
    }
    set(&names::LOG_LOST, &[], logging::lost_lines());
    set(&names::PANICS, &[], logging::panics());
    if status.disk_bytes > 0 {
        set(&names::DISK, &[], status.disk_bytes);
        set(&names::DISK_FREE, &[], status.disk_free_bytes);
        let room = status
            .services
            .iter()
            .find_map(|service| service.figures.get(figure::DISK_ROOM_BYTES));
        set(
            &names::DISK_ROOM,
            &[],
            room.copied().unwrap_or(status.disk_free_bytes),
        );
    }
    let stalls = status
        .services
        .iter()
        .filter_map(|service| service.figures.get(disk_stall::FIGURE));
    set(
        &names::DISK_STALLED,
        &[],
        stalls.max().copied().unwrap_or_default(),
    );
    for service in &status.services {
        let is_ready = u64::from(service.state == "ready");
        set(&names::READY, &[&service.role], is_ready);
        record_figures(service);
        record_links(service);
        match service.role.as_str() {
            "adjudicator" => record_ranges(&service.ranges, status),
            "journal" => record_streams(service),
            "archive" => {
                let figure = |name| service.figures.get(name).copied().unwrap_or_default();
                names::ARCHIVE_LOSS
                    .gauge(&[])
                    .set(match figure(figure::RESTORABLE_TO) {
                        0 => f64::INFINITY,
                        _ => figure(figure::DATA_LOSS_MS) as f64 / 1e3,
                    });
            }
            "storage" => {
                record_applied(service, status);
                record_checkpoint(service, status);
            }
            _ => {}
        }
    }
}

fn record_figures(service: &ServiceStatus) {
    for (_, figure, family, values) in FIGURES.iter().filter(|(role, ..)| *role == service.role) {
        set(
            family,
            values,
            service.figures.get(*figure).copied().unwrap_or_default(),
        );
    }
}

/// Records the findings of the failure detector, which the services of all roles repeat.
fn record_links(service: &ServiceStatus) {
    let is_slow = names::NODE_SLOW.gauge(&[]);
    if service.figures.contains_key(figure::NODE_SLOW) {
        is_slow.set(1.0);
    }
    let figures = service.figures.keys();
    for (fault, nodes) in figures.filter_map(|figure| figure.strip_prefix("link_")?.split_once(':')) {
        let peer = nodes.split_once(',').map_or(nodes, |(peer, _relay)| peer);
        set(&names::LINK_FAULT, &[peer, fault], 1);
    }
}

/// Records the ranges that this node owns. Other ranges are reported by their owners.
fn record_ranges(ranges: &[OwnedRangeStatus], status: &NodeStatus) {
    let of = |role: &'static str| {
        ranges
            .iter()
            .filter(move |range| range.role == role && !range.retired)
    };
    set(&names::ADJUDICATOR_OWNED, &[], of("owner").count() as u64);
    set(
        &names::ADJUDICATOR_RECOVERING,
        &[],
        of("recovering").count() as u64,
    );
    for range in of("owner") {
        let (id, stream) = (range.range.to_string(), range.stream.to_string());
        let labels = [id.as_str(), stream.as_str()];
        set(&names::RANGE_EPOCH, &labels, range.epoch);
        set(&names::RANGE_LAST, &labels, range.last_lsn);
        set(&names::RANGE_COMMITTED, &labels, range.committed_lsn);
        let lease = seconds(range.lease_end, status.clock_latest);
        names::RANGE_LEASE.gauge(&labels).set(lease);
        names::RANGE_LEAD.gauge(&labels).set(seconds(range.lead_ns, 0));
        if range.closed > 0 {
            let lag = seconds(status.clock_earliest, range.closed);
            names::RANGE_CLOSED.gauge(&labels).set(lag);
        }
        for (journal, acknowledged) in &range.replicas {
            let labels = [id.as_str(), stream.as_str(), journal.as_str()];
            let lag = range.last_lsn.saturating_sub(*acknowledged);
            set(&names::RANGE_REPLICA_LAG, &labels, lag);
        }
    }
}

fn record_streams(service: &ServiceStatus) {
    for stream in &service.streams {
        let id = stream.stream.to_string();
        set(&names::JOURNAL_EPOCH, &[&id], stream.promised_epoch);
        set(&names::JOURNAL_LAST, &[&id], stream.last_lsn);
        set(&names::JOURNAL_COMMITTED, &[&id], stream.committed_lsn);
        set(&names::JOURNAL_BYTES, &[&id], stream.bytes);
    }
}

fn record_applied(service: &ServiceStatus, status: &NodeStatus) {
    for applied in &service.applied {
        let id = applied.stream.to_string();
        set(&names::STORAGE_APPLIED, &[&id], applied.applied_lsn);
        if applied.closed > 0 {
            let lag = seconds(status.clock_earliest, applied.closed);
            names::STORAGE_CLOSED.gauge(&[&id]).set(lag);
        }
    }
}

fn record_checkpoint(service: &ServiceStatus, status: &NodeStatus) {
    let figure = |name| service.figures.get(name).copied().unwrap_or_default();
    let took = seconds(figure(figure::CHECKPOINT_MS) * 1_000_000, 0);
    names::STORAGE_CHECKPOINT_SECONDS.gauge(&[]).set(took);
    let begun = figure(figure::CHECKPOINT_BEGUN);
    let age = match begun {
        0 => status.uptime_s as f64,
        begun => seconds(status.clock_latest, begun),
    };
    names::STORAGE_CHECKPOINT_AGE.gauge(&[]).set(age);
}

fn set(family: &Family, values: &[&str], value: u64) {
    if family.kind == Kind::Counter {
        family.counter(values).absolute(value);
    } else {
        family.gauge(values).set(value as f64);
    }
}

/// The time from `from` to `to`, both in nanoseconds, in seconds. Negative if `to` is earlier.
fn seconds(to: u64, from: u64) -> f64 {
    (i128::from(to) - i128::from(from)) as f64 / 1e9
}

/// The resident memory of the process, as Linux reports it.
fn resident_bytes() -> Option<u64> {
    let statm = std::fs::read_to_string("/proc/self/statm").ok()?;
    let pages: u64 = statm.split_whitespace().nth(1)?.parse().ok()?;
    pages.checked_mul(rustix::param::page_size() as u64)
}
