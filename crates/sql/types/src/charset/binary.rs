//! The texts within the binary form of values, which are in the client's encoding too.

use super::{Charset, utf8};
use crate::types::{binary, text};
use crate::{Context, Datum, Oid, SqlError, SqlResult, Type};

/// Appends a text in another encoding.
type Convert<'a> = &'a dyn Fn(&[u8], &mut Vec<u8>) -> SqlResult<()>;

impl Charset {
    /// Reads a value with `parse`, which expects UTF-8.
    pub fn read_binary(
        self,
        bytes: &[u8],
        ty: Type,
        context: &Context,
        parse: impl FnOnce(&[u8]) -> SqlResult<Datum>,
    ) -> SqlResult<Datum> {
        if self.is_plain() {
            return parse(bytes);
        }
        if !has_texts(ty.oid) {
            let value = parse(bytes)?;
            return self.require_ascii(&value, ty, context).map(|()| value);
        }
        let decode = |text: &[u8], out: &mut Vec<u8>| {
            out.extend_from_slice(self.decode(text)?.as_bytes());
            Ok(())
        };
        let mut converted = Vec::new();
        convert_texts(bytes, ty.oid, &decode, &mut converted)?;
        parse(&converted)
    }

    /// Like [`binary::write`].
    pub fn write_binary(
        self,
        value: &Datum,
        ty: Type,
        context: &Context,
        out: &mut Vec<u8>,
    ) -> SqlResult<()> {
        if self.is_plain() {
            return binary::write(value, ty, out);
        }
        if !has_texts(ty.oid) {
            self.require_ascii(value, ty, context)?;
            return binary::write(value, ty, out);
        }
        let encode = |text: &[u8], out: &mut Vec<u8>| {
            out.extend_from_slice(&self.encode(utf8(text)?)?);
            Ok(())
        };
        let mut bytes = Vec::new();
        binary::write(value, ty, &mut bytes)?;
        convert_texts(&bytes, ty.oid, &encode, out)
    }

    /// Refuses a value that may have texts in places that are not known here.
    fn require_ascii(self, value: &Datum, ty: Type, context: &Context) -> SqlResult<()> {
        let shown = text::to_string(value, ty, context);
        shown.is_ascii().ok_or_else(|| self.no_binary_form())
    }

    /// The error for such a value.
    pub fn no_binary_form(self) -> SqlError {
        let name = self.name();
        SqlError::unsupported(format!(
            "the binary format of this value with the client encoding {name}"
        ))
        .hint("Use the text format, or the client encoding UTF8.")
    }
}

/// Whether the binary form is a text, or an array of texts. The version of jsonb counts as a
/// character.
fn has_texts(ty: Oid) -> bool {
    let ty = ty.element().unwrap_or(ty);
    matches!(ty, Oid::LTREE | Oid::LQUERY | Oid::LTXTQUERY)
        || ty != Oid::CHAR
            && (ty.is_text() || matches!(ty, Oid::JSON | Oid::JSONB | Oid::REFCURSOR | Oid::UNKNOWN))
}

/// The rest of a malformed array stays as it is, for the parser to refuse.
fn convert_texts(bytes: &[u8], ty: Oid, convert: Convert<'_>, out: &mut Vec<u8>) -> SqlResult<()> {
    if ty.element().is_none() {
        return convert(bytes, out);
    }
    // Three numbers, of which the first counts the dimensions, and two for each of these.
    let header = 12 + 8 * usize::from(bytes.get(3).copied().unwrap_or_default());
    let (header, mut rest) = bytes.split_at(header.min(bytes.len()));
    out.extend_from_slice(header);
    while let Some((length, after)) = rest.split_first_chunk() {
        let size = usize::try_from(i32::from_be_bytes(*length)).ok();
        let Some((element, after)) = size.and_then(|size| after.split_at_checked(size)) else {
            out.extend_from_slice(length);
            if size.is_some() {
                out.extend_from_slice(after);
                return Ok(());
            }
            rest = after;
            continue;
        };
        let mut converted = Vec::new();
        convert(element, &mut converted)?;
        out.extend(i32::try_from(converted.len()).unwrap_or(i32::MAX).to_be_bytes());
        out.extend(converted);
        rest = after;
    }
    out.extend_from_slice(rest);
    Ok(())
}
