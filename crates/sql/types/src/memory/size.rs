//! The memory of values: what they have allocated, and what converting them allocates.

use std::sync::Arc;

use bigdecimal::BigDecimal;

use crate::interrupt::{Pace, tick};
use crate::types::json::keys::MAX_INTERNED_BYTES;
use crate::types::long::Long;
use crate::value::{Json, Numeric};
use crate::{Context, Datum, Oid};

/// The two reference counts of an `Arc`.
const COUNTERS: usize = 2 * size_of::<usize>();
/// Parts of a value may be shared, so a walk through all of them could take for ever. It ends at
/// this size, and the value counts as larger than any budget.
const MAX_WALKED: usize = u32::MAX as usize / 4 * 3;
const TOO_LARGE: usize = usize::MAX / 64;
/// A result is built in a buffer that grows by doubling, and is then copied.
pub const COPIES: usize = 3;
/// A value of this length is not copied on its way to the client.
pub const UNCOPIED_BYTES: usize = 128 << 10;
/// A written key or row of up to this length may be a slice of a block that it shares with others.
pub const MAX_PACKED_BYTES: usize = 512;
/// What one element takes when the text of an array or of JSON is parsed.
const PARSED_ELEMENT: usize = 2 * size_of::<Json>() + 32;
/// From this size of a tree of jsonb, a closer bound on its text is worth a second walk.
const LARGE_TREE: usize = 8 << 20;

/// What the allocator takes for a request: it rounds up to size classes.
#[inline]
pub fn allocated(bytes: usize) -> usize {
    match bytes {
        0..=128 => bytes.next_multiple_of(16),
        _ => bytes + bytes / 8,
    }
}

/// The memory for one element of a list or hash table, which grows by doubling.
pub const fn slot<T>() -> usize {
    2 * size_of::<T>()
}

/// The memory of a list without what its elements own.
#[inline]
pub fn buffer<T>(list: &Vec<T>) -> usize {
    allocated(list.capacity() * size_of::<T>())
}

/// The address of a value's memory, if it has other owners and is worth looking up.
#[inline]
pub fn shared_address(value: &Datum) -> Option<usize> {
    fn shared<T: ?Sized>(value: &Arc<T>) -> Option<usize> {
        (Arc::strong_count(value) > 1).then(|| Arc::as_ptr(value).cast::<u8>().addr())
    }
    match value {
        Datum::Text(text) | Datum::Json(text) if text.len() >= super::SHARED_VALUE => shared(text),
        Datum::Bytea(bytes) if bytes.len() >= super::SHARED_VALUE && !bytes.is_unique() => {
            Some(bytes.as_ptr().addr())
        }
        Datum::Opaque(Oid::JSONB | Oid::ANYARRAY, stored) => shared(stored),
        Datum::Jsonb(json) => shared(json),
        Datum::Array(array) => shared(array),
        Datum::Record(fields) => shared(&fields.values),
        _ => None,
    }
}

/// What a value has allocated. Parts that occur several times in it count each time, except for
/// short keys of jsonb, which are divided among their owners.
#[inline]
pub fn heap(value: &Datum) -> usize {
    match value {
        Datum::Text(text) | Datum::Json(text) => text_heap(text),
        Datum::Bytea(bytes) => allocated(bytes.len()),
        Datum::Opaque(_, bytes) => allocated(COUNTERS + bytes.len()),
        Datum::Numeric(number) => numeric(number),
        Datum::Jsonb(_) | Datum::Array(_) | Datum::Record(_) | Datum::Range(_) => Walk::of(value, None),
        _ => 0,
    }
}

/// What a clone of jsonb allocates. It shares its strings and keys with the original.
pub fn cloned(json: &Json) -> usize {
    tick(4);
    match json {
        Json::Null | Json::Bool(_) | Json::String(_) => 0,
        Json::Number(number) => number_heap(number),
        Json::Array(values) => allocated(size_of_val(&**values)) + values.iter().map(cloned).sum::<usize>(),
        Json::Object(pairs) => {
            allocated(size_of_val(&**pairs)) + pairs.iter().map(|(_, value)| cloned(value)).sum::<usize>()
        }
    }
}

