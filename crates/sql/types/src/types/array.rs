//! The text form of arrays and records.

use std::str::Chars;

use crate::interrupt::{Pace, Paced};
use crate::types::text::{self, is_space};
use crate::value::Array;
use crate::{Context, Datum, Oid, SqlError, SqlResult};

/// The maximum number of dimensions of an array.
const MAX_DIMENSIONS: usize = 6;
const UNEVEN: &str = "Multidimensional arrays must have sub-arrays with matching dimensions.";

/// Reads an array such as `{1,2}` or `[0:1]={"a b",NULL}`. `parse_element` reads one element.
/// Without `array_nulls`, an unquoted NULL is a word like others.
pub fn parse(
    text: &str,
    element: Oid,
    array_nulls: bool,
    parse_element: &dyn Fn(&str) -> SqlResult<Datum>,
) -> SqlResult<Array> {
    let malformed = |detail: String| malformed(text, detail);
    let (bounds, contents) = parse_bounds(text, &malformed)?;
    let mut scanner = Scanner {
        text: contents,
        characters: contents.chars().paced(),
        delimiter: element.delimiter(),
        array_nulls,
        elements: Vec::new(),
        lengths: Vec::new(),
        least_depth: MAX_DIMENSIONS,
    };
    scanner.scan()?;
    let lengths = scanner.lengths;
    if !bounds.is_empty() && bounds.iter().map(|bound| bound.1).ne(lengths.iter().copied()) {
        return Err(malformed(
            "Specified array dimensions do not match array contents.".into(),
        ));
    }
    // PostgreSQL 15 loses elements of some arrays with different depths; later versions refuse
    // them.
    if scanner.least_depth < lengths.len() {
        return Err(malformed(UNEVEN.into()));
    }
    let values = scanner
        .elements
        .iter()
        .paced()
        .map(|element| element.as_deref().map_or(Ok(Datum::Null), &parse_element))
        .collect::<SqlResult<Vec<_>>>()?;
    let dimensions = if bounds.is_empty() {
        lengths.iter().map(|length| (1, *length)).collect()
    } else {
        bounds
    };
    Ok(Array {
        element,
        dimensions,
        values,
    })
}

fn malformed(text: &str, detail: String) -> SqlError {
    let message = format!("malformed array literal: \"{text}\"");
    SqlError::invalid_text(message).detail(detail)
}

/// Reads the bounds before an array, `[0:1][5]=`. Returns what follows them.
fn parse_bounds<'a>(
    text: &'a str,
    malformed: &dyn Fn(String) -> SqlError,
) -> SqlResult<(Vec<(i32, usize)>, &'a str)> {
    fn number(text: &str) -> (&str, &str) {
        let end = text
            .find(|c: char| !c.is_ascii_digit() && c != '-' && c != '+')
            .unwrap_or(text.len());
        text.split_at(end)
    }
    let mut bounds = Vec::new();
    let mut rest = text.trim_start_matches(is_space);
    while let Some(bound) = rest.strip_prefix('[') {
        check_dimensions(bounds.len() + 1)?;
        let (first, mut after) = number(bound);
        if first.is_empty() {
            return Err(malformed(
                "\"[\" must introduce explicitly-specified array dimensions.".into(),
            ));
        }
        let (mut lower, mut upper) = ("1", first);
        if let Some(second) = after.strip_prefix(':') {
            lower = first;
            (upper, after) = number(second);
            if upper.is_empty() {
                return Err(malformed("Missing array dimension value.".into()));
            }
        }
        let after = after
            .strip_prefix(']')
            .ok_or_else(|| malformed("Missing \"]\" after array dimensions.".into()))?;
        let lower: i32 = lower.parse().unwrap_or(0);
        let upper: i32 = upper.parse().unwrap_or(0);
        let length = i64::from(upper) - i64::from(lower) + 1;
        if length < 1 {
            return Err(SqlError::array_subscript(
                "upper bound cannot be less than lower bound",
            ));
        }
        bounds.push((lower, usize::try_from(length).unwrap_or(usize::MAX)));
        rest = after.trim_start_matches(is_space);
    }
    if bounds.is_empty() {
        if !rest.starts_with('{') {
            return Err(malformed(
                "Array value must start with \"{\" or dimension information.".into(),
            ));
        }
        return Ok((bounds, rest));
    }
    let contents = rest
        .strip_prefix('=')
        .ok_or_else(|| malformed("Missing \"=\" after array dimensions.".into()))?
        .trim_start_matches(is_space);
    if !contents.starts_with('{') {
        return Err(malformed("Array contents must start with \"{\".".into()));
    }
    Ok((bounds, contents))
}

