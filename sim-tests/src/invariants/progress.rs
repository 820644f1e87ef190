//! Progress: the clients of a connected, healthy majority go on while faults last. How well they
//! must go on depends on the faults: see [`Promise`].

pub mod majority;

use std::ops::Range;
use std::time::Duration;

use super::Violation;
use crate::history::Txn;

/// How long the failure of one node or link may stop the clients of other nodes.
pub const FAILOVER: Duration = Duration::from_secs(5);
/// The time that a cluster has to notice a slow node, and to avoid it.
pub const AVOIDANCE: Duration = Duration::from_secs(15);
/// How long a planned change may hold up a transaction.
const HANDOVER: Duration = Duration::from_millis(500);
/// During a failure, a shorter time without a commit is no pause.
const SHORTEST_PAUSE: Duration = Duration::from_millis(1_500);
/// The share of its rate that a client keeps beside a slow node.
const KEPT_RATE: f64 = 0.8;

/// What a client can expect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Promise {
    /// Any faults of a minority: it commits at least once.
    Commit,
    /// The same for a client that may lose all its conflicts: it reads at least once.
    Read,
    /// One node or link fails: it pauses once, at the start, for at most [`FAILOVER`].
    OnePause,
    /// One node is slow: after [`AVOIDANCE`], it has 80 % of its rate.
    Rate {
        /// When its rate was undisturbed.
        before: Range<Duration>,
        /// How much longer each transaction takes, because it needs another region.
        detour: Duration,
    },
    /// A planned change or runaway statements: no transaction fails, or takes over half a second.
    Seamless,
}

/// A promise to one client, for one interval.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Demand {
    /// The client.
    pub client: String,
    /// The interval.
    pub during: Range<Duration>,
    /// The promise.
    pub promise: Promise,
}

impl Demand {
    /// The name under which a series counts such demands.
    pub fn path(&self) -> &'static str {
        match self.promise {
            Promise::Commit => "majority-commits",
            Promise::Read => "majority-reads",
            Promise::OnePause => "one-pause",
            Promise::Rate { .. } => "rate-kept",
            Promise::Seamless => "seamless-change",
        }
    }

    /// Returns what was measured, if it keeps the promise.
    pub fn judge(&self, txns: &[Txn]) -> Result<String, Violation> {
        let own = Vec::from_iter(txns.iter().filter(|txn| txn.client == self.client));
        let during = &self.during;
        let successes = own.iter().filter(|txn| match self.promise {
            Promise::Read => txn.reads().next().is_some(),
            _ => txn.is_committed(),
        });
        let mut times = Vec::from_iter(successes.filter_map(|txn| Some(txn.ended?.at)));
        times.sort_unstable();
        let pauses = pauses(&times, during);
        let (is_kept, measured) = match &self.promise {
            Promise::Commit | Promise::Read => {
                let rate = rate(&times, during);
                (rate > 0.0, format!("{rate:.1} a second"))
            }
            Promise::OnePause => {
                let is_failover =
                    |pause: &Range<Duration>| pause.start < FAILOVER && pause.end <= pause.start + FAILOVER;
                let is_kept = pauses.len() <= 1 && pauses.iter().all(is_failover);
                (is_kept, format!("{:.1} a second", rate(&times, during)))
            }
            Promise::Rate { before, detour } => {
                let earlier = rate(&times, before);
                let least = KEPT_RATE / (earlier.recip() + detour.as_secs_f64());
                let later = rate(&times, &(during.start + AVOIDANCE..during.end));
                let measured = format!("{earlier:.1} a second, then {later:.1} (at least {least:.1})");
                (earlier > 0.0 && later >= least, measured)
            }
            Promise::Seamless => seamless(&own, during),
        };
        let what = format!(
            "{} {} {during:?}: {measured}, pauses {pauses:?}",
            self.path(),
            self.client
        );
        if is_kept {
            Ok(what)
        } else {
            Err(Violation::new("progress during a fault", what, []))
        }
    }
}

fn rate(times: &[Duration], during: &Range<Duration>) -> f64 {
    let count = times.iter().filter(|at| during.contains(*at)).count();
    count as f64 / during.end.saturating_sub(during.start).as_secs_f64()
}

