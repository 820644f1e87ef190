//! The words of dates and times.

use super::names::{DAYS, MONTHS, short};

/// What a word means.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Word {
    /// Nothing: "at", "on".
    Filler,
    /// The start of the transaction.
    Now,
    /// A day, counted from today.
    Day(i64),
    /// Midnight UTC: "allballs".
    Midnight,
    /// 1970-01-01 00:00 UTC.
    Epoch,
    /// Later than everything.
    Infinity,
    /// Earlier than everything.
    NegativeInfinity,
    /// A month, from 1.
    Month(i64),
    /// A day of the week.
    Weekday,
    /// "am" or "pm"
    Half {
        /// Whether it is "pm".
        is_pm: bool,
    },
    /// "ad" or "bc"
    Era {
        /// Whether it is "bc".
        is_bc: bool,
    },
    /// Daylight saving time: "dst".
    Summer,
    /// The next number is this.
    Label(Label),
}

/// What a number is, by the letters before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Label {
    /// "y"
    Year,
    /// "m"
    Month,
    /// "d"
    Day,
    /// "h"
    Hour,
    /// "mm"
    Minute,
    /// "s"
    Second,
    /// "j", "jd", "julian"
    Julian,
    /// "t"
    Time,
    /// "dow", "doy" and others, which no number may follow.
    Other,
}

/// The meaning of a word in lower case.
pub fn find(word: &str) -> Option<Word> {
    Some(match word {
        "at" | "on" => Word::Filler,
        "now" => Word::Now,
        "yesterday" => Word::Day(-1),
        "today" => Word::Day(0),
        "tomorrow" => Word::Day(1),
        "allballs" => Word::Midnight,
        "epoch" => Word::Epoch,
        "infinity" => Word::Infinity,
        "-infinity" => Word::NegativeInfinity,
        "am" => Word::Half { is_pm: false },
        "pm" => Word::Half { is_pm: true },
        "ad" => Word::Era { is_bc: false },
        "bc" => Word::Era { is_bc: true },
        "dst" => Word::Summer,
        "y" => Word::Label(Label::Year),
        "m" => Word::Label(Label::Month),
        "d" => Word::Label(Label::Day),
        "h" => Word::Label(Label::Hour),
        "mm" => Word::Label(Label::Minute),
        "s" => Word::Label(Label::Second),
        "j" | "jd" | "julian" => Word::Label(Label::Julian),
        "t" => Word::Label(Label::Time),
        "dow" | "doy" | "isodow" | "isoyear" => Word::Label(Label::Other),
        "tues" | "weds" | "thur" | "thurs" => Word::Weekday,
        "sept" => Word::Month(9),
        _ if number_of(word, &DAYS).is_some() => Word::Weekday,
        _ => Word::Month(number_of(word, &MONTHS)?),
    })
}

/// The number, from 1, of the name that a word spells in full or with three letters.
fn number_of(word: &str, names: &[&'static str]) -> Option<i64> {
    let is_meant =
        |name: &'static str| word.eq_ignore_ascii_case(name) || word.eq_ignore_ascii_case(short(name));
    (1..)
        .zip(names)
        .find_map(|(number, name)| is_meant(name).then_some(number))
}
