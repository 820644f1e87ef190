//! jsonb in rows. A byte says what follows: 0 null, 1 false, 2 true, 3 a number (as numeric), 4 a
//! string (its length and bytes), 5 an array (its length and elements), 6 an object (its length,
//! and for each pair the key, like a string, and the value).

use super::integer::{append_unsigned, take_unsigned};
use super::{append_bytes, append_decimal, append_part, take_decimal, take_fixed, take_part, take_text};
use crate::SqlResult;
use crate::encoding::corrupt;
use crate::interrupt::tick;
use crate::types::json::keys::Keys;
use crate::types::json::write_escaped;
use crate::types::long::{Printer, pieces};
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

/// Takes a value, and prints it without building its tree.
pub(super) fn print(bytes: &mut &[u8], out: &mut Printer<'_>) -> SqlResult<()> {
    tick(8);
    let [kind] = take_fixed(bytes)?;
    if !matches!(kind, 5 | 6) {
        return print_scalar(kind, bytes, out);
    }
    let is_object = kind == 6;
    out.text.push(if is_object { '{' } else { '[' });
    for at in 0..take_unsigned(bytes)? {
        if at > 0 {
            out.text.push_str(", ");
        }
        if is_object {
            print_scalar(4, bytes, out)?;
            out.text.push_str(": ");
        }
        print(bytes, out)?;
    }
    out.text.push(if is_object { '}' } else { ']' });
    out.flush_if_full()
}

fn print_scalar(kind: u8, bytes: &mut &[u8], out: &mut Printer<'_>) -> SqlResult<()> {
    match kind {
        0 => out.text.push_str("null"),
        1 => out.text.push_str("false"),
        2 => out.text.push_str("true"),
        3 => write_decimal(&take_decimal(take_part(bytes)?)?, &mut out.text),
        4 => {
            out.text.push('"');
            for piece in pieces(take_text(bytes)?) {
                write_escaped(piece, &mut out.text);
                out.flush_if_full()?;
            }
            out.text.push('"');
        }
        _ => return Err(corrupt("the kind of a value in jsonb")),
    }
    out.flush_if_full()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Datum;
    use crate::memory::size;
    use crate::types::json::{compare, parse};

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
