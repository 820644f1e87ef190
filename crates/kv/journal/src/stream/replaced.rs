//! Tracks entries that are still on the disk but were replaced by entries in later segments.
//!
//! Recovery reads the replaced entries before their replacement. If a base file replaced only some
//! of the segments with such entries, the rest would begin with a gap. So
//! [`ReplacedEntries::spans`] says which segments can only go together.

use meridian_types::Lsn;

use super::Index;
use crate::wal::Location;

/// The limit on cuts that are kept separately per stream.
const MAX_CUTS: usize = 8;

/// A cut (log truncation): entries in the segments after `from` were replaced by the entry `by` and
/// later ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Cut {
    /// The first segment with a replaced entry.
    from: u32,
    /// The first new entry.
    by: Lsn,
}

/// The replaced entries of one stream.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplacedEntries {
    cuts: Vec<Cut>,
    /// The segment of the record that restarted the log; `u32::MAX` until it is written.
    restarted_in: Option<u32>,
}

impl ReplacedEntries {
    /// Records that the entries `removed` are replaced by `by` and later ones. `before` is the
    /// location of the entry before them.
    pub fn on_cut(&mut self, by: Lsn, removed: impl Iterator<Item = Location>, before: Option<Location>) {
        // Unwritten entries come after all written ones.
        let first = removed
            .chain(before)
            .filter(Location::is_placed)
            .map(|location| location.file_order())
            .min();
        let cut = Cut {
            from: first.unwrap_or(0),
            by,
        };
        // The replacements of later cuts are replaced themselves.
        let mut from = cut.from;
        self.cuts.retain(|earlier| {
            let is_kept = earlier.by < by;
            if !is_kept {
                from = from.min(earlier.from);
            }
            is_kept
        });
        self.cuts.push(Cut { from, by });
        if self.cuts.len() > MAX_CUTS {
            // Merge the two oldest cuts: the later one, extended to the earlier one's start, covers
            // both.
            let first = self.cuts.remove(0);
            if let Some(second) = self.cuts.first_mut() {
                second.from = second.from.min(first.from);
            }
        }
    }

    /// Records that the log was restarted by a record in `segment`; `u32::MAX` if it is not written
    /// yet.
    pub fn on_restart(&mut self, segment: u32) {
        self.cuts.clear();
        self.restarted_in = Some(segment);
    }

    /// Sets the segment of the record that restarted the log.
    pub fn on_restart_durable(&mut self, segment: u32) {
        if self.restarted_in.is_some() {
            self.restarted_in = Some(segment);
        }
    }

    /// Pairs of segments (first, last): a base file that replaces a segment from `first` on must
    /// replace `last` too.
    pub fn spans<'a>(&'a self, index: &'a Index) -> impl Iterator<Item = (u32, u32)> + 'a {
        let cuts = self.cuts.iter().filter_map(|cut| {
            let by = index.get(cut.by).map(|slot| slot.location);
            match by {
                // The new entry is trimmed or copied, and so the replaced ones are gone.
                None if cut.by <= index.base().position.lsn => None,
                Some(location) if location.is_in_base() => None,
                Some(location) if location.is_placed() => Some((cut.from, location.segment)),
                _ => Some((cut.from, u32::MAX)),
            }
        });
        cuts.chain(self.restarted_in.map(|segment| (0, segment)))
    }

    /// Records that the segments up to `last` are trimmed.
    pub fn on_trimmed(&mut self, last: u32) {
        self.restarted_in = self.restarted_in.filter(|segment| *segment > last);
    }
}

#[cfg(test)]
mod tests {
    use meridian_rpc::internal::entry::Kind;
    use meridian_types::{LogBase, Timestamp};

    use super::*;
    use crate::stream::Slot;

    fn at(segment: u32) -> Location {
        Location {
            segment,
            len: 10,
            ..Location::default()
        }
    }

    fn index(segments: &[u32]) -> Index {
        let mut index = Index::after(LogBase::default());
        for segment in segments {
            index.push(Slot {
                location: at(*segment),
                timestamp: Timestamp(1),
                kind: Kind::Commit,
            });
        }
        index
    }

    #[test]
    fn a_cut_spans_from_the_replaced_entries_to_their_replacement() {
        let mut replaced = ReplacedEntries::default();
        replaced.on_cut(Lsn(3), [at(2), at(4)].into_iter(), Some(at(1)));
        let spans = |replaced: &ReplacedEntries, segments: &[u32]| {
            let index = index(segments);
            replaced.spans(&index).collect::<Vec<_>>()
        };
        assert_eq!(spans(&replaced, &[1, 1, 5]), [(1, 5)]);
        assert_eq!(spans(&replaced, &[1, 1, 0]), [(1, u32::MAX)], "not written yet");
        assert_eq!(spans(&replaced, &[1, 1, Location::IN_BASE | 5]), []);
        replaced.on_cut(Lsn(2), [at(1), at(5)].into_iter(), None);
        assert_eq!(spans(&replaced, &[1, 6, 6]), [(1, 6)], "one cut covers both");
        replaced.on_restart(u32::MAX);
        assert_eq!(spans(&replaced, &[]), [(0, u32::MAX)]);
        replaced.on_restart_durable(7);
        assert_eq!(spans(&replaced, &[]), [(0, 7)]);
        replaced.on_trimmed(7);
        assert_eq!(replaced, ReplacedEntries::default());
    }

    #[test]
    fn many_cuts_are_merged_and_none_is_lost() {
        let mut replaced = ReplacedEntries::default();
        for lsn in 1..=20_u32 {
            replaced.on_cut(Lsn(u64::from(lsn)), std::iter::once(at(lsn)), None);
        }
        let segments: Vec<u32> = (1..=20).map(|lsn| lsn + 30).collect();
        let index = index(&segments);
        let spans: Vec<_> = replaced.spans(&index).collect();
        assert_eq!(spans.len(), MAX_CUTS);
        for segment in 1..50 {
            let is_split = |(from, to): &(u32, u32)| *from <= segment && segment < *to;
            assert!(spans.iter().any(is_split), "{segment}");
        }
    }
}
