//! Writes the rows of COPY … TO STDOUT.

use bytes::{BufMut, Bytes};
use futures::TryStreamExt;
use meridian_sql_executor::Rows;
use meridian_sql_types::interrupt;
use meridian_sql_types::progress::Shown;
use meridian_sql_types::types::text;
use meridian_sql_types::{Context, Datum, SqlResult, Type};

use super::format::{Format, FormatKind, Header, SIGNATURE};

/// The field count that ends the binary format.
const TRAILER: i16 = -1;

/// COPY … TO STDOUT.
pub(in crate::engine) struct CopyOut {
    pub(super) format: Format,
    pub(super) types: Vec<Type>,
    pub(super) names: Vec<String>,
    pub(super) rows: Rows<'static>,
    pub(super) count: u64,
    pub(super) has_begun: bool,
    pub(super) _shown: Option<Shown>,
}

impl CopyOut {
    /// The next CopyData messages, and at the end the tag.
    pub(super) async fn next(&mut self, context: &Context) -> SqlResult<(Vec<Bytes>, Option<String>)> {
        let (mut out, is_binary) = (Vec::new(), self.format.kind == FormatKind::Binary);
        let is_first = !std::mem::replace(&mut self.has_begun, true);
        if is_first && !is_binary && self.format.header != Header::Absent {
            let names: Vec<Option<String>> = self.names.iter().cloned().map(Some).collect();
            out.push(self.line(&names, true)?);
        }
        let Some(batch) = self.rows.try_next().await? else {
            out.extend(is_binary.then(|| Bytes::from(self.binary_message(TRAILER))));
            return Ok((out, Some(format!("COPY {}", self.count))));
        };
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
            shown.bytes += out.iter().map(|data| data.len() as u64).sum::<u64>();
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

    fn binary_row(&self, row: &[Datum], context: &Context) -> SqlResult<Bytes> {
        let mut bytes = self.binary_message(row.len().try_into().unwrap_or(i16::MAX));
        for (value, ty) in row.iter().zip(&self.types) {
            if value.is_null() {
                bytes.put_i32(-1);
                continue;
            }
            let mut field = Vec::new();
            interrupt::catch(|| self.format.charset.write_binary(value, *ty, context, &mut field))?;
            bytes.put_i32(field.len().try_into().unwrap_or(i32::MAX));
            bytes.extend(field);
        }
        Ok(bytes.into())
    }

    fn text_row(&self, row: &[Datum], context: &Context) -> SqlResult<Bytes> {
        interrupt::catch(|| {
            let fields = row
                .iter()
                .zip(&self.types)
                .map(|(value, ty)| (!value.is_null()).then(|| text::to_string(value, *ty, context)));
            self.line(&fields.collect::<Vec<_>>(), false)
        })
    }

    /// A line with these fields.
    fn line(&self, fields: &[Option<String>], is_header: bool) -> SqlResult<Bytes> {
        let mut line =
            Vec::with_capacity(fields.iter().flatten().map(String::len).sum::<usize>() + 2 * fields.len());
        for (position, field) in fields.iter().enumerate() {
            if position > 0 {
                line.push(self.format.delimiter);
            }
            let Some(field) = field else {
                line.extend_from_slice(self.format.null.as_bytes());
                continue;
            };
            if self.format.kind == FormatKind::Csv {
                let (quote, escape) = (self.format.quote, self.format.escape);
                let needs_quotes = *field == self.format.null
                    || !is_header && self.format.force_quote.contains(&position)
                    || field == "\\." && fields.len() == 1
                    || field.bytes().any(|byte| {
                        byte == quote || byte == self.format.delimiter || byte == b'\n' || byte == b'\r'
                    });
                if !needs_quotes {
                    line.extend_from_slice(field.as_bytes());
                    continue;
                }
                line.push(quote);
                for byte in field.bytes() {
                    if byte == quote || byte == escape {
                        line.push(escape);
                    }
                    line.push(byte);
                }
                line.push(quote);
                continue;
            }
            for byte in field.bytes() {
                let escaped = match byte {
                    b'\\' => b'\\',
                    b'\n' => b'n',
                    b'\r' => b'r',
                    b'\t' => b't',
                    0x08 => b'b',
                    0x0b => b'v',
                    0x0c => b'f',
                    other if other == self.format.delimiter => other,
                    other => {
                        line.push(other);
                        continue;
                    }
                };
                line.extend([b'\\', escaped]);
            }
        }
        line.push(b'\n');
        Ok(match self.format.charset {
            charset if charset.is_plain() => line.into(),
            charset => charset
                .encode(&String::from_utf8_lossy(&line))?
                .into_owned()
                .into(),
        })
    }
}
