//! Writes the rows of COPY … TO STDOUT.

use bytes::Bytes;

use super::format::{Format, FormatKind};
use meridian_sql_executor::Rows;
use meridian_sql_types::{SqlResult, Type};

/// COPY … TO STDOUT.
pub(in crate::engine) struct CopyOut {
    pub(super) format: Format,
    pub(super) types: Vec<Type>,
    pub(super) names: Vec<String>,
    pub(super) rows: Rows<'static>,
    pub(super) count: u64,
    pub(super) has_begun: bool,
}

impl CopyOut {
    /// A line with these fields.
    pub(super) fn line(&self, fields: &[Option<String>], is_header: bool) -> SqlResult<Bytes> {
        let mut line = Vec::new();
        for (place, field) in fields.iter().enumerate() {
            if place > 0 {
                line.push(self.format.delimiter);
            }
            let Some(field) = field else {
                line.extend_from_slice(self.format.null.as_bytes());
                continue;
            };
            if self.format.kind == FormatKind::Csv {
                let (quote, escape) = (self.format.quote, self.format.escape);
                let needs_quotes = *field == self.format.null
                    || !is_header && self.format.force_quote.contains(&place)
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
        Ok(match &self.format.charset {
            Some(charset) => charset.encode(&String::from_utf8_lossy(&line))?.into(),
            None => line.into(),
        })
    }
}
