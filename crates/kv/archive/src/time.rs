//! Moments and durations as people write them.

use std::time::Duration;

use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use jiff::{SignedDuration, SpanRelativeTo};
use meridian_types::Timestamp;

/// Commit timestamps have this many digits from 2001 to 2286.
const TIMESTAMP_DIGITS: usize = 19;

/// Parses a commit timestamp, or a date with a time. Without an offset, the time is UTC.
pub fn parse(text: &str) -> Result<Timestamp, String> {
    let text = text.trim();
    let nanos = match text.parse::<u64>() {
        Ok(number) => (text.len() == TIMESTAMP_DIGITS).then_some(number),
        Err(_) => instant(text).and_then(|instant| u64::try_from(instant.as_nanosecond()).ok()),
    };
    nanos.map(Timestamp).ok_or_else(|| {
        format!(
            "{text:?} is no moment: write '2026-12-19 14:03:07' (UTC), '2026-12-19 15:03:07+01:00', or a commit \
             timestamp of {TIMESTAMP_DIGITS} digits"
        )
    })
}

fn instant(text: &str) -> Option<jiff::Timestamp> {
    let in_utc = || {
        // The parser would ignore a zone in brackets.
        let civil = Some(text.trim_end_matches(" UTC")).filter(|text| !text.contains('['))?;
        TimeZone::UTC.to_timestamp(civil.parse().ok()?).ok()
    };
    text.parse().ok().or_else(in_utc)
}

/// Parses a duration such as `500ms`, `12h` or `30 days`.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    let exact = |span: jiff::Span| span.to_duration(SpanRelativeTo::days_are_24_hours()).ok();
    let parsed = text.trim().parse().ok().and_then(exact);
    let positive = parsed.filter(|duration| duration.as_millis() > 0);
    positive
        .map(SignedDuration::unsigned_abs)
        .ok_or_else(|| format!("{text:?} is no duration: write it like 500ms, 10s, 15m, 12h, 30d or 4w"))
}

pub(crate) fn civil(timestamp: Timestamp) -> DateTime {
    // Every u64 of nanoseconds is in jiff's range.
    let instant = jiff::Timestamp::from_nanosecond(timestamp.0.into()).unwrap_or_default();
    TimeZone::UTC.to_datetime(instant)
}

/// The moment in UTC. Exact, so that [`parse`] returns it.
pub fn show(timestamp: Timestamp) -> String {
    format!("{:.9} UTC", civil(timestamp)).replacen('T', " ", 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn moments_are_read_as_meant_or_refused() {
        let moment = Timestamp(1_797_688_987_000_000_000);
        for text in [
            "2026-12-19 14:03:07",
            "2026-12-19T14:03:07Z",
            "2026-12-19 15:03:07+01",
            "1797688987000000000",
        ] {
            assert_eq!(parse(text), Ok(moment), "{text}");
        }
        assert_eq!(parse(&show(Timestamp(moment.0 + 7))), Ok(Timestamp(moment.0 + 7)));
        for text in [
            "1797688987",
            "yesterday",
            "2026-12-19 14:03:07 CET",
            "2026-12-19T14:03[Asia/Tokyo]",
            "1960-01-01",
        ] {
            assert!(parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn durations_need_a_unit_of_fixed_length() {
        assert_eq!(parse_duration("2w"), parse_duration("14 days"));
        assert_eq!(parse_duration("15m"), Ok(Duration::from_secs(900)));
        for text in ["7", "0s", "-1d", "1 month"] {
            assert!(parse_duration(text).is_err(), "{text}");
        }
    }
}
