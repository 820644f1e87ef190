//! The templates of `to_char`, `to_date` and `to_timestamp`: `YYYY-MM-DD HH24:MI:SS`.

use meridian_sql_types::interrupt::tick;
use meridian_sql_types::{SqlResult, limits};

/// What a pattern stands for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Field {
    /// AM, PM; with points: A.M., P.M.
    Half { has_points: bool },
    /// AD, BC; with points: A.D., B.C.
    Era { has_points: bool },
    /// CC
    Century,
    /// DAY
    DayName,
    /// DY
    ShortDayName,
    /// DDD
    DayOfYear,
    /// DD
    Day,
    /// D
    Weekday,
    /// FF1 to FF6: digits of the fraction
    Fraction(usize),
    /// FX: spaces count
    Exact,
    /// HH24
    Hour,
    /// HH12, HH
    HalfHour,
    /// IDDD
    IsoDayOfYear,
    /// ID
    IsoWeekday,
    /// IW
    IsoWeek,
    /// IYYY to I: the last digits of the year of the ISO week
    IsoYear(usize),
    /// J
    Julian,
    /// MI
    Minute,
    /// MM
    Month,
    /// MONTH
    MonthName,
    /// MON
    ShortMonthName,
    /// MS
    Millisecond,
    /// OF
    Offset,
    /// Q
    Quarter,
    /// RM
    RomanMonth,
    /// SSSS, SSSSS: seconds since midnight
    SecondOfDay,
    /// SS
    Second,
    /// TZH
    ZoneHour,
    /// TZM
    ZoneMinute,
    /// TZ
    Zone,
    /// US
    Microsecond,
    /// WW
    Week,
    /// W
    WeekOfMonth,
    /// Y,YYY
    YearWithComma,
    /// YYYY to Y: the last digits of the year
    Year(usize),
}

/// The patterns. Those that begin with another one come before it.
const PATTERNS: &[(&str, Field)] = &[
    ("A.D.", Field::Era { has_points: true }),
    ("A.M.", Field::Half { has_points: true }),
    ("AD", Field::Era { has_points: false }),
    ("AM", Field::Half { has_points: false }),
    ("B.C.", Field::Era { has_points: true }),
    ("BC", Field::Era { has_points: false }),
    ("CC", Field::Century),
    ("DAY", Field::DayName),
    ("DDD", Field::DayOfYear),
    ("DD", Field::Day),
    ("DY", Field::ShortDayName),
    ("D", Field::Weekday),
    ("FF1", Field::Fraction(1)),
    ("FF2", Field::Fraction(2)),
    ("FF3", Field::Fraction(3)),
    ("FF4", Field::Fraction(4)),
    ("FF5", Field::Fraction(5)),
    ("FF6", Field::Fraction(6)),
    ("FX", Field::Exact),
    ("HH24", Field::Hour),
    ("HH12", Field::HalfHour),
    ("HH", Field::HalfHour),
    ("IDDD", Field::IsoDayOfYear),
    ("ID", Field::IsoWeekday),
    ("IW", Field::IsoWeek),
    ("IYYY", Field::IsoYear(4)),
    ("IYY", Field::IsoYear(3)),
    ("IY", Field::IsoYear(2)),
    ("I", Field::IsoYear(1)),
    ("J", Field::Julian),
    ("MI", Field::Minute),
    ("MM", Field::Month),
    ("MONTH", Field::MonthName),
    ("MON", Field::ShortMonthName),
    ("MS", Field::Millisecond),
    ("OF", Field::Offset),
    ("P.M.", Field::Half { has_points: true }),
    ("PM", Field::Half { has_points: false }),
    ("Q", Field::Quarter),
    ("RM", Field::RomanMonth),
    ("SSSSS", Field::SecondOfDay),
    ("SSSS", Field::SecondOfDay),
    ("SS", Field::Second),
    ("TZH", Field::ZoneHour),
    ("TZM", Field::ZoneMinute),
    ("TZ", Field::Zone),
    ("US", Field::Microsecond),
    ("WW", Field::Week),
    ("W", Field::WeekOfMonth),
    ("Y,YYY", Field::YearWithComma),
    ("YYYY", Field::Year(4)),
    ("YYY", Field::Year(3)),
    ("YY", Field::Year(2)),
    ("Y", Field::Year(1)),
];

impl Field {
    /// Whether it is written as digits only.
    pub fn is_digits(self) -> bool {
        !matches!(
            self,
            Self::Half { .. }
                | Self::Era { .. }
                | Self::DayName
                | Self::ShortDayName
                | Self::Exact
                | Self::MonthName
                | Self::ShortMonthName
                | Self::Offset
                | Self::RomanMonth
                | Self::ZoneHour
                | Self::Zone
        )
    }
}

/// How a name is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Case {
    /// MONDAY
    Upper,
    /// Monday
    Title,
    /// monday
    Lower,
}

