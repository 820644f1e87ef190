//! Decides which nodes and links are slow, by comparing the latencies of probes (R41). No I/O.
//!
//! ```text
//!        a            a finds b and c late, and both say that their other links are not:
//! late /   \ late     a is the outlier, and says so in its answers.
//!     b ─── c         With one late link, the link is slow. With three, nothing stands out.
//! ```
//! The *delay* of a probe is the part of its round trip that distance does not explain.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use meridian_rpc::figure;
use meridian_rpc::network::links::Fitness;
use meridian_types::NodeName;
use tokio::time::Instant;

use super::peers::HOLD_DOWN;

/// So many probes of a link count.
const WINDOW: usize = 9;
/// A shorter delay is never worth a move.
pub(super) const MIN_DELAY: Duration = Duration::from_millis(50);
/// An outlier has more than so many times the usual delay.
const FACTOR: u32 = 4;
/// A delay must stand out for this long, because links do not all notice a common cause at once.
const CONFIRMATION: Duration = Duration::from_secs(2);
/// After this time, a longer way to a region counts as its distance.
const DISTANCE_LIFETIME: Duration = Duration::from_secs(24 * 60 * 60);

/// The times of one probe.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Timing {
    pub(super) round_trip: Duration,
    /// An upper bound for the faster direction, by the clocks of both nodes.
    pub(super) one_way: Option<Duration>,
}

/// What a node tells one that probes it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Report {
    /// The median delay of its own probes of that node.
    pub(super) delay: Duration,
    /// The usual delay of its other links, if it has measured any.
    pub(super) usual: Option<Duration>,
}

fn stands_out(delay: Duration, usual: Duration) -> bool {
    delay > MIN_DELAY && delay / FACTOR > usual
}

/// What is slow stays so at half the factor, and if there is nothing left to compare it with.
fn is_still_late(delay: Duration, usual: Option<Duration>) -> bool {
    stands_out(delay, usual.unwrap_or_default() / 2)
}

/// Whether something is slow, with hysteresis.
#[derive(Clone, Copy, Default)]
enum Verdict {
    #[default]
    Normal,
    SuspectSince(Instant),
    SlowUntil(Instant),
}

impl Verdict {
    fn next(self, stands_out: bool, is_late: bool, now: Instant) -> Self {
        match self {
            Self::SlowUntil(_) if is_late => Self::SlowUntil(now + HOLD_DOWN),
            Self::SlowUntil(end) if now < end => self,
            Self::Normal if stands_out => Self::SuspectSince(now),
            Self::SuspectSince(start) if stands_out && now < start + CONFIRMATION => self,
            Self::SuspectSince(_) if stands_out => Self::SlowUntil(now + HOLD_DOWN),
            Self::Normal | Self::SuspectSince(_) | Self::SlowUntil(_) => Self::Normal,
        }
    }

    fn is_slow(self) -> bool {
        matches!(self, Self::SlowUntil(_))
    }
}

#[derive(Default)]
struct Link {
    /// Of the last probes, the oldest first.
    delays: VecDeque<Duration>,
    median: Duration,
    upper_quartile: Duration,
    /// `None` while the peer does not answer directly.
    report: Option<Report>,
    verdict: Verdict,
}

impl Link {
    fn push(&mut self, delay: Duration) {
        if self.delays.len() == WINDOW {
            self.delays.pop_front();
        }
        self.delays.push_back(delay);
        let mut sorted = Vec::from(self.delays.clone());
        sorted.sort_unstable();
        let longest = |rank| sorted.iter().nth_back(rank).copied().unwrap_or_default();
        self.median = longest(WINDOW / 2);
        self.upper_quartile = longest(WINDOW / 4);
    }

    fn is_measured(&self) -> bool {
        self.report.is_some() && self.delays.len() > WINDOW / 2
    }

    /// The worse of both ends' findings: a fault may hit only the connections that one end opens.
    fn delay(&self) -> Duration {
        self.median.max(self.report.unwrap_or_default().delay)
    }

    /// `None` if the peer has nothing to compare it with.
    fn stands_out_at_peer(&self) -> Option<bool> {
        Some(stands_out(self.delay(), self.report?.usual?))
    }
}

/// The latencies of one node's links.
#[derive(Default)]
pub(super) struct Outliers {
    links: BTreeMap<NodeName, Link>,
    /// The shortest round trip to any node of each other region, and when it was measured.
    distances: BTreeMap<String, (Duration, Instant)>,
    own: Verdict,
}

