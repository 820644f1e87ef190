//! Keeps the streams spread over groups of the journal nodes that the cluster has.
//!
//! ```text
//! status of journal nodes and adjudicators ──> policy: a few moves ──> owner of the meta stream
//! ```
//! The owners of the streams carry the moves out (R32). A change names the version of the map for
//! which it was chosen, so routers need no leader election. Nothing runs before a journal node has
//! joined.

mod policy;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::join_all;
use meridian_rpc::groups::changes_to_wire;
use meridian_rpc::internal::change_request::Change;
use meridian_rpc::v1::NodeStatus;
use meridian_types::{GroupId, NodeName, RangeMap, Role, StreamId};
use tokio::time::{Instant, sleep};

use crate::admin::ask;
use crate::members::silence::{self, Since};
use crate::ranges;
use crate::router::Router;
use policy::Survey;

/// The pause between two surveys while the map stays the same.
const INTERVAL: Duration = Duration::from_secs(2);
const SHORTEST_PAUSE: Duration = Duration::from_millis(100);
/// How often the load is measured.
const LOAD_INTERVAL: Duration = Duration::from_secs(4);
/// A record counts once more for so many bytes.
const BYTES_PER_RECORD: u64 = 256;
/// A larger average size counts no more, so that a bulk load moves little.
const MAX_COUNTED_BYTES: u64 = 4 << 10;

/// Runs until the router stops.
pub(crate) async fn run(router: &Arc<Router>) -> ! {
    let mut map = router.map.clone();
    let (mut silence, mut loads) = (Since::new(), Loads::default());
    while map.wait_for(|map| !map.journal.groups.is_empty()).await.is_ok() {
        if silence::acts(router).await {
            let known = map.borrow_and_update().clone();
            round(router, &known, &mut silence, &mut loads).await;
        } else {
            silence = Since::new();
            publish(router, &RangeMap::default(), &[]);
        }
        sleep(SHORTEST_PAUSE).await;
        tokio::select! {
            biased;
            _ = map.changed() => {}
            () = router.env.network.activity().sleep(INTERVAL) => {}
        }
    }
    std::future::pending().await
}

async fn round(router: &Arc<Router>, map: &RangeMap, silence: &mut Since<NodeName>, loads: &mut Loads) {
    let measures = loads.is_due() && map.journal_shape().groups > 1;
    let nodes = map.members.present();
    let asked = nodes.filter(|node| node.has(Role::Journal) || (measures && node.has(Role::Adjudicator)));
    let roles = &[Role::Journal, Role::Adjudicator];
    let asked: Vec<_> = asked
        .map(|node| ask(router.clone(), node.clone(), roles))
        .collect();
    let statuses = join_all(asked).await;
    publish(router, map, &statuses);
    if measures {
        loads.add(map, &statuses);
    }
    let silent = statuses.iter().filter(|status| !status.unreachable.is_empty());
    let silent = silent.map(|status| NodeName(status.node.clone()));
    let replace_after = Duration::from_millis(router.config.replace_after_ms);
    let survey = Survey {
        dead: silence.lasting(silent.clone(), replace_after, Instant::now()),
        silent: silent.collect(),
        loads: loads.per_stream.clone(),
    };
    let changes = policy::plan(map, &survey);
    if changes.is_empty() {
        return;
    }
    let change = Change::Groups(changes_to_wire(&changes));
    match ranges::send_for(router, map.version, change, |last| last).await {
        Ok(_) => tracing::info!(?changes, dead = ?survey.dead, "the journal groups are changed"),
        Err(error) => tracing::debug!(?changes, %error, "the journal groups are not changed yet"),
    }
}

