//! Reads records from CSV and JSON as people and programs save them.
//!
//! ```text
//! bytes ─ unpack ─> window ─┬─ csv (dialect, row, columns) ─┬─> records, problems, notes
//!                           └─ json (members, fields) ──────┘
//! ```
//! Every guess becomes a note. If two readings are plausible, the problem names both.
//!
//! | | detected | option |
//! |---|---|---|
//! | format | CSV or JSON, plain or with gzip | `--format` |
//! | encoding | UTF-8, UTF-16, Windows-1252, byte order marks | `--encoding` |
//! | separator | comma, semicolon, tab, bar, a first line `sep=;` | `--delimiter` |
//! | header | none, in the first line, or below a title | `--no-header`, `--header-line` |
//! | columns | `key` and `value` in any order and letter case; words such as `id`, `data` or `Wert`; the only two | `--key`, `--value`: a name, or in CSV a number from 1 |
//! | JSON | objects on any number of lines, a list of them, an object with such a list, a map `{"a": 1}` | `--records NAME`, `--map` |
//!
//! Header and separator are judged by the first 100 rows, within 64 KiB. Empty rows and repetitions
//! of the header are left out. Blanks around unquoted cells are removed only if the header has them
//! too, as in `key, value`. A row with too many fields and a value that is `null` are bad records.

mod charset;
mod columns;
mod csv;
mod dialect;
mod fields;
mod json;
mod members;
mod problem;
mod row;
mod unpack;
mod window;

use std::collections::BTreeSet;
use std::io::Read;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use encoding_rs::Encoding;
use meridian_client::Key;
use meridian_types::limits::{MAX_KEY_BYTES, MAX_LARGE_VALUE_BYTES};

pub(super) use dialect::{delimiter_name, parse_delimiter};
pub use problem::{Place, Problem, Remedy};

use super::Layout;

const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

/// One key with its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// The key.
    pub key: Key,
    /// The value.
    pub value: Bytes,
}

impl Record {
    fn checked(key: Vec<u8>, value: Vec<u8>) -> Result<Self, String> {
        match (key.len(), value.len()) {
            (0, _) => Err("the key is empty".to_owned()),
            (size, _) if size > MAX_KEY_BYTES => {
                Err(format!("the key has {size} bytes, the limit is {MAX_KEY_BYTES}"))
            }
            (_, size) if size > MAX_LARGE_VALUE_BYTES => Err(format!(
                "the value has {size} bytes, the limit is {MAX_LARGE_VALUE_BYTES}"
            )),
            _ => Ok(Self {
                key: Key(key.into()),
                value: value.into(),
            }),
        }
    }
}

/// What the user says about a file. The rest is detected.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct Options {
    /// The field or column with the keys: its name, or in CSV its number. By default `key`.
    #[arg(long, value_name = "NAME")]
    pub key: Option<String>,
    /// The field or column with the values; '*' stores all but the key as a JSON object. By default
    /// `value`. JSON that is not a string is stored as compact JSON.
    #[arg(long, value_name = "NAME")]
    pub value: Option<String>,
    /// The separator of CSV: one character, or tab.
    #[arg(long, value_name = "CHARACTER", value_parser = parse_delimiter)]
    pub delimiter: Option<u8>,
    /// The encoding of a file without a byte order mark, such as utf-8, windows-1250 or shift_jis.
    #[arg(long, value_name = "NAME", value_parser = parse_encoding)]
    pub encoding: Option<&'static Encoding>,
    /// The first line of CSV is a record.
    #[arg(long)]
    pub no_header: bool,
    /// The header of CSV is in this line. What is above it is left out.
    #[arg(long, value_name = "N", conflicts_with = "no_header")]
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    pub header_line: Option<u64>,
    /// The file is a JSON object whose names are the keys.
    #[arg(long, conflicts_with_all = ["key", "value", "records"])]
    pub map: bool,
    /// The file is a JSON object, and its list of this name has the records.
    #[arg(long, value_name = "NAME")]
    pub records: Option<String>,
    /// Whether the name of the file suggests tabs.
    #[arg(skip)]
    pub is_tsv: bool,
}

impl Options {
    fn key_name(&self) -> &str {
        self.key.as_deref().unwrap_or("key")
    }