impl Outliers {
    /// The delay of a probe of another region. Distance is the same in both directions, which shows
    /// a late sender even if it has never been prompt.
    pub(super) fn beyond_distance(&mut self, region: &str, timing: Timing, now: Instant) -> Duration {
        let Timing { round_trip, one_way } = timing;
        let (shortest, at) = self
            .distances
            .entry(region.to_owned())
            .or_insert((round_trip, now));
        if round_trip <= *shortest || *at + DISTANCE_LIFETIME <= now {
            *shortest = round_trip;
            *at = now;
        }
        let distance = one_way.map_or(*shortest, |one_way| one_way.saturating_mul(2).min(*shortest));
        // Long routes vary, and differ by direction.
        round_trip.saturating_sub(distance + distance / 2)
    }

    /// Takes in a probe that the peer has answered directly.
    pub(super) fn note(&mut self, peer: &NodeName, delay: Duration, report: Report, now: Instant) {
        let usual = self.usual_without(peer);
        let link = self.links.entry(peer.clone()).or_default();
        link.push(delay);
        link.report = Some(report);
        link.verdict = if self.own.is_slow() {
            Verdict::Normal
        } else {
            let is_outlier = usual.is_some_and(|usual| stands_out(link.delay(), usual));
            link.verdict
                .next(is_outlier, is_still_late(link.delay(), usual), now)
        };
        self.judge_itself(now);
    }

    fn judge_itself(&mut self, now: Instant) {
        let measured = self.links.values().filter(|link| link.is_measured());
        let all = measured.clone().count();
        let late = measured
            .clone()
            .filter(|link| is_still_late(link.delay(), link.report.and_then(|report| report.usual)))
            .count();
        let outlying = measured
            .filter(|link| link.stands_out_at_peer() == Some(true))
            .count();
        // A slow way between two regions can hit half of the links of every node.
        let are_most = |count: usize| 3 * count > 2 * all;
        self.own = self
            .own
            .next(outlying >= 2 && are_most(outlying), are_most(late), now);
    }

    /// The peer has not answered directly. Its delays are kept, since a restart may cure nothing.
    pub(super) fn note_silence(&mut self, peer: &NodeName) {
        if let Some(link) = self.links.get_mut(peer) {
            link.report = None;
        }
    }

    pub(super) fn remove(&mut self, peer: &NodeName) {
        self.links.remove(peer);
    }

    /// The median over the other links. Each counts with its upper quartile, so that chance makes
    /// no outlier where all delays vary widely.
    pub(super) fn usual_without(&self, peer: &NodeName) -> Option<Duration> {
        let others = self
            .links
            .iter()
            .filter(|(node, link)| *node != peer && link.is_measured());
        let mut delays = Vec::from_iter(others.map(|(_, link)| link.upper_quartile.max(link.delay())));
        delays.sort_unstable();
        delays.get(delays.len().checked_sub(1)? / 2).copied()
    }

    pub(super) fn report_to(&self, peer: &NodeName) -> Report {
        let link = self.links.get(peer).filter(|link| link.is_measured());
        Report {
            delay: link.map(|link| link.median).unwrap_or_default(),
            usual: self.usual_without(peer),
        }
    }

    /// The fitness of a peer by the link to it. A suspect loses no work yet, but gets no range.
    pub(super) fn fitness(&self, peer: &NodeName) -> Fitness {
        match self.links.get(peer).map(|link| link.verdict) {
            None | Some(Verdict::Normal) => Fitness::Steady,
            Some(Verdict::SuspectSince(_)) => Fitness::Unsteady,
            Some(Verdict::SlowUntil(_)) => Fitness::Slow,
        }
    }

    pub(super) fn own_fitness(&self) -> Fitness {
        if self.own.is_slow() {
            Fitness::Slow
        } else {
            Fitness::Steady
        }
    }

    /// What is slow, as figures for `kv-cli doctor`. The links of a slow node are left out.
    pub(super) fn faults(&self) -> Vec<String> {
        if self.own.is_slow() {
            return vec![figure::NODE_SLOW.to_owned()];
        }
        let slow = self.links.iter().filter(|(_, link)| {
            link.verdict.is_slow() && link.is_measured() && link.stands_out_at_peer() != Some(false)
        });
        slow.map(|(peer, _)| format!("{}{peer}", figure::LINK_SLOW))
            .collect()
    }
}

#[cfg(test)]
mod tests;
