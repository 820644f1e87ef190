//! Reads the records of a CSV file.

use std::borrow::Cow;
use std::collections::BTreeSet;

use super::charset::Charset;
use super::columns::{self, Chosen};
use super::dialect::{self, Dialect, delimiter_name};
use super::problem::{Place, Problem, excerpt, listed};
use super::row::{self, Field, MAX_COLUMNS, Malformed, Row};
use super::window::{TOO_LONG, Window, is_line_end};
use super::{BYTE_ORDER_MARK, Notes, Options, Record, Source, from_base64, members};

/// How much of a file is examined if its first line is not the expected header.
const SAMPLE_BYTES: usize = 64 << 10;
/// What spreadsheets call the row below a table.
const SUM_WORDS: [&str; 5] = ["total", "totals", "grand total", "sum", "summe"];

pub(super) struct Csv {
    delimiter: u8,
    /// The header as it is in the file; empty without one.
    pub(super) header: Vec<u8>,
    names: Vec<String>,
    chosen: Chosen,
    /// The column in which `export` names the columns that it has encoded.
    base64: Option<usize>,
    /// Whether blanks around fields are padding, as they are in the header.
    is_padded: bool,
}

impl Csv {
    /// Reads up to the first record.
    pub(super) fn open(source: &mut Source<'_>, options: &Options) -> Result<Self, Problem> {
        let Source { window, notes, .. } = source;
        let Dialect {
            delimiter,
            header: offset,
            names,
        } = examine(window, options.clone())?;
        if options.delimiter.is_none() && delimiter != b',' {
            notes.add(format!("separator: {}", delimiter_name(delimiter)));
        }
        let (mut header, mut is_padded) = (Vec::new(), false);
        if let Some(offset) = offset {
            let title = window.bytes()[..offset].trim_ascii();
            if !title.is_empty() {
                let line = window.place_of(offset).line;
                notes.add(format!(
                    "header: line {line}; left out what is above it: {}",
                    excerpt(title)
                ));
            }
            window.consume(offset);
            if let Ok(row) = row::parse(window.bytes(), delimiter) {
                header = window.bytes()[..row.size].to_vec();
                is_padded = row
                    .fields
                    .get(1)
                    .is_some_and(|field| header.get(field.offset) == Some(&b' '));
            }
        } else if !options.no_header {
            notes.add("header: none, the first line is a record");
        }
        if is_padded {
            notes.add("blanks around fields: removed, because the header has them too");
        }
        let chosen = columns::choose(&names, options, window.place(), notes)?;
        let base64 = names.iter().position(|name| name == "base64");
        let base64 = base64.filter(|at| *at != chosen.key && chosen.value.is_some_and(|value| value != *at));
        let csv = Self {
            delimiter,
            header,
            names,
            chosen,
            base64,
            is_padded,
        };
        csv.check_other_columns(window.place(), notes)?;
        window.consume(csv.header.len());
        Ok(csv)
    }

