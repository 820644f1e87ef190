//! Decides what follows from the probes: the route to each peer, and the fitness of the peers and
//! of this node. No I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use meridian_rpc::figure::{LINK_LOST, LINK_RELAYED};
use meridian_rpc::network::links::{Fitness, Route};
use meridian_types::NodeName;
use tokio::time::Instant;

use super::probe::{Answer, Finding};

/// A link counts as unsteady for this long after a fault, so that one that flaps disturbs clients
/// only once.
pub(super) const HOLD_DOWN: Duration = Duration::from_secs(20);
/// Longer than the time between two answers, and shorter than a round that finds a peer lost.
const LATELY: Duration = Duration::from_millis(1_200);
/// A silent peer loses its open calls after so many rounds. After one, it may only be busy.
const SILENT_ROUNDS: u32 = 2;

/// The nodes of a journal group.
pub(super) type Group = BTreeSet<NodeName>;

pub(super) fn is_majority(group: &Group, counts: impl Fn(&NodeName) -> bool) -> bool {
    2 * group.iter().filter(|node| counts(node)).count() > group.len()
}

/// A change for the calls to a peer, with the route of the next ones.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Reroute {
    /// The open calls would wait in vain, and end.
    AllCalls(Route),
    /// The open calls may still succeed.
    NewCalls(Route),
}

/// What to do after a round of probes.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Decision {
    pub(super) reroute: Option<Reroute>,
    pub(super) fitness: Fitness,
    pub(super) own_fitness: Fitness,
}

#[derive(Default)]
struct Peer {
    route: Route,
    /// From the first to the last of its answers in a row; `None` while it is lost.
    answering: Option<Range<Instant>>,
    /// The process that has last answered directly.
    process: Option<u64>,
    /// When the direct link to that process last failed.
    faulty_at: Option<Instant>,
    /// Its fitness by its last answer.
    reported: Fitness,
    has_failed: bool,
    /// For how many rounds in a row its route has been closed.
    closed_rounds: u32,
}

impl Peer {
    fn is_steady(&self, now: Instant) -> bool {
        self.faulty_at.is_none_or(|at| at + HOLD_DOWN <= now)
    }

    fn has_answered_lately(&self, now: Instant) -> bool {
        let answering = self.answering.as_ref();
        answering.is_some_and(|time| time.start + LATELY <= now && now < time.end + LATELY)
    }

    /// `has_journal`: this node has reached the journal all the time lately. Otherwise the journal
    /// itself may be down, and no node is better off than a peer that says that it has failed.
    fn note(&mut self, finding: Finding, has_journal: bool, now: Instant) {
        match finding {
            Finding::Direct(answer, _) => {
                // A restart explains the silence before it: the network has had no fault.
                if std::mem::replace(&mut self.process, answer.process) != answer.process
                    || answer.process.is_none()
                {
                    self.faulty_at = None;
                }
                if self.route == Route::Closed || self.is_steady(now) {
                    self.route = Route::Direct;
                }
                self.note_answer(answer, has_journal, now);
            }
            Finding::Relayed(relay, answer) => {
                self.route = Route::Via(relay);
                self.faulty_at = Some(now);
                self.note_answer(answer, has_journal, now);
            }
            Finding::RelayLost => self.route = Route::Direct,
            Finding::Lost {
                is_silent,
                is_confirmed,
            } => {
                // Refused calls cost no time, and reach a peer as soon as it has restarted.
                self.route = if is_silent && is_confirmed {
                    Route::Closed
                } else {
                    Route::Direct
                };
                self.faulty_at = Some(now);
                self.answering = None;
                self.has_failed = is_confirmed;
            }
        }
    }

    fn note_answer(&mut self, answer: Answer, has_journal: bool, now: Instant) {
        // After a gap, this node may itself be the reason why a peer has missed the journal.
        self.answering.take_if(|time| time.end + LATELY <= now);
        self.answering.get_or_insert(now..now).end = now;
        self.reported = answer.fitness;
        self.has_failed = answer.fitness == Fitness::Failed && (has_journal || self.has_failed);
    }