    fn value_name(&self) -> &str {
        self.value.as_deref().unwrap_or("value")
    }
}

fn parse_encoding(name: &str) -> Result<&'static Encoding, String> {
    let name = name.to_ascii_lowercase();
    let spellings = [name.clone(), name.replace('-', ""), name.replace("utf", "utf-")];
    let found = spellings
        .iter()
        .find_map(|name| Encoding::for_label_no_replacement(name.as_bytes()));
    found.ok_or_else(|| {
        "expected a name such as utf-8, utf-16le, windows-1252, macintosh or shift_jis".to_owned()
    })
}

fn continues_with_json(window: &mut window::Window<'_>) -> Result<bool, Problem> {
    let end = window.line_end(0)?;
    Ok(matches!(window.first_visible(end)?, Some(b'{' | b'[')))
}

fn from_base64(name: &str, text: &str) -> Result<Vec<u8>, String> {
    STANDARD
        .decode(text)
        .map_err(|error| format!("{name} is not base64: {error}"))
}

/// Guesses and omissions that the user has not been told yet.
#[derive(Default)]
struct Notes {
    lines: Vec<String>,
    topics: BTreeSet<String>,
}

impl Notes {
    /// A file can have any number of different fields.
    const MAX_TOPICS: usize = 20;

    fn add(&mut self, line: impl Into<String>) {
        self.lines.push(line.into());
    }

    fn once(&mut self, topic: &str, line: impl FnOnce() -> String) {
        if self.topics.len() > Self::MAX_TOPICS || self.topics.contains(topic) {
            return;
        }
        match self.topics.len() {
            Self::MAX_TOPICS => self.add("further ignored fields are not listed"),
            _ => self.add(line()),
        }
        self.topics.insert(topic.to_owned());
    }

    fn take(&mut self) -> Vec<String> {
        std::mem::take(&mut self.lines)
    }
}

struct Source<'a> {
    window: window::Window<'a>,
    charset: charset::Charset,
    notes: Notes,
}

enum Parser {
    Csv(csv::Csv),
    Json(json::Json),
}

/// Reads records one by one.
pub struct Reader<'a> {
    source: Source<'a>,
    parser: Parser,
}

impl<'a> Reader<'a> {
    /// Reads from `input`. Without a `layout`, detects it from the beginning of the input.
    pub fn open(input: impl Read + 'a, layout: Option<Layout>, options: Options) -> Result<Self, Problem> {
        let mut notes = Notes::default();
        let (window, charset) = unpack::open(Box::new(input), options.encoding, &mut notes)?;
        let mut source = Source {
            window,
            charset,
            notes,
        };
        let has_csv_options =
            options.delimiter.is_some() || options.no_header || options.header_line.is_some();
        let layout = layout.or(has_csv_options.then_some(Layout::Csv));
        let parser = match (layout, source.window.first_visible(0)?) {
            (Some(Layout::Csv), None) if !options.no_header => {
                return Err(Problem::new(Place::START, "the file is empty: it has no header"));
            }
            (Some(Layout::JsonLines), _) | (None, Some(b'{' | b'[')) | (_, None) => {
                Parser::Json(json::Json::open(&mut source, &options)?)
            }
            // JSON below a comment or in Markdown gets the messages of JSON.
            (None, Some(b'#' | b'/' | b'`')) if continues_with_json(&mut source.window)? => {
                Parser::Json(json::Json::open(&mut source, &options)?)
            }
            _ => Parser::Csv(csv::Csv::open(&mut source, &options)?),
        };
        Ok(Self { source, parser })
    }

    /// The next record; `None` at the end. Can be called again after a problem with a `record`.
    pub fn read(&mut self) -> Result<Option<Record>, Problem> {
        match &mut self.parser {
            Parser::Csv(csv) => csv.read(&mut self.source),
            Parser::Json(json) => json.read(&mut self.source),
        }
    }

    /// What was guessed or left out since the last call, one line each.
    pub fn take_notes(&mut self) -> Vec<String> {
        self.source.notes.take()
    }

    /// The header of CSV; empty without one.
    pub fn header(&self) -> &[u8] {
        match &self.parser {
            Parser::Csv(csv) => &csv.header,
            Parser::Json(_) => &[],
        }
    }
}
