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

/// The figures of a service's status that are published as metrics, with their label values.
type Published = &'static [(&'static str, &'static Family, &'static [&'static str])];

static ROUTER: Published = &[
    (figure::REQUESTS_SERVED, &names::ROUTER_REQUESTS, &[]),
    (figure::SESSIONS_SERVED, &names::ROUTER_SESSIONS, &[]),
    (
        figure::REFUSED_OVERLOADED,
        &names::ROUTER_REFUSED,
        &["overloaded"],
    ),
    (figure::REFUSED_DRAINING, &names::ROUTER_REFUSED, &["draining"]),
    (figure::ANSWERS_BROKEN, &names::ROUTER_BROKEN, &[]),
    (
        figure::SHARDS_UNDER_REPLICATED,
        &names::ROUTER_UNDER_REPLICATED,
        &[],
    ),
    (figure::REPLICAS_ADDED, &names::ROUTER_REPLICAS_ADDED, &[]),
    (figure::REQUESTS, &names::ROUTER_OPEN_REQUESTS, &[]),
    (figure::SESSIONS, &names::ROUTER_OPEN_SESSIONS, &[]),
    (figure::QUERY_PROCESSORS_READY, &names::ROUTER_READY, &[]),
    (
        figure::JOURNAL_GROUPS_SOUND,
        &names::ROUTER_JOURNAL_GROUPS,
        &["sound"],
    ),
    (
        figure::JOURNAL_GROUPS_AT_RISK,
        &names::ROUTER_JOURNAL_GROUPS,
        &["at_risk"],
    ),
    (
        figure::JOURNAL_GROUPS_LOST,
        &names::ROUTER_JOURNAL_GROUPS,
        &["lost"],
    ),
];
static QUERY: Published = &[
    (figure::TRANSACTIONS_BEGUN, &names::QUERY_BEGUN, &[]),
    (figure::TRANSACTIONS_OPEN, &names::QUERY_OPEN, &[]),
    (figure::SESSIONS, &names::QUERY_SESSIONS, &[]),
    (figure::SESSIONS_OPEN, &names::QUERY_OPEN_SESSIONS, &[]),
    (figure::WATCHES_OPEN, &names::QUERY_OPEN_WATCHES, &[]),
    (figure::BYTES_HELD, &names::QUERY_BUFFERED, &[]),
    (figure::REFUSED_OVERLOADED, &names::QUERY_REFUSED, &[]),
    (figure::COMMITS, &names::QUERY_COMMITS, &[]),
    (figure::COMMITS_TOLD_BY_JOURNAL, &names::QUERY_TOLD_EARLY, &[]),
    (figure::KEYS_EXPIRED, &names::QUERY_EXPIRED, &["key"]),
    (figure::LEASES_EXPIRED, &names::QUERY_EXPIRED, &["lease"]),
    (figure::HEDGES_WON, &names::QUERY_HEDGES, &["won"]),
    (figure::HEDGES_LOST, &names::QUERY_HEDGES, &["lost"]),
];
static ADJUDICATOR: Published = &[(figure::QUEUED_REQUESTS, &names::ADJUDICATOR_QUEUE, &[])];
static JOURNAL: Published = &[
    (figure::LOST_COMMITS_ALARMS, &names::JOURNAL_LOST_COMMITS, &[]),
    (figure::WAITING_MESSAGES, &names::JOURNAL_WAITING, &[]),
    (figure::APPEND_CONNECTIONS, &names::JOURNAL_CONNECTIONS, &[]),
    (figure::LOG_BYTES, &names::JOURNAL_LOG, &[]),
    (figure::SLOT_HELD_BYTES, &names::JOURNAL_SLOT_HELD, &[]),
    (figure::SLOT_HOLD_BYTES, &names::JOURNAL_SLOT_LIMIT, &[]),
    (figure::SLOTS_UNREPORTED_S, &names::JOURNAL_SLOTS_UNREPORTED, &[]),
    (figure::LOST_SLOTS, &names::JOURNAL_SLOTS_LOST, &[]),
    (figure::TAIL_BYTES, &names::JOURNAL_TAIL, &[]),
];
static STORAGE: Published = &[
    (figure::ENTRIES_APPLIED, &names::STORAGE_ENTRIES, &[]),
    (figure::VERSIONS_APPLIED, &names::STORAGE_VERSIONS, &[]),
    (figure::VERSIONS_DROPPED, &names::STORAGE_DROPPED, &[]),
    (figure::READS, &names::STORAGE_READS, &[]),
    (figure::READS_WAITED, &names::STORAGE_WAITED, &[]),
    (figure::READS_REFUSED, &names::STORAGE_REFUSED, &[]),
    (figure::READS_TIMED_OUT, &names::STORAGE_TIMED_OUT, &[]),
    (figure::READS_OPEN, &names::STORAGE_OPEN, &[]),
    (figure::READ_BYTES_OPEN, &names::STORAGE_OPEN_BYTES, &[]),
    (figure::CLOSES_ASKED, &names::STORAGE_CLOSES, &[]),
    (figure::FEEDS_OPENED, &names::STORAGE_FEEDS, &[]),
    (figure::FEED_BYTES, &names::STORAGE_FEED_BYTES, &[]),
    (figure::DISK_BYTES, &names::STORAGE_BYTES, &[]),
    (
        figure::CHECKPOINTS_WRITTEN,
        &names::STORAGE_CHECKPOINTS,
        &["written"],
    ),
    (
        figure::CHECKPOINTS_FAILED,
        &names::STORAGE_CHECKPOINTS,
        &["failed"],
    ),
    (figure::CHECKPOINT_BYTES, &names::STORAGE_CHECKPOINT_BYTES, &[]),
    (figure::KEPT_CHECKPOINTS, &names::STORAGE_KEPT, &[]),
    (figure::FILLS, &names::STORAGE_FILLS, &[]),
    (figure::REPLICAS_READY, &names::STORAGE_REPLICAS, &["ready"]),
    (figure::REPLICAS_STARTING, &names::STORAGE_REPLICAS, &["starting"]),
    (figure::REPLICAS_FAILED, &names::STORAGE_REPLICAS, &["failed"]),
    (figure::NEWEST_HITS, &names::STORAGE_HITS, &[]),
    (figure::NEWEST_MISSES, &names::STORAGE_MISSES, &[]),
];
static ARCHIVE: Published = &[
    (figure::FAULTS, &names::ARCHIVE_FAULTS, &[]),
    (figure::WRITING, &names::ARCHIVE_WRITING, &[]),
];
/// The tasks of a SQL node whose failures are published.
const SQL_TASKS: &[&str] = &[
    "garbage",
    "indexes",
    "layers",
    "locks",
    "removals",
    "roles",
    "slots",
    "statistics",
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
    let value = |name: &str| service.figures.get(name).copied().unwrap_or_default();
    let published = match service.role.as_str() {
        "router" => ROUTER,
        "query" => QUERY,
        "adjudicator" => ADJUDICATOR,
        "journal" => JOURNAL,
        "storage" => STORAGE,
        "archive" => ARCHIVE,
        "sql" => {
            for &task in SQL_TASKS {
                let failing_s = value(&format!("{task}{}", figure::FAILING_S));
                set(&names::SQL_FAILING, &[task], failing_s);
            }
            return;
        }
        _ => return,
    };
    for &(name, family, labels) in published {
        set(family, labels, value(name));
    }
}

/// Records the findings of the failure detector, which the services of all roles repeat.
fn record_links(service: &ServiceStatus) {
    let is_slow = names::NODE_SLOW.gauge(&[]);
    if service.figures.contains_key(figure::NODE_SLOW) {
        is_slow.set(1.0);
    }
    for (prefix, fault) in [
        (figure::LINK_LOST, "lost"),
        (figure::LINK_RELAYED, "relayed"),
        (figure::LINK_SLOW, "slow"),
    ] {
        for nodes in service
            .figures
            .keys()
            .filter_map(|name| name.strip_prefix(prefix))
        {
            let peer = nodes.split_once(',').map_or(nodes, |(peer, _relay)| peer);
            set(&names::LINK_FAULT, &[peer, fault], 1);
        }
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