/// What a tree of jsonb, or a part of one, has allocated, with its strings.
pub fn tree(json: &Json) -> usize {
    let mut walk = Walk {
        bytes: 0,
        is_written: false,
    };
    walk.json(json, 0, 0);
    walk.bytes
}

/// Like [`heap`], but nothing for a value that has another owner, which has counted it.
#[inline]
pub fn owned(value: &Datum) -> usize {
    match shared_address(value) {
        Some(_) => 0,
        None => heap(value),
    }
}

/// The memory that is freed with a row.
pub fn owned_row(row: &Vec<Datum>) -> usize {
    row.iter().map(owned).fold(buffer(row), usize::saturating_add)
}

/// An approximate upper bound on what a value takes as text, as bytes or as a copy. `quotings`: how
/// often it is quoted.
#[inline]
pub fn written(value: &Datum, quotings: u32) -> usize {
    match value {
        Datum::Text(text) | Datum::Json(text) if quotings == 0 => text.len(),
        Datum::Text(_)
        | Datum::Json(_)
        | Datum::Bytea(_)
        | Datum::Numeric(_)
        | Datum::Jsonb(_)
        | Datum::Array(_)
        | Datum::Range(_)
        | Datum::Opaque(Oid::CITEXT | Oid::LTREE | Oid::XML | Oid::JSONB | Oid::ANYARRAY, _)
        | Datum::Record(_) => Walk::of(value, Some(quotings)),
        _ => size_of::<Datum>(),
    }
}

/// The same for a row that is sent or stored.
pub fn written_row(row: &[Datum]) -> usize {
    row.iter()
        .map(|value| flattened(value, written(value, 0)))
        .fold(0, usize::saturating_add)
}

/// The memory for sending a row to a client. A [`Long`] value counts once: it is converted, or may
/// outlive its statement. `context`: the client's, if it is known.
pub fn sent_row(row: &[Datum], context: Option<&Context>) -> usize {
    let is_plain = context.is_none_or(|context| context.client_encoding.is_plain());
    let sent = |value: &Datum| match (Long::of(value), value) {
        (Some(long), _) => long.bytes(),
        // Its text grows by doubling, and is sent from there.
        (None, Datum::Jsonb(_)) if is_plain => flattened(value, written(value, 0)).saturating_mul(2),
        (None, _) if is_plain => flattened(value, written(value, 0)).saturating_mul(COPIES),
        (None, _) => written(value, 0).saturating_mul(COPIES),
    };
    row.iter().map(sent).fold(0, usize::saturating_add)
}

/// The same for a row of COPY TO.
pub fn copied_row(row: &[Datum], context: &Context) -> usize {
    let copied = |value: &Datum| match Long::of(value) {
        Some(long) => long.bytes(),
        None if context.client_encoding.is_plain() => {
            flattened(value, written(value, 0)).saturating_mul(COPIES)
        }
        None => written(value, 0).saturating_mul(COPIES),
    };
    row.iter().map(copied).fold(0, usize::saturating_add)
}

/// An approximate upper bound on what a row takes in a table, where binary values are not longer
/// than in memory.
pub fn stored_row(row: &[Datum]) -> usize {
    let stored = |value: &Datum| match value {
        Datum::Bytea(bytes) => bytes.len(),
        Datum::Opaque(_, bytes) => written(value, 0).max(bytes.len()),
        Datum::Jsonb(_) | Datum::Array(_) => flattened(value, heap(value)),
        value => written(value, 0),
    };
    row.iter().map(stored).fold(0, usize::saturating_add)
}