/// The long gaps between these ascending times, counted from the start of the interval.
fn pauses(times: &[Duration], during: &Range<Duration>) -> Vec<Range<Duration>> {
    let within = times.iter().filter(|at| during.contains(*at));
    let ends = within
        .chain([&during.end])
        .map(|at| at.saturating_sub(during.start));
    let gaps = ends.scan(Duration::ZERO, |last, end| {
        Some(std::mem::replace(last, end)..end)
    });
    gaps.filter(|gap| gap.end >= gap.start + SHORTEST_PAUSE).collect()
}

fn seamless(txns: &[&Txn], during: &Range<Duration>) -> (bool, String) {
    let begun = || txns.iter().filter(|txn| during.contains(&txn.began.at));
    if let Some(failed) = begun().find(|txn| !txn.is_committed()) {
        return (false, format!("{failed}"));
    }
    let times = begun().filter_map(|txn| Some((txn.ended?.at.saturating_sub(txn.began.at), txn.began.at)));
    match times.max() {
        Some((time, at)) => (time <= HANDOVER, format!("the slowest took {time:?} from {at:?}")),
        None => (false, "no transaction".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use meridian_types::Timestamp;

    use super::*;
    use crate::history::{Moment, Outcome};

    /// Transactions that commit at these seconds, each after `took_ms`.
    fn commits(ends_s: impl IntoIterator<Item = u64>, took_ms: u64) -> Vec<Txn> {
        let moment = |ms| Moment {
            order: ms,
            at: Duration::from_millis(ms),
        };
        let txn = |end_s| Txn {
            began: moment(end_s * 1_000 - took_ms),
            ended: Some(moment(end_s * 1_000)),
            outcome: Outcome::Committed(Timestamp::ZERO),
            ..Txn::default()
        };
        ends_s.into_iter().map(txn).collect()
    }

    /// Judges a fault that begins after 10 s.
    fn is_kept(promise: Promise, end_s: u64, txns: &[Txn]) -> bool {
        let during = Duration::from_secs(10)..Duration::from_secs(end_s);
        let client = String::new();
        Demand {
            client,
            during,
            promise,
        }
        .judge(txns)
        .is_ok()
    }

    #[test]
    fn only_progress_during_the_faults_counts() {
        assert!(is_kept(Promise::Commit, 18, &commits([17], 0)));
        assert!(!is_kept(Promise::Commit, 18, &commits([9, 19], 0)));
        assert!(!is_kept(Promise::Read, 18, &commits([17], 0)));
    }

    #[test]
    fn only_one_short_pause_at_the_start_is_allowed() {
        let passes = |ends_s: &[u64]| is_kept(Promise::OnePause, 18, &commits(ends_s.iter().copied(), 0));
        assert!(passes(&[1, 15, 16, 17]));
        assert!(!passes(&[16, 17]), "too long");
        assert!(!passes(&[13, 14, 17]), "twice");
        assert!(!passes(&[11, 12, 13, 14, 15]), "until the end");
    }

    #[test]
    fn the_rate_must_return_as_far_as_distances_allow() {
        let passes = |later: Range<u64>, detour_ms| {
            let before = Duration::ZERO..Duration::from_secs(10);
            let detour = Duration::from_millis(detour_ms);
            is_kept(
                Promise::Rate { before, detour },
                35,
                &commits((0..10).chain(later), 0),
            )
        };
        assert!(passes(26..35, 0));
        assert!(!passes(10..32, 0));
        assert!(passes(10..32, 200));
    }

    #[test]
    fn a_planned_change_neither_delays_nor_fails_a_transaction() {
        let mut txns = commits([11, 12], 500);
        assert!(is_kept(Promise::Seamless, 18, &txns));
        txns[0].outcome = Outcome::Unknown;
        assert!(!is_kept(Promise::Seamless, 18, &txns));
        assert!(!is_kept(Promise::Seamless, 18, &commits([11], 501)));
        assert!(!is_kept(Promise::Seamless, 18, &[]));
    }
}
