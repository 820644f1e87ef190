//! Shows times and numbers to people.

/// A timestamp as UTC with milliseconds.
pub fn utc(timestamp: u64) -> String {
    if timestamp == 0 {
        return "-".to_owned();
    }
    // Every u64 of nanoseconds is in jiff's range.
    let instant = jiff::Timestamp::from_nanosecond(timestamp.into()).unwrap_or_default();
    let civil = jiff::tz::TimeZone::UTC.to_datetime(instant);
    format!("{civil:.3}").replacen('T', " ", 1)
}

/// A number with its digits in groups of three.
pub fn grouped(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::new();
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dates_and_numbers() {
        assert_eq!(utc(1_700_000_000_500_000_000), "2023-11-14 22:13:20.500");
        assert_eq!(utc(951_782_400_000_000_000), "2000-02-29 00:00:00.000");
        assert_eq!(utc(0), "-");
        assert_eq!(
            (grouped(0), grouped(999), grouped(1_000)),
            ("0".into(), "999".into(), "1,000".into())
        );
        assert_eq!(grouped(12_345_678), "12,345,678");
    }
}
