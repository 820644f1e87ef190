//! What all tasks of one adjudicator process share.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use meridian_clock::Interval;
use meridian_protocol::quorum::Voters;
use meridian_rpc::Env;
use meridian_rpc::committed::CommittedWatch;
use meridian_rpc::internal::StreamLsn;
use meridian_rpc::meta::Logged;
use meridian_rpc::owner::Owners;
use meridian_types::{KeySet, Members, NodeName, RangeId, RangeMap, RangeMapEntry, Role, StreamId};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::config::Config;
use crate::exchange::Exchange;
use crate::inheritance::Inheritance;
use crate::journal_nodes::JournalNodes;
use crate::metrics::Metrics;
use crate::outdated::Outdated;
use crate::round_trips::RoundTrips;
use crate::young_ranges::YoungRanges;

/// The settings of the process, and its connections to other nodes. Set once at the start.
pub(crate) struct Context {
    pub(crate) config: Config,
    pub(crate) env: Env,
    pub(crate) map: watch::Receiver<Arc<RangeMap>>,
    pub(crate) logged: watch::Receiver<Logged>,
    pub(crate) journals: JournalNodes,
    /// Whether more than one region has storage nodes. Kept, because each decision needs the lead.
    pub(crate) has_several_regions: AtomicBool,
    pub(crate) round_trips: RoundTrips,
    pub(crate) young_ranges: Mutex<YoungRanges>,
    /// The owners of the other streams, as far as this process knows.
    pub(crate) owners: Owners,
    /// What the nearest journal node knows to be committed.
    pub(crate) committed: CommittedWatch,
    /// The nodes that prevent deletions of key ranges.
    pub(crate) outdated: Outdated,
    pub(crate) inheritance: Inheritance,
    /// The links to the other adjudicators.
    pub(crate) exchange: Exchange,
    pub(crate) metrics: Arc<Metrics>,
    /// Permits for planned moves: this process makes a limited number at a time.
    pub(crate) moves: Arc<Semaphore>,
    /// Permits for requests that wait for locks or turns, in all ranges of this process: half of
    /// those of one connection.
    pub(crate) parked: Arc<Semaphore>,
    /// When the process began. Its ranges close at the same times, counted from there.
    pub(crate) started: Instant,
    /// Cancelled for a clean shutdown.
    pub(crate) shutdown: CancellationToken,
}

impl Context {
    pub(crate) fn now(&self) -> Interval {
        self.env.clock.now()
    }

    /// Lets the default lead follow the members of the cluster.
    pub(crate) fn note_members(&self, members: &Members) {
        let regions: BTreeSet<_> = members.serving(Role::Storage).map(|node| &node.region).collect();
        self.has_several_regions
            .store(regions.len() > 1, Ordering::Relaxed);
    }

    /// The next of the ticks, `interval` apart, that all ranges of the process share.
    pub(crate) fn next_tick(&self, interval: Duration) -> Instant {
        let now = Instant::now();
        let nanos = interval.as_nanos().max(1);
        let passed = now.duration_since(self.started).as_nanos() % nanos;
        let left = u64::try_from(nanos - passed).unwrap_or(u64::MAX);
        now + Duration::from_nanos(left)
    }

    /// Whether the journal is known to hold this node's map. If it has lost that map, the streams
    /// of a later split would open while their source still serves.
    pub(crate) fn is_map_logged(&self) -> bool {
        let version = self.map.borrow().version;
        self.logged.borrow().reaches(version)
    }

    /// The stream's voters by the range map.
    pub(crate) fn voters(&self, stream: StreamId) -> Voters {
        self.journals.voters(&self.map.borrow(), stream)
    }

    /// The journal nodes that are to get the stream's log, by the range map.
    pub(crate) fn replicas(&self, stream: StreamId) -> Vec<usize> {
        self.journals.replicas(&self.map.borrow(), stream)
    }

    /// The stream's voter that is nearest to this process.
    pub(crate) fn nearest_voter(&self, stream: StreamId) -> usize {
        self.journals.nearest(&self.env, &self.map.borrow(), stream)
    }

    /// The range that the stream orders, or ordered before it was retired, and the version of the
    /// map. The meta stream orders no keys.
    pub(crate) fn range(&self, stream: StreamId) -> (Option<RangeMapEntry>, u64) {
        let map = self.map.borrow();
        let entry = |id, keys| RangeMapEntry::new(id, keys, stream, map.candidates(stream));
        let retired = map.reshaping.retired.get(&stream);
        let retired = || retired.map(|retired| entry(retired.range, retired.set.clone()));
        let range = match stream {
            // Any adjudicator may own it, unless its region is drained.
            StreamId::META => Some(RangeMapEntry {
                candidates: self.elsewhere(&map),
                ..entry(RangeId(0), KeySet::default())
            }),
            _ => {
                let live = map.by_stream(stream).cloned();
                live.map(|range| entry(range.id, range.set)).or_else(retired)
            }
        };
        (range, map.version)
    }

    /// The streams whose keys this one took over, with their last lsns. Journal nodes with a
    /// replaced disk need them.
    pub(crate) fn sources(&self, stream: StreamId) -> Vec<StreamLsn> {
        let sources = self.map.borrow().sources(stream).into_iter();
        sources.map(Into::into).collect()
    }

    /// Whether this node is in a drained region.
    pub(crate) fn is_drained(&self) -> bool {
        self.map.borrow().is_drained(&self.env.node)
    }

    /// Whether this node is slow (R41).
    pub(crate) fn is_slow(&self) -> bool {
        self.env.network.links().is_slow(&self.env.node)
    }

    /// The adjudicators outside drained regions, if this node is in a drained one.
    fn elsewhere(&self, map: &RangeMap) -> Vec<NodeName> {
        let others = map
            .adjudicators()
            .into_iter()
            .filter(|node| !map.is_drained(node));
        match map.is_drained(&self.env.node) {
            true => others.cloned().collect(),
            false => Vec::new(),
        }
    }

    /// This node's rank among the candidates for the stream, from 0. All adjudicators are
    /// candidates for the meta stream.
    pub(crate) fn rank(&self, stream: StreamId) -> Option<usize> {
        let map = self.map.borrow();
        let candidates = match stream {
            StreamId::META => map.adjudicators().into_iter().cloned().collect(),
            _ => map.candidates(stream),
        };
        candidates.iter().position(|node| *node == self.env.node)
    }

    /// All streams: this process is a candidate for each of them.
    pub(crate) fn streams(&self) -> BTreeSet<StreamId> {
        let mut streams = self.map.borrow().streams();
        streams.insert(StreamId::META);
        streams
    }
}
