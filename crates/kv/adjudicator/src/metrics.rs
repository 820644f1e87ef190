//! The metrics of an adjudicator process.

use meridian_metrics::{Counter, Counters, Histogram, names};
use meridian_rpc::internal::refused::Reason;

/// Metrics since the start of the process, for all its ranges together.
#[derive(Debug)]
pub(crate) struct Metrics {
    answers: Counters,
    lock_answers: Counters,
    takeovers: Counters,
    epochs: Counters,
    /// Lease records appended.
    pub(crate) leases: Counter,
    /// Owners that were deposed by another one.
    pub(crate) deposed: Counter,
    /// Passes of the decision loops.
    pub(crate) busy: Histogram,
}

impl Default for Metrics {
    fn default() -> Self {
        Self {
            answers: Counters::new(&names::ADJUDICATOR_ANSWERS, &[], names::ANSWERS),
            lock_answers: Counters::new(&names::ADJUDICATOR_LOCKS, &[], names::LOCK_ANSWERS),
            takeovers: Counters::new(&names::ADJUDICATOR_TAKEOVERS, &[], names::TAKEOVERS),
            epochs: Counters::new(&names::ADJUDICATOR_EPOCHS, &[], names::EPOCHS),
            leases: names::ADJUDICATOR_LEASES.counter(&[]),
            deposed: names::ADJUDICATOR_DEPOSED.counter(&[]),
            busy: names::ADJUDICATOR_BUSY.histogram(&[]),
        }
    }
}

impl Metrics {
    /// Counts an answer to a commit request: one of [`names::ANSWERS`].
    pub(crate) fn count_answer(&self, answer: &'static str) {
        self.answers.count(answer);
    }

    /// Counts a refused commit request.
    pub(crate) fn count_refusal(&self, reason: Reason) {
        self.answers.count(reason.as_str_name());
    }

    /// Counts an answer to a request about locks: one of [`names::LOCK_ANSWERS`].
    pub(crate) fn count_lock_answer(&self, answer: &'static str) {
        self.lock_answers.count(answer);
    }

    /// Counts a takeover by its result: one of [`names::TAKEOVERS`].
    pub(crate) fn count_takeover(&self, result: &'static str) {
        self.takeovers.count(result);
    }

    /// Counts an epoch by what its owner begins with: one of [`names::EPOCHS`].
    pub(crate) fn count_epoch(&self, start: &'static str) {
        self.epochs.count(start);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_reason_of_a_refusal_is_counted_by_its_name() {
        let reasons: Vec<Reason> = (0..).map_while(|number| Reason::try_from(number).ok()).collect();
        assert!(reasons.len() > 11);
        for reason in reasons {
            assert!(names::ANSWERS.contains(&reason.as_str_name()), "{reason:?}");
        }
    }
}
