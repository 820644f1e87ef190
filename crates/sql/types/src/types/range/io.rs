//! The text and binary forms of ranges and multiranges.

use std::ops::Bound;

use super::{Range, Span};
use crate::interrupt::tick;
use crate::types::array::write_quoted;
use crate::types::binary::{
    ReadValue, malformed, require_end, take, take_i32, take_part, write_count, write_part,
};
use crate::types::record::take_item;
use crate::types::text::{self, is_space};
use crate::{Context, Datum, Oid, SqlError, SqlResult};

/// The flags that begin the binary form of a range.
const EMPTY: u8 = 0x01;
const LOWER_INCLUSIVE: u8 = 0x02;
const UPPER_INCLUSIVE: u8 = 0x04;
const NO_LOWER: u8 = 0x08;
const NO_UPPER: u8 = 0x10;

struct Scanner<'a> {
    whole: &'a str,
    rest: &'a str,
    ty: Oid,
}

/// The texts of a range's bounds, and whether each is inclusive. `None`: it is empty.
type Written = Option<[(Option<String>, bool); 2]>;

impl Scanner<'_> {
    fn malformed(&self, detail: &str) -> SqlError {
        let kind = if self.ty.is_range() { "range" } else { "multirange" };
        let message = format!("malformed {kind} literal: \"{}\"", self.whole);
        SqlError::invalid_text(message).detail(detail)
    }

    /// Takes a word or a symbol after any spaces.
    fn eat(&mut self, word: &str) -> bool {
        let found = self
            .rest
            .trim_start_matches(is_space)
            .split_at_checked(word.len());
        let found = found.filter(|(first, _)| first.eq_ignore_ascii_case(word));
        found.map(|(_, rest)| self.rest = rest).is_some()
    }

    fn bound(&mut self) -> SqlResult<Option<String>> {
        take_item(&mut self.rest, &[',', ')', ']']).ok_or_else(|| self.malformed("Unexpected end of input."))
    }

    fn range(&mut self) -> SqlResult<Written> {
        tick(16);
        if self.eat("empty") {
            return Ok(None);
        }
        let has_lower = self.eat("[");
        if !has_lower && !self.eat("(") {
            return Err(self.malformed("Missing left parenthesis or bracket."));
        }
        let lower = self.bound()?;
        if !self.eat(",") {
            return Err(self.malformed("Missing comma after lower bound."));
        }
        let upper = self.bound()?;
        let has_upper = self.eat("]");
        if !has_upper && !self.eat(")") {
            return Err(self.malformed("Too many commas."));
        }
        Ok(Some([(lower, has_lower), (upper, has_upper)]))
    }

    fn multirange(&mut self) -> SqlResult<Vec<Written>> {
        if !self.eat("{") {
            return Err(self.malformed("Missing left brace."));
        }
        let mut ranges = Vec::new();
        while !self.eat("}") {
            if !ranges.is_empty() && !self.eat(",") {
                return Err(self.malformed("Expected comma or end of multirange."));
            }
            ranges.push(self.range()?);
        }
        Ok(ranges)
    }
}

/// Reads a range such as `[1,5)`, or a multirange such as `{[1,5),[7,)}`. `read` reads a bound.
pub fn parse(text: &str, ty: Oid, read: &dyn Fn(&str) -> SqlResult<Datum>) -> SqlResult<Datum> {
    let mut scanner = Scanner {
        whole: text,
        rest: text,
        ty,
    };
    let written = match ty.is_range() {
        true => vec![scanner.range()?],
        false => scanner.multirange()?,
    };
    if !scanner.rest.chars().all(is_space) {
        return Err(scanner.malformed(match written.as_slice() {
            _ if ty.is_multirange() => "Junk after closing right brace.",
            [None] => "Junk after \"empty\" key word.",
            _ => "Junk after right parenthesis or bracket.",
        }));
    }
    let bound = |(text, is_inclusive): (Option<String>, bool)| -> SqlResult<Bound<Datum>> {
        let value = text.map(|text| read(&text));
        Ok(Span::bound(value.transpose()?.unwrap_or_default(), is_inclusive))
    };
    let mut spans = Vec::new();
    for [lower, upper] in written.into_iter().flatten() {
        spans.extend(Range::new(ty.range().unwrap_or(ty), bound(lower)?, bound(upper)?)?.spans);
    }
    Ok(Range::union(ty, spans).into())
}

