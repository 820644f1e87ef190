//! The text form of arrays and records.

use crate::interrupt::Pace;
use crate::types::text::{self, is_space};
use crate::value::Array;
use crate::{Context, Datum, Oid, SqlError, SqlResult};

/// The maximum number of dimensions of an array.
const MAX_DIMENSIONS: usize = 6;

/// Reads an array such as `{1,2}` or `[0:1]={"a b",NULL}`. `parse_element` reads one element.
pub fn parse(text: &str, element: Oid, parse_element: impl Fn(&str) -> SqlResult<Datum>) -> SqlResult<Array> {
    parse_with(text, element, true, &parse_element)
}

/// The same under the setting `array_nulls`: without it, an unquoted NULL is a word like others.
pub fn parse_with(
    text: &str,
    element: Oid,
    array_nulls: bool,
    parse_element: &dyn Fn(&str) -> SqlResult<Datum>,
) -> SqlResult<Array> {
    let malformed = |detail: String| malformed(text, detail);
    let (bounds, contents) = parse_bounds(text, &malformed)?;
    let mut scanner = Scanner {
        array_nulls,
        ..Scanner::default()
    };
    scanner.scan(contents, element.delimiter())?;
    let lengths = scanner.lengths();
    if !bounds.is_empty()
        && (bounds.len() != lengths.len() || bounds.iter().map(|bound| bound.1).ne(lengths.iter().copied()))
    {
        return Err(malformed(
            "Specified array dimensions do not match array contents.".into(),
        ));
    }
    // PostgreSQL 15 loses elements of some arrays with different depths; later versions refuse
    // them.
    if scanner.is_uneven
        || (!lengths.is_empty() && lengths.iter().product::<usize>() != scanner.elements.len())
    {
        return Err(malformed(
            "Multidimensional arrays must have sub-arrays with matching dimensions.".into(),
        ));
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

/// What came last within the braces.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    /// Nothing.
    #[default]
    Start,
    /// An opening brace.
    Opened,
    /// A part of an element without quotes.
    Element,
    /// An element in quotes.
    Quoted,
    /// A comma after an element.
    ElementComma,
    /// A closing brace.
    Closed,
    /// A comma after a closing brace.
    ClosedComma,
}

/// Finds the elements of an array and its dimensions.
#[derive(Default)]
struct Scanner {
    state: State,
    array_nulls: bool,
    /// The elements; `None` for NULL.
    elements: Vec<Option<String>>,
    /// The number of open braces.
    depth: usize,
    /// For each dimension the number of parts of the one that is open.
    counts: Vec<usize>,
    /// The depth of the first element.
    element_depth: Option<usize>,
    /// Whether an element has another depth.
    is_uneven: bool,
    /// For each dimension the number of parts of the last one that was closed.
    lengths: Vec<usize>,
    /// The element that is being read, and how much of it remains when spaces at its end are
    /// removed.
    element: String,
    element_end: usize,
    /// Whether a backslash was read in the element, so that it is not NULL.
    is_escaped: bool,
}

impl Scanner {
    fn scan(&mut self, text: &str, delimiter: char) -> SqlResult<()> {
        let malformed = |detail: String| malformed(text, detail);
        let unexpected = |c: char| malformed(format!("Unexpected \"{c}\" character."));
        let at_end = || malformed("Unexpected end of input.".into());
        let misplaced = || malformed("Unexpected array element.".into());
        let mut characters = text.chars().paced();
        while self.depth > 0 || self.state == State::Start {
            let c = characters.next().ok_or_else(at_end)?;
            let can_begin = matches!(self.state, State::Opened | State::ElementComma);
            match c {
                '{' => {
                    if !matches!(self.state, State::Start | State::Opened | State::ClosedComma) {
                        return Err(unexpected(c));
                    }
                    self.open()?;
                }
                '}' => {
                    let is_empty_array = self.depth == 1 && self.state == State::Opened;
                    if !is_empty_array
                        && !matches!(self.state, State::Element | State::Quoted | State::Closed)
                    {
                        return Err(unexpected(c));
                    }
                    if !self.close() {
                        return Err(malformed(
                            "Multidimensional arrays must have sub-arrays with matching dimensions.".into(),
                        ));
                    }
                }
                c if c == delimiter => {
                    self.state = match self.state {
                        State::Element | State::Quoted => State::ElementComma,
                        State::Closed => State::ClosedComma,
                        _ => return Err(unexpected(c)),
                    };
                    self.end_element(self.state == State::ElementComma);
                }
                '"' => {
                    if !can_begin {
                        return Err(misplaced());
                    }
                    self.state = State::Quoted;
                    loop {
                        match characters.next().ok_or_else(at_end)? {
                            '"' => break,
                            '\\' => self.element.push(characters.next().ok_or_else(at_end)?),
                            c => self.element.push(c),
                        }
                    }
                }
                '\\' => {
                    if !can_begin && self.state != State::Element {
                        return Err(unexpected(c));
                    }
                    self.state = State::Element;
                    self.is_escaped = true;
                    self.element.push(characters.next().ok_or_else(at_end)?);
                    self.element_end = self.element.len();
                }
                c if is_space(c) => {
                    if self.state == State::Element {
                        self.element.push(c);
                    }
                }
                c => {
                    if !can_begin && self.state != State::Element {
                        return Err(misplaced());
                    }
                    self.state = State::Element;
                    self.element.push(c);
                    self.element_end = self.element.len();
                }
            }
        }
        if characters.all(is_space) {
            Ok(())
        } else {
            Err(malformed("Junk after closing right brace.".into()))
        }
    }

    fn open(&mut self) -> SqlResult<()> {
        check_dimensions(self.depth + 1)?;
        self.depth += 1;
        if self.counts.len() < self.depth {
            self.counts.push(0);
            self.lengths.push(0);
        }
        self.state = State::Opened;
        Ok(())
    }

    /// Closes a brace. Returns `false` if it encloses another number of parts than the one before.
    fn close(&mut self) -> bool {
        if matches!(self.state, State::Element | State::Quoted) {
            self.end_element(true);
        } else if self.state == State::Closed {
            self.end_element(false);
        }
        self.state = State::Closed;
        self.depth -= 1;
        let count = self.counts.get_mut(self.depth).map_or(0, std::mem::take);
        match self.lengths.get_mut(self.depth) {
            Some(length) if *length == 0 || *length == count => {
                *length = count;
                true
            }
            _ => false,
        }
    }

    /// Counts a part of the open brace: an element, or an inner brace.
    fn end_element(&mut self, is_element: bool) {
        if let Some(count) = self
            .depth
            .checked_sub(1)
            .and_then(|depth| self.counts.get_mut(depth))
        {
            *count += 1;
        }
        if !is_element {
            return;
        }
        self.is_uneven |= *self.element_depth.get_or_insert(self.depth) != self.depth;
        let mut element = std::mem::take(&mut self.element);
        if self.element_end > 0 {
            element.truncate(self.element_end);
            let is_null = self.array_nulls && !self.is_escaped && element.eq_ignore_ascii_case("null");
            self.elements.push((!is_null).then_some(element));
        } else {
            self.elements.push(Some(element));
        }
        self.element_end = 0;
        self.is_escaped = false;
    }

    /// The lengths of the dimensions; none for an empty array.
    fn lengths(&self) -> Vec<usize> {
        if self.elements.is_empty() {
            Vec::new()
        } else {
            self.lengths.clone()
        }
    }
}

/// Appends an array.
pub fn write(array: &Array, context: &Context, out: &mut String) {
    if array.values.is_empty() {
        out.push_str("{}");
        return;
    }
    if array.dimensions.iter().any(|(lower, _)| *lower != 1) {
        for (lower, length) in &array.dimensions {
            let upper = i64::from(*lower) + i64::try_from(*length).unwrap_or(0) - 1;
            out.push_str(&format!("[{lower}:{upper}]"));
        }
        out.push('=');
    }
    write_dimension(array, &array.dimensions, &array.values, context, out);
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
                if value.is_null() {
                    out.push_str("NULL");
                    continue;
                }
                element.clear();
                text::write(value, array.element.into(), context, &mut element);
                let is_special = |c| matches!(c, '"' | '\\' | '{' | '}') || c == delimiter || is_space(c);
                if element.is_empty() || element.eq_ignore_ascii_case("null") || element.contains(is_special)
                {
                    write_quoted(&element, "\\", out);
                } else {
                    out.push_str(&element);
                }
            }
        }
    }
    out.push('}');
}

/// Appends a text in quotes. A quote within it is preceded by `quote_escape`.
pub(super) fn write_quoted(text: &str, quote_escape: &str, out: &mut String) {
    out.push('"');
    for c in text.chars().paced() {
        match c {
            '"' => out.push_str(quote_escape),
            '\\' => out.push('\\'),
            _ => {}
        }
        out.push(c);
    }
    out.push('"');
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
