//! The options of COPY.

use std::collections::BTreeMap;

use meridian_sql_parser::ast::{Parameter, Value};
use meridian_sql_types::charset::Charset;
use meridian_sql_types::error::state;
use meridian_sql_types::{SqlError, SqlResult};

use super::skipping::Skipping;

/// The beginning of the binary format.
pub(super) const SIGNATURE: &[u8] = b"PGCOPY\n\xff\r\n\0";

const OPTIONS: [&str; 14] = [
    "format",
    "freeze",
    "delimiter",
    "null",
    "header",
    "quote",
    "escape",
    "force_quote",
    "force_not_null",
    "force_null",
    "encoding",
    "on_error",
    "reject_limit",
    "log_verbosity",
];

/// The format of the data.
#[derive(Clone, Debug)]
pub(super) struct Format {
    pub(super) kind: FormatKind,
    pub(super) delimiter: u8,
    pub(super) null: String,
    pub(super) freeze: bool,
    pub(super) header: Header,
    pub(super) quote: u8,
    pub(super) escape: u8,
    pub(super) charset: Charset,
    /// The positions of the columns with FORCE_QUOTE, FORCE_NOT_NULL and FORCE_NULL.
    pub(super) force_quote: Vec<usize>,
    pub(super) force_not_null: Vec<usize>,
    pub(super) force_null: Vec<usize>,
    pub(super) skipping: Option<Skipping>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FormatKind {
    Text,
    Csv,
    Binary,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Header {
    Absent,
    Present,
    /// It must have the names of the columns.
    Match,
}

/// The columns that a COPY reads or writes.
pub(super) struct Columns<'a> {
    pub(super) copied: &'a [String],
    /// All that its table has.
    pub(super) known: &'a [String],
}

/// The options of a statement by their names.
struct Options<'a>(BTreeMap<&'a str, &'a Parameter>);

impl<'a> Options<'a> {
    fn new(given: &'a [Parameter]) -> SqlResult<Self> {
        let mut options = BTreeMap::new();
        for option in given {
            let name = &option.name.value;
            if name == "default" {
                return Err(SqlError::unsupported("COPY with DEFAULT"));
            }
            if !OPTIONS.contains(&name.as_str()) {
                return Err(SqlError::syntax(format!("option \"{name}\" not recognized")));
            }
            if options.insert(name.as_str(), option).is_some() {
                return Err(SqlError::syntax("conflicting or redundant options"));
            }
        }
        Ok(Self(options))
    }

    fn text(&self, name: &str) -> SqlResult<Option<String>> {
        self.0.get(name).map(|option| option.text()).transpose()
    }

    fn byte(&self, name: &str) -> SqlResult<Option<u8>> {
        match self.text(name)?.as_deref().map(str::as_bytes) {
            None => Ok(None),
            Some([byte]) => Ok(Some(*byte)),
            Some(_) => Err(SqlError::no_feature(format!(
                "COPY {name} must be a single one-byte character"
            ))),
        }
    }

    fn flag(&self, name: &str) -> SqlResult<bool> {
        self.0.get(name).map_or(Ok(false), |option| option.boolean())
    }

    fn header(&self, to: bool) -> SqlResult<Header> {
        let is_match = matches!(self.text("header"), Ok(Some(text)) if text.eq_ignore_ascii_case("match"));
        match self.flag("header").ok() {
            Some(true) => Ok(Header::Present),
            Some(false) => Ok(Header::Absent),
            None if is_match && to => Err(SqlError::no_feature(
                "cannot use \"match\" with HEADER in COPY TO",
            )),
            None if is_match => Ok(Header::Match),
            None => Err(SqlError::syntax("header requires a Boolean value or \"match\"")),
        }
    }

    fn positions(&self, option: &str, columns: &Columns<'_>) -> SqlResult<Vec<usize>> {
        let position = |name: &String| match columns.copied.iter().position(|known| known == name) {
            Some(position) => Ok(position),
            None if columns.known.contains(name) => {
                let what = format!(
                    "{} column \"{name}\" not referenced by COPY",
                    option.to_uppercase()
                );
                Err(SqlError::new(state::INVALID_COLUMN_REFERENCE, what))
            }
            None => Err(SqlError::new(
                state::UNDEFINED_COLUMN,
                format!("column \"{name}\" does not exist"),
            )),
        };
        match self.0.get(option).map(|option| &option.value) {
            None => Ok(Vec::new()),
            Some(Some(Value::List(names))) => names.iter().map(position).collect(),
            Some(Some(Value::Star)) if option == "force_quote" => Ok((0..columns.copied.len()).collect()),
            Some(_) => Err(SqlError::invalid_value(format!(
                "argument to option \"{option}\" must be a list of column names"
            ))),
        }
    }

