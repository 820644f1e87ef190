//! Prints long jsonb and arrays from their stored form, which is many times smaller than their
//! decoded one.
//!
//! Such a value is a [`Datum::Opaque`] of `jsonb` or `anyarray`, with what follows its length in a
//! row. No function takes one, so scans make them only for columns that just go to the client.

mod hash;

pub use self::hash::hash_exactly;
pub(crate) use super::json::Printing;
use super::{
    Reader, after_value, as_text, damaged, take_dimensions, take_fixed, take_oid, take_part, take_value,
};
use crate::charset::Charset;
use crate::interrupt::tick;
use crate::memory::size::UNCOPIED_BYTES;
use crate::types::binary::{JSONB_VERSION, write_array_header, write_count};
use crate::types::long::{PIECE_BYTES, Printer, Put, pieces};
use crate::types::{array, text};
use crate::{Context, Datum, Oid, SqlResult};

const NULL: u8 = 0;
const TEXT: u8 = 10;
const BYTEA: u8 = 11;
const JSON: u8 = 19;
const JSONB: u8 = 20;
const ARRAY: u8 = 23;

/// Whether values of a type can stay undecoded. User-defined elements need the catalog.
pub fn is_possible(ty: Oid) -> bool {
    match ty {
        Oid::JSONB => true,
        Oid::INT2VECTOR | Oid::OIDVECTOR => false,
        _ => ty.element().and_then(Oid::built_in).is_some(),
    }
}

impl Reader<'_> {
    /// The next value, which stays undecoded if it is long jsonb or a long array.
    pub fn take_undecoded(&mut self) -> SqlResult<Datum> {
        let ty = match self.next {
            Some((_, JSONB)) => Oid::JSONB,
            Some((_, ARRAY)) => Oid::ANYARRAY,
            _ => return self.take(),
        };
        let content = take_part(&mut { self.bytes })?;
        if content.len() < UNCOPIED_BYTES {
            return self.take();
        }
        self.skip()?;
        Ok(Datum::Opaque(ty, content.into()))
    }
}

/// Passes the text of an undecoded value to `put`, in pieces.
pub(crate) fn write_text(ty: Oid, mut stored: &[u8], context: &Context, put: Put<'_, str>) -> SqlResult<()> {
    if ty == Oid::JSONB {
        return content_text(JSONB, stored, context, put);
    }
    let (element, mut out) = (take_oid(&mut stored)?, Printer::new(put));
    let dimensions = take_dimensions(&mut stored)?;
    array::write_bounds(&dimensions, &mut out.text);
    list_text(element, &dimensions, &mut stored, context, &mut out)?;
    out.flush()
}

/// The same for its binary form.
pub(crate) fn write_binary(
    ty: Oid,
    mut stored: &[u8],
    charset: Charset,
    context: &Context,
    put: Put<'_, [u8]>,
) -> SqlResult<()> {
    if ty == Oid::JSONB {
        return content_binary(JSONB, stored, charset, context, put);
    }
    let (element, dimensions) = (take_oid(&mut stored)?, take_dimensions(&mut stored)?);
    let (mut out, mut field) = (Vec::<u8>::new(), Vec::<u8>::new());
    write_array_header(element, &dimensions, has_nulls(stored)?, &mut out)?;
    while !stored.is_empty() {
        match take_element(&mut stored)? {
            Element::Short(Datum::Null) => out.extend((-1_i32).to_be_bytes()),
            Element::Short(value) => {
                field.clear();
                charset.write_binary(&value, element.into(), context, &mut field)?;
                write_count(field.len(), &mut out)?;
                out.extend_from_slice(&field);
            }
            Element::Long(kind, content) => {
                let mut length = 0;
                content_binary(kind, content, charset, context, &mut |piece: &[u8]| {
                    length += piece.len();
                    Ok(())
                })?;
                write_count(length, &mut out)?;
                put(&out)?;
                out.clear();
                content_binary(kind, content, charset, context, put)?;
            }
        }
        if out.len() >= PIECE_BYTES {
            put(&out)?;
            out.clear();
        }
    }
    put(&out)
}

