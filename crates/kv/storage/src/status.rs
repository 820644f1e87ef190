//! Sums up the replicas of a node for its status and its readiness.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};

use meridian_rpc::convert::range_to_bytes;
use meridian_rpc::figure;
use meridian_rpc::v1::{AppliedStatus, ReplicaStatus, ServiceStatus};
use meridian_types::{RangeMap, ReplicaId, Timestamp};
use tokio::time::Instant;

use crate::node::{Node, Slot, Table};
use crate::shared::{Figures, Shared};

const READY: &str = "ready";

type Totals = BTreeMap<&'static str, u64>;

/// Adds the monotonic counters of a replica.
pub(crate) fn add_counters(figures: &Figures, totals: &mut Totals) {
    let counters = [
        (figure::ENTRIES_APPLIED, &figures.entries_applied),
        (figure::VERSIONS_APPLIED, &figures.versions_applied),
        (figure::VERSIONS_DROPPED, &figures.versions_dropped),
        (figure::FEEDS_OPENED, &figures.feeds_opened),
        (figure::FEED_BYTES, &figures.feed_bytes),
        (figure::CLOSES_ASKED, &figures.closes_asked),
        (figure::READS, &figures.reads),
        (figure::READS_WAITED, &figures.reads_waited),
        (figure::READS_REFUSED, &figures.reads_refused),
        (figure::READS_TIMED_OUT, &figures.reads_timed_out),
        (figure::CHECKPOINTS_WRITTEN, &figures.checkpoints_written),
        ("checkpoint_written_bytes", &figures.checkpoint_written_bytes),
        (figure::CHECKPOINTS_FAILED, &figures.checkpoints_failed),
        (figure::FILLS, &figures.fills),
        (figure::NEWEST_HITS, &figures.lookups.hits),
        (figure::NEWEST_MISSES, &figures.lookups.misses),
    ];
    for (name, counter) in counters {
        *totals.entry(name).or_default() += load(counter);
    }
}

/// Whether the node can answer reads of all keys that it is meant to serve.
pub(crate) fn is_ready(node: &Node) -> bool {
    let table = node.table.borrow();
    !node.shutdown.is_cancelled() && !table.awaits_map && table.needed().all(|(_, slot)| slot.is_ready())
}

/// The status of the node, without its role.
pub(crate) fn of(node: &Node, now: Timestamp) -> ServiceStatus {
    let (table, map) = (node.table.borrow(), node.owners.map());
    let figures = figures(node, &table, now).into_iter();
    let replicas = table.slots.iter().map(|(id, slot)| slot.status(*id));
    ServiceStatus {
        state: state(node, &table),
        applied: applied(&table, &map),
        figures: figures.map(|(name, value)| (name.to_owned(), value)).collect(),
        oldest_pin: node
            .common
            .pins
            .lock()
            .status(Instant::now(), load(&node.common.disk_bytes)),
        replicas: replicas.collect(),
        ..ServiceStatus::default()
    }
}

/// The state of the first replica that keeps the node from being ready.
fn state(node: &Node, table: &Table) -> String {
    if let Some(why) = node.failure.get() {
        return format!("failed: {why}");
    }
    if node.shutdown.is_cancelled() {
        return "stopping".to_owned();
    }
    if table.awaits_map {
        return "waiting for a range map that lists its replicas".to_owned();
    }
    match table.needed().find(|(_, slot)| !slot.is_ready()) {
        Some((&ReplicaId::CONFIGURED, slot)) => slot.state(),
        Some((id, slot)) => format!("{} (replica {id})", slot.state()),
        None => READY.to_owned(),
    }
}

/// The progress of the replica that is furthest behind, for the streams of the current map and
/// those of earlier maps.
fn applied(table: &Table, map: &RangeMap) -> Vec<AppliedStatus> {
    let needed = table.needed().filter_map(|(_, slot)| slot.running.as_ref());
    let replicas: Vec<_> = needed.map(|shared| (shared, shared.applied())).collect();
    if replicas.is_empty() {
        return Vec::new();
    }
    let mut streams: BTreeSet<_> = map.entries.iter().map(|range| range.stream).collect();
    streams.extend(replicas.iter().flat_map(|(_, lsns)| lsns.keys().copied()));
    let applied = streams.into_iter().map(|stream| {
        let lsns = replicas
            .iter()
            .map(|(_, lsns)| lsns.get(&stream).map_or(0, |lsn| lsn.0));
        let closed = map.by_stream(stream).and_then(|range| {
            let all = replicas.iter().map(|(shared, _)| shared);
            let holders = all.filter(|shared| range.set.overlaps(&shared.config.keys));
            holders.map(|shared| shared.closed(range.id).0).min()
        });
        AppliedStatus {
            stream: stream.0,
            applied_lsn: lsns.min().unwrap_or_default(),
            closed: closed.unwrap_or_default(),
        }
    });
    applied.collect()
}

