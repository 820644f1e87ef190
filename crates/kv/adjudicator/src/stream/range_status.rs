//! The part of a range's status that the range map says.

use meridian_rpc::v1::OwnedRangeStatus;
use meridian_types::RangeMapEntry;

pub(super) fn of(range: &RangeMapEntry) -> OwnedRangeStatus {
    let end = range.keys.end.clone().unwrap_or_default();
    OwnedRangeStatus {
        range: range.id.0,
        stream: range.stream.0,
        start: range.keys.start.0.clone(),
        end: end.0,
        candidates: range.candidates.iter().map(ToString::to_string).collect(),
        ..OwnedRangeStatus::default()
    }
}
