//! Writes the rows of COPY … TO STDOUT.

use std::borrow::Cow;
use std::sync::Arc;

use bytes::{BufMut, Bytes};
use futures::TryStreamExt;
use meridian_sql_executor::Rows;
use meridian_sql_types::interrupt;
use meridian_sql_types::memory::Memory;
use meridian_sql_types::memory::size::UNCOPIED_BYTES;
use meridian_sql_types::progress::Shown;
use meridian_sql_types::session::CopyRow;
use meridian_sql_types::types::long::{self, Long, Part};
use meridian_sql_types::types::text;
use meridian_sql_types::{Context, Datum, SqlResult, Type};

use super::format::{Format, FormatKind, Header, SIGNATURE};

/// The field count that ends the binary format.
const TRAILER: i16 = -1;
/// No long value has a shorter text.
const MIN_LONG_TEXT: usize = UNCOPIED_BYTES / 32;

/// A value of a line.
enum Field<'a> {
    Null,
    Text(Cow<'a, str>),
    /// It is not written into the line.
    Long(Long<'a>),
}

impl<'a> Field<'a> {
    fn of(value: &'a Datum, ty: Type, context: &Context) -> Self {
        match (Long::of(value), value) {
            (Some(long), _) => Self::Long(long),
            (None, Datum::Null) => Self::Null,
            (None, Datum::Text(text) | Datum::Json(text)) => {
                interrupt::tick(value.steps());
                Self::Text(Cow::Borrowed(&**text))
            }
            (None, _) => Self::Text(text::to_string(value, ty, context).into()),
        }
    }

    /// About how much of its line it takes.
    fn room(&self) -> usize {
        match self {
            Self::Text(text) if text.len() < UNCOPIED_BYTES => text.len() + 2,
            // One escape too many would double the buffer.
            Self::Text(text) => text.len() + text.len() / 2,
            Self::Null | Self::Long(_) => 3,
        }
    }
}

/// COPY … TO STDOUT.
pub(in crate::engine) struct CopyOut {
    pub(super) format: Format,
    pub(super) types: Vec<Type>,
    pub(super) names: Vec<String>,
    pub(super) rows: Rows<'static>,
    pub(super) count: u64,
    pub(super) has_begun: bool,
    /// That of its statement.
    pub(super) memory: Arc<Memory>,
    pub(super) _shown: Option<Shown>,
}

impl CopyOut {
    /// The next CopyData messages, and at the end the tag.
    pub(super) async fn next(&mut self, context: &Context) -> SqlResult<(Vec<CopyRow>, Option<String>)> {
        let (mut out, is_binary) = (Vec::new(), self.format.kind == FormatKind::Binary);
        let is_first = !std::mem::replace(&mut self.has_begun, true);
        if is_first && !is_binary && self.format.header != Header::Absent {
            let names = Vec::from_iter(self.names.iter().map(|name| Field::Text(name.as_str().into())));
            out.push(self.line(&names, true, context)?);
        }
        let Some(batch) = self.rows.try_next().await? else {
            out.extend(is_binary.then(|| CopyRow::plain(self.binary_message(TRAILER))));
            return Ok((out, Some(format!("COPY {}", self.count))));
        };
        for row in batch {
            out.push(interrupt::catch(|| match is_binary {
                true => self.binary_row(&row, context),
                false => self.text_row(&row, context),
            })?);
            self.count += 1;
        }
        context.progress.update(|shown| {
            (shown.done, shown.copied) = (self.count, self.count);
            shown.bytes += out.iter().map(|data| data.sent_bytes() as u64).sum::<u64>();
        });
        Ok((out, None))
    }

    /// Begins a message of the binary format. Drivers expect a row or the trailer in each, so the
    /// header is a part of the first one.
    fn binary_message(&self, field_count: i16) -> Vec<u8> {
        let mut bytes = Vec::new();
        if self.count == 0 {
            bytes.put_slice(SIGNATURE);
            // No flags, and no header extension.
            bytes.put_u64(0);
        }
        bytes.put_i16(field_count);
        bytes
    }

    fn binary_row(&self, row: &[Datum], context: &Context) -> SqlResult<CopyRow> {
        let mut bytes = self.binary_message(row.len().try_into().unwrap_or(i16::MAX));
        bytes.reserve(16 * row.len());
        let (charset, mut field, mut long) = (self.format.charset, Vec::<u8>::new(), Vec::new());
        for (value, ty) in row.iter().zip(&self.types) {
            if value.is_null() {
                bytes.put_i32(-1);
                continue;
            }
            let parts = match Long::of(value) {
                Some(value) => value.binary(charset, context, self.memory.hold())?,
                None => {
                    field.clear();
                    charset.write_binary(value, *ty, context, &mut field)?;
                    if field.len() < UNCOPIED_BYTES {
                        bytes.put_i32(field.len().try_into().unwrap_or(i32::MAX));
                        bytes.extend_from_slice(&field);
                        continue;
                    }
                    vec![Part::Plain(std::mem::take(&mut field).into())]
                }
            };
            bytes.put_i32(long::length(&parts)?);
            long.extend(parts.into_iter().map(|part| (bytes.len(), part)));
        }
        let bytes = Bytes::from(bytes);
        Ok(CopyRow { bytes, long })
    }

    fn text_row(&self, row: &[Datum], context: &Context) -> SqlResult<CopyRow> {
        let fields = row
            .iter()
            .zip(&self.types)
            .map(|(value, ty)| Field::of(value, *ty, context));
        self.line(&fields.collect::<Vec<_>>(), false, context)
    }

    /// A line with these fields.
    fn line(&self, fields: &[Field<'_>], is_header: bool, context: &Context) -> SqlResult<CopyRow> {
        let (format, is_csv) = (&self.format, self.format.kind == FormatKind::Csv);
        let null: &str = &format.null;
        let mut line: Vec<u8> = Vec::with_capacity(fields.iter().map(Field::room).sum());
        let mut long = Vec::new();
        for (position, field) in fields.iter().enumerate() {
            if position > 0 {
                line.push(format.delimiter);
            }
            let is_forced = is_csv && !is_header && format.force_quote.contains(&position);
            match field {
                Field::Null => line.extend_from_slice(&format.charset.encode(null)?),
                Field::Text(text) => {
                    let text: &str = text;
                    let is_mistakable = || text == null || text == "\\." && fields.len() == 1;
                    let is_quoted = is_csv && (is_forced || is_mistakable() || self.has_special(text));
                    line.extend(is_quoted.then_some(format.quote));
                    self.append(text, is_quoted, &mut line)?;
                    line.extend(is_quoted.then_some(format.quote));
                }
                Field::Long(value) => {
                    let may_be_null = is_csv && null.len() >= MIN_LONG_TEXT;
                    let (parts, is_quoted) = self.long_text(*value, is_forced || may_be_null, context)?;
                    line.extend(is_quoted.then_some(format.quote));
                    long.extend(parts.into_iter().map(|part| (line.len(), part)));
                    line.extend(is_quoted.then_some(format.quote));
                }
            }
        }
        line.push(b'\n');
        let bytes = Bytes::from(line);
        Ok(CopyRow { bytes, long })
    }

    /// The parts of a long value, and whether it needs quotes.
    fn long_text(
        &self,
        value: Long<'_>,
        mut is_quoted: bool,
        context: &Context,
    ) -> SqlResult<(Vec<Part>, bool)> {
        let (format, is_csv) = (&self.format, self.format.kind == FormatKind::Csv);
        let parts = value.converted(
            context,
            self.memory.hold(),
            &mut |piece: &str, out: &mut Vec<u8>| {
                is_quoted = is_quoted || is_csv && self.has_special(piece);
                self.append(piece, is_csv, out)
            },
        )?;
        if is_csv && !is_quoted && format.escape != format.quote {
            // Outside of quotes, the escape character stands for itself.
            drop(parts);
            return Ok((value.text(format.charset, context, self.memory.hold())?, false));
        }
        Ok((parts, is_quoted))
    }

    /// Whether a text has a character for which CSV needs quotes.
    fn has_special(&self, text: &str) -> bool {
        let (quote, delimiter) = (self.format.quote, self.format.delimiter);
        text.bytes()
            .any(|byte| byte == quote || byte == delimiter || byte == b'\n' || byte == b'\r')
    }

    /// Appends a text with its escapes, in the encoding of the data.
    fn append(&self, text: &str, is_quoted: bool, out: &mut Vec<u8>) -> SqlResult<()> {
        let (format, start) = (&self.format, out.len());
        if is_quoted {
            let escaped = |byte: u8| (byte == format.quote || byte == format.escape).then_some(byte);
            put_escaped(text.as_bytes(), format.escape, escaped, out);
        } else if format.kind == FormatKind::Csv {
            out.extend_from_slice(text.as_bytes());
        } else {
            put_escaped(
                text.as_bytes(),
                b'\\',
                |byte| after_backslash(byte, format.delimiter),
                out,
            );
        }
        // Last, because a part of an encoded character may look like one that needs an escape.
        if !format.charset.is_plain() && !text.is_ascii() {
            let encoded = format
                .charset
                .encode(&String::from_utf8_lossy(&out[start..]))?
                .into_owned();
            format.charset.check_unconverted(&encoded)?;
            out.truncate(start);
            out.extend_from_slice(&encoded);
        }
        Ok(())
    }
}

/// What follows the backslash, if the text format escapes this byte.
fn after_backslash(byte: u8, delimiter: u8) -> Option<u8> {
    match byte {
        b'\n' => Some(b'n'),
        b'\r' => Some(b'r'),
        b'\t' => Some(b't'),
        0x08 => Some(b'b'),
        0x0b => Some(b'v'),
        0x0c => Some(b'f'),
        _ => (byte == b'\\' || byte == delimiter).then_some(byte),
    }
}

/// `escaped`: what follows `escape` in the place of a byte, if that needs it.
fn put_escaped(text: &[u8], escape: u8, escaped: impl Fn(u8) -> Option<u8>, out: &mut Vec<u8>) {
    let mut start = 0;
    for (at, byte) in text.iter().enumerate() {
        if let Some(letter) = escaped(*byte) {
            out.extend_from_slice(&text[start..at]);
            out.extend_from_slice(&[escape, letter]);
            start = at + 1;
        }
    }
    out.extend_from_slice(&text[start..]);
}