/// Refuses an array with too many dimensions.
pub fn check_dimensions(count: usize) -> SqlResult<()> {
    if count <= MAX_DIMENSIONS {
        return Ok(());
    }
    Err(SqlError::over_limit(format!(
        "number of array dimensions ({count}) exceeds the maximum allowed ({MAX_DIMENSIONS})"
    )))
}

/// The keys and values of an array that has them in turns, or in two columns.
pub fn pairs(array: &Array) -> SqlResult<&[[Datum; 2]]> {
    let wrong = match array.dimensions.as_slice() {
        [(_, length)] if length % 2 != 0 => "array must have even number of elements",
        [] | [_] | [_, (_, 2)] => return Ok(array.values.as_chunks().0),
        [_, _] => "array must have two columns",
        _ => "wrong number of array subscripts",
    };
    Err(SqlError::array_subscript(wrong))
}

/// Finds the elements of an array and its dimensions.
struct Scanner<'a> {
    text: &'a str,
    characters: Paced<Chars<'a>>,
    delimiter: char,
    array_nulls: bool,
    /// The elements; `None` for NULL.
    elements: Vec<Option<String>>,
    /// The length of each dimension, or 0 until its first list ends. None for an empty array.
    lengths: Vec<usize>,
    /// The fewest braces around an element.
    least_depth: usize,
}

impl Scanner<'_> {
    fn scan(&mut self) -> SqlResult<()> {
        let first = self.after_spaces()?;
        self.list(first, 1)?;
        self.characters
            .all(is_space)
            .ok_or_else(|| malformed(self.text, "Junk after closing right brace.".into()))
    }

    fn character(&mut self) -> SqlResult<char> {
        let next = self.characters.next();
        next.ok_or_else(|| malformed(self.text, "Unexpected end of input.".into()))
    }

    fn after_spaces(&mut self) -> SqlResult<char> {
        let next = self.characters.find(|c| !is_space(*c));
        next.ok_or_else(|| malformed(self.text, "Unexpected end of input.".into()))
    }

    fn unexpected(&self, c: char) -> SqlError {
        match matches!(c, '{' | '}' | '\\') || c == self.delimiter {
            true => malformed(self.text, format!("Unexpected \"{c}\" character.")),
            false => malformed(self.text, "Unexpected array element.".into()),
        }
    }

    /// Reads braces with only elements, or only lists. The outermost ones have the depth 1.
    fn list(&mut self, first: char, depth: usize) -> SqlResult<()> {
        if first != '{' {
            return Err(self.unexpected(first));
        }
        check_dimensions(depth)?;
        let mut next = self.after_spaces()?;
        if depth == 1 && next == '}' {
            return Ok(());
        }
        let has_lists = next == '{';
        let mut count = 0;
        loop {
            let end = if has_lists {
                self.list(next, depth + 1)?;
                self.after_spaces()?
            } else {
                self.least_depth = self.least_depth.min(depth);
                self.element(next)?
            };
            count += 1;
            match end {
                '}' => break,
                _ if end == self.delimiter => next = self.after_spaces()?,
                _ => return Err(self.unexpected(end)),
            }
        }
        self.lengths.resize(self.lengths.len().max(depth), 0);
        let earlier = std::mem::replace(&mut self.lengths[depth - 1], count);
        if earlier != 0 && earlier != count {
            return Err(malformed(self.text, UNEVEN.into()));
        }
        Ok(())
    }

    /// Reads the element that begins with `next`. Returns what follows it, after any spaces.
    fn element(&mut self, mut next: char) -> SqlResult<char> {
        let mut element = String::new();
        if next == '"' {
            loop {
                match self.character()? {
                    '"' => break,
                    '\\' => element.push(self.character()?),
                    c => element.push(c),
                }
            }
            self.elements.push(Some(element));
            return self.after_spaces();
        }
        let mut trimmed_length = 0;
        let mut is_escaped = false;
        while !matches!(next, '{' | '}' | '"') && next != self.delimiter {
            is_escaped |= next == '\\';
            element.push(if next == '\\' { self.character()? } else { next });
            if !is_space(next) {
                trimmed_length = element.len();
            }
            next = self.character()?;
        }
        if element.is_empty() {
            return Err(self.unexpected(next));
        }
        element.truncate(trimmed_length);
        let is_null = self.array_nulls && !is_escaped && element.eq_ignore_ascii_case("null");
        self.elements.push((!is_null).then_some(element));
        Ok(next)
    }
}

