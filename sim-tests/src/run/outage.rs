//! The course of an [`Outage`], and what it demands of the clients.

use std::time::Duration;

use futures::FutureExt;

use super::{CALM_LIMIT, Simulation};
use crate::cluster::processor;
use crate::events::Event;
use crate::faults::{Cut, Gray};
use crate::invariants::Violation;
use crate::invariants::progress::{AVOIDANCE, Demand, Promise};
use crate::plan::{Failure, Outage};
use crate::sql::runaways;
use crate::workload::Pace;

/// The clients connect, and all ranges get their owners.
const WARM_UP: Duration = Duration::from_secs(1);
/// Then the undisturbed rate is measured.
const BASELINE: Duration = Duration::from_secs(3);
/// Long enough for all processes to become quiescent.
const REST: Duration = Duration::from_secs(22);
/// Long enough for a range to return to its preferred owner after a takeover.
const LASTING: Duration = Duration::from_secs(12);
/// A flapping fault lasts this long each time.
const DOWN: Duration = Duration::from_millis(3_500);
/// The time in between, which is longer than `return_after_ms`.
const UP: Duration = Duration::from_secs(6);
/// Starved processes run for one such slice in ten.
const SLICE: Duration = Duration::from_millis(40);
const HARMLESS: &str = "runaway statements delay nobody, and can be cancelled";

impl Simulation {
    pub(super) fn run_outage(&mut self, outage: &Outage) -> Result<(), Violation> {
        self.until(WARM_UP, || false)?;
        if matches!(outage.failure, Failure::Slow(_)) {
            self.until(BASELINE, || false)?;
        }
        let measured_until = self.shared.time.elapsed();
        if outage.follows_rest {
            self.workload.control.pace.set(Pace::Idle);
            self.until(REST, || false)?;
            self.workload.control.pace.set(Pace::Usual);
        }
        tracing::info!(?outage, "fault: an outage");
        let began = self.shared.time.elapsed();
        let takeovers = self.takeovers();
        self.inject(outage)?;
        let takeovers = self.takeovers() - takeovers;
        self.measured.push(format!("{outage}: {takeovers} takeovers"));
        for (client, detour) in outage.healthy_clients.iter().cloned() {
            let promise = match outage.failure {
                Failure::Outward(_) | Failure::Inward(_) | Failure::Crash => Promise::OnePause,
                Failure::Slow(_) => Promise::Rate {
                    before: measured_until - BASELINE..measured_until,
                    detour,
                },
                Failure::Runaways if takeovers > 0 => {
                    return Err(Violation::new(HARMLESS, format!("{takeovers} takeovers"), []));
                }
                Failure::Changes | Failure::Runaways => Promise::Seamless,
                Failure::Starvation | Failure::AllLate if takeovers == 0 => continue,
                Failure::Starvation | Failure::AllLate => {
                    let what = format!("{takeovers} takeovers");
                    return Err(Violation::new(
                        "a cluster that is slow everywhere moves no range",
                        what,
                        [],
                    ));
                }
            };
            let during = began..self.shared.time.elapsed();
            self.demands.push(Demand {
                client,
                during,
                promise,
            });
        }
        Ok(())
    }

    /// Returns when the outage has lasted long enough.
    fn inject(&mut self, outage: &Outage) -> Result<(), Violation> {
        let node = std::slice::from_ref(&outage.node);
        match outage.failure {
            Failure::Outward(cut) => self.cut(cut, node, &outage.peers, outage.flaps),
            Failure::Inward(cut) => self.cut(cut, &outage.peers, node, outage.flaps),
            Failure::Crash => {
                self.faults.crash_until_the_end(&self.cluster, &outage.node);
                self.until(LASTING, || false).map(drop)
            }
            Failure::Slow(gray) => self.slow_down(node, gray, AVOIDANCE + LASTING),
            Failure::AllLate => self.slow_down(&[node, &outage.peers].concat(), Gray::Late, AVOIDANCE),
            Failure::Starvation => self.starve(),
            Failure::Runaways => self.run_away(),
            Failure::Changes => {
                let control = self.workload.control.clone();
                control.is_operating.set(true);
                let has_ended = self.until(2 * CALM_LIMIT, || !control.is_operating.get())?;
                let stuck = || Violation::new("liveness", "the planned changes do not end".to_owned(), []);
                has_ended.then_some(()).ok_or_else(stuck)
            }
        }
    }

    fn cut(&mut self, cut: Cut, from: &[String], to: &[String], flaps: bool) -> Result<(), Violation> {
        if flaps {
            self.faults
                .cut_until(&self.sim, cut, from, to, self.shared.time.elapsed() + DOWN);
            self.until(DOWN + UP, || false)?;
        }
        self.faults.cut_until(&self.sim, cut, from, to, Duration::MAX);
        self.until(if flaps { DOWN } else { LASTING }, || false).map(drop)
    }

    fn slow_down(&mut self, nodes: &[String], gray: Gray, time: Duration) -> Result<(), Violation> {
        for node in nodes {
            self.faults
                .slow_until(node, gray, self.shared.time.elapsed() + time);
        }
        self.until(time, || false).map(drop)
    }

    /// Lets the processes run in turns, and in between stops all of them for longer than a probe
    /// may take.
    fn starve(&mut self) -> Result<(), Violation> {
        for slice in 0..400 {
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
        Ok(())
    }

    /// Polls the SQL sessions between the steps, while computation takes time.
    fn run_away(&mut self) -> Result<(), Violation> {
        let shared = self.shared.clone();
        let mut sessions = Box::pin(runaways::run(&shared));
        let end = shared.time.elapsed() + LASTING;
        processor::set_charging(true);
        while shared.time.elapsed() < end {
            if let Some(result) = sessions.as_mut().now_or_never() {
                let measured = result.map_err(|error| Violation::new(HARMLESS, error.to_string(), []))?;
                self.measured.push(measured);
                processor::set_charging(false);
                return Ok(());
            }
            self.step()?;
        }
        Err(Violation::new(HARMLESS, "a statement has not ended", []))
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