    fn fitness(&self, now: Instant) -> Fitness {
        if self.has_failed {
            Fitness::Failed
        } else if self.reported == Fitness::Slow {
            Fitness::Slow
        } else if self.reported == Fitness::Unsteady || !self.is_steady(now) {
            Fitness::Unsteady
        } else {
            Fitness::Steady
        }
    }
}

/// The nodes of which a round has ended. All others get the benefit of the doubt.
pub(super) struct Peers {
    own: NodeName,
    probed: BTreeMap<NodeName, Peer>,
}

impl Peers {
    pub(super) fn new(own: NodeName) -> Self {
        Self {
            own,
            probed: BTreeMap::new(),
        }
    }

    pub(super) fn remove(&mut self, node: &NodeName) {
        self.probed.remove(node);
    }

    pub(super) fn route(&self, node: &NodeName) -> Route {
        self.probed
            .get(node)
            .map(|peer| peer.route.clone())
            .unwrap_or_default()
    }

    /// Whether the peer answers, and does not say that it has failed.
    pub(super) fn can_serve(&self, node: &NodeName) -> bool {
        let peer = self.probed.get(node);
        peer.is_none_or(|peer| peer.answering.is_some() && peer.reported != Fitness::Failed)
    }

    /// The links that do not work, as the names of figures for `kv-cli doctor`.
    pub(super) fn faults(&self) -> impl Iterator<Item = String> {
        self.probed.iter().filter_map(|(node, peer)| match &peer.route {
            Route::Via(relay) => Some(format!("{LINK_RELAYED}{node},{relay}")),
            Route::Direct | Route::Closed => peer.answering.is_none().then(|| format!("{LINK_LOST}{node}")),
        })
    }

    /// Takes in the result of a round.
    pub(super) fn note(
        &mut self,
        node: &NodeName,
        finding: Finding,
        groups: &[&Group],
        now: Instant,
    ) -> Decision {
        let has_journal = self.has_majority(groups, |peer| {
            peer.is_some_and(|peer| peer.has_answered_lately(now))
        });
        let peer = self.probed.entry(node.clone()).or_default();
        let route = peer.route.clone();
        let had_failed = peer.has_failed;
        let is_route_broken = match finding {
            Finding::Relayed(..) => !matches!(route, Route::Via(_)),
            Finding::RelayLost => true,
            Finding::Direct(..) | Finding::Lost { .. } => false,
        };
        peer.note(finding, has_journal, now);
        peer.closed_rounds = if peer.route == Route::Closed {
            peer.closed_rounds.saturating_add(1)
        } else {
            0
        };
        // Calls to a peer that has lost the journal would wait there until their deadlines.
        let has_lost_journal = peer.has_failed && !had_failed && peer.answering.is_some();
        let reroute = if is_route_broken || has_lost_journal || peer.closed_rounds == SILENT_ROUNDS {
            Some(Reroute::AllCalls(peer.route.clone()))
        } else {
            (peer.route != route).then(|| Reroute::NewCalls(peer.route.clone()))
        };
        Decision {
            reroute,
            fitness: peer.fitness(now),
            own_fitness: self.own_fitness(groups, now),
        }
    }

    /// Whether a majority of a journal group has answered, without the benefit of the doubt.
    pub(super) fn has_heard_journal(&self, groups: &[&Group]) -> bool {
        self.has_majority(groups, |peer| peer.is_some_and(|peer| peer.answering.is_some()))
    }

    fn own_fitness(&self, groups: &[&Group], now: Instant) -> Fitness {
        if !self.has_majority(groups, |peer| peer.is_none_or(|peer| peer.answering.is_some())) {
            Fitness::Failed
        } else if self.has_majority(groups, |peer| peer.is_none_or(|peer| peer.is_steady(now))) {
            Fitness::Steady
        } else {
            Fitness::Unsteady
        }
    }

