//! Regions, and the delays between them.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use meridian::embedded::Delay;

use crate::error::{Error, Result};

/// A region, or a zone if there are no delays. Each has one node of each system.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Region {
    /// Active. The leader or primary of the other systems is here.
    A,
    /// Active.
    B,
    /// The witness: a node for the majority, without clients.
    W,
}

impl Region {
    /// All regions.
    pub const ALL: [Self; 3] = [Self::A, Self::B, Self::W];
    /// The regions with clients.
    pub const ACTIVE: [Self; 2] = [Self::A, Self::B];

    /// The name, as in `--delay`.
    pub fn name(self) -> &'static str {
        match self {
            Self::A => "a",
            Self::B => "b",
            Self::W => "w",
        }
    }

    /// The name of its node of Meridian or etcd.
    pub fn node(self) -> &'static str {
        match self {
            Self::A => "n1",
            Self::B => "n2",
            Self::W => "n3",
        }
    }
}

impl fmt::Display for Region {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// How long messages take on a connection, in each direction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LinkDelays {
    /// From the client to the node.
    pub request: Duration,
    /// From the node to the client.
    pub response: Duration,
}

/// The delays between the regions.
#[derive(Clone, Debug, Default)]
pub struct Regions {
    /// The delays on the command line.
    given: Vec<Delay>,
    /// One way, for each ordered pair of regions. Empty if there are no delays.
    delays: BTreeMap<(Region, Region), Duration>,
}

impl Regions {
    /// Without `has_delays` the nodes are in zones of one region. With it, each pair of regions has
    /// the given delay or else [`meridian::embedded::DEFAULT_DELAY`].
    ///
    /// # Errors
    /// A delay names an unknown region.
    pub fn new(has_delays: bool, given: Vec<Delay>) -> Result<Self> {
        if !has_delays {
            return Ok(Self::default());
        }
        let by_name = |name: &str| Region::ALL.into_iter().find(|region| region.name() == name);
        let mut delays = BTreeMap::new();
        for from in Region::ALL {
            for to in Region::ALL.into_iter().filter(|to| *to != from) {
                delays.insert((from, to), meridian::embedded::DEFAULT_DELAY);
            }
        }
        for delay in &given {
            for (from, to) in delay.between.directions() {
                let (Some(from_region), Some(to_region)) = (by_name(&from), by_name(&to)) else {
                    return Err(Error::Usage(format!(
                        "there is no link between regions {from:?} and {to:?}: the regions are a, b and w"
                    )));
                };
                delays.insert((from_region, to_region), delay.one_way);
            }
        }
        Ok(Self { given, delays })
    }

    /// Whether there are delays between the regions.
    pub fn have_delays(&self) -> bool {
        !self.delays.is_empty()
    }

    /// The regions whose clients are measured separately: one `None` if there are no delays.
    pub fn of_clients(&self) -> Vec<Option<Region>> {
        if self.have_delays() {
            return Region::ACTIVE.into_iter().map(Some).collect();
        }
        vec![None]
    }

    /// The delays on the command line.
    pub fn given(&self) -> &[Delay] {
        &self.given
    }

    /// The delays of a connection from one region to another.
    pub fn between(&self, from: Region, to: Region) -> LinkDelays {
        let one_way = |from, to| self.delays.get(&(from, to)).copied().unwrap_or_default();
        LinkDelays {
            request: one_way(from, to),
            response: one_way(to, from),
        }
    }

    /// The longest round trip between two regions.
    pub fn longest_round_trip(&self) -> Duration {
        let links = self.delays.keys().map(|(from, to)| self.between(*from, *to));
        links
            .map(|delays| delays.request + delays.response)
            .max()
            .unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_direction_has_its_own_delay() {
        let given = ["a-b=30ms", "b>a=40ms"].map(|text| text.parse().unwrap());
        let regions = Regions::new(true, given.to_vec()).unwrap();
        let link = regions.between(Region::B, Region::A);
        assert_eq!((link.request.as_millis(), link.response.as_millis()), (40, 30));
        assert_eq!(regions.longest_round_trip(), Duration::from_millis(70));
        assert_eq!(regions.of_clients(), [Some(Region::A), Some(Region::B)]);
        let unknown = "a-c=1ms".parse().unwrap();
        assert!(Regions::new(true, vec![unknown]).is_err());
        assert_eq!(Regions::default().of_clients(), [None]);
    }
}
