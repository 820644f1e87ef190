//! What can go wrong. In every case `n1` begins as the owner of the only range, or as the leader.

use std::fmt;

use clap::ValueEnum;

use crate::system::Block::{Dropped, Muted, Refused};
use crate::system::Region::{A, B, W};
use crate::system::{Block, Region, SystemKind};

/// A kind of cases, with targets of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Part {
    /// A node or a link fails, and heals.
    Failures,
    /// A node is slow.
    Gray,
    /// An operator changes ranges or members while locks are held.
    Changes,
    /// Queries that do not end occupy all processors.
    Runaways,
}

impl Part {
    pub(super) fn systems(self) -> &'static [SystemKind] {
        match self {
            Self::Failures | Self::Gray => &[SystemKind::Meridian, SystemKind::Etcd],
            Self::Changes | Self::Runaways => &[SystemKind::Meridian],
        }
    }

    /// How many clusters run side by side: the finer the target, the fewer.
    pub(super) fn at_once(self, processors: usize) -> usize {
        match self {
            Self::Failures => 4 * processors,
            Self::Gray => 2 * processors,
            Self::Changes => processors,
            Self::Runaways => 1,
        }
    }
}

/// The shape of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Layout {
    /// Three nodes with all roles in one region.
    Nodes,
    /// Two regions and a witness, with delays between them.
    Regions,
}

impl Layout {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Nodes => "nodes",
            Self::Regions => "regions",
        }
    }
}

/// Where the network fails.
#[derive(Clone, Copy, Debug)]
pub(super) enum Links {
    From(Region),
    To(Region),
    Around(Region),
    OneWay(Region, Region),
    Between(Region, Region),
}

impl Links {
    pub(super) fn pairs(self) -> Vec<(&'static str, &'static str)> {
        let all = [(A, B), (A, W), (B, A), (B, W), (W, A), (W, B)];
        let failed = all.into_iter().filter(|&(from, to)| match self {
            Self::From(node) => from == node,
            Self::To(node) => to == node,
            Self::Around(node) => from == node || to == node,
            Self::OneWay(first, second) => (from, to) == (first, second),
            Self::Between(first, second) => [(from, to), (to, from)].contains(&(first, second)),
        });
        failed.map(|(from, to)| (from.node(), to.node())).collect()
    }

