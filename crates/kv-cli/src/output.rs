//! Prints results on standard output: as a table, as JSON (one object per line) or as CSV.
//!
//! The JSON and CSV formats are stable. Bytes that are not UTF-8 become `key_base64` and
//! `value_base64` in JSON; in CSV the column `base64` names the columns that are encoded.
//! Timestamps are strings in JSON, because most JSON parsers cannot hold such large numbers
//! exactly.
//!
//! The raw format puts a line break between the values of `get`, and after each of `scan`.

mod pairs;

use std::io::{self, IsTerminal, Write};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use clap::ValueEnum;
use comfy_table::presets::NOTHING;
use comfy_table::{ContentArrangement, Table};
use meridian_client::Outcome;
use serde_json::{Value, json};

use crate::shell::remark;
use pairs::Pairs;

/// The format of results.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Format {
    /// Aligned columns for people. Bytes that cannot be shown are escaped.
    Table,
    /// One JSON object per line.
    Json,
    /// CSV with a header.
    Csv,
    /// Bare values for get and scan. With get, a key without a value gives exit code 1.
    Raw,
}

/// Prints results.
pub struct Printer {
    format: Format,
    out: Out,
    is_terminal: bool,
}

/// Puts a line break after a raw value if more follows it.
struct Out {
    bytes: Box<dyn Write + Send>,
    is_after_raw: bool,
}

impl Out {
    fn separate(&mut self) -> io::Result<()> {
        match std::mem::take(&mut self.is_after_raw) {
            true => self.bytes.write_all(b"\n"),
            false => Ok(()),
        }
    }
}

impl Write for Out {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.separate()?;
        self.bytes.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.bytes.flush()
    }
}

impl Printer {
    /// Prints to `out`.
    pub fn new(format: Format, out: Box<dyn Write + Send>) -> Self {
        Self {
            format,
            out: Out {
                bytes: out,
                is_after_raw: false,
            },
            is_terminal: false,
        }
    }

    /// Prints to standard output. If that is a terminal, tables shorten long values.
    pub fn standard(format: Format) -> Self {
        let stdout = io::stdout();
        if stdout.is_terminal() {
            return Self {
                is_terminal: true,
                ..Self::new(format, Box::new(stdout))
            };
        }
        Self::new(format, Box::new(io::BufWriter::with_capacity(64 << 10, stdout)))
    }

    pub(crate) fn set_format(&mut self, format: Format) {
        self.format = format;
    }

    /// For output that is formatted elsewhere. The caller flushes it.
    pub(crate) fn out(&mut self) -> &mut (dyn Write + Send) {
        &mut self.out
    }

    /// Prints exactly these bytes. In a terminal it ends the line, or the prompt would erase it.
    pub fn raw(&mut self, value: &[u8]) -> io::Result<()> {
        self.out.separate()?;
        self.out.write_all(value)?;
        self.out.is_after_raw = true;
        if self.is_terminal {
            self.out.separate()?;
        }
        self.out.flush()
    }

    /// The format in which it prints.
    pub fn format(&self) -> Format {
        self.format
    }

    /// Starts to print rows.
    pub fn rows(&mut self, keys_only: bool) -> Rows<'_> {
        Rows {
            pairs: Pairs::new(self.is_terminal.then(terminal_columns), keys_only),
            printer: self,
            keys_only,
            begun: false,
        }
    }

    /// Prints a key that has no value.
    pub fn no_value(&mut self, key: &[u8]) -> io::Result<()> {
        match self.format {
            Format::Json => {
                let mut object = json!({ "value": null });
                put_bytes(&mut object, "key", key);
                self.json(object)
            }
            Format::Csv | Format::Table | Format::Raw => self.rows(false).finish(),
        }
    }

    /// Prints a number with its name.
    pub fn number(&mut self, name: &str, number: u64) -> io::Result<()> {
        match self.format {
            Format::Json => self.json(json!({ name: number })),
            _ => self.word(name, &number.to_string()),
        }
    }

    /// Prints an id or a timestamp with its name. It needs no quotes in CSV.
    pub(crate) fn word(&mut self, name: &str, word: &str) -> io::Result<()> {
        match self.format {
            Format::Table | Format::Raw => writeln!(self.out, "{word}")?,
            Format::Json => writeln!(self.out, "{}", json!({ name: word }))?,
            Format::Csv => writeln!(self.out, "{name}\n{word}")?,
        }
        self.out.flush()
    }

    /// Prints the outcome of a transaction.
    pub fn outcome(&mut self, outcome: Outcome) -> io::Result<()> {
        let (name, timestamp) = match outcome {
            Outcome::Committed(timestamp) => ("committed", timestamp.to_string()),
            Outcome::Aborted => ("aborted", String::new()),
            Outcome::Forgotten => ("forgotten", String::new()),
        };
        match self.format {
            Format::Table | Format::Raw if timestamp.is_empty() => writeln!(self.out, "{name}")?,
            Format::Table | Format::Raw => writeln!(self.out, "{name} at {timestamp}")?,
            Format::Json if timestamp.is_empty() => writeln!(self.out, "{}", json!({ "outcome": name }))?,
            Format::Json => {
                writeln!(self.out, "{}", json!({ "outcome": name, "timestamp": timestamp }))?;
            }
            Format::Csv => writeln!(self.out, "outcome,timestamp\n{name},{timestamp}")?,
        }
        self.out.flush()
    }

    /// Prints text for people.
    pub fn text(&mut self, text: &str) -> io::Result<()> {
        writeln!(self.out, "{text}")?;
        self.out.flush()
    }

    /// Prints rows under a header, as CSV or as a table with an optional title.
    pub fn columns(&mut self, title: Option<&str>, header: &[&str], rows: &[Vec<String>]) -> io::Result<()> {
        if self.format == Format::Csv {
            let mut csv = csv::Writer::from_writer(&mut self.out);
            csv.write_record(header)?;
            for row in rows {
                csv.write_record(row)?;
            }
            return csv.flush();
        }
        if let Some(title) = title {
            writeln!(self.out, "{title}")?;
        }
        let mut table = Table::new();
        table
            .load_style(NOTHING)
            .set_content_arrangement(ContentArrangement::Disabled);
        table.set_header(header.iter().copied());
        for row in rows {
            table.add_row(row);
        }
        // The preset starts each line with a blank.
        for line in table.lines() {
            writeln!(self.out, "{}", line.strip_prefix(' ').unwrap_or(&line).trim_end())?;
        }
        self.out.flush()
    }

    /// Like [`Self::columns`], but prints nothing if there are no rows.
    pub fn section(&mut self, title: &str, header: &[&str], rows: &[Vec<String>]) -> io::Result<()> {
        if rows.is_empty() {
            return Ok(());
        }
        self.columns(Some(&format!("\n{title}")), header, rows)
    }

    /// Like [`Self::columns`], but in JSON each row is an object whose fields the header names.
    pub fn records(&mut self, header: &[&str], rows: &[Vec<String>]) -> io::Result<()> {
        if self.format != Format::Json {
            return self.columns(None, header, rows);
        }
        for row in rows {
            self.json(header.iter().copied().zip(row.iter().cloned()).collect())?;
        }
        Ok(())
    }

    /// Prints a line of JSON.
    pub fn json(&mut self, value: Value) -> io::Result<()> {
        self.text(&value.to_string())
    }
}

