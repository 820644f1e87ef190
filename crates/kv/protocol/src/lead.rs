//! Measures how far past the present to place commits (R16).
//!
//! The lead is the time until the readers' journal nodes know of a commit, plus the interval at
//! which the range is closed. Then a strong read at the present never waits for a commit in flight.
//! Only journal nodes whose feeds are read count: not a witness, and not a region where the range
//! is not read.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use meridian_types::{Interval, Timestamp};

/// The limits of a range's lead, and how long a measurement counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeadPolicy {
    /// The shortest lead. With zero, a commit takes no longer than its quorum, and reads wait for
    /// writes in flight.
    pub shortest: Duration,
    /// The longest lead.
    pub longest: Duration,
    /// How long a measurement counts.
    pub window: Duration,
    /// The interval at which a range is closed that is read nearby or not at all.
    pub closed_interval: Duration,
}

/// How far past the present a range commits and closes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lead {
    /// How far past the present transactions commit at least (R2).
    pub commit: Duration,
    /// How far past the present the range is closed (R13): one interval further than commits,
    /// because a closed timestamp must last until the next one arrives.
    pub close: Duration,
    /// The interval at which the range is closed (R15).
    pub interval: Duration,
}

impl LeadPolicy {
    /// A lead that does not depend on measurements.
    pub fn fixed(&self, lead: Duration) -> Lead {
        Lead {
            commit: lead,
            close: lead,
            interval: self.closed_interval,
        }
    }

    /// The lead for readers that know of a commit after `known`.
    fn lead(&self, known: Duration) -> Lead {
        let interval = self.interval(known);
        // Not `clamp`, which panics if a configuration sets `shortest` above `longest`.
        let bounded = |lead: Duration| lead.min(self.longest).max(self.shortest);
        let close = bounded(known.saturating_add(interval));
        Lead {
            commit: bounded(close.saturating_sub(interval)),
            close,
            interval,
        }
    }

    /// Every commit waits for about half an interval, so the interval must be short compared with
    /// `known`. It is a power of two of milliseconds, so that ranges close at the same moments and
    /// share messages. For near readers a shorter interval would cost more than it gains.
    fn interval(&self, known: Duration) -> Duration {
        if known < FAR {
            return self.closed_interval;
        }
        let share = (known / INTERVALS).as_millis().clamp(1, 1 << 10);
        let millis = 1 << share.ilog2();
        Duration::from_millis(millis).min(self.closed_interval)
    }
}

/// Readers that need at least this long to know of a commit are far.
const FAR: Duration = Duration::from_millis(8);
/// How often a range is closed, at least, in the time that an entry takes to reach a far reader.
const INTERVALS: u32 = 10;

/// Tunes the lead of one range from the measurements in a sliding window. The caller numbers the
/// journal nodes.
#[derive(Clone, Debug)]
pub struct LeadTuner {
    policy: LeadPolicy,
    known: BTreeMap<usize, Window>,
    /// When the range was last read through each journal node's feed.
    read: BTreeMap<usize, Timestamp>,
}

impl LeadTuner {
    /// Without measurements, the lead is the shortest.
    pub fn new(policy: LeadPolicy) -> Self {
        Self {
            policy,
            known: BTreeMap::new(),
            read: BTreeMap::new(),
        }
    }

    /// Notes that the journal node knew an entry to be committed `latency` after it was sent.
    pub fn on_commit_known(&mut self, journal: usize, latency: Duration, now: Interval) {
        let known = self.known.entry(journal).or_default();
        known.push(now.latest, latency);
    }

    /// Drops the measurements of a journal node for which commits are not to wait.
    pub fn forget(&mut self, journal: usize) {
        self.known.remove(&journal);
    }

    /// Notes a read of the range by a storage node that follows the journal node's feed.
    pub fn on_read(&mut self, journal: usize, now: Interval) {
        self.read.insert(journal, now.latest);
    }

    /// Whether a storage node that follows the journal node's feed has read the range within the
    /// window.
    pub fn is_read(&self, journal: usize, now: Interval) -> bool {
        let oldest = self.oldest(now);
        self.read.get(&journal).is_some_and(|at| *at >= oldest)
    }

    fn oldest(&self, now: Interval) -> Timestamp {
        now.latest.saturating_sub(self.policy.window)
    }