/// Counts the groups by how many of their journal nodes are ready.
fn publish(router: &Router, map: &RangeMap, nodes: &[NodeStatus]) {
    let is_ready = |name: &&NodeName| {
        let own = nodes.iter().filter(|node| node.node == name.0);
        let mut services = own.flat_map(|node| &node.services);
        services.any(|service| service.role == Role::Journal.name() && service.state == "ready")
    };
    let [mut sound, mut at_risk, mut lost] = [0; 3];
    let used: BTreeSet<GroupId> = map.journal.streams.values().map(|of| of.group).collect();
    for voters in used.iter().filter_map(|group| map.journal.groups.get(group)) {
        match voters
            .iter()
            .filter(is_ready)
            .count()
            .checked_sub(voters.len() / 2 + 1)
        {
            None => lost += 1,
            Some(0) if voters.len() > 1 => at_risk += 1,
            Some(_) => sound += 1,
        }
    }
    for (figure, count) in router.figures.journal_groups.iter().zip([sound, at_risk, lost]) {
        figure.store(count, Ordering::Relaxed);
    }
}

/// The records per second of each range, with large ones counted several times, and averaged so
/// that a burst moves nothing. The load that owners report would not do: it counts votes, which
/// append nothing. The renewals of a lease, a few each second, count as records.
#[derive(Default)]
struct Loads {
    per_stream: BTreeMap<StreamId, u64>,
    /// Where the log of each stream ended at the last measurement.
    ends: BTreeMap<StreamId, u64>,
    /// The last lsn and the bytes that each journal node then had of each stream.
    copies: BTreeMap<(String, StreamId), (u64, u64)>,
    /// The average size of the newest records of each stream.
    sizes: BTreeMap<StreamId, u64>,
    measured: Option<Instant>,
}

impl Loads {
    fn is_due(&self) -> bool {
        self.measured.is_none_or(|at| at.elapsed() >= LOAD_INTERVAL)
    }

    /// A copy that was trimmed meanwhile shows too little growth, so the largest size counts.
    fn measure_sizes(&mut self, map: &RangeMap, nodes: &[NodeStatus]) {
        let (before, mut sizes) = (std::mem::take(&mut self.copies), BTreeMap::new());
        for node in nodes {
            for copy in node.services.iter().flat_map(|service| &service.streams) {
                let key = (node.node.clone(), StreamId(copy.stream));
                let size = before.get(&key).and_then(|(lsn, bytes)| {
                    let records = copy.last_lsn.checked_sub(*lsn)?;
                    copy.bytes.checked_sub(*bytes)?.checked_div(records)
                });
                if let Some(size) = size {
                    let largest = sizes.entry(key.1).or_default();
                    *largest = size.min(MAX_COUNTED_BYTES).max(*largest);
                }
                // A copy that is catching up grows by old records.
                if self.ends.get(&key.1).is_none_or(|end| copy.last_lsn >= *end) {
                    self.copies.insert(key, (copy.last_lsn, copy.bytes));
                }
            }
        }
        for (stream, size) in sizes {
            // All copies may have been trimmed, so a size falls slowly.
            let known = self.sizes.entry(stream).or_default();
            *known = size.max(*known * 7 / 8);
        }
        self.sizes.retain(|stream, _| map.by_stream(*stream).is_some());
    }

    fn add(&mut self, map: &RangeMap, nodes: &[NodeStatus]) {
        self.measure_sizes(map, nodes);
        let before = std::mem::take(&mut self.ends);
        let services = nodes.iter().flat_map(|node| &node.services);
        let ranges = services.flat_map(|service| &service.ranges);
        for range in ranges.filter(|range| range.committed_lsn > 0) {
            let end = self.ends.entry(StreamId(range.stream)).or_default();
            *end = range.committed_lsn.max(*end);
        }
        let seconds = self
            .measured
            .replace(Instant::now())
            .map(|at| at.elapsed().as_secs_f64());
        let rate = |stream: &StreamId| {
            let records = self.ends.get(stream)?.checked_sub(*before.get(stream)?)?;
            let bytes = records * self.sizes.get(stream).copied().unwrap_or_default();
            Some(((records + bytes / BYTES_PER_RECORD) as f64 / seconds?) as u64)
        };
        let averaged = map.entries.iter().filter_map(|entry| {
            let average = match (self.per_stream.get(&entry.stream), rate(&entry.stream)) {
                (Some(before), Some(now)) => (before * 7 + now) / 8,
                (before, now) => now.or(before.copied())?,
            };
            Some((entry.stream, average))
        });
        self.per_stream = averaged.collect();
    }
}
