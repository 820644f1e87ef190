//! Calculates the minimum latency of commits and reads that the delays between regions allow.
//! Measurements are compared with it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A cluster with these delays between its regions and one replica of every stream in each region.
///
/// Nodes are taken to work in no time, so every result is a lower bound.
pub struct MinLatency {
    /// One-way delays.
    delays: BTreeMap<(String, String), Duration>,
    /// Regions with a replica.
    replicas: BTreeSet<String>,
    /// Regions with clients that read.
    active: BTreeSet<String>,
}

impl MinLatency {
    /// For these one-way delays and these active regions.
    pub fn new(delays: BTreeMap<(String, String), Duration>, active: &[String]) -> Self {
        let ends = delays.keys().flat_map(|(from, to)| [from.clone(), to.clone()]);
        Self {
            replicas: ends.collect(),
            delays,
            active: active.iter().cloned().collect(),
        }
    }

    fn delay(&self, from: &str, to: &str) -> Duration {
        let link = (from.to_owned(), to.to_owned());
        self.delays.get(&link).copied().unwrap_or_default()
    }

    fn round_trip(&self, from: &str, to: &str) -> Duration {
        self.delay(from, to) + self.delay(to, from)
    }

    /// The time from a decision by an owner in region `home` until the journal node of `region`
    /// knows that a majority holds the record.
    ///
    /// When the record arrives, the owner's own replica and the region's replica hold it.
    /// Acknowledgements of all other replicas arrive through the owner.
    fn until_known(&self, home: &str, region: &str) -> Duration {
        let mut acknowledged: Vec<Duration> = self
            .replicas
            .iter()
            .map(|replica| match replica.as_str() {
                at if at == home || at == region => self.delay(home, region),
                other => self.round_trip(home, other) + self.delay(home, region),
            })
            .collect();
        acknowledged.sort();
        let majority = self.replicas.len() / 2;
        acknowledged.get(majority).copied().unwrap_or_default()
    }

    /// How far ahead of the present commits in a range must land, so that reads wait in no region.
    /// `home` is the region of the range's owner.
    pub fn lead(&self, home: &str) -> Duration {
        let each = self.active.iter().map(|region| self.until_known(home, region));
        each.max().unwrap_or_default()
    }

    /// A commit by a client in region `from` in one range, whose owner is in region `home`.
    pub fn commit(&self, from: &str, home: &str, with_lead: bool) -> Duration {
        let decided = self.delay(from, home);
        let known = decided + self.until_known(home, from);
        if with_lead {
            known.max(decided + self.lead(home))
        } else {
            known
        }
    }

    /// A commit by a client in region `from` in two ranges with owners in different regions. The
    /// range whose owner is farther away is the home of the commit.
    pub fn commit_across(&self, from: &str, first: &str, second: &str, with_lead: bool) -> Duration {
        let is_first_home = self.delay(from, first) > self.delay(from, second);
        let (home, other) = if is_first_home {
            (first, second)
        } else {
            (second, first)
        };
        let voted = self.delay(from, other) + self.delay(other, home);
        let known = voted.max(self.delay(from, home)) + self.until_known(home, from);
        if !with_lead {
            return known;
        }
        let at_other = self.delay(from, other) + self.lead(other).max(self.round_trip(other, home));
        let at_home = self.delay(from, home) + self.lead(home);
        known.max(at_other).max(at_home)
    }

    /// A read by a client in region `from` in a range whose owner is in region `home`.
    ///
    /// With a lead it need not wait. Without one it waits for a closed timestamp from the owner,
    /// which sends them all the time while the range is in use.
    pub fn read(&self, from: &str, home: &str, with_lead: bool) -> Duration {
        if with_lead {
            Duration::ZERO
        } else {
            self.delay(home, from)
        }
    }
}