    fn name(&self, at: usize) -> Cow<'_, str> {
        match self.names[at].as_str() {
            "" => (at + 1).to_string().into(),
            name => name.into(),
        }
    }

    fn other_columns(&self) -> impl Iterator<Item = usize> {
        let used = [Some(self.chosen.key), self.chosen.value, self.base64];
        (0..self.names.len()).filter(move |at| !used.contains(&Some(*at)))
    }

    fn check_other_columns(&self, place: Place, notes: &mut Notes) -> Result<(), Problem> {
        let others: Vec<_> = self.other_columns().map(|at| self.name(at)).collect();
        if self.chosen.value.is_none() {
            let mut seen = BTreeSet::new();
            if let Some(twice) = others.iter().find(|name| !seen.insert(*name)) {
                let why = format!(
                    "two columns are called {}; rename one to store both as JSON",
                    excerpt(&**twice)
                );
                return Err(Problem::new(place, why));
            }
        } else if !others.is_empty() {
            notes.add(format!(
                "ignored columns: {} (--value '*' stores all)",
                listed(&others)
            ));
        }
        Ok(())
    }

    pub(super) fn read(&self, source: &mut Source<'_>) -> Result<Option<Record>, Problem> {
        let Source {
            window,
            charset,
            notes,
        } = source;
        loop {
            window.consume(window.bytes().iter().take_while(|byte| is_line_end(byte)).count());
            let (text, place) = (window.bytes(), window.place());
            if text.is_empty() && window.is_complete() {
                return Ok(None);
            }
            match row::parse(text, self.delimiter) {
                Ok(row) if row.size < text.len() || window.is_complete() => {
                    let text = &text[..row.size];
                    let found = self.record(&row, text, place, charset, notes);
                    let found = found.map_err(|problem| problem.only_in(text));
                    window.consume(text.len());
                    if let Some(record) = found? {
                        return Ok(Some(record));
                    }
                }
                Ok(_) => {
                    if !window.grow()? {
                        return Err(Problem::new(place, TOO_LONG));
                    }
                }
                Err(malformed) => {
                    if !(matches!(malformed, Malformed::Unclosed { .. }) && window.grow()?) {
                        return Err(self.explain(malformed, window)?);
                    }
                }
            }
        }
    }

    /// `None` for a row that is no record.
    fn record(
        &self,
        row: &Row<'_>,
        text: &[u8],
        place: Place,
        charset: &mut Charset,
        notes: &mut Notes,
    ) -> Result<Option<Record>, Problem> {
        let is_padding = |byte: &u8| *byte == b' ' || *byte == self.delimiter;
        if row.is_blank() || self.base64.is_none() && text.iter().all(is_padding) {
            return Ok(None);
        }
        if text.strip_prefix(BYTE_ORDER_MARK).unwrap_or(text) == self.header {
            notes.once("header", || {
                format!("left out repetitions of the header, first in line {}", place.line)
            });
            return Ok(None);
        }
        charset.check(text, place, notes)?;
        let problem = |offset: usize, why: String| Problem::new(place.after(&text[..offset]), why);
        if let Some(extra) = row
            .fields
            .iter()
            .skip(self.names.len())
            .find(|field| !self.content(field).is_empty())
        {
            let (fields, columns, found) = (row.fields.len(), self.names.len(), excerpt(text));
            let why = format!(
                "{fields} fields, but {columns} columns; put a value that contains the separator \
                 in quotes: {found}"
            );
            return Err(problem(extra.offset, why));
        }
        let cell = |at: usize| match row.fields.get(at) {
            Some(field) => Ok(charset.decode(self.content(field))),
            None => {
                let why = format!(
                    "the line ends before the column {}: {}",
                    excerpt(&*self.name(at)),
                    excerpt(text)
                );
                Err(problem(text.len(), why))
            }
        };
        let key = cell(self.chosen.key)?;
        let value = match self.chosen.value {
            Some(at) => cell(at)?.into_owned(),
            None => {
                let mut rest = Vec::new();
                for at in self.other_columns() {
                    let cell = cell(at)?;
                    if !(cell.is_empty() && self.names[at].is_empty()) {
                        rest.push((self.name(at), members::quoted(&cell)));
                    }
                }
                members::object(rest)
            }
        };
        if self.base64.is_none() {
            self.note_doubts(row, place.line, notes);
        }
        let encoded = self.base64.and_then(|at| cell(at).ok()).unwrap_or_default();
        decode(key.into_owned(), value, &encoded)
            .map(Some)
            .map_err(|why| problem(0, why))
    }

    fn content<'a>(&self, field: &'a Field<'_>) -> &'a [u8] {
        match self.is_padded && !field.is_quoted {
            true => field.text.trim_ascii(),
            false => &field.text,
        }
    }

    /// Points at rows that are valid, but may not be what was meant.
    fn note_doubts(&self, row: &Row<'_>, line: u64, notes: &mut Notes) {
        if row.fields.len() < self.names.len() {
            notes.once("short", || {
                format!("short rows: taken to lack their last columns, first in line {line}")
            });
        }
        let key = self.content(&row.fields[self.chosen.key]);
        if SUM_WORDS
            .iter()
            .any(|word| key.eq_ignore_ascii_case(word.as_bytes()))
        {
            notes.once("sum", || {
                format!(
                    "warning: line {line} may be a sum; it is stored as {}",
                    excerpt(key)
                )
            });
        }
        if row
            .fields
            .iter()
            .any(|field| !field.is_quoted && self.content(field).starts_with(b" "))
        {
            notes.once("blanks", || {
                format!("blanks around fields: kept, first in line {line}")
            });
        }
        let holds_rows = |field: &Field<'_>| {
            field.is_quoted
                && field.text.trim_ascii_end().iter().any(is_line_end)
                && self.continues_with_rows(&field.text)
        };
        if row.fields.iter().any(holds_rows) {
            notes.once("rows", || {
                format!(
                    "warning: the quotes that open in line {line} enclose lines that look \
                 like records; they are read as one field"
                )
            });
        }
    }

    /// Whether the next lines after the first have the separators of a row.
    fn continues_with_rows(&self, text: &[u8]) -> bool {
        let mut lines = text
            .split(is_line_end)
            .skip(1)
            .filter(|line| !line.is_empty())
            .take(20);
        lines.all(|line| line.split(|byte| *byte == self.delimiter).count() >= self.names.len())
    }

    /// Describes a malformed row, and consumes it if it is clear where the next one begins.
    fn explain(&self, malformed: Malformed, window: &mut Window<'_>) -> Result<Problem, Problem> {
        let (opened, at, end, what) = match malformed {
            Malformed::TooWide => {
                return Ok(Problem::new(
                    window.place(),
                    format!("the line has more than {MAX_COLUMNS} columns"),
                ));
            }
            Malformed::Unclosed { opened } => {
                let how = if window.is_complete() {
                    "never closed"
                } else {
                    "not closed within 16 MiB"
                };
                (
                    opened,
                    opened,
                    window.bytes().len(),
                    format!("the quote that opens here is {how}"),
                )
            }
            Malformed::TextAfterQuote { opened, at } => {
                let line = window.place_of(opened).line;
                let what = format!(
                    "text follows the closing quote of the field that opens in line {line}; \
                     write a quote within a field twice"
                );
                (opened, at, field_end(window, opened, at)?, what)
            }
        };
        let field = &window.bytes()[opened..end];
        let problem = Problem::new(window.place_of(at), format!("{what}: {}", excerpt(field)));
        if !self.continues_with_rows(field) {
            return Ok(problem);
        }
        let size = window.line_end(opened)?;
        let problem = problem.only_in(&window.bytes()[..size]);
        window.consume(size);
        Ok(problem)
    }
}

