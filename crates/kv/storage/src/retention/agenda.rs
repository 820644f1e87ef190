//! Decides which keys a pass of garbage collection can skip. No I/O.
//!
//! A version becomes garbage only when the horizon reaches a newer one of its key, or its own
//! timestamp if it is a tombstone. So keys that a pass has left with one value each need no further
//! pass until the horizon reaches something that was applied later.

use meridian_types::{KeyRange, Timestamp};

/// Further keys join the last span, which is then visited too often.
const MAX_SPANS: usize = 4_096;

/// Adjacent spans of keys in ascending order, each with the timestamp at which it is due: with an
/// earlier horizon, a pass would remove nothing there.
#[derive(Default)]
pub(super) struct Agenda(Vec<(KeyRange, Timestamp)>);

impl Agenda {
    /// That of a store without versions.
    pub fn nothing_due() -> Self {
        Self(vec![(KeyRange::all(), Timestamp::MAX)])
    }

    /// Notes that any key may have got versions from this timestamp on.
    pub fn note_arrivals(&mut self, oldest: Timestamp) {
        for (_, due) in &mut self.0 {
            *due = oldest.min(*due);
        }
    }

    /// The spans, cut to these keys.
    pub fn within(&self, keys: &KeyRange) -> Vec<(KeyRange, Timestamp)> {
        let is_before = |(span, _): &(KeyRange, _)| span.end.as_ref().is_some_and(|end| *end <= keys.start);
        self.0[self.0.partition_point(is_before)..]
            .iter()
            .map_while(|(span, due)| Some((span.intersection(keys)?, *due)))
            .collect()
    }

    /// Adds the keys that follow the last span.
    pub fn push(&mut self, keys: KeyRange, due: Timestamp) {
        // A chunk can end within the key at which it began. Such a span would end `within`.
        if keys.is_empty() {
            return;
        }
        let is_full = self.0.len() >= MAX_SPANS;
        match self.0.last_mut() {
            Some(last) if is_full || last.1 == due => {
                last.0.end = keys.end;
                last.1 = due.min(last.1);
            }
            _ => self.0.push((keys, due)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn span(start: usize, end: usize) -> KeyRange {
        let key = |number: usize| meridian_types::Key(format!("{number:05}").into());
        KeyRange::new(key(start), key(end))
    }

    #[test]
    fn a_chunk_within_one_key_hides_no_later_span() {
        let mut agenda = Agenda::default();
        for (start, end, due) in [(0, 1, 10), (1, 1, 20), (1, 2, 30)] {
            agenda.push(span(start, end), Timestamp(due));
        }
        let both = [(span(0, 1), Timestamp(10)), (span(1, 2), Timestamp(30))];
        assert_eq!(agenda.within(&KeyRange::all()), both);
    }

    #[test]
    fn neither_arrivals_nor_a_full_agenda_postpone_a_span() {
        let mut agenda = Agenda::default();
        for at in 0..MAX_SPANS {
            agenda.push(span(at, at + 1), Timestamp(10 + 10 * (at as u64 % 2)));
        }
        agenda.push(span(MAX_SPANS, 8_000), Timestamp(5));
        agenda.push(span(8_000, 9_000), Timestamp::MAX);
        agenda.note_arrivals(Timestamp(15));
        assert_eq!(agenda.0.len(), MAX_SPANS);
        let first = [(span(0, 1), Timestamp(10)), (span(1, 2), Timestamp(15))];
        assert_eq!(agenda.within(&span(0, 2)), first);
        let last = [(span(7_000, 9_000), Timestamp(5))];
        assert_eq!(agenda.within(&span(7_000, 9_000)), last);
    }
}
