//! Overlays older records with changes.

use std::cmp::Ordering;

use super::table::Change;
use crate::store::Direction;

/// The records as they are after the changes. Both are sorted in this direction.
pub(super) fn overlay<S, E>(
    changes: impl Iterator<Item = Change<S>>,
    records: impl Iterator<Item = Result<(S, S), E>>,
    direction: Direction,
) -> impl Iterator<Item = Result<(S, S), E>>
where
    S: AsRef<[u8]> + for<'a> From<&'a [u8]>,
{
    let (mut changes, mut records) = (changes.peekable(), records.peekable());
    std::iter::from_fn(move || {
        loop {
            let order = match (changes.peek(), records.peek()) {
                (None, _) | (_, Some(Err(_))) => return records.next(),
                (Some(_), None) => Ordering::Less,
                (Some((changed, _)), Some(Ok((key, _)))) => match direction {
                    Direction::Forward => changed.as_slice().cmp(key.as_ref()),
                    Direction::Reverse => key.as_ref().cmp(changed.as_slice()),
                },
            };
            match order {
                Ordering::Greater => return records.next(),
                Ordering::Equal => drop(records.next()),
                Ordering::Less => {}
            }
            if let (key, Some(value)) = changes.next()? {
                return Some(Ok((key.as_slice().into(), value)));
            }
        }
    })
}
