//! The faults that can be injected into a cluster of containers.

use std::fmt;
use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

use super::docker::Compose;

/// The kind of a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FaultKind {
    /// One container is killed (SIGKILL) and started again later.
    Kill,
    /// One container is stopped (SIGTERM) as for an update, and started immediately.
    Restart,
    /// One container is paused for a while.
    Pause,
    /// One container is disconnected from the network between the regions.
    Cut,
    /// All containers of an active region are killed, and started later.
    RegionKilled,
    /// All containers of an active region are stopped (SIGTERM), and started later.
    RegionStopped,
    /// All containers of an active region are paused for a while.
    RegionPaused,
    /// An active region is partitioned from the other two.
    RegionCut,
    /// The witness is killed, and started later.
    WitnessKilled,
    /// The witness is partitioned from the others.
    WitnessCut,
}

impl FaultKind {
    /// One round of faults. Those of single containers come more often.
    pub const ROUND: [Self; 13] = [
        Self::Kill,
        Self::Kill,
        Self::Kill,
        Self::Pause,
        Self::Pause,
        Self::Restart,
        Self::Cut,
        Self::RegionKilled,
        Self::RegionStopped,
        Self::RegionPaused,
        Self::RegionCut,
        Self::WitnessKilled,
        Self::WitnessCut,
    ];

    fn is_of_a_region(self) -> bool {
        matches!(
            self,
            Self::RegionKilled | Self::RegionStopped | Self::RegionPaused | Self::RegionCut
        )
    }

    fn is_of_the_witness(self) -> bool {
        matches!(self, Self::WitnessKilled | Self::WitnessCut)
    }

    /// Injects the fault into these containers, given with the names of their services.
    pub fn inject(self, compose: &Compose, targets: &[(&str, &str)]) -> Result<(), String> {
        let containers: Vec<&str> = targets.iter().map(|(_, container)| *container).collect();
        match self {
            Self::Kill | Self::RegionKilled | Self::WitnessKilled => compose.on_all(&["kill"], &containers),
            Self::Restart | Self::RegionStopped => compose.on_all(&["stop", "--time", "20"], &containers),
            Self::Pause | Self::RegionPaused => compose.on_all(&["pause"], &containers),
            Self::Cut | Self::RegionCut | Self::WitnessCut => compose.set_cut(targets, true),
        }
    }

    /// Repairs what [`Self::inject`] did.
    pub fn repair(self, compose: &Compose, targets: &[(&str, &str)]) -> Result<(), String> {
        let containers: Vec<&str> = targets.iter().map(|(_, container)| *container).collect();
        match self {
            Self::Pause | Self::RegionPaused => compose.on_all(&["unpause"], &containers),
            Self::Cut | Self::RegionCut | Self::WitnessCut => compose.set_cut(targets, false),
            _ => compose.start(&containers),
        }
    }
}

impl fmt::Display for FaultKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Kill => "a container is killed",
            Self::Restart => "a container is restarted",
            Self::Pause => "a container is paused",
            Self::Cut => "a container is cut off",
            Self::RegionKilled => "a region is killed",
            Self::RegionStopped => "a region is stopped",
            Self::RegionPaused => "a region is paused",
            Self::RegionCut => "a region is cut off",
            Self::WitnessKilled => "the witness is killed",
            Self::WitnessCut => "the witness is cut off",
        })
    }
}

/// One fault.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fault {
    /// The kind.
    pub kind: FaultKind,
    /// The affected services.
    pub services: Vec<String>,
    /// How long it lasts.
    pub lasts: Duration,
}

/// The region of a service, whose name is `<role>-<region>`.
fn region_of(service: &str) -> &str {
    service.rsplit_once('-').map_or("", |(_, region)| region)
}

impl Fault {
    /// A fault of this kind, in some of these services.
    pub fn draw(kind: FaultKind, services: &[&str], rng: &mut StdRng) -> Option<Self> {
        let count = |region: &str| {
            services
                .iter()
                .filter(|service| region_of(service) == region)
                .count()
        };
        let is_witness = |service: &str| count(region_of(service)) == 1;
        let whole = |region: &str| {
            services
                .iter()
                .copied()
                .filter(|service| region_of(service) == region)
                .collect()
        };
        let targets: Vec<&str> = if kind.is_of_the_witness() {
            services
                .iter()
                .copied()
                .filter(|service| is_witness(service))
                .collect()
        } else {
            let active: Vec<&str> = services
                .iter()
                .copied()
                .filter(|service| !is_witness(service))
                .collect();
            let one = active.choose(rng)?;
            if kind.is_of_a_region() {
                whole(region_of(one))
            } else {
                vec![one]
            }
        };
        let lasts_ms = match kind {
            FaultKind::Restart => 0,
            _ if kind.is_of_a_region() => rng.random_range(10_000..16_000),
            _ => rng.random_range(1_000..8_000),
        };
        (!targets.is_empty()).then(|| Self {
            kind,
            services: targets.into_iter().map(str::to_owned).collect(),
            lasts: Duration::from_millis(lasts_ms),
        })
    }
}

/// A fault after its end, with its effect on the probes.
#[derive(Clone, Debug)]
pub struct PastFault {
    /// The fault.
    pub fault: Fault,
    /// When it began, since the start of the run.
    pub at: Duration,
    /// How long it took from the fault's command until every region could write to every range, if
    /// that happened during the fault.
    pub recovered_during: Option<Duration>,
    /// The same from the repair's command; `None` if it took too long.
    pub recovered_after: Option<Duration>,
    /// Services that were not healthy in time after the repair.
    pub unhealthy: Vec<String>,
}

impl PastFault {
    /// What is still broken.
    pub fn remaining_problem(&self) -> Option<String> {
        match (self.recovered_after, self.unhealthy.as_slice()) {
            (None, _) => Some(format!(
                "liveness: not every range was written again after {self}"
            )),
            (_, []) => None,
            (_, unhealthy) => Some(format!(
                "liveness: not healthy again: {} after {self}",
                unhealthy.join(", ")
            )),
        }
    }
}

impl fmt::Display for PastFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = |time: Option<Duration>| {
            time.map_or_else(|| "-".to_owned(), |time| format!("{:.2} s", time.as_secs_f64()))
        };
        write!(
            f,
            "{:>6.1} {} ({}) for {:.1} s: every range written again {} after the fault began, {} after the repair",
            self.at.as_secs_f64(),
            self.fault.kind,
            self.fault.services.join(", "),
            self.fault.lasts.as_secs_f64(),
            seconds(self.recovered_during),
            seconds(self.recovered_after),
        )
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;

    use super::*;

    const SERVICES: [&str; 5] = [
        "journal-north",
        "query-north",
        "journal-south",
        "query-south",
        "journal-witness",
    ];

    #[test]
    fn each_fault_affects_the_services_that_its_kind_names() {
        let rng = &mut StdRng::seed_from_u64(5);
        for _ in 0..50 {
            for kind in FaultKind::ROUND {
                let fault = Fault::draw(kind, &SERVICES, rng).unwrap();
                let regions: Vec<&str> = fault.services.iter().map(|service| region_of(service)).collect();
                let first = regions[0];
                assert!(regions.iter().all(|region| *region == first), "{fault:?}");
                assert_eq!(first == "witness", kind.is_of_the_witness(), "{fault:?}");
                let expected = if kind.is_of_a_region() { 2 } else { 1 };
                assert_eq!(fault.services.len(), expected, "{fault:?}");
            }
        }
        assert_eq!(Fault::draw(FaultKind::Kill, &[], rng), None);
    }
}
