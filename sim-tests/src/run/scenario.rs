//! The course of a [`crate::plan::Scenario`]: the cluster grows, idles, commits, and loses an
//! adjudicator. The messages of each part are printed.

use std::collections::BTreeMap;
use std::time::Duration;

use meridian_types::StreamId;

use super::Simulation;
use super::costs::Window;
use crate::cluster::{Role, Shared};
use crate::events::Event;
use crate::invariants::Violation;
use crate::workload::Pace;

/// Longer than a range stays awake after its last use.
const REST: Duration = Duration::from_secs(4);
/// One interval of the placement.
const IDLE: Duration = Duration::from_secs(5);
const WARM_UP: Duration = Duration::from_secs(3);
const LOAD: Duration = Duration::from_secs(2);
/// The adjudicator that crashes.
const LOST: &str = "adjudicator-3";

impl Simulation {
    pub(super) fn run_scenario(&mut self) -> Result<(), Violation> {
        self.window(Duration::ZERO)
            .print("the start and the first commit", 1, None);
        self.grow()?;
        self.until(REST, || false)?;
        let idle = self.measure(IDLE)?;
        idle.print("an idle second", IDLE.as_secs(), None);

        self.workload.control.pace.set(Pace::Updates);
        self.until(WARM_UP, || false)?;
        let updates = self.measure(LOAD)?;
        updates.print("an update of one key, above idle", updates.commits, Some(&idle));
        self.workload.control.pace.set(Pace::Transfers);
        let transfers = self.measure(LOAD)?;
        transfers.print("a transfer, above idle", transfers.commits, Some(&idle));

        self.workload.control.pace.set(Pace::Updates);
        let (began, lost) = (self.shared.time.elapsed(), ranges_of_lost(&self.shared));
        self.faults.crash_until_the_end(&self.cluster, LOST);
        self.wait_for_placement(|shared| ranges_of_lost(shared) == 0, "ranges have no new owner")?;
        self.until(LOAD, || false)?;
        let title = format!("one of {lost} takeovers, above the updates");
        self.window(began).print(&title, lost, Some(&updates));
        self.workload.control.pace.set(Pace::Usual);
        Ok(())
    }

    /// Lets all journal nodes join, and waits until streams and shards are spread.
    fn grow(&mut self) -> Result<(), Violation> {
        let (shared, began) = (self.shared.clone(), self.shared.time.elapsed());
        let joining = shared.plan.joining().into_iter().map(|(name, _)| name);
        shared.members.asking.borrow_mut().extend(joining);
        shared.members.is_operating.set(false);
        self.wait_for_placement(are_streams_spread, "the streams are not spread")?;
        self.wait_for_placement(are_shards_spread, "the shards are not spread")?;
        let map = shared.newest_map();
        println!(
            "{} nodes, {} ranges, {} journal groups, {} shards with {} replicas; map version {}",
            self.cluster.nodes.len(),
            map.entries.len(),
            map.journal.groups.len(),
            map.members.placement.shards().len(),
            map.members.replicas().len(),
            map.version,
        );
        self.window(began).print("the growth", 1, None);
        Ok(())
    }

    fn measure(&mut self, time: Duration) -> Result<Window, Violation> {
        let began = self.shared.time.elapsed();
        self.window(began);
        self.until(time, || false)?;
        Ok(self.window(began))
    }

    /// Ends the window that began then, and begins the next.
    fn window(&self, began: Duration) -> Window {
        Window {
            sent: self.shared.traffic.take(),
            commits: self.workload.control.paced_commits.take(),
            time: self.shared.time.elapsed() - began,
        }
    }
}

/// Whether every journal node has about its share of the ranges.
fn are_streams_spread(shared: &Shared) -> bool {
    let map = shared.newest_map();
    let mut ranges: BTreeMap<_, usize> = BTreeMap::new();
    for range in &map.entries {
        *ranges.entry(map.journal.of(range.stream).group).or_default() += 1;
    }
    let share = map.entries.len() * 3 / shared.plan.node_counts.count(Role::Journal);
    shared.are_members_settled() && ranges.values().all(|count| count.abs_diff(share) <= 1)
}

/// Whether every storage node has a part of the keys, and no replica is surplus.
fn are_shards_spread(shared: &Shared) -> bool {
    let members = shared.members_now();
    let mut nodes = members.serving(Role::Storage);
    shared.is_placed()
        && members.replicas().len() == 2 * members.placement.shards().len()
        && nodes.all(|node| !members.replicas_of(&node.name).is_empty())
}

/// How many ranges were last opened by the adjudicator that crashes.
fn ranges_of_lost(shared: &Shared) -> u64 {
    shared.trace.with_events(|events| {
        let openings = events.iter().filter_map(|logged| match logged.event {
            Event::Opening { stream, .. } if stream != StreamId::META => Some((stream, &*logged.node)),
            _ => None,
        });
        let owners: BTreeMap<StreamId, &str> = openings.collect();
        owners.into_values().filter(|owner| *owner == LOST).count() as u64
    })
}
