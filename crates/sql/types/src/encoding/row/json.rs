//! jsonb in rows. A byte says what follows: 0 null, 1 false, 2 true, 3 a number (as numeric), 4 a
//! string (its length and bytes), 5 an array (its length and elements), 6 an object (its length,
//! and for each pair the key, like a string, and the value).

use super::integer::{append_unsigned, take_unsigned};
use super::{
    append_bytes, append_decimal, append_part, as_text, take_decimal, take_fixed, take_part, take_text,
};
use crate::SqlResult;
use crate::encoding::corrupt;
use crate::interrupt::tick;
use crate::types::json::keys::Keys;
use crate::types::json::write_escaped;
use crate::types::long::PIECE_BYTES;
use crate::types::numeric::write_decimal;
use crate::value::Json;

/// A damaged length reserves room for at most so many elements.
const MAX_RESERVED: u64 = 1_024;

pub(super) fn append(value: &Json, out: &mut Vec<u8>) {
    match value {
        Json::Null => out.push(0),
        Json::Bool(false) => out.push(1),
        Json::Bool(true) => out.push(2),
        Json::Number(number) => {
            out.push(3);
            append_part(out, |out| append_decimal(number, out));
        }
        Json::String(text) => {
            out.push(4);
            append_bytes(text.as_bytes(), out);
        }
        Json::Array(elements) => {
            out.push(5);
            append_unsigned(elements.len() as u64, out);
            elements.iter().for_each(|element| append(element, out));
        }
        Json::Object(pairs) => {
            out.push(6);
            append_unsigned(pairs.len() as u64, out);
            for (key, value) in pairs {
                append_bytes(key.as_bytes(), out);
                append(value, out);
            }
        }
    }
}

pub(super) fn take(bytes: &mut &[u8]) -> SqlResult<Json> {
    let mut keys = Keys::new(bytes.len());
    take_value(bytes, &mut keys)
}

fn take_value(bytes: &mut &[u8], keys: &mut Keys) -> SqlResult<Json> {
    let [kind] = take_fixed(bytes)?;
    Ok(match kind {
        0 => Json::Null,
        1 => Json::Bool(false),
        2 => Json::Bool(true),
        3 => Json::Number(take_decimal(take_part(bytes)?)?),
        4 => Json::String(take_text(bytes)?.into()),
        5 => Json::Array(take_list(bytes, |bytes| take_value(bytes, keys))?),
        6 => Json::Object(take_list(bytes, |bytes| {
            Ok((keys.intern(take_text(bytes)?), take_value(bytes, keys)?))
        })?),
        _ => return Err(corrupt("the kind of a value in jsonb")),
    })
}

/// The list has no spare room, which would take most of the memory of small objects.
fn take_list<T>(
    bytes: &mut &[u8],
    mut take_item: impl FnMut(&mut &[u8]) -> SqlResult<T>,
) -> SqlResult<Vec<T>> {
    let count = take_unsigned(bytes)?;
    let mut list = Vec::with_capacity(count.min(MAX_RESERVED) as usize);
    for _ in 0..count {
        list.push(take_item(bytes)?);
    }
    list.shrink_to_fit();
    Ok(list)
}

/// Prints a stored value piece by piece, without building its tree.
#[derive(Debug, Default)]
pub(crate) struct Printing {
    /// How many bytes of the value have been read.
    position: usize,
    /// The arrays and objects around that position, the innermost last.
    open: Vec<Open>,
    next: Next,
}

#[derive(Debug)]
struct Open {
    is_object: bool,
    items_left: u64,
}

/// What is at the position of a [`Printing`].
#[derive(Clone, Copy, Debug, Default)]
enum Next {
    #[default]
    Value,
    /// An element or a pair of the innermost container, or its end.
    Item { is_first: bool },
    /// The rest of a string or a key.
    Text { bytes_left: u64, is_key: bool },
}

