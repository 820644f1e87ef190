//! The words of dates and times.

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
        _ if is_weekday(word) => Word::Weekday,
        _ => Word::Month(month(word)?),
    })
}

fn is_weekday(word: &str) -> bool {
    matches!(
        word,
        "sun"
            | "sunday"
            | "mon"
            | "monday"
            | "tue"
            | "tues"
            | "tuesday"
            | "wed"
            | "weds"
            | "wednesday"
            | "thu"
            | "thur"
            | "thurs"
            | "thursday"
            | "fri"
            | "friday"
            | "sat"
            | "saturday"
    )
}

fn month(word: &str) -> Option<i64> {
    Some(match word {
        "jan" | "january" => 1,
        "feb" | "february" => 2,
        "mar" | "march" => 3,
        "apr" | "april" => 4,
        "may" => 5,
        "jun" | "june" => 6,
        "jul" | "july" => 7,
        "aug" | "august" => 8,
        "sep" | "sept" | "september" => 9,
        "oct" | "october" => 10,
        "nov" | "november" => 11,
        "dec" | "december" => 12,
        _ => return None,
    })
}
