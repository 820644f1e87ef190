//! Keeps one feed open for each journal group that has streams.
//!
//! | module | does |
//! |---|---|
//! | `subscription` | decides what to ask of each group |
//! | `feed` | the states of one feed |
//! | `opening` | checks a journal node, and opens its feed |
//! | `selection` | finds a better node of the group |
//!
//! A stream that moves changes from one feed to another at its last accepted entry. That takes one
//! round trip to the nearest node, because a stream that was just being fed needs no new check.
//!
//! Invariant: no range is closed before every group has been checked. Until then the store can
//! still be restored without a restart.

mod feed;
mod opening;
mod selection;
mod subscription;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};

use meridian_rpc::internal::FeedBatch;
use meridian_rpc::journals::JournalNodes;
use meridian_rpc::{Env, Network};
use meridian_types::{ClusterVersion, KeyRange, NodeName, RangeMap, StreamId};
use rand::rngs::StdRng;

use crate::history::JournalHistory;
use crate::intake::Intake;
use crate::restore::TrimmedStream;
use crate::shared::Shared;
use feed::Feed;
use subscription::Subscription;

pub(crate) use subscription::{URGENT_FOR, UrgentStreams};

/// Why a journal node is given up.
pub(crate) enum FeedEnd {
    /// Try the next one.
    Broken(String),
    /// Another one is a better choice. Its index in the group's list.
    SwitchTo(usize),
    Restore(Restore),
}

impl FeedEnd {
    pub fn no_answer() -> Self {
        Self::Broken("it does not answer what it holds".to_owned())
    }
}

/// Why no feed continues from the store.
pub(crate) enum Restore {
    /// The journal node has trimmed the next entries.
    Trimmed(TrimmedStream),
    /// The journal does not contain what was applied of this stream.
    OtherHistory(StreamId),
}

/// Names a feed until the next [`Feeds::subscribe`].
#[derive(Clone, Copy)]
pub(crate) struct FeedId(usize);

/// What all feeds use.
struct Parts {
    shared: Arc<Shared>,
    network: Network,
    history: JournalHistory,
    rng: StdRng,
}

pub(crate) struct Feeds {
    parts: Parts,
    nodes: JournalNodes,
    feeds: Vec<Feed>,
    /// The feed that is polled first (round robin), so that a busy one does not starve the others.
    turn: usize,
    /// How many feeds follow a node.
    following: usize,
}

impl Feeds {
    /// No feed is opened before [`Self::subscribe`].
    pub fn new(shared: Arc<Shared>, env: &Env, founders: Vec<NodeName>) -> Self {
        Self {
            nodes: JournalNodes::new(&env.network, founders.clone()),
            parts: Parts {
                shared,
                network: env.network.clone(),
                history: JournalHistory::new(env.network.clone(), founders),
                rng: env.rng(),
            },
            feeds: Vec::new(),
            turn: 0,
            following: 0,
        }
    }

    pub fn history(&self) -> &JournalHistory {
        &self.parts.history
    }

    /// Whether journal nodes are asked to leave other keys out (R37).
    pub fn is_filtered(&self, map: &RangeMap) -> bool {
        let config = &self.parts.shared.config;
        let version = map.cluster_version.max(config.known_version);
        version >= ClusterVersion::ELASTIC && config.keys != KeyRange::all()
    }

    /// Follows the streams of this map. Feeds that it does not affect stay open.
    pub fn subscribe(&mut self, map: &RangeMap, urgent: &UrgentStreams, intake: &mut Intake) {
        let keys = self.is_filtered(map).then_some(&self.parts.shared.config.keys);
        let wanted = Subscription::all(map, &self.nodes, keys, urgent);
        intake.has_partial_feeds = wanted.len() > 1;
        let mut before = std::mem::take(&mut self.feeds);
        let followed = before
            .iter()
            .filter(|feed| intake.has_closed() && feed.following().is_some());
        let followed: Vec<_> = followed.map(|feed| feed.subscription.clone()).collect();
        for subscription in wanted {
            let is_followed = |stream: &StreamId| followed.iter().any(|feed| feed.has(*stream));
            let must_check = !subscription.streams.iter().all(is_followed);
            let same = before
                .iter()
                .position(|feed| feed.subscription.group == subscription.group);
            self.feeds
                .push(match same.map(|index| before.swap_remove(index)) {
                    Some(mut feed) => {
                        feed.change(subscription, must_check);
                        feed
                    }
                    None => Feed::new(subscription, must_check),
                });
        }
        self.publish();
    }

    /// Closes all feeds.
    pub fn close(&mut self) {
        self.feeds.clear();
        self.publish();
    }

    /// Whether closed timestamps may be accepted.
    pub fn may_read(&self, intake: &Intake) -> bool {
        self.following > 0 && (intake.has_closed() || self.following == self.feeds.len())
    }

    /// Whether the stream's journal is known to continue from the store.
    pub fn follows(&self, stream: StreamId) -> bool {
        let has = |feed: &Feed| feed.following().is_some() && feed.subscription.has(stream);
        self.following == self.feeds.len() || self.feeds.iter().any(has)
    }

    /// Drives all feeds. Returns the next message, or `None` after one of them changed its state.
    pub fn poll(
        &mut self,
        cx: &mut Context<'_>,
        intake: &Intake,
    ) -> Poll<Result<Option<(FeedId, FeedBatch)>, Restore>> {
        let may_read = self.may_read(intake);
        for index in self.next_round() {
            let Poll::Ready(polled) = self.feeds[index].poll(cx, &mut self.parts, intake, may_read) else {
                continue;
            };
            if !matches!(polled, Ok(Some(_))) {
                self.publish();
            }
            return Poll::Ready(polled.map(|batch| batch.map(|batch| (FeedId(index), batch))));
        }
        Poll::Pending
    }

    /// A message that has already arrived, or the end of a feed.
    pub fn arrived(&mut self) -> Option<(FeedId, Result<FeedBatch, FeedEnd>)> {
        let mut round = self.next_round();
        round.find_map(|index| Some((FeedId(index), self.feeds[index].arrived()?)))
    }

    /// Notes that a feed has delivered something.
    pub fn note_events(&mut self, feed: FeedId) {
        self.feeds[feed.0].note_events();
    }

    /// Gives up the node of a feed. Fails if no other one would help.
    pub fn leave(&mut self, feed: FeedId, end: FeedEnd) -> Result<(), Restore> {
        let left = self.feeds[feed.0].leave(end, &mut self.parts);
        self.publish();
        left
    }

    /// The indexes of all feeds, beginning with another one each time.
    fn next_round(&mut self) -> impl Iterator<Item = usize> + use<> {
        let count = self.feeds.len();
        self.turn = (self.turn + 1) % count.max(1);
        (self.turn..count).chain(0..self.turn)
    }

    /// Tells the node's other tasks which journal nodes are followed.
    fn publish(&mut self) {
        let following = |feed: &Feed| Some((feed.subscription.group, feed.following()?.clone()));
        let journals: BTreeMap<_, _> = self.feeds.iter().filter_map(following).collect();
        self.following = journals.len();
        let is_connected = self.following > 0 && self.following == self.feeds.len();
        let shared = &self.parts.shared;
        shared
            .figures
            .feed_connected
            .store(is_connected, Ordering::Relaxed);
        shared.follow(journals);
    }
}
