//! Writes the rows of COPY … TO STDOUT.

use std::borrow::Cow;
use std::cell::Cell;

use bytes::{BufMut, Bytes};
use futures::TryStreamExt;
use meridian_sql_executor::Rows;
use meridian_sql_types::charset::Charset;
use meridian_sql_types::interrupt;
use meridian_sql_types::memory::Held;
use meridian_sql_types::memory::size::UNCOPIED_BYTES;
use meridian_sql_types::progress::Shown;
use meridian_sql_types::session::CopyRow;
use meridian_sql_types::types::text;
use meridian_sql_types::{Context, Datum, SqlResult, Type};

use super::format::{Format, FormatKind, Header, SIGNATURE};

/// The field count that ends the binary format.
const TRAILER: i16 = -1;
/// How many bytes become hexadecimal digits, or change their encoding, at once.
const PIECE_BYTES: usize = 32 << 10;

/// The text of a value, which is not copied before it is written into its line.
struct Field<'a> {
    text: Cow<'a, str>,
    /// Each of these bytes follows the text as two digits.
    hexadecimal: &'a [u8],
    /// The same, for digits that need no escapes. They are not written into the line.
    deferred: Option<&'a Bytes>,
}

impl<'a> Field<'a> {
    fn plain(text: impl Into<Cow<'a, str>>) -> Self {
        Self {
            text: text.into(),
            hexadecimal: &[],
            deferred: None,
        }
    }

    fn of(value: &'a Datum, ty: Type, format: &Format, context: &Context) -> Self {
        match value {
            Datum::Text(text) | Datum::Json(text) => {
                interrupt::tick(value.steps());
                Self::plain(&**text)
            }
            Datum::Bytea(bytes) if bytes.len() >= UNCOPIED_BYTES && !context.bytea_escape => {
                let mut field = Self::plain("\\x");
                if has_plain_digits(format) {
                    field.deferred = Some(bytes);
                } else {
                    field.hexadecimal = &bytes[..];
                }
                field
            }
            _ => Self::plain(text::to_string(value, ty, context)),
        }
    }

    fn length(&self) -> usize {
        self.text.len() + 2 * self.hexadecimal.len()
    }

