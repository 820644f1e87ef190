//! Numbers with units of memory and time.

/// The base unit of a numeric setting.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Unit {
    /// `B`
    Bytes,
    /// `kB`
    Kilobytes,
    /// `8kB`
    Blocks,
    /// `ms`
    Milliseconds,
    /// `s`
    Seconds,
}

/// Suffixes with their sizes, the largest first.
type Scale = &'static [(&'static str, f64)];

const KB: f64 = 1024.0;
const MEMORY: Scale = &[
    ("TB", KB * KB * KB * KB),
    ("GB", KB * KB * KB),
    ("MB", KB * KB),
    ("kB", KB),
    ("B", 1.0),
];
const TIME: Scale = &[
    ("d", 86_400e6),
    ("h", 3_600e6),
    ("min", 60e6),
    ("s", 1e6),
    ("ms", 1e3),
    ("us", 1.0),
];

impl Unit {
    /// Its name in `pg_settings`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Bytes => "B",
            Self::Kilobytes => "kB",
            Self::Blocks => "8kB",
            Self::Milliseconds => "ms",
            Self::Seconds => "s",
        }
    }

    fn scale(self) -> (Scale, f64) {
        match self {
            Self::Bytes => (MEMORY, 1.0),
            Self::Kilobytes => (MEMORY, KB),
            Self::Blocks => (MEMORY, 8.0 * KB),
            Self::Milliseconds => (TIME, 1e3),
            Self::Seconds => (TIME, 1e6),
        }
    }

    pub(super) fn suffixes(self) -> String {
        let suffixes: Vec<&str> = self.scale().0.iter().rev().map(|(suffix, _)| *suffix).collect();
        suffixes.join(", ")
    }

    /// A quantity in this unit. A fraction is rounded to the next smaller unit than its own.
    pub(super) fn convert(self, number: f64, suffix: &str) -> Option<f64> {
        let (scale, base) = self.scale();
        let mut sizes = scale.iter().skip_while(|(known, _)| *known != suffix);
        let exact = number * sizes.next()?.1;
        let rounded = sizes.next().map_or(exact, |(_, smaller)| {
            (exact / smaller).round_ties_even() * smaller
        });
        Some(rounded / base)
    }

    pub(super) fn show(self, number: f64) -> String {
        let (scale, base) = self.scale();
        let whole = scale
            .iter()
            .find(|(_, size)| number * base % size == 0.0)
            .or(scale.last());
        whole
            .map(|(suffix, size)| format!("{}{suffix}", number * base / size))
            .unwrap_or_default()
    }
}

/// The number with which a text begins, and the rest. Integers may be hexadecimal or octal.
pub(super) fn split(text: &str, is_integer: bool) -> Option<(f64, &str)> {
    let text = text.trim();
    if let Some(hex) = text.strip_prefix("0x").or_else(|| text.strip_prefix("0X")) {
        let (digits, suffix) = hex.split_at(hex.find(|c: char| !c.is_ascii_hexdigit()).unwrap_or(hex.len()));
        return Some((u32::from_str_radix(digits, 16).ok()?.into(), suffix.trim_start()));
    }
    let end = text.find(|c: char| !c.is_ascii_digit() && !"+-.eE".contains(c));
    let (digits, suffix) = text.split_at(end.unwrap_or(text.len()));
    let is_octal = is_integer && digits.starts_with('0') && digits.bytes().all(|byte| byte.is_ascii_digit());
    let number = match is_octal {
        true => u32::from_str_radix(digits, 8).ok()?.into(),
        false => digits.parse().ok()?,
    };
    Some((number, suffix.trim_start()))
}

/// A number with six significant digits, like C's `%g`.
pub(super) fn show_real(number: f64) -> String {
    let scientific = format!("{number:.5e}");
    let (mantissa, exponent) = scientific.split_once('e').unwrap_or((&scientific, "0"));
    match exponent.parse().unwrap_or(0) {
        -4..6 => scientific.parse().unwrap_or(number).to_string(),
        exponent => format!(
            "{}e{exponent:+03}",
            mantissa.trim_end_matches('0').trim_end_matches('.')
        ),
    }
}
