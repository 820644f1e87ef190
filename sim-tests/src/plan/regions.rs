//! Chooses the regions: one, or two active regions and a witness.

use std::fmt;
use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;

use super::pick;
use crate::cluster::Role;

/// A region.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Region {
    /// The only region.
    Local,
    /// An active region, with all kinds of nodes and with clients.
    A,
    /// The other active region.
    B,
    /// A region with a journal node only.
    Witness,
}

impl Region {
    /// The active regions, if there are several.
    pub const ACTIVE: [Self; 2] = [Self::A, Self::B];
    /// All of several regions, in the order of their journal nodes.
    pub const SEVERAL: [Self; 3] = [Self::A, Self::B, Self::Witness];

    /// Its name in the configuration.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Local => "local",
            Self::A => "a",
            Self::B => "b",
            Self::Witness => "w",
        }
    }
}

impl fmt::Display for Region {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The minimum latency between regions.
#[derive(Clone, Copy, Debug)]
pub struct Distances {
    a_b: Duration,
    a_witness: Duration,
    b_witness: Duration,
    /// The jitter: how much longer a message may take.
    pub spread: Duration,
}

impl Distances {
    /// Chooses the distances of a seed.
    fn new(rng: &mut StdRng) -> Self {
        let mut ms = |from: &[u64]| Duration::from_millis(*pick(rng, from));
        Self {
            a_b: ms(&[5, 15, 30, 60]),
            a_witness: ms(&[3, 10, 40]),
            b_witness: ms(&[3, 10, 25]),
            spread: ms(&[0, 1, 5, 30]),
        }
    }

    /// The latency between two regions; zero within one.
    pub fn between(&self, one: Region, other: Region) -> Duration {
        match (one.min(other), one.max(other)) {
            (Region::A, Region::B) => self.a_b,
            (Region::A, Region::Witness) => self.a_witness,
            (Region::B, Region::Witness) => self.b_witness,
            _ => Duration::ZERO,
        }
    }

    /// The longest round trip.
    pub fn round_trip(&self) -> Duration {
        (self.a_b.max(self.a_witness).max(self.b_witness) + self.spread) * 2
    }
}

/// The regions of a run.
#[derive(Clone, Copy, Debug)]
pub struct Regions {
    /// `None` if there is only one region.
    pub distances: Option<Distances>,
}

impl Regions {
    /// A single region.
    pub const ONE: Self = Self { distances: None };

    /// Two regions and a witness, each 5 ms from the others.
    pub const NEAR: Self = Self {
        distances: Some(Distances {
            a_b: Duration::from_millis(5),
            a_witness: Duration::from_millis(5),
            b_witness: Duration::from_millis(5),
            spread: Duration::ZERO,
        }),
    };

    /// The latency to and from region `b` in [`Self::FAR`].
    pub const FAR_WAY: Duration = Duration::from_millis(60);

    /// Region `b` is far away. The witness is beside `a`, so a quorum there takes hardly any time.
    pub const FAR: Self = Self {
        distances: Some(Distances {
            a_b: Self::FAR_WAY,
            a_witness: Duration::from_millis(1),
            b_witness: Self::FAR_WAY,
            spread: Duration::ZERO,
        }),
    };

    /// Chooses the regions of a seed.
    pub(super) fn new(rng: &mut StdRng) -> Self {
        let are_several = rng.random_bool(0.4);
        Self {
            distances: are_several.then(|| Distances::new(rng)),
        }
    }

    /// All regions.
    pub fn all(&self) -> &'static [Region] {
        match self.distances {
            None => &[Region::Local],
            Some(_) => &Region::SEVERAL,
        }
    }

    /// The region of the n-th node of a role, counted from one.
    pub fn of(&self, role: Role, number: usize) -> Region {
        let among: &[Region] = match (self.distances, role) {
            (None, _) => return Region::Local,
            (Some(_), Role::Journal) => &Region::SEVERAL,
            (Some(_), _) => &Region::ACTIVE,
        };
        let index = number.saturating_sub(1) % among.len();
        among.get(index).copied().unwrap_or(Region::A)
    }

    /// The region of the node with this name; the first region if there is no such node.
    pub fn of_node(&self, name: &str) -> Region {
        let number = |role: Role| {
            let rest = name.strip_prefix(role.name())?.strip_prefix('-')?;
            rest.parse().ok().map(|number| self.of(role, number))
        };
        let found = Role::ALL.into_iter().find_map(number);
        found.unwrap_or_else(|| self.of(Role::Query, 1))
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;

    use super::*;

    #[test]
    fn each_region_has_its_own_nodes_and_the_witness_only_a_journal_node() {
        let several = Regions {
            distances: Some(Distances::new(&mut StdRng::seed_from_u64(1))),
        };
        let names = |region| {
            let all = Role::ALL
                .into_iter()
                .flat_map(|role| (1..=3).map(move |number| format!("{role}-{number}")));
            all.filter(|name| several.of_node(name) == region)
                .collect::<Vec<_>>()
        };
        assert_eq!(names(Region::Witness), ["journal-3"]);
        assert!(names(Region::A).contains(&"journal-1".to_owned()));
        assert!(names(Region::B).contains(&"storage-2".to_owned()));
        assert_eq!(Regions::ONE.of_node("journal-3"), Region::Local);
    }
}