/// Asked for each table, because the window can change. Some terminals report 0.
fn terminal_columns() -> usize {
    match rustix::termios::tcgetwinsize(io::stdout()) {
        Ok(size) if size.ws_col > 0 => size.ws_col.into(),
        _ => 80,
    }
}

/// Prints rows one by one.
pub struct Rows<'a> {
    printer: &'a mut Printer,
    keys_only: bool,
    begun: bool,
    pairs: Pairs,
}

impl Rows<'_> {
    /// Prints one row.
    pub fn row(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        let value = (!self.keys_only).then_some(value);
        match self.printer.format {
            Format::Table => self
                .pairs
                .add(&mut self.printer.out, key, value.unwrap_or_default()),
            Format::Raw => {
                self.printer.out.write_all(value.unwrap_or(key))?;
                writeln!(self.printer.out)
            }
            Format::Json => write_json(&mut self.printer.out, key, value),
            Format::Csv => {
                self.csv_header()?;
                write_csv(&mut self.printer.out, key, value)
            }
        }
    }

    /// Prints the remaining rows. Without this call the last ones may be missing.
    pub fn finish(mut self) -> io::Result<()> {
        match self.printer.format {
            Format::Table => self.pairs.flush(&mut self.printer.out)?,
            Format::Csv => self.csv_header()?,
            Format::Json | Format::Raw => {}
        }
        if self.pairs.has_shortened {
            remark("long values are shortened; --format raw or json shows them in full");
        }
        self.printer.out.flush()
    }

    fn csv_header(&mut self) -> io::Result<()> {
        if std::mem::replace(&mut self.begun, true) {
            return Ok(());
        }
        write_csv_header(&mut self.printer.out, self.keys_only)
    }
}

/// Writes the CSV header of rows.
pub fn write_csv_header(out: &mut dyn Write, keys_only: bool) -> io::Result<()> {
    writeln!(
        out,
        "{}",
        if keys_only {
            "key,base64"
        } else {
            "key,value,base64"
        }
    )
}

/// Writes one row as CSV.
pub fn write_csv(out: &mut dyn Write, key: &[u8], value: Option<&[u8]>) -> io::Result<()> {
    let mut encoded = Vec::new();
    let mut fields = Vec::new();
    for (name, bytes) in [("key", Some(key)), ("value", value)] {
        let Some(bytes) = bytes else { continue };
        match std::str::from_utf8(bytes) {
            Ok(text) => fields.push(text.to_owned()),
            Err(_) => {
                encoded.push(name);
                fields.push(STANDARD.encode(bytes));
            }
        }
    }
    fields.push(encoded.join(" "));
    let mut csv = csv::WriterBuilder::new().has_headers(false).from_writer(out);
    csv.write_record(&fields)?;
    csv.flush()
}

/// Writes one row as a JSON object.
pub fn write_json(out: &mut dyn Write, key: &[u8], value: Option<&[u8]>) -> io::Result<()> {
    let mut object = json!({});
    put_bytes(&mut object, "key", key);
    if let Some(value) = value {
        put_bytes(&mut object, "value", value);
    }
    writeln!(out, "{object}")
}

/// Adds bytes to a JSON object: as text, or as base64 under the name `{name}_base64`.
pub(crate) fn put_bytes(object: &mut Value, name: &str, bytes: &[u8]) {
    match std::str::from_utf8(bytes) {
        Ok(text) => object[name] = text.into(),
        Err(_) => object[format!("{name}_base64")] = STANDARD.encode(bytes).into(),
    }
}
