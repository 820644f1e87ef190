//! Examines what follows the last valid record of a segment. No I/O.

use bytes::Bytes;
use memchr::memmem;

use super::format::{self, Decoded, Tag};

/// Where the remains of a segment's own records end, if the valid ones end at `from`. In a recycled
/// file that is after the last tag: the rest of a record cannot be told from older content, and is
/// as harmless.
pub(super) fn written_end(bytes: &[u8], from: usize, tag: Option<Tag>) -> usize {
    let rest = bytes.get(from..).unwrap_or_default();
    from + match tag {
        Some(Tag(tag)) => memmem::find_iter(rest, &tag)
            .last()
            .map_or(0, |at| at + tag.len()),
        None => without_zeros(rest),
    }
}

/// Finds a valid record between `from` and `end` whose group begins after `from`. It was written
/// only after everything before its group was durable. So the bad record at `from` is not a torn
/// tail, however old the mark is.
pub(super) fn later_group(bytes: &Bytes, from: usize, end: usize, tag: Option<Tag>) -> Option<usize> {
    (from + 1..end).find(|at| {
        // A cheap check that rules out almost every position.
        let group = bytes.get(*at..).and_then(format::peek_group);
        group.is_some_and(|group| group > from && group <= *at)
            && matches!(format::decode_in(tag, &bytes.slice(*at..)), Decoded::Record(_))
    })
}

/// The length without the zeros at the end. Compares whole blocks: most of a new segment is zeros,
/// and checking each byte would delay the start by seconds on a busy machine.
pub(super) fn without_zeros(bytes: &[u8]) -> usize {
    static ZERO: [u8; 4096] = [0; 4096];
    let is_zero = |block: &&[u8]| ZERO.get(..block.len()) == Some(*block);
    let zeros: usize = bytes
        .rchunks(ZERO.len())
        .take_while(is_zero)
        .map(<[u8]>::len)
        .sum();
    let rest = bytes.get(..bytes.len() - zeros).unwrap_or_default();
    rest.iter()
        .rposition(|byte| *byte != 0)
        .map_or(0, |last| last + 1)
}

#[cfg(test)]
mod tests {
    use super::without_zeros;

    #[test]
    fn trailing_zeros_are_not_counted() {
        for len in [0, 1, 4_095, 4_096, 4_097, 12_288, 20_000] {
            assert_eq!(without_zeros(&vec![0; len]), 0, "{len} zeros");
            for last in [0, 1, 4_095, 4_096, 8_191, 8_192, 19_999]
                .into_iter()
                .filter(|last| *last < len)
            {
                let mut bytes = vec![0; len];
                bytes[last] = 7;
                assert_eq!(without_zeros(&bytes), last + 1, "byte {last} of {len}");
            }
        }
    }
}