    /// The lead to use now: the longest time until a commit is known where the range was read
    /// lately, plus the interval and the clock error, within the limits. Without reads or
    /// measurements it is the shortest.
    pub fn lead(&mut self, now: Interval) -> Lead {
        match self.longest_known(now, |_| true) {
            Some(known) => self.policy.lead(known),
            None => self.policy.fixed(self.policy.shortest),
        }
    }

    /// Like [`Self::lead`], but the shortest unless the range is read through a distant journal
    /// node. Near readers ask the owner cheaply, while their lead would make each commit wait for
    /// up to a whole [`LeadPolicy::closed_interval`].
    pub fn lead_if_distant(&mut self, now: Interval, is_distant: impl Fn(usize) -> bool) -> Lead {
        let distant = self.longest_known(now, is_distant);
        match distant.and_then(|_| self.longest_known(now, |_| true)) {
            // Anything less would select the long interval.
            Some(known) => self.policy.lead(known.max(FAR)),
            None => self.policy.fixed(self.policy.shortest),
        }
    }

    /// The longest time until a commit is known at a journal node that counts and is read, plus the
    /// clock error.
    fn longest_known(&mut self, now: Interval, counts: impl Fn(usize) -> bool) -> Option<Duration> {
        let oldest = self.oldest(now);
        self.read.retain(|_, at| *at >= oldest);
        let is_read = |journal: &usize| counts(*journal) && self.read.contains_key(journal);
        let measured = self.known.iter_mut().filter(|(journal, _)| is_read(journal));
        let longest = measured.filter_map(|(_, known)| known.usual(oldest)).max()?;
        Some(longest.saturating_add(now.bound()))
    }
}

/// The latest values of a sliding window.
///
/// Invariant: times do not fall from front to back.
#[derive(Clone, Debug, Default)]
struct Window {
    samples: VecDeque<(Timestamp, Duration)>,
    /// The result of [`Self::usual`], until the samples change.
    usual: Option<Duration>,
}

/// The limit on samples in the window.
const MAX_SAMPLES: usize = 256;
/// One in this many samples, the largest, is ignored. Otherwise a single slow sync would delay
/// every commit for the length of the window; without it, a few reads wait once.
const OUTLIERS: usize = 32;
/// With fewer samples than this, all count.
const FEW: usize = 8;

impl Window {
    fn push(&mut self, at: Timestamp, value: Duration) {
        if self.samples.len() == MAX_SAMPLES {
            self.samples.pop_front();
        }
        self.samples.push_back((at, value));
        self.usual = None;
    }

    /// The largest value since `oldest`, without the outliers.
    fn usual(&mut self, oldest: Timestamp) -> Option<Duration> {
        while self.samples.front().is_some_and(|(at, _)| *at < oldest) {
            self.samples.pop_front();
            self.usual = None;
        }
        if self.usual.is_none() && !self.samples.is_empty() {
            let mut values: Vec<Duration> = self.samples.iter().map(|(_, value)| *value).collect();
            let outliers = match values.len() {
                ..FEW => 0,
                count => count.div_ceil(OUTLIERS),
            };
            let index = values.len() - 1 - outliers;
            let (_, usual, _) = values.select_nth_unstable(index);
            self.usual = Some(*usual);
        }
        self.usual
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_prompt_distant_reader_causes_a_lead_and_its_interval_is_short() {
        let millis = Duration::from_millis;
        let now = Interval {
            earliest: Timestamp(1),
            latest: Timestamp(1),
        };
        let mut tuner = LeadTuner::new(LeadPolicy {
            shortest: Duration::ZERO,
            longest: millis(250),
            window: millis(1_000),
            closed_interval: millis(20),
        });
        let close = |tuner: &mut LeadTuner| tuner.lead_if_distant(now, |journal| journal == 1).close;
        tuner.on_commit_known(0, millis(1), now);
        tuner.on_commit_known(1, millis(5), now);
        tuner.on_read(0, now);
        assert_eq!(close(&mut tuner), Duration::ZERO);
        tuner.on_read(1, now);
        assert_eq!(close(&mut tuner), FAR + millis(1));
        tuner.forget(1);
        assert_eq!(close(&mut tuner), Duration::ZERO);
    }
}
