//! `hstore`: keys with values, which may be NULL.
//!
//! The stored bytes are the binary form of the protocol: the number of pairs, and each key and
//! value after its length, which is -1 for NULL. The keys are in the order of jsonb's.

use std::borrow::Cow;

use super::json::{self, key_order};
use super::opaque::Codec;
use super::text::is_space;
use crate::interrupt::{Pace, tick};
use crate::value::Json;
use crate::{Datum, Oid, SqlError, SqlResult};

pub(super) const CODEC: Codec = Codec {
    input,
    output,
    receive: |bytes| {
        let all: Vec<Pair<'_>> = pairs(bytes).collect();
        let size = |(key, value): &Pair<'_>| 8 + key.len() + value.map_or(0, str::len);
        let is_whole = bytes.starts_with(&u32::try_from(all.len()).ok()?.to_be_bytes())
            && bytes.len() == 4 + all.iter().map(size).sum::<usize>();
        is_whole.then(|| encode(all))
    },
    send: |bytes, out| out.extend(bytes),
};

/// A key and its value.
pub type Pair<'a> = (&'a str, Option<&'a str>);

/// The pairs of stored bytes.
pub fn pairs(bytes: &[u8]) -> impl Iterator<Item = Pair<'_>> {
    let mut rest = bytes.get(4..).unwrap_or_default();
    let mut text = move || {
        let (length, after) = rest.split_first_chunk()?;
        let length = usize::try_from(i32::from_be_bytes(*length)).ok();
        let (text, after) = after.split_at_checked(length.unwrap_or(0))?;
        rest = after;
        tick(16 + text.len());
        let text = str::from_utf8(text).ok().filter(|text| !text.contains('\0'))?;
        Some(length.map(|_| text))
    };
    std::iter::from_fn(move || Some((text()??, text()?)))
}

/// The value with these pairs. Of those with the same key, the first counts.
pub fn datum<'a>(pairs: impl IntoIterator<Item = Pair<'a>>) -> Datum {
    Datum::Opaque(Oid::HSTORE, encode(pairs.into_iter().collect()).into())
}

fn encode(mut pairs: Vec<Pair<'_>>) -> Vec<u8> {
    pairs.sort_by(|a, b| key_order(a.0, b.0));
    pairs.dedup_by_key(|pair| pair.0);
    let mut bytes = (pairs.len() as u32).to_be_bytes().to_vec();
    for text in pairs
        .into_iter()
        .paced()
        .flat_map(|(key, value)| [Some(key), value])
    {
        bytes.extend(text.map_or(u32::MAX, |text| text.len() as u32).to_be_bytes());
        bytes.extend(text.unwrap_or_default().as_bytes());
    }
    bytes
}

/// The object with the pairs of stored bytes, whose values are strings.
pub fn to_jsonb(bytes: &[u8]) -> Json {
    let string = |value: Option<&str>| value.map_or(Json::Null, |value| Json::String(value.into()));
    Json::Object(
        pairs(bytes)
            .map(|(key, value)| (key.into(), string(value)))
            .collect(),
    )
}

/// The same as a value of json or jsonb.
pub fn to_json(bytes: &[u8], ty: Oid) -> SqlResult<Datum> {
    if ty == Oid::JSONB {
        return json::datum(to_jsonb(bytes));
    }
    let mut text = String::new();
    json::write_jsonb(&to_jsonb(bytes), &mut text);
    Ok(Datum::Json(text.into()))
}

/// The value for an array of keys and values: in turns, or in two columns.
pub fn from_array(array: &crate::value::Array) -> SqlResult<Datum> {
    let pairs = super::array::pairs(array)?.iter().paced();
    let pairs = pairs.map(|[key, value]| Ok((key_of(key)?, value.as_text())));
    Ok(datum(pairs.collect::<SqlResult<Vec<_>>>()?))
}

/// The text of a key, which must not be NULL.
pub fn key_of(key: &Datum) -> SqlResult<&str> {
    let refused = || SqlError::null_value("null value not allowed for hstore key");
    key.as_text().ok_or_else(refused)
}

fn output(bytes: &[u8], out: &mut String) {
    let quoted = |text: &str| format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\""));
    for (index, (key, value)) in pairs(bytes).enumerate() {
        out.extend((index > 0).then_some(", "));
        out.push_str(&quoted(key));
        out.push_str("=>");
        out.push_str(&value.map_or(Cow::Borrowed("NULL"), |value| quoted(value).into()));
    }
}

fn input(text: &str) -> SqlResult<Vec<u8>> {
    let unexpected = |rest: &str| {
        let message = match rest.chars().next() {
            Some(c) => format!(
                "Syntax error near \"{c}\" at position {}",
                text.len() - rest.len()
            ),
            None => "Unexpected end of string".to_owned(),
        };
        SqlError::internal(message)
    };
    let mut all = Vec::new();
    let mut rest = text.trim_start_matches(is_space);
    while !rest.is_empty() {
        let (key, after) = word(rest, '=').map_err(unexpected)?;
        let after = after.strip_prefix('=').ok_or_else(|| unexpected(after))?;
        let start = after.strip_prefix('>').ok_or_else(|| unexpected(after))?;
        let start = start.trim_start_matches(is_space);
        let (value, after) = word(start, ',').map_err(unexpected)?;
        let is_null = !start.starts_with('"') && value.eq_ignore_ascii_case("null");
        all.push((key, (!is_null).then_some(value)));
        rest = match after.strip_prefix(',') {
            Some(next) => next.trim_start_matches(is_space),
            None if after.is_empty() => after,
            None => return Err(unexpected(after)),
        };
    }
    Ok(encode(
        all.iter()
            .map(|(key, value)| (key.as_str(), value.as_deref()))
            .collect(),
    ))
}

/// Reads a key or a value, which ends before `end` or a space unless it is quoted. Returns what
/// follows the spaces after it, or fails with what it cannot read.
fn word(text: &str, end: char) -> Result<(String, &str), &str> {
    if text.is_empty() || end == '=' && text.starts_with('=') {
        return Err(text);
    }
    let quoted = text.strip_prefix('"');
    let (mut chars, mut word) = (quoted.unwrap_or(text).chars(), String::new());
    let after = loop {
        tick(4);
        let before = chars.as_str();
        match chars.next() {
            Some('\\') => word.push(chars.next().ok_or("")?),
            Some('"') if quoted.is_some() => break chars.as_str(),
            Some(c) if quoted.is_none() && !word.is_empty() && (c == end || is_space(c)) => break before,
            Some(c) => word.push(c),
            None if quoted.is_some() => return Err(before),
            None => break before,
        }
    };
    Ok((word, after.trim_start_matches(is_space)))
}