fn has_nulls(mut elements: &[u8]) -> SqlResult<bool> {
    while let Some((&kind, rest)) = elements.split_first() {
        if kind == NULL {
            return Ok(true);
        }
        tick(2);
        elements = after_value(kind, rest).ok_or_else(damaged)?;
    }
    Ok(false)
}

enum Element<'a> {
    Short(Datum),
    /// A kind, and what follows the length. One element may be most of its array.
    Long(u8, &'a [u8]),
}

fn take_element<'a>(stored: &mut &'a [u8]) -> SqlResult<Element<'a>> {
    tick(4);
    let [kind] = take_fixed(stored)?;
    if matches!(kind, TEXT | BYTEA | JSON | JSONB) && take_part(&mut { *stored })?.len() >= PIECE_BYTES {
        return Ok(Element::Long(kind, take_part(stored)?));
    }
    take_value(kind, stored).map(Element::Short)
}

/// Takes the elements of these dimensions, and prints them in braces.
fn list_text(
    element: Oid,
    dimensions: &[(i32, usize)],
    stored: &mut &[u8],
    context: &Context,
    out: &mut Printer<'_>,
) -> SqlResult<()> {
    array::check_dimensions(dimensions.len())?;
    let (&(_, length), inner) = dimensions.split_first().ok_or_else(damaged)?;
    let (delimiter, mut buffer) = (element.delimiter(), String::new());
    out.text.push('{');
    for index in 0..length {
        if index > 0 {
            out.text.push(delimiter);
        }
        if inner.is_empty() {
            match take_element(stored)? {
                Element::Short(value) => {
                    array::write_element(&value, element, context, &mut buffer, &mut out.text)
                }
                Element::Long(kind, content) => long_element_text(kind, content, delimiter, context, out)?,
            }
        } else {
            list_text(element, inner, stored, context, out)?;
        }
        out.flush_if_full()?;
    }
    out.text.push('}');
    Ok(())
}

fn long_element_text(
    kind: u8,
    content: &[u8],
    delimiter: char,
    context: &Context,
    out: &mut Printer<'_>,
) -> SqlResult<()> {
    let mut is_quoted = false;
    content_text(kind, content, context, &mut |piece: &str| {
        is_quoted = is_quoted || array::has_special(piece, delimiter);
        Ok(())
    })?;
    out.text.extend(is_quoted.then_some('"'));
    content_text(kind, content, context, &mut |piece: &str| {
        array::write_escaped(piece, "\\", &mut out.text);
        out.flush_if_full()
    })?;
    out.text.extend(is_quoted.then_some('"'));
    Ok(())
}

fn content_text(kind: u8, content: &[u8], context: &Context, put: Put<'_, str>) -> SqlResult<()> {
    match kind {
        TEXT | JSON => pieces(as_text(content)?).try_for_each(put),
        JSONB => {
            let mut printing = Printing::default();
            loop {
                match printing.piece(content)?.as_str() {
                    "" => return Ok(()),
                    piece => put(piece)?,
                }
            }
        }
        _ => {
            let mut out = Printer::new(put);
            out.text.push_str(text::bytes::prefix(context.bytea_escape));
            for piece in content.chunks(PIECE_BYTES) {
                text::bytes::write_bytes(piece, context.bytea_escape, &mut out.text);
                out.flush_if_full()?;
            }
            out.flush()
        }
    }
}

fn content_binary(
    kind: u8,
    content: &[u8],
    charset: Charset,
    context: &Context,
    put: Put<'_, [u8]>,
) -> SqlResult<()> {
    match kind {
        BYTEA => return content.chunks(PIECE_BYTES).try_for_each(put),
        JSONB => put(&[JSONB_VERSION])?,
        _ => {}
    }
    content_text(kind, content, context, &mut |piece: &str| {
        put(&charset.encode(piece)?)
    })
}