/// Appends the text form.
pub fn write(range: &Range, context: &Context, out: &mut String) {
    let is_multirange = range.ty.is_multirange();
    if !is_multirange && range.spans.is_empty() {
        out.push_str("empty");
    }
    out.extend(is_multirange.then_some('{'));
    for (index, Span { lower, upper }) in range.spans.iter().enumerate() {
        out.extend((index > 0).then_some(','));
        out.push(if matches!(lower, Bound::Included(_)) {
            '['
        } else {
            '('
        });
        write_bound(lower, context, out);
        out.push(',');
        write_bound(upper, context, out);
        out.push(if matches!(upper, Bound::Included(_)) {
            ']'
        } else {
            ')'
        });
    }
    out.extend(is_multirange.then_some('}'));
}

fn write_bound(bound: &Bound<Datum>, context: &Context, out: &mut String) {
    let Some(value) = Span::value(bound) else { return };
    let written = text::to_string(value, value.type_of().into(), context);
    let is_special = |c| matches!(c, '"' | '\\' | '(' | ')' | '[' | ']' | ',') || is_space(c);
    match written.is_empty() || written.contains(is_special) {
        true => write_quoted(&written, "\"", out),
        false => out.push_str(&written),
    }
}

/// Reads the binary form. `read` reads a bound.
pub fn receive(mut bytes: &[u8], ty: Oid, read: ReadValue<'_>) -> SqlResult<Datum> {
    let Some(range) = ty.range() else {
        return receive_range(bytes, ty, read).map(Datum::from);
    };
    let mut spans = Vec::new();
    for _ in 0..take_i32(&mut bytes)? {
        let part = take_part(&mut bytes)?.ok_or_else(|| malformed("a multirange cannot contain null"))?;
        spans.extend(receive_range(part, range, read)?.spans);
    }
    require_end(bytes).map(|()| Range::union(ty, spans).into())
}

fn receive_range(mut bytes: &[u8], ty: Oid, read: ReadValue<'_>) -> SqlResult<Range> {
    let [flags] = take(&mut bytes)?;
    if flags & EMPTY != 0 {
        return require_end(bytes).map(|()| Range::union(ty, Vec::new()));
    }
    let mut bound = |missing: u8, inclusive: u8| -> SqlResult<Bound<Datum>> {
        match flags & missing {
            0 => take_part(&mut bytes)?
                .map_or(Ok(Datum::Null), read)
                .map(|value| Span::bound(value, flags & inclusive != 0)),
            _ => Ok(Bound::Unbounded),
        }
    };
    let (lower, upper) = (
        bound(NO_LOWER, LOWER_INCLUSIVE)?,
        bound(NO_UPPER, UPPER_INCLUSIVE)?,
    );
    require_end(bytes)?;
    Range::new(ty, lower, upper)
}

/// Appends the binary form.
pub fn send(range: &Range, out: &mut Vec<u8>) -> SqlResult<()> {
    if range.ty.is_range() {
        return match range.spans.first() {
            Some(span) => send_span(span, out),
            None => {
                out.push(EMPTY);
                Ok(())
            }
        };
    }
    write_count(range.spans.len(), out)?;
    for span in &range.spans {
        let mut part = Vec::new();
        send_span(span, &mut part)?;
        write_count(part.len(), out)?;
        out.extend(part);
    }
    Ok(())
}

fn send_span(Span { lower, upper }: &Span, out: &mut Vec<u8>) -> SqlResult<()> {
    let flag = |bound: &Bound<Datum>, missing: u8, inclusive: u8| match bound {
        Bound::Unbounded => missing,
        Bound::Included(_) => inclusive,
        Bound::Excluded(_) => 0,
    };
    out.push(flag(lower, NO_LOWER, LOWER_INCLUSIVE) | flag(upper, NO_UPPER, UPPER_INCLUSIVE));
    let mut values = [lower, upper].into_iter().filter_map(Span::value);
    values.try_for_each(|value| write_part(value, value.type_of().into(), out))
}