    /// Refuses options that mean nothing in this format or direction.
    fn check_use(&self, kind: FormatKind, to: bool) -> SqlResult<()> {
        for name in self.0.keys() {
            let is_forced = name.starts_with("force_");
            let shown = name.replace('_', " ");
            if kind == FormatKind::Binary && ["delimiter", "null"].contains(name) {
                return Err(SqlError::syntax(format!(
                    "cannot specify {} in BINARY mode",
                    name.to_uppercase()
                )));
            }
            if kind != FormatKind::Csv && (is_forced || ["quote", "escape"].contains(name)) {
                return Err(SqlError::no_feature(format!(
                    "COPY {shown} available only in CSV mode"
                )));
            }
            if to && *name == "on_error" {
                return Err(SqlError::invalid_value(
                    "COPY ON_ERROR cannot be used with COPY TO",
                ));
            }
            if is_forced && to != (*name == "force_quote") {
                let direction = if to { "FROM" } else { "TO" };
                return Err(SqlError::no_feature(format!(
                    "COPY {shown} only available using COPY {direction}"
                )));
            }
        }
        Ok(())
    }
}

impl Format {
    pub(super) fn new(
        given: &[Parameter],
        to: bool,
        client_encoding: Charset,
        columns: &Columns<'_>,
    ) -> SqlResult<Self> {
        let options = Options::new(given)?;
        let kind = match options.text("format")?.as_deref() {
            None | Some("text") => FormatKind::Text,
            Some("csv") => FormatKind::Csv,
            Some("binary") => FormatKind::Binary,
            Some(other) => {
                return Err(SqlError::invalid_value(format!(
                    "COPY format \"{other}\" not recognized"
                )));
            }
        };
        options.check_use(kind, to)?;
        let (delimiter, null) = if kind == FormatKind::Csv {
            (b',', "")
        } else {
            (b'\t', "\\N")
        };
        let quote = options.byte("quote")?.unwrap_or(b'"');
        let named = |name: String| {
            let what = "argument to option \"encoding\" must be a valid encoding name";
            Charset::named(&name)
                .ok_or_else(|| SqlError::invalid_value(what.to_owned()))?
                .supported()
        };
        let charset = options.text("encoding")?.map(named).transpose()?;
        let format = Self {
            kind,
            delimiter: options.byte("delimiter")?.unwrap_or(delimiter),
            null: options.text("null")?.unwrap_or_else(|| null.to_owned()),
            freeze: options.flag("freeze")?,
            header: options.header(to)?,
            quote,
            escape: options.byte("escape")?.unwrap_or(quote),
            // The texts in binary values are always in the client's encoding.
            charset: charset
                .filter(|_| kind != FormatKind::Binary)
                .unwrap_or(client_encoding)
                .unconverted_if(client_encoding.is_unconverted()),
            force_quote: options.positions("force_quote", columns)?,
            force_not_null: options.positions("force_not_null", columns)?,
            force_null: options.positions("force_null", columns)?,
            skipping: Skipping::new([
                options.text("on_error")?,
                options.text("reject_limit")?,
                options.text("log_verbosity")?,
            ])?,
        };
        format.check()?;
        Ok(format)
    }

    /// Refuses options with which the data could not be read back.
    fn check(&self) -> SqlResult<()> {
        let (is_csv, delimiter) = (self.kind == FormatKind::Csv, self.delimiter);
        let begins_escape =
            b"\\.".contains(&delimiter) || delimiter.is_ascii_lowercase() || delimiter.is_ascii_digit();
        Err(if b"\r\n".contains(&delimiter) {
            SqlError::invalid_value("COPY delimiter cannot be newline or carriage return")
        } else if self.null.contains(['\r', '\n']) {
            SqlError::invalid_value("COPY null representation cannot use newline or carriage return")
        } else if !is_csv && begins_escape {
            SqlError::invalid_value(format!("COPY delimiter cannot be \"{}\"", char::from(delimiter)))
        } else if self.kind == FormatKind::Binary && self.header != Header::Absent {
            SqlError::no_feature("cannot specify HEADER in BINARY mode")
        } else if self.kind == FormatKind::Binary && self.skipping.is_some() {
            SqlError::syntax("only ON_ERROR STOP is allowed in BINARY mode")
        } else if is_csv && delimiter == self.quote {
            SqlError::invalid_value("COPY delimiter and quote must be different")
        } else if self.null.as_bytes().contains(&delimiter) {
            SqlError::no_feature("COPY delimiter must not appear in the NULL specification")
        } else if is_csv && self.null.as_bytes().contains(&self.quote) {
            SqlError::no_feature("CSV quote character must not appear in the NULL specification")
        } else {
            return Ok(());
        })
    }
}

pub(super) fn malformed(what: impl Into<String>) -> SqlError {
    SqlError::new(state::BAD_COPY_FILE_FORMAT, what)
}