/// Lowers a bound for a value that is only printed or stored. Large jsonb is then far smaller than
/// a copy of its tree, also as a field of a record.
#[inline]
pub fn flattened(value: &Datum, bound: usize) -> usize {
    match value {
        _ if !(LARGE_TREE..TOO_LARGE).contains(&bound) => bound,
        Datum::Jsonb(json) => flat_json(json).min(bound),
        Datum::Record(fields) => flat_record(fields).min(bound),
        _ => bound,
    }
}

/// An upper bound on both the text and the stored form of a record.
fn flat_record(fields: &[Datum]) -> usize {
    let field = |field: &Datum| match field {
        Datum::Jsonb(json) => flat(json, true),
        _ => written(field, 1),
    };
    // For the punctuation, and for short values that have allocated nothing.
    let frames = (fields.len() + 1) * size_of::<Datum>();
    fields.iter().map(field).fold(frames, usize::saturating_add)
}

/// An upper bound on both the text and the stored form of jsonb.
pub fn flat_json(json: &Json) -> usize {
    flat(json, false)
}

/// `is_quoted`: whether the quotes and backslashes of its text are doubled.
fn flat(json: &Json, is_quoted: bool) -> usize {
    /// Punctuation, even with doubled quotes, or a tag and a length.
    const FRAME: usize = 8;
    let doubled = usize::from(is_quoted);
    let escaped = |text: &str| -> usize {
        let lengths = text.bytes().paced().map(|byte| match byte {
            b'"' | b'\\' | b'\n' => 2 + 2 * doubled,
            ..b' ' => 6 + doubled,
            _ => 1,
        });
        lengths.sum()
    };
    tick(json.steps());
    let content: usize = match json {
        Json::Null | Json::Bool(_) => 0,
        Json::Number(number) => {
            let (digits, scale) = number.as_bigint_and_scale();
            usize::try_from(digits.bits() / 3 + scale.unsigned_abs()).unwrap_or(MAX_WALKED)
        }
        Json::String(text) => escaped(text),
        Json::Array(values) => values.iter().map(|value| flat(value, is_quoted)).sum(),
        Json::Object(pairs) => pairs
            .iter()
            .map(|(key, value)| FRAME + escaped(key) + flat(value, is_quoted))
            .sum(),
    };
    FRAME + content
}

/// The line breaks and spaces that `jsonb_pretty` adds: at most two lines for each value.
fn indentation(json: &Json, depth: usize) -> usize {
    tick(4);
    let line = 1 + 4 * depth;
    let inner = |value| indentation(value, depth + 1);
    match json {
        Json::Array(values) => 2 * line + values.iter().map(inner).sum::<usize>(),
        Json::Object(pairs) => 2 * line + pairs.iter().map(|(_, value)| inner(value)).sum::<usize>(),
        _ => line,
    }
}

/// What a function with a result of this type may allocate for an argument. Functions whose results
/// can be much larger than their arguments, such as `repeat`, count more themselves.
#[inline]
pub fn work(name: &str, argument: &Datum, result: Oid) -> usize {
    match argument {
        Datum::Text(_)
        | Datum::Json(_)
        | Datum::Bytea(_)
        | Datum::Numeric(_)
        | Datum::Jsonb(_)
        | Datum::Array(_)
        | Datum::Record(_) => work_of_long(name, argument, result),
        _ => 0,
    }
}