    fn for_each_piece(&self, mut visit: impl FnMut(&[u8])) {
        visit(self.text.as_bytes());
        for piece in self.hexadecimal.chunks(PIECE_BYTES) {
            let mut digits = String::new();
            text::bytes::write_hexadecimal(piece, &mut digits);
            visit(digits.as_bytes());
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
    /// The [`Self::extra_bytes`] of the last batch.
    pub(super) extra: Option<Held>,
    pub(super) _shown: Option<Shown>,
}

impl CopyOut {
    /// The next CopyData messages, and at the end the tag.
    pub(super) async fn next(&mut self, context: &Context) -> SqlResult<(Vec<CopyRow>, Option<String>)> {
        let (mut out, is_binary) = (Vec::new(), self.format.kind == FormatKind::Binary);
        let is_first = !std::mem::replace(&mut self.has_begun, true);
        if is_first && !is_binary && self.format.header != Header::Absent {
            let names = Vec::from_iter(self.names.iter().map(|name| Some(Field::plain(name.as_str()))));
            out.push(self.line(&names, true)?);
        }
        drop(self.extra.take());
        let Some(batch) = self.rows.try_next().await? else {
            out.extend(is_binary.then(|| CopyRow::plain(self.binary_message(TRAILER))));
            return Ok((out, Some(format!("COPY {}", self.count))));
        };
        let extra = self.extra_bytes(&batch, context);
        if extra > 0 {
            self.extra = Some(context.memory.reserve(extra)?);
        }
        for row in batch {
            out.push(if is_binary {
                self.binary_row(&row, context)?
            } else {
                self.text_row(&row, context)?
            });
            self.count += 1;
        }
        context.progress.update(|shown| {
            (shown.done, shown.copied) = (self.count, self.count);
            shown.bytes += out.iter().map(|data| data.sent_bytes() as u64).sum::<u64>();
        });
        Ok((out, None))
    }

    /// The memory for long values that the options add. The executor counts only what follows from
    /// the session's settings.
    fn extra_bytes(&self, batch: &[Vec<Datum>], context: &Context) -> usize {
        let converts = self.format.kind == FormatKind::Binary && !self.format.charset.is_plain();
        let escapes = !has_plain_digits(&self.format) && !context.bytea_escape;
        if !(context.client_encoding.is_plain() && (converts || escapes)) {
            return 0;
        }
        let lengths = batch.iter().flatten().map(|value| match value {
            Datum::Text(text) | Datum::Json(text) if converts => text.len(),
            Datum::Bytea(bytes) if escapes => bytes.len(),
            _ => 0,
        });
        lengths.filter(|length| *length >= UNCOPIED_BYTES).sum()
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
        let mut fields: Vec<Option<Cow<'_, [u8]>>> = Vec::with_capacity(row.len());
        let charset = self.format.charset;
        let is_uncopied = |length: usize| length >= UNCOPIED_BYTES && charset.is_plain();
        for (value, ty) in row.iter().zip(&self.types) {
            fields.push(match value {
                Datum::Null => None,
                Datum::Text(text) | Datum::Json(text) if is_uncopied(text.len()) => {
                    Some(Cow::Borrowed(text.as_bytes()))
                }
                Datum::Text(text) | Datum::Json(text) if text.len() >= UNCOPIED_BYTES => {
                    let mut field = Vec::with_capacity(text.len());
                    let mut put = |piece: &[u8]| field.extend_from_slice(piece);
                    interrupt::catch(|| put_encoded(text, charset, &mut put))?;
                    Some(Cow::Owned(field))
                }
                Datum::Bytea(bytes) if bytes.len() >= UNCOPIED_BYTES => Some(Cow::Borrowed(&bytes[..])),
                _ => {
                    let mut field = Vec::new();
                    interrupt::catch(|| charset.write_binary(value, *ty, context, &mut field))?;
                    Some(Cow::Owned(field))
                }
            });
        }
        let mut bytes = self.binary_message(row.len().try_into().unwrap_or(i16::MAX));
        bytes.reserve_exact(
            4 * fields.len() + fields.iter().flatten().map(|field| field.len()).sum::<usize>(),
        );
        for field in fields {
            let Some(field) = field else {
                bytes.put_i32(-1);
                continue;
            };
            bytes.put_i32(field.len().try_into().unwrap_or(i32::MAX));
            bytes.extend_from_slice(&field);
        }
        Ok(CopyRow::plain(bytes))
    }

    fn text_row(&self, row: &[Datum], context: &Context) -> SqlResult<CopyRow> {
        interrupt::catch(|| {
            let fields = row
                .iter()
                .zip(&self.types)
                .map(|(value, ty)| (!value.is_null()).then(|| Field::of(value, *ty, &self.format, context)));
            self.line(&fields.collect::<Vec<_>>(), false)
        })
    }

    /// Passes the line with these fields to `put`, piece by piece. Returns the deferred values,
    /// with their positions in it.
    fn write_line(
        &self,
        fields: &[Option<Field<'_>>],
        is_header: bool,
        mut put: impl FnMut(&[u8]),
    ) -> SqlResult<Vec<(usize, Bytes)>> {
        let (length, mut deferred) = (Cell::new(0_usize), Vec::new());
        let mut put = |piece: &[u8]| {
            length.set(length.get() + piece.len());
            put(piece);
        };
        let (charset, mut encoded) = (self.format.charset, SqlResult::Ok(()));
        let mut put = |piece: &[u8]| {
            if charset.is_plain() || piece.is_ascii() {
                put(piece);
            } else if encoded.is_ok() {
                encoded = put_encoded(&String::from_utf8_lossy(piece), charset, &mut put);
            }
        };
        let mut defer = |field: &Field<'_>| {
            if let Some(value) = field.deferred {
                deferred.push((length.get(), value.clone()));
            }
        };
        let (delimiter, quote, escape) = (self.format.delimiter, self.format.quote, self.format.escape);
        for (position, field) in fields.iter().enumerate() {
            if position > 0 {
                put(&[delimiter]);
            }
            let Some(field) = field else {
                put(self.format.null.as_bytes());
                continue;
            };
            if self.format.kind != FormatKind::Csv {
                field.for_each_piece(|piece| {
                    put_escaped(piece, b'\\', |byte| after_backslash(byte, delimiter), &mut put)
                });
                defer(field);
                continue;
            }
            let is =
                |text: &str| field.hexadecimal.is_empty() && field.deferred.is_none() && field.text == text;
            let mut needs_quotes = is(&self.format.null)
                || !is_header && self.format.force_quote.contains(&position)
                || is("\\.") && fields.len() == 1;
            let is_special =
                |&byte: &u8| byte == quote || byte == delimiter || byte == b'\n' || byte == b'\r';
            field.for_each_piece(|piece| needs_quotes |= piece.iter().any(is_special));
            if !needs_quotes {
                field.for_each_piece(&mut put);
                defer(field);
                continue;
            }
            let escaped = |byte: u8| (byte == quote || byte == escape).then_some(byte);
            put(&[quote]);
            field.for_each_piece(|piece| put_escaped(piece, escape, escaped, &mut put));
            defer(field);
            put(&[quote]);
        }
        put(b"\n");
        encoded.map(|()| deferred)
    }

    /// A line with these fields.
    fn line(&self, fields: &[Option<Field<'_>>], is_header: bool) -> SqlResult<CopyRow> {
        let mut capacity = fields.iter().flatten().map(Field::length).sum::<usize>() + 2 * fields.len();
        if capacity >= UNCOPIED_BYTES {
            // One escape too many would double the buffer.
            capacity = 0;
            self.write_line(fields, is_header, |piece| capacity += piece.len())?;
        }
        let mut line: Vec<u8> = Vec::with_capacity(capacity);
        let hexadecimal = self.write_line(fields, is_header, |piece| line.extend_from_slice(piece))?;
        let bytes = Bytes::from(line);
        Ok(CopyRow { bytes, hexadecimal })
    }
}

/// Whether hexadecimal digits need neither escapes nor quotes.
fn has_plain_digits(format: &Format) -> bool {
    let special = [format.delimiter, format.quote, format.escape];
    !special.iter().any(u8::is_ascii_hexdigit)
}

/// Encodes a text in pieces, so that it needs no second copy.
fn put_encoded(mut text: &str, charset: Charset, put: &mut impl FnMut(&[u8])) -> SqlResult<()> {
    while !text.is_empty() {
        let split = (PIECE_BYTES..text.len()).find_map(|at| text.split_at_checked(at));
        let (piece, rest) = split.unwrap_or((text, ""));
        put(&charset.encode(piece)?);
        text = rest;
    }
    Ok(())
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
fn put_escaped(text: &[u8], escape: u8, escaped: impl Fn(u8) -> Option<u8>, put: &mut impl FnMut(&[u8])) {
    let mut start = 0;
    for (at, byte) in text.iter().enumerate() {
        if let Some(letter) = escaped(*byte) {
            put(&text[start..at]);
            put(&[escape, letter]);
            start = at + 1;
        }
    }
    put(&text[start..]);
}