    /// One group is enough, because the loss of another one is not the fault of this node.
    fn has_majority(&self, groups: &[&Group], counts: impl Fn(Option<&Peer>) -> bool) -> bool {
        let counts = |node: &NodeName| *node == self.own || counts(self.probed.get(node));
        groups.iter().any(|group| is_majority(group, counts))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::links::outliers::Timing;

    /// Notes findings at the node `a` of the journal group `a`, `b`, `c`, each at a given second.
    fn detector() -> impl FnMut(u64, &str, Finding) -> Decision {
        let group = Group::from(["a", "b", "c"].map(NodeName::from));
        let mut peers = Peers::new("a".into());
        let began = Instant::now();
        move |second, node, finding| {
            peers.note(
                &node.into(),
                finding,
                &[&group],
                began + Duration::from_secs(second),
            )
        }
    }

    fn direct(process: u64, fitness: Fitness) -> Finding {
        Finding::Direct(
            Answer {
                process: Some(process),
                fitness,
                ..Answer::default()
            },
            Timing::default(),
        )
    }

    fn silent(is_confirmed: bool) -> Finding {
        Finding::Lost {
            is_silent: true,
            is_confirmed,
        }
    }

    #[test]
    fn calls_keep_their_relay_until_the_link_has_stopped_flapping() {
        let mut note = detector();
        let relayed = Finding::Relayed("c".into(), Answer::default());
        note(0, "b", direct(1, Fitness::Steady));
        assert_eq!(
            note(1, "b", relayed.clone()).reroute,
            Some(Reroute::AllCalls(Route::Via("c".into())))
        );
        assert_eq!(note(5, "b", direct(1, Fitness::Steady)).reroute, None);
        assert_eq!(note(10, "b", relayed).reroute, None);
        assert_eq!(note(29, "b", direct(1, Fitness::Steady)).reroute, None);
        assert_eq!(
            note(30, "b", direct(1, Fitness::Steady)).reroute,
            Some(Reroute::NewCalls(Route::Direct))
        );
    }

    #[test]
    fn a_peer_that_returns_is_unsteady_unless_it_has_restarted() {
        for (process, fitness) in [(1, Fitness::Unsteady), (2, Fitness::Steady)] {
            let mut note = detector();
            note(0, "b", direct(1, Fitness::Steady));
            assert_eq!(
                note(2, "b", silent(true)).reroute,
                Some(Reroute::NewCalls(Route::Closed))
            );
            let back = note(3, "b", direct(process, Fitness::Steady));
            assert_eq!(
                (back.reroute, back.fitness),
                (Some(Reroute::NewCalls(Route::Direct)), fitness)
            );
        }
    }

    #[test]
    fn a_node_without_witnesses_blames_itself_until_the_others_have_started() {
        let mut note = detector();
        assert_eq!(note(2, "b", silent(false)).own_fitness, Fitness::Steady);
        let alone = note(2, "c", silent(false));
        assert_eq!((alone.reroute, alone.own_fitness), (None, Fitness::Failed));
        assert_eq!(
            note(3, "c", direct(1, Fitness::Steady)).own_fitness,
            Fitness::Steady
        );
    }

    #[test]
    fn a_peer_without_the_journal_is_left_once_and_only_by_nodes_that_have_it() {
        let mut note = detector();
        note(0, "b", direct(1, Fitness::Steady));
        assert_eq!(note(2, "q", direct(1, Fitness::Failed)).reroute, None);
        note(3, "b", direct(1, Fitness::Steady));
        assert_eq!(
            note(3, "q", direct(1, Fitness::Failed)).reroute,
            None,
            "all were stopped"
        );
        note(4, "b", direct(1, Fitness::Steady));
        assert_eq!(
            note(5, "q", direct(1, Fitness::Failed)).reroute,
            Some(Reroute::AllCalls(Route::Direct))
        );
        let later = note(6, "q", direct(1, Fitness::Failed));
        assert_eq!((later.reroute, later.fitness), (None, Fitness::Failed));
    }

    #[test]
    fn a_silent_peer_loses_its_open_calls_only_in_the_second_round() {
        let mut note = detector();
        assert_eq!(
            [2, 4, 6].map(|second| note(second, "b", silent(true)).reroute),
            [
                Some(Reroute::NewCalls(Route::Closed)),
                Some(Reroute::AllCalls(Route::Closed)),
                None
            ]
        );
    }
}
