//! The metrics of an adjudicator process.

use meridian_metrics::{Counter, Counters, Histogram, names};

/// Metrics since the start of the process, for all its ranges together.
#[derive(Debug)]
pub(crate) struct Metrics {
    /// Answers to commit requests, by [`names::ANSWERS`].
    pub(crate) answers: Counters,
    /// Answers to requests about locks, by [`names::LOCK_ANSWERS`].
    pub(crate) lock_answers: Counters,
    /// Takeovers by their result: [`names::TAKEOVERS`].
    pub(crate) takeovers: Counters,
    /// Epochs by what their owner begins with: [`names::EPOCHS`].
    pub(crate) epochs: Counters,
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

#[cfg(test)]
mod tests {
    use meridian_rpc::internal::refused::Reason;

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
