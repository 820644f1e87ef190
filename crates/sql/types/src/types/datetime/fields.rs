//! The fields of an interval type, such as `DAY TO SECOND`, in its typmod.

/// The fields from the largest on, with their bits.
const FIELDS: [(&str, i32); 6] = [
    ("year", 1 << 2),
    ("month", 1 << 1),
    ("day", 1 << 3),
    ("hour", 1 << 10),
    ("minute", 1 << 11),
    ("second", 1 << 12),
];
/// Stands for a precision that is not given.
const FULL_PRECISION: i32 = 0xffff;

/// The typmod for fields as they are written. `None`: an interval has no such fields.
pub fn modifier(fields: &str, precision: Option<u64>) -> Option<i32> {
    let fields = fields.to_ascii_lowercase();
    let (first, last) = fields.split_once(" to ").unwrap_or((&fields, &fields));
    let index_of = |wanted: &str| FIELDS.iter().position(|(name, _)| *name == wanted);
    let range = FIELDS
        .get(index_of(first)?..=index_of(last)?)
        .filter(|range| !range.is_empty())?;
    let bits: i32 = range.iter().map(|(_, bit)| bit).sum();
    let precision = precision.and_then(|precision| i32::try_from(precision.min(6)).ok());
    Some(bits << 16 | precision.unwrap_or(FULL_PRECISION))
}

/// The name of the interval type with this typmod.
pub fn type_name(modifier: i32) -> String {
    let bits = modifier >> 16 & 0x7fff;
    let mut fields = FIELDS.iter().filter(|(_, bit)| bits != 0x7fff && bits & bit != 0);
    let fields = match (fields.next(), fields.next_back()) {
        (Some((first, _)), Some((last, _))) => format!(" {first} to {last}"),
        (Some((only, _)), None) => format!(" {only}"),
        _ => String::new(),
    };
    match modifier & FULL_PRECISION {
        FULL_PRECISION => format!("interval{fields}"),
        precision => format!("interval{fields}({precision})"),
    }
}
