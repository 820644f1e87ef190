//! Splits one row of CSV into fields. The `csv` crate accepts any quoting, so that one stray quote
//! can swallow the rest of a file. This parser refuses what it might misread.

use std::borrow::Cow;

use super::window::is_line_end;

/// As many as a spreadsheet has.
pub(super) const MAX_COLUMNS: usize = 16_384;

pub(super) struct Field<'a> {
    /// Where it begins in the row.
    pub(super) offset: usize,
    pub(super) text: Cow<'a, [u8]>,
    pub(super) is_quoted: bool,
}

pub(super) struct Row<'a> {
    pub(super) fields: Vec<Field<'a>>,
    /// Its size without the end of the line.
    pub(super) size: usize,
}

impl Row<'_> {
    /// Blanks beside a separator count as content, because a key may consist of them.
    pub(super) fn is_blank(&self) -> bool {
        match &self.fields[..] {
            [only] => only.text.trim_ascii().is_empty(),
            all => all.iter().all(|field| field.text.is_empty()),
        }
    }
}

/// The numbers are offsets in the row.
#[derive(Clone, Copy)]
pub(super) enum Malformed {
    Unclosed { opened: usize },
    TextAfterQuote { opened: usize, at: usize },
    TooWide,
}

/// Parses the first row. If it reaches the end of `text`, more input may continue it.
pub(super) fn parse(text: &[u8], delimiter: u8) -> Result<Row<'_>, Malformed> {
    let ends_field = |byte: &u8| *byte == delimiter || is_line_end(byte);
    let after = |from: usize, blanks: &[u8]| {
        let is_blank = |byte: &&u8| blanks.contains(byte) && **byte != delimiter;
        from + text[from..].iter().take_while(is_blank).count()
    };
    let (mut fields, mut offset) = (Vec::new(), 0);
    while fields.len() < MAX_COLUMNS {
        let opened = after(offset, b" ");
        let is_quoted = text.get(opened) == Some(&b'"');
        let (content, end) = if is_quoted {
            let (content, closed) = unquote(text, opened).ok_or(Malformed::Unclosed { opened })?;
            (Cow::Owned(content), after(closed, b" \t"))
        } else {
            let end = text[offset..]
                .iter()
                .position(ends_field)
                .map_or(text.len(), |size| offset + size);
            (Cow::Borrowed(&text[offset..end]), end)
        };
        fields.push(Field {
            offset,
            text: content,
            is_quoted,
        });
        match text.get(end) {
            None | Some(b'\r' | b'\n') => return Ok(Row { fields, size: end }),
            Some(byte) if *byte == delimiter => offset = end + 1,
            Some(_) => return Err(Malformed::TextAfterQuote { opened, at: end }),
        }
    }
    Err(Malformed::TooWide)
}

/// The content of a quoted field, and the offset after its closing quote.
fn unquote(text: &[u8], opened: usize) -> Option<(Vec<u8>, usize)> {
    let (mut content, mut from) = (Vec::new(), opened + 1);
    loop {
        let quote = from + text[from..].iter().position(|byte| *byte == b'"')?;
        content.extend_from_slice(&text[from..quote]);
        if text.get(quote + 1) != Some(&b'"') {
            return Some((content, quote + 1));
        }
        content.push(b'"');
        from = quote + 2;
    }
}
