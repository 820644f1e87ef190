//! Puts what the SQL node does for a commit, and the hops of that commit, on one time axis.

use std::cmp::Reverse;

use meridian_sql_monitor::peers::Peer;
use meridian_sql_types::session::Hop;

/// Further steps before the successful attempt are left out.
const MAX_SPANS: usize = 64;

/// A step of the SQL node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::engine) enum Phase {
    Execute,
    LockWait,
    Refused,
    Queue,
    Replay,
    Redo,
    Commit,
}

impl Phase {
    /// Its name, and what it waits for.
    fn words(self) -> (&'static str, &'static str) {
        match self {
            Self::Execute => ("execute", "planning and running the statement"),
            Self::LockWait => ("lock wait", "another transaction to release its lock"),
            Self::Refused => ("refused attempt", "an attempt to commit that met a conflict"),
            Self::Queue => ("acquire locks", "the locks with which the next attempt wins"),
            Self::Replay => ("replay", "running the statements again on a newer snapshot"),
            Self::Redo => ("redo", "a newer snapshot from which to commit the same writes"),
            Self::Commit => ("commit attempt", "the last checks, and the commit of the writes"),
        }
    }
}

/// Times are microseconds on the clock of the SQL node.
#[derive(Clone, Copy)]
struct Span {
    phase: Phase,
    began: i64,
    ended: i64,
}

/// The steps of one commit so far.
#[derive(Default)]
pub(super) struct Timeline {
    spans: Vec<Span>,
    /// The hops of the attempt that has succeeded, and when its answer arrived.
    pub(super) answer: Option<(Vec<Hop>, i64)>,
    /// When an autocommit statement began to run again.
    pub(super) rerun_at: Option<i64>,
}

fn between(from: i64, to: i64) -> u64 {
    u64::try_from(to.saturating_sub(from)).unwrap_or_default()
}

impl Timeline {
    pub(super) fn add(&mut self, phase: Phase, began: i64, ended: i64) {
        if self.spans.len() < MAX_SPANS || phase == Phase::Commit {
            self.spans.push(Span { phase, began, ended });
        }
    }

    /// All steps, each followed by its parts. `None`: nothing was sent to be committed.
    pub(super) fn finish(mut self, own: &Peer) -> Option<Vec<Hop>> {
        let (mut traced, answered) = self.answer?;
        self.spans.sort_by_key(|span| (span.began, Reverse(span.ended)));
        let origin = self.spans.first()?.began;
        let (mut hops, mut enclosing, mut attempt) = (Vec::new(), Vec::new(), (0, 0));
        for Span { phase, began, ended } in self.spans {
            enclosing.retain(|end: &i64| *end > began);
            let (name, detail) = phase.words();
            hops.push(Hop {
                name: name.to_owned(),
                detail: detail.to_owned(),
                node: own.name.clone(),
                region: own.region.clone(),
                depth: enclosing.len(),
                is_parallel: false,
                start_micros: between(origin, began),
                micros: between(began, ended),
            });
            enclosing.push(ended);
            if phase == Phase::Commit {
                attempt = (enclosing.len(), between(origin, began));
            }
        }
        // With EXPLAIN ANALYZE, the calls for its reads come first.
        let is_call = |hop: &Hop| hop.depth == 0 && hop.name == "call";
        let last_call = traced.iter().rposition(is_call).unwrap_or(traced.len());
        let mut traced = traced.split_off(last_call);
        complete_places(&mut traced);
        if let Some(call) = traced.first_mut() {
            (call.node, call.region) = (own.name.clone(), own.region.clone());
            let sent = between(origin, answered)
                .saturating_sub(call.micros)
                .max(attempt.1);
            let first = call.start_micros;
            hops.extend(traced.into_iter().map(|hop| Hop {
                depth: hop.depth + attempt.0,
                start_micros: sent.saturating_add(hop.start_micros.saturating_sub(first)),
                ..hop
            }));
        }
        Some(hops)
    }
}

/// A part happens at the node of its whole, unless it is the network. Any hop may name the region.
fn complete_places(hops: &mut [Hop]) {
    let known: Vec<(String, String)> = hops
        .iter()
        .map(|hop| (hop.node.clone(), hop.region.clone()))
        .collect();
    let mut enclosing: Vec<String> = Vec::new();
    for hop in hops {
        enclosing.truncate(hop.depth);
        if hop.node.is_empty() && hop.name != "network" {
            hop.node = enclosing.last().cloned().unwrap_or_default();
        }
        if let Some((_, region)) = known
            .iter()
            .find(|(node, region)| *node == hop.node && !region.is_empty())
        {
            hop.region.clone_from(region);
        }
        enclosing.push(hop.node.clone());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn own() -> Peer {
        Peer {
            name: "sql".to_owned(),
            region: "a".to_owned(),
        }
    }

    fn hop(name: &str, depth: usize, start_micros: u64, micros: u64) -> Hop {
        Hop {
            name: name.to_owned(),
            depth,
            start_micros,
            micros,
            ..Hop::default()
        }
    }

    #[test]
    fn waits_nest_in_their_steps_and_the_hops_end_with_their_answer() {
        let mut timeline = Timeline::default();
        for (phase, began, ended) in [
            (Phase::Execute, 1_000, 1_100),
            (Phase::Refused, 1_100, 1_200),
            (Phase::LockWait, 1_200, 1_650),
            (Phase::Queue, 1_200, 1_700),
            (Phase::Replay, 1_700, 1_800),
            (Phase::Commit, 1_800, 2_500),
        ] {
            timeline.add(phase, began, ended);
        }
        let home = Hop {
            node: "owner".to_owned(),
            region: "b".to_owned(),
            ..hop("home", 1, 60, 400)
        };
        let hops = vec![
            hop("call", 0, 0, 50),
            hop("call", 0, 50, 600),
            home,
            hop("decide", 2, 60, 10),
            hop("network", 2, 70, 390),
        ];
        timeline.answer = Some((hops, 2_450));
        let shown = |hop: &Hop| {
            let (depth, name, start) = (hop.depth, &hop.name, hop.start_micros);
            format!("{depth} {name} {start}+{} {}", hop.micros, hop.place())
        };
        let hops: Vec<String> = timeline.finish(&own()).unwrap().iter().map(shown).collect();
        assert_eq!(
            hops,
            [
                "0 execute 0+100 sql (a)",
                "0 refused attempt 100+100 sql (a)",
                "0 acquire locks 200+500 sql (a)",
                "1 lock wait 200+450 sql (a)",
                "0 replay 700+100 sql (a)",
                "0 commit attempt 800+700 sql (a)",
                "1 call 850+600 sql (a)",
                "2 home 860+400 owner (b)",
                "3 decide 860+10 owner (b)",
                "3 network 870+390 ",
            ]
        );
    }

    #[test]
    fn many_conflicts_leave_room_for_the_commit() {
        let mut timeline = Timeline::default();
        (0..1_000).for_each(|at| timeline.add(Phase::Refused, at, at + 1));
        timeline.add(Phase::Commit, 1_000, 1_001);
        timeline.answer = Some((Vec::new(), 1_001));
        let hops = timeline.finish(&own()).unwrap();
        assert_eq!((hops.len(), hops[MAX_SPANS].start_micros), (MAX_SPANS + 1, 1_000));
    }

    #[test]
    fn a_transaction_without_writes_has_none() {
        let mut timeline = Timeline::default();
        timeline.add(Phase::Commit, 0, 1);
        assert_eq!(timeline.finish(&own()), None);
    }
}
