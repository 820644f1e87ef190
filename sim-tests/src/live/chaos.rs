//! Injects one fault after the other. Each ends, and the cluster recovers, before the next, so that
//! the effect of each can be measured.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};

use super::board::Board;
use super::docker::Compose;
use super::faults::{Fault, FaultKind, PastFault};
use crate::seams::derive;

/// A range without a successful write after this time counts as not recovered.
const RECOVERY_LIMIT: Duration = Duration::from_secs(60);
const LOOK_AGAIN: Duration = Duration::from_millis(5);
/// How often to ask Docker.
const ASK_AGAIN: Duration = Duration::from_millis(500);

/// Injects the faults, on a thread of its own.
pub struct Chaos {
    compose: Compose,
    board: Arc<Board>,
    rng: StdRng,
}

impl Chaos {
    /// No fault yet.
    pub fn new(compose: Compose, board: Arc<Board>, seed: u64) -> Self {
        Self {
            compose,
            board,
            rng: StdRng::seed_from_u64(derive(seed, "chaos")),
        }
    }

    /// Injects faults for this long, and repairs all of them before it returns. An error if Docker
    /// refuses a command.
    pub fn run(mut self, lasts: Duration) -> Result<Vec<PastFault>, String> {
        let end = self.board.now() + lasts;
        let mut all = Vec::new();
        let mut round = Vec::new();
        while self.board.now() < end {
            if round.is_empty() {
                round = FaultKind::ROUND.to_vec();
                round.shuffle(&mut self.rng);
            }
            let Some(kind) = round.pop() else { break };
            let containers = self.compose.services()?;
            let services: Vec<&str> = containers.keys().map(String::as_str).collect();
            let Some(fault) = Fault::draw(kind, &services, &mut self.rng) else {
                return Err(format!("no services for {kind:?} among {services:?}"));
            };
            let past = self.inject(fault, &containers)?;
            eprintln!("{past}");
            let is_stuck = past.remaining_problem().is_some();
            all.push(past);
            if is_stuck {
                break;
            }
            thread::sleep(Duration::from_millis(self.rng.random_range(1_000..4_000)));
        }
        Ok(all)
    }

    fn inject(&self, fault: Fault, containers: &BTreeMap<String, String>) -> Result<PastFault, String> {
        let targets: Vec<(&str, &str)> = fault
            .services
            .iter()
            .filter_map(|service| Some((service.as_str(), containers.get(service)?.as_str())))
            .collect();
        let at = self.board.now();
        fault.kind.inject(&self.compose, &targets)?;
        let injected = self.board.now();
        let recovered = self.recovered(injected, fault.lasts);
        // The fault lasts its full time, even if the cluster recovers sooner.
        thread::sleep((injected + fault.lasts).saturating_sub(self.board.now()));
        let repair_began = self.board.now();
        fault.kind.repair(&self.compose, &targets)?;
        let after = self.recovered(self.board.now(), RECOVERY_LIMIT);
        if after.is_none() {
            let waiting: Vec<String> = self
                .board
                .waiting(repair_began)
                .map(|probe| format!("{} from {}", probe.key, probe.region))
                .collect();
            eprintln!("not written since: {}", waiting.join(", "));
        }
        Ok(PastFault {
            fault,
            at,
            recovered_during: recovered.map(|time| time.saturating_sub(at)),
            recovered_after: after.map(|time| time.saturating_sub(repair_began)),
            unhealthy: self.unhealthy()?,
        })
    }

    /// Waits until all services are healthy, and returns those that are not in time. Without this,
    /// faults would overlap.
    fn unhealthy(&self) -> Result<Vec<String>, String> {
        let end = self.board.now() + RECOVERY_LIMIT;
        loop {
            let unhealthy = self.compose.unhealthy()?;
            if unhealthy.is_empty() || self.board.now() >= end {
                return Ok(unhealthy);
            }
            thread::sleep(ASK_AGAIN);
        }
    }

    /// The time at which every probe had an acknowledged write that began after `since`; `None` if
    /// that took longer than the limit.
    fn recovered(&self, since: Duration, limit: Duration) -> Option<Duration> {
        loop {
            let now = self.board.now();
            if self.board.waiting(since).next().is_none() {
                return Some(now);
            }
            if now >= since + limit {
                return None;
            }
            thread::sleep(LOOK_AGAIN);
        }
    }
}
