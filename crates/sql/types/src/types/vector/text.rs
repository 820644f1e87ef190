//! The text forms of vectors: `[1,0,2]`, and `{1:1,3:2}/3` for a sparse one.

use std::fmt::Write;

use super::{MAX_ELEMENTS, check_dimensions, check_element, encode, name, out_of_range, rounded, sparse};
use crate::interrupt::tick;
use crate::types::float;
use crate::types::text::{invalid, is_space};
use crate::{Oid, SqlError, SqlResult};

struct Reader<'a> {
    ty: Oid,
    whole: &'a str,
    rest: &'a str,
}

impl<'a> Reader<'a> {
    fn after(opening: char, ty: Oid, whole: &'a str) -> SqlResult<Self> {
        let mut reader = Self {
            ty,
            whole,
            rest: whole,
        };
        match reader.takes(opening) {
            true => Ok(reader),
            false => Err(reader
                .error()
                .detail(format!("Vector contents must start with \"{opening}\"."))),
        }
    }

    fn error(&self) -> SqlError {
        invalid(name(self.ty), self.whole)
    }

    fn takes(&mut self, mark: char) -> bool {
        let after = self.rest.trim_start_matches(is_space).strip_prefix(mark);
        self.rest = after.unwrap_or(self.rest);
        after.is_some()
    }

    /// After an element: whether another one follows, instead of the `closing` mark.
    fn goes_on(&mut self, closing: char) -> SqlResult<bool> {
        match self.takes(',') {
            false if !self.takes(closing) => Err(self.error()),
            goes_on => Ok(goes_on),
        }
    }

    fn token(&mut self, is_part: impl Fn(u8) -> bool) -> &'a str {
        let text = self.rest.trim_start_matches(is_space);
        let length = text.bytes().take_while(|byte| is_part(*byte)).count();
        tick(16 + length);
        self.rest = &text[length..];
        &text[..length]
    }

    /// One beyond the range is as good as the nearest within it.
    fn integer(&mut self) -> SqlResult<i32> {
        let token = self.token(|byte| byte.is_ascii_digit() || matches!(byte, b'+' | b'-'));
        let number = token.parse::<f64>().map_err(|_| self.error())?;
        Ok(number as i32)
    }

    fn element(&mut self) -> SqlResult<f32> {
        let token = self.token(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'+' | b'-' | b'.'));
        let number = (token.parse().ok())
            .or_else(|| float::parse_f32(token).ok())
            .ok_or_else(|| self.error())?;
        let is_lost = match rounded(self.ty, number) {
            // A sparse value would lose the element altogether.
            0.0 => self.ty == Oid::SPARSEVEC && float::parse_f32(token).is_err(),
            kept => kept.is_infinite() && token.contains(|c: char| c.is_ascii_digit()),
        };
        if is_lost {
            return Err(out_of_range(self.ty, token));
        }
        check_element(self.ty, number).map(|()| number)
    }

    fn end(&self, junk: &str) -> SqlResult<()> {
        match self.rest.trim_start_matches(is_space) {
            "" => Ok(()),
            _ => Err(self.error().detail(junk)),
        }
    }
}

pub(super) fn read_dense(ty: Oid, written: &str) -> SqlResult<Vec<u8>> {
    let (mut reader, mut elements) = (Reader::after('[', ty, written)?, Vec::new());
    let mut goes_on = !reader.takes(']');
    while goes_on {
        if elements.len() == MAX_ELEMENTS {
            check_dimensions(ty, MAX_ELEMENTS + 1)?;
        }
        elements.push(reader.element()?);
        goes_on = reader.goes_on(']')?;
    }
    reader.end("Junk after closing right brace.")?;
    encode(ty, &elements)
}

pub(super) fn read_sparse(written: &str) -> SqlResult<Vec<u8>> {
    let (mut reader, mut pairs) = (Reader::after('{', Oid::SPARSEVEC, written)?, Vec::new());
    let mut goes_on = !reader.takes('}');
    while goes_on {
        sparse::check_count(pairs.len() + 1)?;
        let index = reader.integer()?.saturating_sub(1).cast_unsigned();
        if !reader.takes(':') {
            return Err(reader.error());
        }
        pairs.push((index, reader.element()?));
        goes_on = reader.goes_on('}')?;
    }
    if !reader.takes('/') {
        return Err(reader.error().detail("Unexpected end of input."));
    }
    let dimensions = usize::try_from(reader.integer()?).unwrap_or(0);
    reader.end("Junk after closing.")?;
    pairs.retain(|(_, element)| *element != 0.0);
    pairs.sort_by_key(|(index, _)| *index);
    sparse::encode(dimensions, pairs)
}

pub(super) fn write_dense(elements: &[f32], out: &mut String) {
    out.push('[');
    for (at, element) in elements.iter().enumerate() {
        tick(64);
        out.extend((at > 0).then_some(','));
        float::write_f32(*element, 1, out);
    }
    out.push(']');
}

pub(super) fn write_sparse(bytes: &[u8], out: &mut String) {
    out.push('{');
    for (at, (index, element)) in sparse::pairs(bytes).enumerate() {
        tick(64);
        out.extend((at > 0).then_some(','));
        let _ = write!(out, "{}:", u64::from(index) + 1);
        float::write_f32(element, 1, out);
    }
    let _ = write!(out, "}}/{}", sparse::dimensions(bytes));
}
