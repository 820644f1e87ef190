//! The part of the setting DateStyle that says how ambiguous dates are read.

use crate::Context;

/// The order of day, month and year in a date such as `03/04/05`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FieldOrder {
    /// Month, day, year.
    Mdy,
    /// Day, month, year.
    Dmy,
    /// Year, month, day.
    Ymd,
}

impl FieldOrder {
    /// The order that a word of DateStyle names.
    pub fn named(word: &str) -> Option<Self> {
        match word.to_uppercase().as_str() {
            "MDY" | "US" | "NONEURO" | "NONEUROPEAN" => Some(Self::Mdy),
            "DMY" | "EURO" | "EUROPEAN" => Some(Self::Dmy),
            "YMD" => Some(Self::Ymd),
            _ => None,
        }
    }

    /// The value of DateStyle with this order.
    pub const fn date_style(self) -> &'static str {
        match self {
            Self::Mdy => "ISO, MDY",
            Self::Dmy => "ISO, DMY",
            Self::Ymd => "ISO, YMD",
        }
    }

    /// The order of a session.
    pub fn of(context: &Context) -> Self {
        let style = context.settings.get("DateStyle").map(String::as_str);
        let others = [Self::Dmy, Self::Ymd];
        let found = others.into_iter().find(|order| Some(order.date_style()) == style);
        found.unwrap_or(Self::Mdy)
    }
}