/// The end of the last line that a field with a wrong quote at `at` may have been meant to include.
fn field_end(window: &mut Window<'_>, opened: usize, at: usize) -> Result<usize, Problem> {
    let end = window.line_end(at)?;
    let field = &window.bytes()[opened..end];
    if field.ends_with(b"\"") || field.iter().any(is_line_end) {
        return Ok(end);
    }
    match window.find(end, |byte| *byte == b'"')? {
        Some(quote) => window.line_end(quote),
        None => Ok(end),
    }
}

/// Detects the dialect. Consumes a line `sep=;` and the lines above `--header-line`.
fn examine(window: &mut Window<'_>, mut options: Options) -> Result<Dialect, Problem> {
    let start = window
        .find(0, |byte| !byte.is_ascii_whitespace())?
        .unwrap_or_default();
    let end = window.line_end(start)?;
    if let [b's' | b'S', b'e' | b'E', b'p' | b'P', b'=', delimiter, rest @ ..]
    | [b'"', b's', b'e', b'p', b'=', delimiter, b'"', rest @ ..] = &window.bytes()[start..end]
        && rest.iter().all(|byte| byte == delimiter || *byte == b' ')
    {
        options.delimiter = options.delimiter.or(Some(*delimiter));
        window.consume(end);
    }
    while options.header_line.is_some_and(|line| window.place().line < line) {
        let end = window.find(0, is_line_end)?;
        let end = end.ok_or_else(|| Problem::new(window.place(), "the file ends above --header-line"))?;
        window.consume(end + 1);
    }
    let mut end = window.line_end(0)?;
    if !dialect::is_plain_header(&window.bytes()[..end], &options) {
        window.fill(SAMPLE_BYTES)?;
        end = window.line_end(window.bytes().len().min(SAMPLE_BYTES))?;
    }
    dialect::detect(&window.bytes()[..end], window.place(), &options)
}

/// `encoded` is the content of the column `base64`.
fn decode(key: String, value: String, encoded: &str) -> Result<Record, String> {
    if let Some(other) = encoded
        .split_whitespace()
        .find(|word| !["key", "value"].contains(word))
    {
        let other = excerpt(other);
        return Err(format!(
            "the column base64 must name the encoded columns (key, value or both), not {other}"
        ));
    }
    let bytes = |name: &str, text: String| match encoded.contains(name) {
        true => from_base64(name, &text),
        false => Ok(text.into_bytes()),
    };
    Record::checked(bytes("key", key)?, bytes("value", value)?)
}
