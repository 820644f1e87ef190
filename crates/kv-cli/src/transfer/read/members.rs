//! Takes valid JSON apart as text. A parsed tree would round numbers, sort members and hide those
//! that occur twice.

use serde::de::IgnoredAny;

use super::problem::excerpt;

/// The size of the value at the beginning of a text; 0 if the text is blank.
pub(super) fn value_size(text: &[u8]) -> Result<usize, serde_json::Error> {
    let mut values = serde_json::Deserializer::from_slice(text).into_iter::<IgnoredAny>();
    Ok(values.next().transpose()?.map_or(0, |_| values.byte_offset()))
}

/// The elements of a list, or the names and values of an object in turn.
pub(super) fn parts(container: &str) -> impl Iterator<Item = &str> {
    let mut rest = container.get(1..).unwrap_or_default();
    std::iter::from_fn(move || {
        rest = rest.trim_start_matches([' ', '\t', '\r', '\n', ',', ':']);
        if rest.len() <= 1 {
            return None;
        }
        let part;
        (part, rest) = rest.split_at_checked(value_size(rest.as_bytes()).ok()?)?;
        Some(part)
    })
}

/// The members of an object. Both lists have the same length.
#[derive(Default)]
pub(super) struct Members<'a> {
    pub(super) names: Vec<String>,
    pub(super) values: Vec<&'a str>,
}

impl<'a> Members<'a> {
    pub(super) fn of(object: &'a str) -> Result<Self, String> {
        if !object.starts_with('{') {
            return Err(format!(
                "expected an object such as {{\"key\":\"a\",\"value\":\"1\"}}, found {}",
                excerpt(object)
            ));
        }
        let (mut members, mut parts) = (Self::default(), parts(object));
        while let Some((name, value)) = parts.next().zip(parts.next()) {
            members.names.push(stored(name)?);
            members.values.push(value);
        }
        Ok(members)
    }
}

/// A value as it is stored: the content of a string, or else compact JSON.
pub(super) fn stored(value: &str) -> Result<String, String> {
    if !value.starts_with('"') {
        return Ok(compact(value));
    }
    serde_json::from_str(value)
        .map_err(|_| format!("a \\u escape is only half of a character in {}", excerpt(value)))
}

/// Removes the white space outside strings.
pub(super) fn compact(value: &str) -> String {
    let (mut in_string, mut is_escaped) = (false, false);
    let is_kept = |letter: &char| {
        in_string ^= *letter == '"' && !is_escaped;
        is_escaped = *letter == '\\' && !is_escaped;
        in_string || !letter.is_ascii_whitespace()
    };
    value.chars().filter(is_kept).collect()
}

pub(super) fn quoted(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

/// An object of names and values in JSON.
pub(super) fn object(members: impl IntoIterator<Item = (impl AsRef<str>, String)>) -> String {
    let members = members
        .into_iter()
        .map(|(name, value)| format!("{}:{value}", quoted(name.as_ref())));
    format!("{{{}}}", members.collect::<Vec<_>>().join(","))
}
