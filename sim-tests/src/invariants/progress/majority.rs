//! Finds, in the timeline of a run's faults, the intervals in which clients must make progress.
//!
//! The *core* of an interval is a set of hosts that were healthy, and connected with each other,
//! throughout it and for some time before. A client is judged if the core has all that it needs.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::{Demand, FAILOVER, Promise};

/// The time between two samples.
pub const SAMPLE_INTERVAL: Duration = Duration::from_millis(250);
/// After its fault, a host or link has this time to catch up and to replace its connections.
const RECOVERY: Duration = FAILOVER;

/// So many of these hosts are needed.
#[derive(Clone, Debug)]
pub struct Quorum {
    /// The hosts, by index.
    pub hosts: Vec<usize>,
    /// How many of them.
    pub least: usize,
}

/// What has gone wrong since the previous sample, and what clients depend on.
#[derive(Clone, Debug, Default)]
pub struct Sample {
    /// When it was taken.
    pub at: Duration,
    /// Whether a fault has affected all hosts.
    pub is_disturbed: bool,
    /// The hosts with a fault.
    pub faulty: BTreeSet<usize>,
    /// The links with a fault.
    pub cut: BTreeSet<[usize; 2]>,
    /// The promise to each client, and what it depends on.
    pub clients: BTreeMap<String, (Promise, Vec<Quorum>)>,
}

/// The demands for intervals of this length, which begin a second apart. Intervals without a fault
/// have none.
pub fn demands(timeline: &[Sample], length: Duration) -> Vec<Demand> {
    let between = |from, to| {
        timeline
            .iter()
            .filter(move |sample| (from..=to).contains(&sample.at))
    };
    let mut demands = Vec::new();
    for first in timeline.iter().step_by(4) {
        let end = first.at + length;
        let recent = Vec::from_iter(between(first.at.saturating_sub(RECOVERY), end));
        if timeline.last().is_some_and(|last| last.at < end)
            || recent.iter().any(|sample| sample.is_disturbed)
            || between(first.at, end).all(|sample| sample.faulty.is_empty() && sample.cut.is_empty())
        {
            continue;
        }
        let outside = outside_core(&recent);
        let is_met = |quorum: &Quorum| {
            quorum.hosts.iter().filter(|host| !outside.contains(host)).count() >= quorum.least
        };
        for (client, (promise, _)) in &first.clients {
            let mut needs = recent.iter().filter_map(|sample| sample.clients.get(client));
            if needs.all(|(_, quorums)| quorums.iter().all(is_met)) {
                demands.push(Demand {
                    client: client.clone(),
                    during: first.at..end,
                    promise: promise.clone(),
                });
            }
        }
    }
    demands
}

/// The faulty hosts, and one end of every cut link: greedily, the host with the most such links.
fn outside_core(samples: &[&Sample]) -> BTreeSet<usize> {
    let mut outside = BTreeSet::from_iter(samples.iter().flat_map(|sample| &sample.faulty).copied());
    let mut cut = BTreeSet::from_iter(samples.iter().flat_map(|sample| &sample.cut).copied());
    loop {
        cut.retain(|ends| !ends.iter().any(|end| outside.contains(end)));
        let links = |host: &&usize| cut.iter().filter(|ends| ends.contains(host)).count();
        let Some(worst) = cut.iter().flatten().max_by_key(links) else {
            return outside;
        };
        outside.insert(*worst);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The seconds at which judged intervals of 10 s begin, in 20 s with a majority of three hosts.
    fn judged(fault: impl Fn(u64, &mut Sample)) -> Vec<u64> {
        let timeline = (0..=80).map(|index| {
            let majority = Quorum {
                hosts: vec![0, 1, 2],
                least: 2,
            };
            let mut sample = Sample {
                at: SAMPLE_INTERVAL * index,
                clients: [(String::new(), (Promise::Commit, vec![majority]))].into(),
                ..Sample::default()
            };
            fault(sample.at.as_secs(), &mut sample);
            sample
        });
        let demands = demands(&Vec::from_iter(timeline), Duration::from_secs(10));
        demands
            .iter()
            .map(|demand| demand.during.start.as_secs())
            .collect()
    }

    #[test]
    fn only_intervals_with_a_fault_and_a_connected_majority_are_judged() {
        assert!(judged(|_, _| {}).is_empty());
        assert_eq!(judged(|_, sample| sample.cut = [[0, 1], [0, 2]].into()).len(), 11);
        assert!(judged(|_, sample| sample.cut = [[0, 1], [0, 2], [1, 2]].into()).is_empty());
    }

    #[test]
    fn hosts_have_time_to_recover() {
        assert_eq!(
            judged(|second, sample| sample.faulty = [usize::from(second < 4)].into()),
            [9, 10]
        );
        let disturbed = |second, sample: &mut Sample| {
            sample.faulty = [0].into();
            sample.is_disturbed = second < 4;
        };
        assert_eq!(judged(disturbed), [9, 10]);
    }
}