fn work_of_long(name: &str, argument: &Datum, result: Oid) -> usize {
    let is_scalar = matches!(result, Oid::BOOL | Oid::INT4 | Oid::INT8 | Oid::FLOAT8);
    let is_json = matches!(result, Oid::JSON | Oid::JSONB);
    let bytes = match argument {
        // Too short to matter, whatever is made of it.
        Datum::Text(text) | Datum::Json(text) if text.len() < 1 << 10 => return text.len(),
        // It counts for itself, because it can take an array element by element.
        Datum::Json(_) | Datum::Jsonb(_) if name == "populate" => return 0,
        Datum::Json(text) => return parsed(text),
        // A cast makes one tree, and no copies.
        Datum::Text(text) if name.is_empty() && result == Oid::JSONB => return parsed(text),
        Datum::Text(text) if is_json || result.element().is_some() => {
            parsed(text).max(written(argument, 1)) / 2
        }
        Datum::Text(text) if is_scalar => return text.len(),
        _ if is_scalar => return 0,
        // They copy a part. To walk through a large document for each of them would be slow.
        Datum::Jsonb(_) if is_lookup(name) || is_path_query(name) => return 0,
        // One copy of the tree, and of a list in it that is moved or sorted. Nothing is printed.
        Datum::Jsonb(_) if result == Oid::JSONB && is_change(name) => {
            return heap(argument).saturating_mul(2);
        }
        Datum::Jsonb(_) if name.is_empty() => flattened(argument, written(argument, u32::from(is_json))),
        // A cast prints the jsonb in it. Giving it types for a client does not touch that.
        Datum::Record(_) if matches!(name, "" | "with types") && !is_json => {
            flattened(argument, written(argument, 0))
        }
        _ => {
            let bound = written(argument, u32::from(is_json));
            let is_large = (LARGE_TREE..TOO_LARGE).contains(&bound);
            let closer = is_large.then(|| work_of_large(name, argument, is_json)).flatten();
            return bound.saturating_mul(COPIES).min(closer.unwrap_or(usize::MAX));
        }
    };
    bytes.saturating_mul(COPIES)
}

/// A closer bound for large jsonb, also in a row that becomes JSON. A function prints it or copies
/// its tree, but does not print something of the size of the tree.
fn work_of_large(name: &str, argument: &Datum, is_json: bool) -> Option<usize> {
    match argument {
        Datum::Jsonb(json) if name == "jsonb_pretty" => {
            Some((flat_json(json) + indentation(json, 0)).saturating_mul(COPIES))
        }
        Datum::Jsonb(json) => Some(
            flat_json(json)
                .saturating_mul(COPIES)
                .max(tree(json).saturating_mul(2)),
        ),
        Datum::Record(fields) if is_json => {
            let field = |field| {
                work_of_large(name, field, is_json)
                    .unwrap_or_else(|| written(field, 2).saturating_mul(COPIES))
            };
            Some(fields.iter().map(field).fold(0, usize::saturating_add))
        }
        _ => None,
    }
}

/// What a set-returning function may keep of an argument while it returns its rows.
pub fn rows_of(name: &str, argument: &Datum) -> usize {
    match argument {
        // The bounds of each element, and one of them as a value.
        Datum::Json(text)
            if name.starts_with("json_array_elements") && text.trim_start().starts_with('[') =>
        {
            let commas = text.bytes().paced().filter(|byte| *byte == b',').count();
            commas
                .saturating_mul(slot::<&str>())
                .saturating_add(2 * text.len())
        }
        Datum::Json(text) => parsed(text),
        // These copy one part at a time, and the reader of the row counts it.
        Datum::Jsonb(_) if matches!(name, "jsonb_array_elements" | "jsonb_each" | "jsonb_object_keys") => 0,
        Datum::Jsonb(json) if matches!(name, "jsonb_array_elements_text" | "jsonb_each_text") => {
            let longest = match json.as_ref() {
                Json::Array(values) => values.iter().map(flat_json).max(),
                Json::Object(pairs) => pairs.iter().map(|(_, value)| flat_json(value)).max(),
                _ => None,
            };
            longest.unwrap_or(0).saturating_mul(COPIES)
        }
        Datum::Jsonb(_) if is_path_query(name) => 0,
        Datum::Jsonb(_) => written(argument, 0).saturating_mul(2),
        // At most a row for each character, but mostly one for each word.
        Datum::Text(text) if name.ends_with("_to_table") => {
            let words = text
                .bytes()
                .paced()
                .filter(|byte| !byte.is_ascii_alphanumeric())
                .count();
            words.saturating_mul(PARSED_ELEMENT).saturating_add(text.len())
        }
        Datum::Text(text) => text.len(),
        _ => 0,
    }
}