/// Appends an array.
pub fn write(array: &Array, context: &Context, out: &mut String) {
    if array.values.is_empty() {
        out.push_str("{}");
        return;
    }
    write_bounds(&array.dimensions, out);
    write_dimension(array, &array.dimensions, &array.values, context, out);
}

/// Appends the bounds, unless all dimensions begin at 1.
pub(crate) fn write_bounds(dimensions: &[(i32, usize)], out: &mut String) {
    if dimensions.iter().any(|(lower, _)| *lower != 1) {
        for (lower, length) in dimensions {
            let upper = i64::from(*lower) + i64::try_from(*length).unwrap_or(0) - 1;
            out.push_str(&format!("[{lower}:{upper}]"));
        }
        out.push('=');
    }
}

fn write_dimension(
    array: &Array,
    dimensions: &[(i32, usize)],
    values: &[Datum],
    context: &Context,
    out: &mut String,
) {
    let delimiter = array.element.delimiter();
    out.push('{');
    match dimensions {
        [(_, length), inner @ ..] if !inner.is_empty() => {
            let size = (values.len() / (*length).max(1)).max(1);
            for (index, part) in values.chunks(size).enumerate() {
                if index > 0 {
                    out.push(delimiter);
                }
                write_dimension(array, inner, part, context, out);
            }
        }
        _ => {
            let mut element = String::new();
            for (index, value) in values.iter().enumerate().paced() {
                if index > 0 {
                    out.push(delimiter);
                }
                write_element(value, array.element, context, &mut element, out);
            }
        }
    }
    out.push('}');
}

/// Appends an element. `buffer` is for its unquoted text.
#[inline]
pub(crate) fn write_element(
    value: &Datum,
    ty: Oid,
    context: &Context,
    buffer: &mut String,
    out: &mut String,
) {
    if value.is_null() {
        return out.push_str("NULL");
    }
    buffer.clear();
    text::write(value, ty.into(), context, buffer);
    if buffer.is_empty() || buffer.eq_ignore_ascii_case("null") || has_special(buffer, ty.delimiter()) {
        write_quoted(buffer, "\\", out);
    } else {
        out.push_str(buffer);
    }
}

/// Whether a text has a character for which an element is quoted.
pub(crate) fn has_special(text: &str, delimiter: char) -> bool {
    text.contains(|c| matches!(c, '"' | '\\' | '{' | '}') || c == delimiter || is_space(c))
}

/// Appends a text in quotes. A quote within it is preceded by `quote_escape`.
pub(super) fn write_quoted(text: &str, quote_escape: &str, out: &mut String) {
    out.push('"');
    write_escaped(text, quote_escape, out);
    out.push('"');
}

/// The same without the quotes.
pub(crate) fn write_escaped(text: &str, quote_escape: &str, out: &mut String) {
    for c in text.chars().paced() {
        match c {
            '"' => out.push_str(quote_escape),
            '\\' => out.push('\\'),
            _ => {}
        }
        out.push(c);
    }
}

/// Appends a row. A NULL is an empty field.
pub fn write_record(values: &[Datum], context: &Context, out: &mut String) {
    out.push('(');
    let mut column = String::new();
    for (index, value) in values.iter().enumerate().paced() {
        if index > 0 {
            out.push(',');
        }
        if value.is_null() {
            continue;
        }
        column.clear();
        text::write(value, value.type_of().into(), context, &mut column);
        let is_special = |c| matches!(c, '"' | '\\' | '(' | ')' | ',') || is_space(c);
        if column.is_empty() || column.contains(is_special) {
            write_quoted(&column, "\"", out);
        } else {
            out.push_str(&column);
        }
    }
    out.push(')');
}