fn figures(node: &Node, table: &Table, now: Timestamp) -> Totals {
    type Pick = fn(&Figures) -> &AtomicU64;
    let all = |pick: Pick| table.running().map(move |shared| load(pick(&shared.figures)));
    let highest = |pick: Pick| all(pick).max().unwrap_or_default();
    let lowest_needed = |pick: Pick| {
        let replicas = table.needed().map(|(_, slot)| slot.running.as_ref());
        replicas
            .map(|shared| shared.map_or(0, |shared| load(pick(&shared.figures))))
            .min()
    };
    let count = |has: fn(&Slot) -> bool| table.slots.values().filter(|slot| has(slot)).count() as u64;
    let (common, config) = (&node.common, &node.config);
    let horizon = table.running().map(|shared| shared.horizon().0).max();
    let mut totals = table.past.clone();
    // A node without replicas has all figures too.
    add_counters(&Figures::default(), &mut totals);
    table
        .running()
        .for_each(|shared| add_counters(&shared.figures, &mut totals));
    *totals.entry(figure::READS).or_default() += load(&common.other_requests);
    totals.extend([
        (figure::DISK_BYTES, load(&common.disk_bytes)),
        (figure::CHECKPOINT_BYTES, all(|of| &of.checkpoint_bytes).sum()),
        (
            figure::CHECKPOINT_BEGUN,
            lowest_needed(|of| &of.checkpoint_begun).unwrap_or(now.0),
        ),
        ("checkpoint_files", all(|of| &of.checkpoint_files).sum()),
        (figure::CHECKPOINT_MS, highest(|of| &of.checkpoint_ms)),
        (figure::CHECKPOINT_FAILING, highest(|of| &of.checkpoint_failing)),
        (
            figure::RECOVERABLE,
            lowest_needed(|of| &of.recoverable).unwrap_or(u64::from(!table.awaits_map)),
        ),
        ("horizon", horizon.unwrap_or_default()),
        ("stores_aside", load(&node.disk.stores_aside)),
        (figure::KEPT_CHECKPOINTS, load(&node.disk.kept_checkpoints)),
        ("cache_bytes", config.cache_bytes),
        ("newest_cache_bytes", config.newest_cache_bytes),
        (
            figure::READS_OPEN,
            common.reads_open.load(Ordering::Relaxed) as u64,
        ),
        (
            figure::READ_BYTES_OPEN,
            common.read_bytes_open.load(Ordering::Relaxed) as u64,
        ),
        (figure::REPLICAS_READY, count(Slot::is_ready)),
        (
            figure::REPLICAS_STARTING,
            count(|slot| !slot.is_ready() && !slot.has_failed()),
        ),
        (figure::REPLICAS_FAILED, count(Slot::has_failed)),
    ]);
    let room = load(&common.room_bytes);
    totals.extend((room < u64::MAX).then_some((figure::REPLICA_ROOM_BYTES, room)));
    totals
}

impl Slot {
    fn is_ready(&self) -> bool {
        self.running.as_ref().is_some_and(|shared| shared.is_ready())
    }

    /// If this lasts, the placement replaces the replica, so that the journal is trimmed again.
    fn has_failed(&self) -> bool {
        self.failure.is_some() || self.running.as_deref().is_some_and(lacks_room)
    }

    fn state(&self) -> String {
        match (&self.running, &self.failure) {
            (Some(shared), _) => state_of(shared),
            (None, Some(why)) => format!("failed: {why}"),
            (None, None) => "opening or closing its store".to_owned(),
        }
    }

    fn status(&self, id: ReplicaId) -> ReplicaStatus {
        let (start, end) = range_to_bytes(self.assignment.keys.clone());
        let mut status = ReplicaStatus::default();
        if let Some(shared) = &self.running {
            let figures = &shared.figures;
            status = shared.usage.report();
            status.recoverable = load(&figures.recoverable) == 1;
            status.disk_bytes = load(&figures.disk_bytes);
            status.checkpoint_bytes = load(&figures.checkpoint_bytes);
            if shared.restore_status().is_some() {
                (status.copied_bytes, status.copy_bytes) =
                    (load(&figures.copied_bytes), load(&figures.copy_bytes));
            }
        }
        ReplicaStatus {
            id: id.0,
            start,
            end,
            state: self.state(),
            ready: self.is_ready(),
            failed: self.has_failed(),
            ..status
        }
    }
}

fn lacks_room(shared: &Shared) -> bool {
    shared.figures.copy_lacks_room.load(Ordering::Relaxed)
}

fn state_of(shared: &Shared) -> String {
    if let Some(why) = shared.failure() {
        return format!("failed: {why}");
    }
    if let Some(what) = shared.restore_status() {
        let advice = match lacks_room(shared) {
            true => ". The disk had no room for the last copy: free space, or enlarge it",
            false => "",
        };
        return format!("filling: {what}{advice}");
    }
    match shared.figures.feed_connected.load(Ordering::Relaxed) {
        _ if shared.is_ready() => READY.to_owned(),
        true => "catching up with the journal".to_owned(),
        false => "not connected to a journal node".to_owned(),
    }
}

fn load(figure: &AtomicU64) -> u64 {
    figure.load(Ordering::Relaxed)
}