impl Case {
    /// Writes a name, which is given with a capital, like this.
    pub fn apply(self, name: &str) -> String {
        match self {
            Self::Upper => name.to_ascii_uppercase(),
            Self::Title => name.to_owned(),
            Self::Lower => name.to_ascii_lowercase(),
        }
    }
}

/// A pattern with its modifiers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pattern {
    /// What it stands for.
    pub field: Field,
    /// The pattern in capitals.
    pub capitals: &'static str,
    /// How names are written.
    pub case: Case,
    /// FM (fill mode): no zeros and spaces in front, and any number of digits in the input.
    pub is_unpadded: bool,
    /// TM: names without spaces behind them. Names in other languages are not supported, as in the
    /// locale C.
    pub is_translated: bool,
    /// TH or th: an ordinal number.
    pub ordinal: Option<Case>,
}

impl Pattern {
    /// The pattern as the template has it.
    pub fn name(&self) -> String {
        match (self.case, self.capitals.split_at_checked(1)) {
            (Case::Title, Some((first, rest))) => first.to_owned() + &rest.to_ascii_lowercase(),
            (Case::Lower, _) => self.capitals.to_ascii_lowercase(),
            _ => self.capitals.to_owned(),
        }
    }

    /// How many characters its number has, unless it may have any number of them.
    pub fn width(&self) -> usize {
        match self.field {
            Field::Hour | Field::HalfHour | Field::ZoneHour | Field::ZoneMinute => 2,
            Field::IsoDayOfYear => 3,
            _ => self.capitals.len(),
        }
    }
}

/// A part of a template.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Item {
    /// A pattern.
    Pattern(Pattern),
    /// A space outside quotes.
    Space(char),
    /// Punctuation outside quotes.
    Separator(char),
    /// Any other character.
    Char(char),
}

/// Whether a character separates fields.
pub fn is_separator(c: char) -> bool {
    c.is_ascii_punctuation()
}

/// Finds a pattern at the start of a text: in upper or lower case, and some names with a capital.
fn find(text: &str) -> Option<(&'static str, Field, Case)> {
    tick(256);
    let title = |name: &str| match name {
        "DAY" => text.starts_with("Day"),
        "DY" => text.starts_with("Dy"),
        "MONTH" => text.starts_with("Month"),
        "MON" => text.starts_with("Mon"),
        _ => false,
    };
    let starts_with_lower = |name: &str| {
        let start = text.get(..name.len());
        start.is_some_and(|start| start == name.to_ascii_lowercase())
    };
    PATTERNS.iter().find_map(|&(name, field)| {
        let case = if text.starts_with(name) {
            Case::Upper
        } else if title(name) {
            Case::Title
        } else if starts_with_lower(name) {
            Case::Lower
        } else {
            return None;
        };
        Some((name, field, case))
    })
}

/// Splits a template into its parts.
pub fn parse(template: &str) -> SqlResult<Vec<Item>> {
    limits::TEMPLATE.check(template)?;
    let (mut items, mut rest) = (Vec::new(), template);
    while !rest.is_empty() {
        let prefix = rest.get(..2).unwrap_or_default();
        let is_unpadded = prefix == "FM" || prefix == "fm";
        let is_translated = prefix == "TM" || prefix == "tm";
        if is_unpadded || is_translated {
            rest = rest.get(2..).unwrap_or_default();
        }
        if let Some((name, field, case)) = find(rest) {
            rest = rest.get(name.len()..).unwrap_or_default();
            let ordinal = match rest.get(..2) {
                Some("TH") => Some(Case::Upper),
                Some("th") => Some(Case::Lower),
                _ => None,
            };
            if ordinal.is_some() || rest.starts_with("SP") {
                rest = rest.get(2..).unwrap_or_default();
            }
            items.push(Item::Pattern(Pattern {
                field,
                capitals: name,
                case,
                is_unpadded,
                is_translated,
                ordinal,
            }));
            continue;
        }
        if let Some(quoted) = rest.strip_prefix('"') {
            rest = quote(quoted, |c| items.push(Item::Char(c)));
            continue;
        }
        if rest.starts_with("\\\"") {
            rest = rest.get(1..).unwrap_or_default();
        }
        let mut characters = rest.chars();
        items.extend(characters.next().map(|c| match c {
            _ if is_separator(c) => Item::Separator(c),
            _ if c.is_ascii_whitespace() => Item::Space(c),
            _ => Item::Char(c),
        }));
        rest = characters.as_str();
    }
    Ok(items)
}

/// Adds a text up to the next quote, and returns what follows.
pub(crate) fn quote(text: &str, mut add: impl FnMut(char)) -> &str {
    let mut characters = text.chars();
    while let Some(c) = characters.next() {
        match c {
            '"' => break,
            '\\' => add(characters.next().unwrap_or(c)),
            _ => add(c),
        }
    }
    characters.as_str()
}