fn is_lookup(name: &str) -> bool {
    matches!(
        name,
        "->" | "->>"
            | "#>"
            | "#>>"
            | "jsonb_typeof"
            | "jsonb_extract_path"
            | "jsonb_extract_path_text"
            | "jsonb_subscript"
    )
}

/// These count what they find themselves.
fn is_path_query(name: &str) -> bool {
    name.starts_with("jsonb_path_query")
}

fn is_change(name: &str) -> bool {
    matches!(name, "||" | "-" | "#-")
        || matches!(
            name.strip_prefix("jsonb_"),
            Some(
                "set" | "set_lax" | "insert" | "assign" | "concat" | "delete" | "delete_path" | "strip_nulls"
            )
        )
}

/// What a text takes if it is parsed as JSON or as an array.
fn parsed(text: &str) -> usize {
    let elements = text
        .bytes()
        .paced()
        .filter(|byte| matches!(byte, b',' | b'[' | b'{'))
        .count();
    elements
        .saturating_mul(PARSED_ELEMENT)
        .saturating_add(2 * text.len())
}

#[inline]
fn text_heap(text: &str) -> usize {
    allocated(COUNTERS + text.len())
}

/// What a number has allocated.
pub fn numeric(number: &Numeric) -> usize {
    match number {
        Numeric::Finite(number) => number_heap(number),
        _ => 0,
    }
}

fn number_heap(number: &BigDecimal) -> usize {
    let bits = number.as_bigint_and_scale().0.bits();
    allocated(usize::try_from(bits / 8).unwrap_or(MAX_WALKED) + 8)
}

/// Adds up the parts of a value.
struct Walk {
    bytes: usize,
    /// Whether it also counts what the text of the value is longer than the value.
    is_written: bool,
}

impl Walk {
    fn of(value: &Datum, quotings: Option<u32>) -> usize {
        let mut walk = Self {
            bytes: 0,
            is_written: quotings.is_some(),
        };
        walk.value(value, quotings.unwrap_or(0));
        if walk.bytes > MAX_WALKED {
            TOO_LARGE
        } else {
            walk.bytes
        }
    }

    fn add(&mut self, bytes: usize) {
        self.bytes = self.bytes.saturating_add(bytes);
    }

    /// Each quoting doubles the quotes and backslashes within.
    fn add_quotes(&mut self, count: usize, quotings: u32) {
        if self.is_written {
            self.add(count.saturating_mul(2_usize.saturating_pow(quotings)));
        }
    }

    fn text(&mut self, text: &str, quotings: u32) {
        self.add(text_heap(text));
        if self.is_written && quotings > 0 {
            let escapes = text.bytes().paced().map(|byte| match byte {
                b'"' | b'\\' | b'\n' => 1,
                ..b' ' => 3,
                _ => 0,
            });
            self.add_quotes(escapes.sum(), quotings);
        }
    }

    fn number(&mut self, number: &BigDecimal) {
        let bytes = number_heap(number);
        self.add(bytes);
        if self.is_written {
            let zeros = number.fractional_digit_count().unsigned_abs();
            self.add(
                usize::try_from(zeros)
                    .unwrap_or(MAX_WALKED)
                    .saturating_add(2 * bytes),
            );
        }
    }

