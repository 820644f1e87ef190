//! The course of an [`Outage`]. Unlike other runs, it is judged before the fault ends.

use std::time::Duration;

use super::Simulation;
use crate::events::Event;
use crate::invariants::{Violation, progress};
use crate::plan::{Failure, Outage};
use crate::workload::Pace;

const WARM_UP: Duration = Duration::from_secs(2);
/// Long enough for a range to return to its preferred owner after a takeover.
const LASTING: Duration = Duration::from_secs(12);
/// A flapping fault lasts this long each time.
const DOWN: Duration = Duration::from_millis(3_500);
/// The time in between, which is longer than `return_after_ms`.
const UP: Duration = Duration::from_secs(6);
/// Starved processes run for one such slice in ten.
const SLICE: Duration = Duration::from_millis(40);

impl Simulation {
    pub(super) fn run_outage(&mut self, outage: &Outage) -> Result<(), Violation> {
        self.workload.control.pace.set(Pace::Transfers);
        self.until(WARM_UP, || false)?;
        tracing::info!(?outage, "fault: an outage");
        let node = std::slice::from_ref(&outage.node);
        let (cut, from, to) = match outage.failure {
            Failure::Outward(cut) => (cut, node, &outage.peers[..]),
            Failure::Inward(cut) => (cut, &outage.peers[..], node),
            Failure::Starvation => return self.starve(),
        };
        let began = self.shared.time.elapsed();
        if outage.flaps {
            self.faults.cut_until(&self.sim, cut, from, to, began + DOWN);
            self.until(DOWN + UP, || false)?;
        }
        self.faults.cut_until(&self.sim, cut, from, to, Duration::MAX);
        self.until(if outage.flaps { DOWN } else { LASTING }, || false)?;
        let fault = began..self.shared.time.elapsed();
        for client in &outage.healthy_clients {
            let pauses = progress::pauses(&self.workload.history.commit_times(client), &fault);
            tracing::info!(client, ?pauses, "during the outage");
            self.violations.extend(progress::check(client, &pauses));
        }
        Ok(())
    }

    /// Lets the processes run in turns, and in between stops all of them for longer than a probe
    /// may take.
    fn starve(&mut self) -> Result<(), Violation> {
        let before = self.takeovers();
        for slice in 0..300 {
            let are_all_stopped = (150..190).contains(&slice);
            for (index, node) in self.cluster.nodes.iter().enumerate() {
                if (slice + 3 * index) % 10 == 0 && !are_all_stopped {
                    node.resume();
                } else {
                    node.pause();
                }
            }
            self.until(SLICE, || false)?;
        }
        self.cluster.nodes.iter().for_each(|node| node.resume());
        match self.takeovers() - before {
            0 => Ok(()),
            count => Err(Violation::new(
                "a starved cluster moves no range",
                format!("{count} takeovers"),
                [],
            )),
        }
    }

    fn takeovers(&self) -> usize {
        self.shared.trace.with_events(|events| {
            events
                .iter()
                .filter(|logged| matches!(logged.event, Event::Opening { .. }))
                .count()
        })
    }
}