    /// Both ends of a single link count as healthy.
    fn victim(self) -> Option<Region> {
        match self {
            Self::From(node) | Self::To(node) | Self::Around(node) => Some(node),
            Self::OneWay(..) | Self::Between(..) => None,
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Outage {
    Killed(Region),
    Stopped(Region),
    Blocked(Links, Block),
    Flapping(Links),
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Slowness {
    Late,
    Starved,
    HangingDisk,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Change {
    Split,
    Merge,
    Move,
    Join,
    Decommission,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Query {
    Patterns,
    Search,
    Hashes,
    Like,
    Joins,
    Loop,
    Views,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Fault {
    Outage(Outage),
    Gray(Region, Slowness),
    Change(Change),
    Runaway(Query),
}

#[derive(Debug)]
pub(super) struct Case {
    pub(super) name: &'static str,
    /// For the manual.
    pub(super) what: &'static str,
    pub(super) fault: Fault,
}

impl Case {
    pub(super) fn part(&self) -> Part {
        match self.fault {
            Fault::Outage(_) => Part::Failures,
            Fault::Gray(..) => Part::Gray,
            Fault::Change(_) => Part::Changes,
            Fault::Runaway(_) => Part::Runaways,
        }
    }

    /// The node whose own clients are promised nothing.
    fn victim(&self) -> Option<Region> {
        match self.fault {
            Fault::Outage(Outage::Killed(node) | Outage::Stopped(node)) | Fault::Gray(node, _) => Some(node),
            Fault::Outage(Outage::Blocked(links, _) | Outage::Flapping(links)) => links.victim(),
            Fault::Change(Change::Decommission) => Some(A),
            Fault::Change(_) | Fault::Runaway(_) => None,
        }
    }
}

const fn case(name: &'static str, fault: Fault, what: &'static str) -> Case {
    Case { name, what, fault }
}

const fn blocked(links: Links, block: Block) -> Fault {
    Fault::Outage(Outage::Blocked(links, block))
}

#[rustfmt::skip]
pub(super) const CASES: &[Case] = &[
    case("owner-killed", Fault::Outage(Outage::Killed(A)), "`n1` is killed"),
    case("owner-stopped", Fault::Outage(Outage::Stopped(A)), "`n1` is stopped"),
    case("owner-out-dropped", blocked(Links::From(A), Dropped), "connections from `n1` are dropped"),
    case("owner-out-refused", blocked(Links::From(A), Refused), "connections from `n1` are refused"),
    case("owner-in-dropped", blocked(Links::To(A), Dropped), "connections to `n1` are dropped"),
    case("owner-in-refused", blocked(Links::To(A), Refused), "connections to `n1` are refused"),
    case("owner-mute", blocked(Links::From(A), Muted), "`n1` cannot send"),
    case("owner-deaf", blocked(Links::To(A), Muted), "`n1` cannot receive"),
    case("owner-flapping", Fault::Outage(Outage::Flapping(Links::Around(A))), "the network of `n1` flaps"),
    case("other-killed", Fault::Outage(Outage::Killed(B)), "`n2` is killed"),
    case("other-stopped", Fault::Outage(Outage::Stopped(B)), "`n2` is stopped"),
    case("other-out-dropped", blocked(Links::From(B), Dropped), "connections from `n2` are dropped"),
    case("other-in-refused", blocked(Links::To(B), Refused), "connections to `n2` are refused"),
    case("third-flapping", Fault::Outage(Outage::Flapping(Links::Around(W))), "the network of `n3` flaps"),
    case("link-dropped", blocked(Links::Between(A, B), Dropped), "the link of `n1` and `n2` is cut"),
    case("link-out-dropped", blocked(Links::OneWay(A, B), Dropped), "connections from `n1` to `n2` are dropped"),
    case("link-in-refused", blocked(Links::OneWay(B, A), Refused), "connections from `n2` to `n1` are refused"),
    case("link-mute", blocked(Links::OneWay(A, B), Muted), "`n1` cannot send to `n2`"),
    case("link-flapping", Fault::Outage(Outage::Flapping(Links::Between(A, B))), "the link of `n1` and `n2` flaps"),
    case("link-third", blocked(Links::Between(A, W), Refused), "`n1` and `n3` refuse each other"),

    case("owner-late", Fault::Gray(A, Slowness::Late), "`n1` is 300 ms late"),
    case("owner-starved", Fault::Gray(A, Slowness::Starved), "`n1` runs 4 % of the time"),
    case("owner-disk", Fault::Gray(A, Slowness::HangingDisk), "the disk of `n1` hangs"),
    case("other-late", Fault::Gray(B, Slowness::Late), "`n2` is 300 ms late"),
    case("other-starved", Fault::Gray(B, Slowness::Starved), "`n2` runs 4 % of the time"),
    case("other-disk", Fault::Gray(B, Slowness::HangingDisk), "the disk of `n2` hangs"),

    case("split", Fault::Change(Change::Split), "the table is split"),
    case("merge", Fault::Change(Change::Merge), "its halves are merged"),
    case("move", Fault::Change(Change::Move), "the range moves to `n2`"),
    case("join", Fault::Change(Change::Join), "`n4` joins"),
    case("decommission", Fault::Change(Change::Decommission), "`n1` is decommissioned"),

    case("query-patterns", Fault::Runaway(Query::Patterns), "`ILIKE ANY` with 5,000 patterns"),
    case("query-search", Fault::Runaway(Query::Search), "text search without an index"),
    case("query-hashes", Fault::Runaway(Query::Hashes), "`md5` of values of 20 MB"),
    case("query-like", Fault::Runaway(Query::Like), "one `LIKE` that backtracks"),
    case("query-plan", Fault::Runaway(Query::Joins), "`EXPLAIN` of 900 joined tables"),
    case("query-loop", Fault::Runaway(Query::Loop), "a generated column that loops"),
    case("query-views", Fault::Runaway(Query::Views), "22 views that each double the last"),
];

/// One case on one cluster.
#[derive(Clone, Copy, Debug)]
pub(super) struct Trial {
    pub(super) case: &'static Case,
    pub(super) layout: Layout,
    pub(super) system: SystemKind,
}

impl Trial {
    /// The trials of a group take about equally long, so they can run side by side.
    pub(super) fn group(&self) -> (Part, SystemKind) {
        (self.case.part(), self.system)
    }

    /// The nodes that have clients.
    pub(super) fn healthy(&self) -> Vec<Region> {
        let mut nodes = match self.layout {
            Layout::Nodes => Region::ALL.to_vec(),
            Layout::Regions => Region::ACTIVE.to_vec(),
        };
        nodes.retain(|node| Some(*node) != self.case.victim());
        nodes
    }

    /// The healthy node that an operator uses.
    pub(super) fn observer(&self) -> Region {
        if self.case.victim() == Some(B) { A } else { B }
    }
}

impl fmt::Display for Trial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.case.name, self.layout.name(), self.system)
    }
}
