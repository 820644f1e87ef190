//! Checks the values of a sequence that clients reset with `setval` and RESTART.
//!
//! Each reset begins an *era* with values of its own. An era is void once a reset is acknowledged
//! that began after the era's own was. So a reset with an unknown outcome may apply at any time.

use std::collections::BTreeSet;

const VALUES_PER_ERA: i64 = 1 << 32;

/// What clients know of a sequence.
pub(super) struct Serials {
    values: BTreeSet<i64>,
    last_era: i64,
    /// Eras in the order of their acknowledgement.
    acknowledged: Vec<i64>,
    /// So many of the first ones are void.
    void_eras: usize,
}

/// A reset that has begun.
#[derive(Clone, Copy)]
pub(super) struct Reset {
    /// The position to set.
    pub(super) start: i64,
    earlier_eras: usize,
}

impl Default for Serials {
    fn default() -> Self {
        Self {
            values: BTreeSet::new(),
            last_era: 0,
            acknowledged: vec![0],
            void_eras: 0,
        }
    }
}

impl Serials {
    pub(super) fn begin_reset(&mut self) -> Reset {
        self.last_era += 1;
        Reset {
            start: self.last_era * VALUES_PER_ERA,
            earlier_eras: self.acknowledged.len(),
        }
    }

    pub(super) fn acknowledge(&mut self, reset: Reset) {
        self.acknowledged.push(reset.start / VALUES_PER_ERA);
        self.void_eras = self.void_eras.max(reset.earlier_eras);
    }

    pub(super) fn void_eras(&self) -> usize {
        self.void_eras
    }

    /// Notes a value, and returns the invariant that it breaks. `void_eras`: before its statement.
    pub(super) fn add(&mut self, value: i64, void_eras: usize) -> Option<&'static str> {
        if !self.values.insert(value) {
            return Some("SQL: no sequence value is handed out twice");
        }
        let is_void = self.acknowledged[..void_eras].contains(&(value / VALUES_PER_ERA));
        is_void.then_some("SQL: setval and RESTART apply to every later statement")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_era_that_has_certainly_ended_is_void() {
        let mut serials = Serials::default();
        let [unknown, one, other] = [(); 3].map(|()| serials.begin_reset());
        serials.acknowledge(one);
        serials.acknowledge(other);
        let before = serials.void_eras();
        let later = serials.begin_reset();
        serials.acknowledge(later);
        let after = serials.void_eras();
        for (value, void_eras, is_right) in [
            (1, before, false),
            (one.start, before, true),
            (one.start, before, false),
            (other.start, after, false),
            (unknown.start, after, true),
            (later.start, after, true),
        ] {
            assert_eq!(serials.add(value, void_eras).is_none(), is_right, "{value}");
        }
    }
}
