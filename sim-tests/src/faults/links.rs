//! Tracks which host can send to which while several partitions (cuts) overlap.

use std::collections::{BTreeMap, BTreeSet};

use turmoil::Sim;

use crate::cluster::firewall::{Block, Firewall, Rules};

/// The kind of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cut {
    /// All messages are lost.
    Both,
    /// Messages from the first group to the second are lost.
    Oneway,
    /// Messages are held back until the cut ends.
    Hold,
    /// The connections that the first group opens to the second are blocked.
    Connections(Block),
}

/// The state of the link between two hosts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Link {
    /// Messages from the lower index to the higher are lost.
    blocked_up: bool,
    /// Messages from the higher index to the lower are lost.
    blocked_down: bool,
    held: bool,
}

struct ActiveCut {
    cut: Cut,
    from: Vec<usize>,
    to: Vec<usize>,
}

/// The links of all hosts. turmoil keeps one state per link, so this combines overlapping cuts into
/// one.
pub struct Links {
    hosts: Vec<String>,
    cuts: BTreeMap<u64, ActiveCut>,
    /// The cuts that have ended since [`Links::take_cut`].
    ended: Vec<ActiveCut>,
    next: u64,
    firewall: Firewall,
    isolated: Vec<bool>,
    applied: BTreeMap<(usize, usize), Link>,
}

impl Links {
    /// All links work.
    pub fn new(hosts: Vec<String>, firewall: Firewall) -> Self {
        Self {
            isolated: vec![false; hosts.len()],
            hosts,
            cuts: BTreeMap::new(),
            ended: Vec::new(),
            next: 0,
            firewall,
            applied: BTreeMap::new(),
        }
    }

    /// The number of hosts.
    pub fn len(&self) -> usize {
        self.hosts.len()
    }

    /// The names of all hosts.
    pub fn hosts(&self) -> &[String] {
        &self.hosts
    }

    /// The index of the host with this name.
    pub fn index_of(&self, name: &str) -> Option<usize> {
        self.hosts.iter().position(|host| host == name)
    }

    /// The links that were cut in any way since the last call.
    pub fn take_cut(&mut self) -> BTreeSet<[usize; 2]> {
        let mut links = BTreeSet::new();
        for cut in std::mem::take(&mut self.ended).iter().chain(self.cuts.values()) {
            for from in &cut.from {
                links.extend(cut.to.iter().map(|to| [*from.min(to), *from.max(to)]));
            }
        }
        links
    }

    /// The names of these hosts, for the log.
    pub fn describe(&self, hosts: &[usize]) -> String {
        let names: Vec<&str> = hosts
            .iter()
            .filter_map(|host| self.hosts.get(*host))
            .map(String::as_str)
            .collect();
        names.join(" ")
    }

    /// Cuts the links between two groups. Returns an id for [`Links::uncut`].
    pub fn cut(&mut self, sim: &Sim<'_>, cut: Cut, from: Vec<usize>, to: Vec<usize>) -> u64 {
        let id = self.next;
        self.next += 1;
        self.cuts.insert(id, ActiveCut { cut, from, to });
        self.apply(sim);
        id
    }

    /// Ends a cut.
    pub fn uncut(&mut self, sim: &Sim<'_>, id: u64) {
        self.ended.extend(self.cuts.remove(&id));
        self.apply(sim);
    }

    /// Cuts a host off from all others, or reconnects it.
    pub fn isolate(&mut self, sim: &Sim<'_>, host: usize, isolated: bool) {
        if let Some(state) = self.isolated.get_mut(host) {
            *state = isolated;
        }
        self.apply(sim);
    }

    fn wanted(&self, low: usize, high: usize) -> Link {
        let is_isolated = |host: usize| self.isolated.get(host).copied().unwrap_or_default();
        let mut link = Link::default();
        if is_isolated(low) || is_isolated(high) {
            (link.blocked_up, link.blocked_down) = (true, true);
        }
        for active in self.cuts.values() {
            let up = active.from.contains(&low) && active.to.contains(&high);
            let down = active.from.contains(&high) && active.to.contains(&low);
            match active.cut {
                Cut::Both if up || down => (link.blocked_up, link.blocked_down) = (true, true),
                Cut::Oneway => {
                    link.blocked_up |= up;
                    link.blocked_down |= down;
                }
                Cut::Hold if up || down => link.held = true,
                _ => {}
            }
        }
        link
    }

    fn rules(&self) -> Rules {
        let name = |host: &usize| self.hosts[*host].as_str().into();
        let mut rules = Rules::new();
        for active in self.cuts.values() {
            let Cut::Connections(block) = active.cut else {
                continue;
            };
            for from in &active.from {
                rules.extend(active.to.iter().map(|to| ((name(from), name(to)), block)));
            }
        }
        rules
    }

    fn apply(&mut self, sim: &Sim<'_>) {
        self.firewall.set(self.rules());
        for low in 0..self.hosts.len() {
            for high in low + 1..self.hosts.len() {
                let wanted = self.wanted(low, high);
                let applied = self.applied.entry((low, high)).or_default();
                if *applied == wanted {
                    continue;
                }
                *applied = wanted;
                if let (Some(low), Some(high)) = (self.hosts.get(low), self.hosts.get(high)) {
                    set(sim, low, high, wanted);
                }
            }
        }
    }
}

/// Resets the link first, because turmoil does not combine its states.
fn set(sim: &Sim<'_>, low: &str, high: &str, link: Link) {
    match (link.blocked_up, link.blocked_down) {
        (true, true) => sim.partition(low, high),
        (false, false) if link.held => sim.hold(low, high),
        (false, false) => sim.release(low, high),
        (up, _) => {
            sim.release(low, high);
            let (from, to) = if up { (low, high) } else { (high, low) };
            sim.partition_oneway(from, to);
        }
    }
}
