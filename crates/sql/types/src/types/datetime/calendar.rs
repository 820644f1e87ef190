//! The calendar: days and microseconds from 2000-01-01, and the dates and clock times they stand
//! for.
//!
//! Years are astronomical: 1 BC is year 0, 2 BC is -1.

/// Microseconds in a second.
pub const SECOND: i64 = 1_000_000;
/// Microseconds in a minute.
pub const MINUTE: i64 = 60 * SECOND;
/// Microseconds in an hour.
pub const HOUR: i64 = 60 * MINUTE;
/// Microseconds in a day.
pub const DAY: i64 = 24 * HOUR;
/// Days from 1970-01-01 to 2000-01-01.
pub const UNIX_EPOCH_DAYS: i64 = 10_957;
/// Microseconds from 1970-01-01 to 2000-01-01.
pub const UNIX_EPOCH_MICROS: i64 = UNIX_EPOCH_DAYS * DAY;
/// The Julian day number of 2000-01-01.
pub const JULIAN_EPOCH: i64 = 2_451_545;

/// The first timestamp and date: 4714-11-24 BC, Julian day 0.
const FIRST_DAY: i64 = -JULIAN_EPOCH;
/// The first day after the range of timestamps: 294277-01-01.
pub const TIMESTAMP_END_DAY: i64 = 106_751_983;
/// The first day after the range of dates: 5874898-01-01.
const DATE_END_DAY: i64 = 2_145_031_949;

/// A date with a time of day.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Civil {
    /// Astronomical year.
    pub year: i64,
    /// 1 to 12.
    pub month: i64,
    /// 1 to 31.
    pub day: i64,
    /// Microseconds since midnight.
    pub time: i64,
}

impl Civil {
    /// The date and time of a finite timestamp.
    pub fn of(timestamp: i64) -> Self {
        Self {
            time: timestamp.rem_euclid(DAY),
            ..Self::of_day(timestamp.div_euclid(DAY))
        }
    }

    /// The start of the day that is so many days after 2000-01-01.
    pub fn of_day(days: i64) -> Self {
        let (year, month, day) = date_from_days(days);
        Self {
            year,
            month,
            day,
            time: 0,
        }
    }

    /// The timestamp, if it is in range.
    pub fn timestamp(&self) -> Option<i64> {
        timestamp(days_from_date(self.year, self.month, self.day), self.time)
    }

    /// Days since 2000-01-01.
    pub fn days(&self) -> i64 {
        days_from_date(self.year, self.month, self.day)
    }

    /// The hour of the day.
    pub fn hour(&self) -> i64 {
        self.time / HOUR
    }

    /// The minute of the hour.
    pub fn minute(&self) -> i64 {
        self.time / MINUTE % 60
    }

    /// The second of the minute.
    pub fn second(&self) -> i64 {
        self.time / SECOND % 60
    }

    /// The microsecond of the second.
    pub fn micro(&self) -> i64 {
        self.time % SECOND
    }

    /// The same date and time, months later. The day moves back to the end of a shorter month.
    pub fn add_months(&self, months: i64) -> Self {
        let total = self.year * 12 + self.month - 1 + months;
        let (year, month) = (total.div_euclid(12), total.rem_euclid(12) + 1);
        Self {
            year,
            month,
            day: self.day.min(days_in_month(year, month)),
            time: self.time,
        }
    }

    /// The day of the year, from 1.
    pub fn day_of_year(&self) -> i64 {
        self.days() - days_from_date(self.year, 1, 1) + 1
    }

    /// The year and week by ISO 8601: weeks begin on Monday, and week 1 contains 4 January.
    pub fn iso_week(&self) -> (i64, i64) {
        let days = self.days();
        let mut year = self.year + 1;
        while days < iso_year_start(year) {
            year -= 1;
        }
        (year, (days - iso_year_start(year)) / 7 + 1)
    }
}

/// The first day of a year by ISO 8601: the Monday of the week with 4 January.
pub fn iso_year_start(year: i64) -> i64 {
    let fourth = days_from_date(year, 1, 4);
    fourth - (weekday(fourth) + 6) % 7
}

/// The day of the week, from 0 for Sunday.
pub fn weekday(days: i64) -> i64 {
    // 2000-01-01 was a Saturday.
    (days + 6).rem_euclid(7)
}

/// Whether a year has 366 days.
fn is_leap_year(year: i64) -> bool {
    year % 4 == 0 && (year % 100 != 0 || year % 400 == 0)
}

/// The number of days in a month; `month` is 1 to 12.
pub fn days_in_month(year: i64, month: i64) -> i64 {
    match month {
        2 if is_leap_year(year) => 29,
        2 => 28,
        4 | 6 | 9 | 11 => 30,
        _ => 31,
    }
}

/// Days from 2000-01-01 to a date. Days beyond the end of the month count on.
pub fn days_from_date(year: i64, month: i64, day: i64) -> i64 {
    // Years begin in March here, so that the leap day comes last.
    let year = if month <= 2 { year - 1 } else { year };
    let days_before_month = (153 * ((month + 9) % 12) + 2) / 5;
    let days_before_year = 365 * year + year.div_euclid(4) - year.div_euclid(100) + year.div_euclid(400);
    // 730,425 days lie between 0000-03-01 and 2000-01-01.
    days_before_year + days_before_month + day - 1 - 730_425
}

/// Year, month and day of the date that is so many days after 2000-01-01.
pub fn date_from_days(days: i64) -> (i64, i64, i64) {
    const CYCLE: i64 = 146_097;
    let days = days + 730_425;
    let (cycle, day_of_cycle) = (days.div_euclid(CYCLE), days.rem_euclid(CYCLE));
    let year_of_cycle =
        (day_of_cycle - day_of_cycle / 1_460 + day_of_cycle / 36_524 - day_of_cycle / 146_096) / 365;
    let day_of_year = day_of_cycle - (365 * year_of_cycle + year_of_cycle / 4 - year_of_cycle / 100);
    let month_from_march = (5 * day_of_year + 2) / 153;
    let day = day_of_year - (153 * month_from_march + 2) / 5 + 1;
    let month = (month_from_march + 2) % 12 + 1;
    let year = cycle * 400 + year_of_cycle + i64::from(month <= 2);
    (year, month, day)
}

/// A timestamp from days since 2000-01-01 and a time, if it is in range.
pub fn timestamp(days: i64, time: i64) -> Option<i64> {
    days.checked_mul(DAY)?
        .checked_add(time)
        .filter(|&found| is_timestamp(found))
}

/// Whether a finite timestamp is in range.
pub fn is_timestamp(timestamp: i64) -> bool {
    (FIRST_DAY * DAY..TIMESTAMP_END_DAY * DAY).contains(&timestamp)
}

/// A date from days since 2000-01-01, if it is in range.
pub fn date(days: i64) -> Option<i32> {
    (FIRST_DAY..DATE_END_DAY)
        .contains(&days)
        .then(|| i32::try_from(days).ok())?
}
