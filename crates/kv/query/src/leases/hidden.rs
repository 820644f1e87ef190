//! Keeps the records out of scans, unless these begin among them.
//!
//! Clusters without TLS refuse no reserved key. Their exports must not contain the records, but do
//! need the keys after them, such as one of bytes 0xff only. A scan therefore skips the records
//! when it meets them, which costs nothing while there are none.

use bytes::Bytes;
use meridian_rpc::internal::ScannedPage;
use meridian_types::{Key, KeyRange, LEASES_PREFIX};

use super::VERSION;
use crate::processor::Processor;
use crate::scan::ScanSpec;

/// The first key after the records.
const END: &[u8] = b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\
    \xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xffleasf";

/// The keys of all records.
pub(crate) fn all_records() -> KeyRange {
    KeyRange::new(Key::from_static(LEASES_PREFIX), Key::from_static(END))
}

impl Processor {
    /// Lets a scan skip the records, or else end before them.
    pub(crate) fn without_leases(&self, mut spec: ScanSpec) -> ScanSpec {
        // The pages of other scans cannot be cut short.
        let can_skip = spec.further.is_empty() && spec.program.is_empty();
        for range in [&mut spec.range].into_iter().chain(&mut spec.further) {
            let passes = |key: &[u8]| range.end.as_ref().is_none_or(|end| end.as_ref() > key);
            if passes(LEASES_PREFIX)
                && range.start.as_ref() < LEASES_PREFIX
                && self.owners.map().cluster_version >= VERSION
            {
                if can_skip && passes(END) {
                    spec.skips_leases = true;
                } else {
                    range.end = Some(Key::from_static(LEASES_PREFIX));
                }
            }
        }
        spec
    }
}

/// Ends a page before its first record, and lets the scan resume beyond the last one.
pub(crate) fn skip_records(page: &mut ScannedPage, reverse: bool) {
    let first = page
        .rows
        .iter()
        .position(|row| row.key.starts_with(LEASES_PREFIX));
    if first.is_some() || (page.more && page.resume.starts_with(LEASES_PREFIX)) {
        page.rows.truncate(first.unwrap_or(usize::MAX));
        page.more = true;
        page.resume = Bytes::from_static(if reverse { LEASES_PREFIX } else { END });
    }
}

/// The parts of `keys` before and after the records.
pub(crate) fn around_records(keys: KeyRange) -> impl Iterator<Item = KeyRange> {
    let before = KeyRange::new(Key::default(), Key::from_static(LEASES_PREFIX));
    let after = KeyRange {
        start: Key::from_static(END),
        end: None,
    };
    [before, after]
        .into_iter()
        .filter_map(move |side| side.intersection(&keys))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_records_are_left_out() {
        assert_eq!(all_records(), KeyRange::prefix(Key::from_static(LEASES_PREFIX)));
        let sides: Vec<KeyRange> = around_records(KeyRange::all()).collect();
        let keys: [&[u8]; 4] = [b"a", LEASES_PREFIX, END, &[0xff; 64]];
        let is_kept = keys.map(|key| sides.iter().any(|side| side.contains(key)));
        assert_eq!(is_kept, [true, false, true, true]);
    }
}
