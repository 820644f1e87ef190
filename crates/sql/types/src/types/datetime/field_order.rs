//! The part of the setting DateStyle that says how ambiguous dates are read.

/// The order of day, month and year in a date such as `03/04/05`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum FieldOrder {
    /// Month, day, year.
    #[default]
    Mdy,
    /// Day, month, year.
    Dmy,
    /// Year, month, day.
    Ymd,
}

impl FieldOrder {
    /// The order that a word of DateStyle names.
    pub fn named(word: &str) -> Option<Self> {
        match word.to_ascii_uppercase().as_str() {
            "MDY" | "US" | "NONEURO" | "NONEUROPEAN" => Some(Self::Mdy),
            "DMY" | "EURO" | "EUROPEAN" => Some(Self::Dmy),
            "YMD" => Some(Self::Ymd),
            _ => None,
        }
    }
}