    fn value(&mut self, value: &Datum, quotings: u32) {
        tick(value.steps());
        match value {
            Datum::Text(text) | Datum::Json(text) => self.text(text, quotings),
            Datum::Bytea(bytes) => self.add(allocated(bytes.len()) * (1 + usize::from(self.is_written))),
            Datum::Opaque(..) => self.add(heap(value)),
            Datum::Numeric(Numeric::Finite(number)) => self.number(number),
            Datum::Jsonb(json) => {
                self.add(allocated(COUNTERS + size_of::<Json>()));
                self.json(json, quotings + 1, 0);
            }
            Datum::Array(array) => {
                self.add(
                    allocated(COUNTERS + size_of_val(&**array))
                        + buffer(&array.dimensions)
                        + buffer(&array.values),
                );
                self.values(&array.values, quotings);
            }
            Datum::Range(range) => {
                self.add(allocated(COUNTERS + size_of_val(&**range)) + buffer(&range.spans));
                range.bounds().for_each(|value| self.value(value, quotings + 1));
            }
            Datum::Record(fields) => {
                self.add(allocated(COUNTERS + size_of_val(&**fields)));
                // The names are shared, but JSON repeats them for each row.
                if let (Some(names), true) = (fields.names(), self.is_written) {
                    self.add(names.iter().map(|name| name.len() + 3).sum());
                }
                self.values(fields, quotings);
            }
            _ => {}
        }
    }

    fn values(&mut self, values: &[Datum], quotings: u32) {
        self.add_quotes(2 * values.len(), quotings);
        for value in values {
            if self.bytes > MAX_WALKED {
                return;
            }
            self.value(value, quotings + 1);
        }
    }

    fn json(&mut self, json: &Json, quotings: u32, depth: usize) {
        if self.bytes > MAX_WALKED {
            return;
        }
        tick(json.steps());
        if self.is_written {
            // `jsonb_pretty` indents.
            self.add(4 * depth);
            self.add_quotes(2, quotings);
        }
        match json {
            Json::Null | Json::Bool(_) => {}
            Json::Number(number) => self.number(number),
            Json::String(text) => self.text(text, quotings),
            Json::Array(values) => {
                self.add(buffer(values));
                values
                    .iter()
                    .for_each(|value| self.json(value, quotings, depth + 1));
            }
            Json::Object(pairs) => {
                self.add(buffer(pairs));
                for (key, value) in pairs {
                    if self.is_written || key.len() > MAX_INTERNED_BYTES {
                        self.text(key, quotings);
                    } else {
                        self.add(text_heap(key) / Arc::strong_count(key));
                    }
                    self.json(value, quotings, depth + 1);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Context;
    use crate::types::text;

    #[test]
    fn functions_on_jsonb_reserve_what_they_copy() {
        let shown = format!("[{}1e900]", r#"{"id": 123456},"#.repeat(5_000));
        let value = text::parse(&shown, Oid::JSONB.into(), &Context::default()).unwrap();
        let tree = heap(&value);
        for name in ["jsonb_set", "jsonb_insert", "jsonb_strip_nulls", "||", "-", "#-"] {
            assert!(
                (tree..=2 * tree).contains(&work(name, &value, Oid::JSONB)),
                "{name}"
            );
        }
        // This one prints its argument.
        assert!(work("||", &value, Oid::TEXT) > COPIES * tree);
        assert_eq!(rows_of("jsonb_array_elements", &value), 0);
        assert!((900..10_000).contains(&rows_of("jsonb_array_elements_text", &value)));
    }

    #[test]
    fn no_text_is_longer_than_was_counted() {
        let context = Context::default();
        let parse = |shown: &str, ty: Oid| text::parse(shown, ty.into(), &context).unwrap();
        let values = [
            parse("1e5000", Oid::NUMERIC),
            parse(
                &format!("[{}1e900]", r#"{"a\"": "\u0001"}, "#.repeat(100)),
                Oid::JSONB,
            ),
            parse(&format!(r#"["{}"]"#, r#"\"\\\n"#.repeat(500)), Oid::JSONB),
            parse(&"ab".repeat(500), Oid::BYTEA),
            Datum::text("\"\\".repeat(500)),
        ];
        for mut value in values {
            for depth in 0..10 {
                let mut shown = String::new();
                text::write(&value, value.type_of().into(), &context, &mut shown);
                assert!(shown.len() <= written(&value, 0), "{depth}: {}", &shown[..50]);
                assert!(shown.len() <= flattened(&value, LARGE_TREE.max(written(&value, 0))));
                value = Datum::Record([value].into());
            }
        }
    }
}