impl Printing {
    /// The next piece of the text, which is empty at the end. Each call gets the whole value.
    pub(crate) fn piece(&mut self, stored: &[u8]) -> SqlResult<String> {
        let mut bytes = stored.get(self.position..).unwrap_or_default();
        let mut out = String::with_capacity(bytes.len().min(2 * PIECE_BYTES));
        while out.len() < PIECE_BYTES {
            tick(4);
            self.next = match self.next {
                Next::Value => self.value(&mut bytes, &mut out)?,
                Next::Item { .. } if self.open.is_empty() => break,
                Next::Item { is_first } => self.item(is_first, &mut bytes, &mut out)?,
                Next::Text { bytes_left, is_key } => print_text(bytes_left, is_key, &mut bytes, &mut out)?,
            };
        }
        self.position = stored.len() - bytes.len();
        Ok(out)
    }

    fn value(&mut self, bytes: &mut &[u8], out: &mut String) -> SqlResult<Next> {
        let [kind] = take_fixed(bytes)?;
        match kind {
            0 => out.push_str("null"),
            1 => out.push_str("false"),
            2 => out.push_str("true"),
            3 => write_decimal(&take_decimal(take_part(bytes)?)?, out),
            4 => return begin_text(false, bytes, out),
            5 | 6 => {
                let (is_object, items_left) = (kind == 6, take_unsigned(bytes)?);
                out.push(if is_object { '{' } else { '[' });
                self.open.push(Open {
                    is_object,
                    items_left,
                });
                return Ok(Next::Item { is_first: true });
            }
            _ => return Err(corrupt("the kind of a value in jsonb")),
        }
        Ok(Next::Item { is_first: false })
    }

    fn item(&mut self, is_first: bool, bytes: &mut &[u8], out: &mut String) -> SqlResult<Next> {
        let Some(open) = self.open.last_mut().filter(|open| open.items_left > 0) else {
            out.extend(self.open.pop().map(|open| if open.is_object { '}' } else { ']' }));
            return Ok(Next::Item { is_first: false });
        };
        open.items_left -= 1;
        if !is_first {
            out.push_str(", ");
        }
        match open.is_object {
            true => begin_text(true, bytes, out),
            false => Ok(Next::Value),
        }
    }
}

fn begin_text(is_key: bool, bytes: &mut &[u8], out: &mut String) -> SqlResult<Next> {
    out.push('"');
    print_text(take_unsigned(bytes)?, is_key, bytes, out)
}

/// Prints about a piece of a string, and its end if that is reached.
fn print_text(bytes_left: u64, is_key: bool, bytes: &mut &[u8], out: &mut String) -> SqlResult<Next> {
    let whole = *bytes;
    let text = usize::try_from(bytes_left)
        .ok()
        .and_then(|length| whole.get(..length));
    let text = text.ok_or_else(|| corrupt("a row ends early"))?;
    let begins_character = |at: &usize| text[*at] & 0xc0 != 0x80;
    let end = (PIECE_BYTES..text.len())
        .find(begins_character)
        .unwrap_or(text.len());
    write_escaped(as_text(&text[..end])?, out);
    *bytes = &whole[end..];
    if end < text.len() {
        let bytes_left = bytes_left - end as u64;
        return Ok(Next::Text { bytes_left, is_key });
    }
    out.push('"');
    if !is_key {
        return Ok(Next::Item { is_first: false });
    }
    out.push_str(": ");
    Ok(Next::Value)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Datum;
    use crate::memory::size;
    use crate::types::json::{compare, parse};

    #[test]
    fn a_value_that_ends_early_is_not_printed() {
        let (text, mut stored) = (r#"{"a": [1.50, null, {}, []], "é": "\"b"}"#, Vec::new());
        append(&parse(text).unwrap(), &mut stored);
        assert_eq!(Printing::default().piece(&stored).unwrap(), text);
        for end in 0..stored.len() {
            assert!(Printing::default().piece(&stored[..end]).is_err(), "{end}");
        }
    }

    #[test]
    fn many_small_objects_take_less_than_ten_times_their_text() {
        let text = format!("[{}1]", r#"{"id": 123456},"#.repeat(5_000));
        let (parsed, mut stored) = (parse(&text).unwrap(), Vec::new());
        append(&parsed, &mut stored);
        let read = take(&mut stored.as_slice()).unwrap();
        assert!(compare(&parsed, &read).is_eq());
        for value in [parsed, read] {
            assert!(size::heap(&Datum::Jsonb(value.into())) < 10 * text.len());
        }
    }
}
