//! Computes figures from the rounds of the clients. No I/O.

use std::ops::Range;
use std::time::Duration;

use tokio::time::Instant;

use crate::load::{latency_histogram, record_latency};

/// A longer round counts as a pause.
const PAUSE: Duration = Duration::from_secs(1);

/// A read and a commit, each with its retries.
#[derive(Clone, Copy, Debug)]
pub(super) struct Round {
    pub(super) began: Instant,
    pub(super) read: Duration,
    pub(super) commit: Duration,
}

impl Round {
    fn took(&self) -> Duration {
        self.read + self.commit
    }

    fn ended(&self) -> Instant {
        self.began + self.took()
    }
}

pub(super) struct History {
    /// The rounds of each client, in order.
    pub(super) clients: Vec<Vec<Round>>,
    /// The failed attempts of all clients.
    pub(super) errors: usize,
}

impl History {
    /// The longest round of any client.
    pub(super) fn longest_pause(&self, since: Instant) -> Duration {
        let all = self.clients.iter().flat_map(|rounds| durations(rounds, since));
        all.max().unwrap_or_default()
    }

    /// The pauses of the client that had most.
    pub(super) fn pauses(&self, since: Instant) -> usize {
        let count = |rounds: &Vec<Round>| durations(rounds, since).filter(|took| *took > PAUSE).count();
        self.clients.iter().map(count).max().unwrap_or_default()
    }

    /// The rounds per second in both windows, of the client that has lost the largest share. `None`
    /// if a client completed no round before.
    pub(super) fn worst_rates(&self, before: &Range<Instant>, during: &Range<Instant>) -> Option<(f64, f64)> {
        let rates = self
            .clients
            .iter()
            .map(|rounds| (rate(rounds, before), rate(rounds, during)));
        if rates.clone().any(|(before, _)| before == 0.0) {
            return None;
        }
        rates.min_by(|one, other| (one.1 / one.0).total_cmp(&(other.1 / other.0)))
    }

    /// The mean seconds of a round in the window, of the slowest client.
    pub(super) fn mean_round_s(&self, window: &Range<Instant>) -> f64 {
        let means = self.clients.iter().filter_map(|rounds| mean_s(rounds, window));
        means.fold(0.0, f64::max)
    }

    /// The smallest share of its rate that a client keeps if only the time within rounds counts.
    /// The think time hides delays that are much shorter than itself.
    pub(super) fn unpaced_share(&self, before: &Range<Instant>, during: &Range<Instant>) -> f64 {
        let shares = self.clients.iter().map(|rounds| {
            let means = mean_s(rounds, before).zip(mean_s(rounds, during));
            means.map_or(0.0, |(before, during)| before / during)
        });
        shares.reduce(f64::min).unwrap_or_default()
    }

    /// The 99th percentile of a step over the rounds of all clients that end in the window. A long
    /// step also counts for those that its client would have begun meanwhile at its rate in
    /// `usual`. Otherwise a stall would be one sample of hundreds (coordinated omission).
    pub(super) fn p99_ms(
        &self,
        step: fn(&Round) -> Duration,
        window: &Range<Instant>,
        usual: &Range<Instant>,
    ) -> f64 {
        let mut latencies = latency_histogram();
        for rounds in &self.clients {
            let interval = Duration::from_secs_f64(rate(rounds, usual).max(1.0).recip());
            for round in rounds.iter().filter(|round| window.contains(&round.ended())) {
                let omitted =
                    |latency: &Duration| latency.checked_sub(interval).filter(|rest| *rest >= interval);
                for latency in std::iter::successors(Some(step(round)), omitted) {
                    record_latency(&mut latencies, latency);
                }
            }
        }
        latencies.value_at_quantile(0.99) as f64 / 1e3
    }
}

/// How long each round took that has ended since then.
fn durations(rounds: &[Round], since: Instant) -> impl Iterator<Item = Duration> {
    rounds
        .iter()
        .filter(move |round| round.ended() >= since)
        .map(Round::took)
}

/// The mean seconds of the rounds that end in the window, or `None` if none does.
fn mean_s(rounds: &[Round], window: &Range<Instant>) -> Option<f64> {
    let ended = rounds.iter().filter(|round| window.contains(&round.ended()));
    let count = ended.clone().count();
    let total: Duration = ended.map(Round::took).sum();
    (count > 0).then(|| total.as_secs_f64() / count as f64)
}

fn rate(rounds: &[Round], window: &Range<Instant>) -> f64 {
    let ended = rounds.iter().filter(|round| window.contains(&round.ended()));
    ended.count() as f64 / (window.end - window.start).as_secs_f64()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each client has runs of so many commits of so many milliseconds. Also returns the instant of
    /// a second.
    fn history(clients: &[&[(usize, u64)]]) -> (History, impl Fn(u64) -> Instant + use<>) {
        let start = Instant::now();
        let mut history = History {
            clients: Vec::new(),
            errors: 0,
        };
        for runs in clients {
            let mut rounds = Vec::new();
            for ms in runs.iter().flat_map(|(count, ms)| vec![*ms; *count]) {
                rounds.push(Round {
                    began: rounds.last().map_or(start, Round::ended),
                    read: Duration::ZERO,
                    commit: Duration::from_millis(ms),
                });
            }
            history.clients.push(rounds);
        }
        (history, move |second| start + Duration::from_secs(second))
    }

    #[test]
    fn pauses_count_per_client_and_from_the_fault_on() {
        let (history, at) = history(&[&[(1, 200), (1, 9_000), (1, 3_200)], &[(100, 100), (2, 1_500)]]);
        assert_eq!(history.longest_pause(at(10)), Duration::from_millis(3_200));
        assert_eq!(history.pauses(at(10)), 2);
    }

    #[test]
    fn the_client_that_loses_most_gives_the_rates() {
        let (history, at) = history(&[&[(50, 100)], &[(200, 10), (100, 40)]]);
        assert_eq!(
            history.worst_rates(&(at(1)..at(2)), &(at(3)..at(4))),
            Some((100.0, 25.0))
        );
        assert_eq!(history.worst_rates(&(at(6)..at(7)), &(at(3)..at(4))), None);
        let unpaced = history.unpaced_share(&(at(1)..at(2)), &(at(3)..at(4)));
        assert!((unpaced - 0.25).abs() < 1e-9, "{unpaced}");
    }

    #[test]
    fn a_single_stall_shows_in_the_percentile() {
        let (history, at) = history(&[&[(500, 10), (1, 2_000)]]);
        let usual = at(1)..at(2);
        assert!(history.p99_ms(|round| round.commit, &usual, &usual) < 11.0);
        assert!(history.p99_ms(|round| round.commit, &(at(2)..at(8)), &usual) > 1_900.0);
    }
}
