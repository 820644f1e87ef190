//! Makes vectors and headlines of texts and of JSON.

use std::sync::Arc;

use super::dictionaries::words;
use super::headline::headline;
use super::headline_options::Options;
use super::{configured, query_at};
use crate::args::any;
use meridian_sql_types::types::json::reader::{Event, Reader};
use meridian_sql_types::types::json::{self, write_jsonb};
use meridian_sql_types::types::text_search::configurations::Language;
use meridian_sql_types::types::text_search::vector::{Builder, MAX_POSITIONS, Position};
use meridian_sql_types::value::Json;
use meridian_sql_types::{Context, Datum, SqlError, SqlResult};

/// Collects the lexemes of texts that follow each other.
pub struct Indexer<'a> {
    context: &'a Context,
    configuration: &'static Language,
    builder: Builder,
    /// The words so far.
    count: usize,
}

impl<'a> Indexer<'a> {
    /// An empty document.
    pub fn new(context: &'a Context, configuration: &'static Language) -> Self {
        Self {
            context,
            configuration,
            builder: Builder::default(),
            count: 0,
        }
    }

    /// Appends a text, and tells whether it has a lexeme.
    pub fn add(&mut self, text: &str) -> SqlResult<bool> {
        let (offset, mut has_lexeme) = (self.count, false);
        for word in words(self.context, self.configuration, text) {
            let word = word?;
            self.count = offset + word.place;
            let Some(lexeme) = word.lexeme else { continue };
            let positions = self.builder.positions(&lexeme)?;
            if positions.len() < MAX_POSITIONS - 1 {
                positions.push(Position::new(self.count, 0));
            }
            has_lexeme = true;
        }
        Ok(has_lexeme)
    }

    /// The `tsvector`.
    pub fn finish(self) -> SqlResult<Datum> {
        self.builder.finish()
    }
}

/// The text of a value of text, json or jsonb.
fn source(value: &Datum) -> Arc<str> {
    match value {
        Datum::Text(text) | Datum::Json(text) => text.clone(),
        Datum::Jsonb(value) => {
            let mut text = String::new();
            write_jsonb(value, &mut text);
            text.into()
        }
        _ => Arc::default(),
    }
}

/// `to_tsvector`, `json_to_tsvector` and `jsonb_to_tsvector`
pub fn vector(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let (configuration, args) = configured(context, args)?;
    let (mut indexer, document) = (Indexer::new(context, configuration), any(args, 0)?);
    let text = source(document);
    if document.as_text().is_some() {
        indexer.add(&text)?;
        return indexer.finish();
    }
    let flags = match args.get(1) {
        Some(Datum::Jsonb(filter)) => flags(filter)?,
        _ => vec!["string"],
    };
    let (mut reader, mut has_lexeme) = (Reader::new(&text), false);
    while let Some(event) = reader.read()? {
        let (flag, part): (&str, &str) = match &event {
            Event::Key(key) => ("key", key),
            Event::String(text) => ("string", text),
            Event::Number(digits) => ("numeric", digits),
            Event::Bool(value) => ("boolean", if *value { "true" } else { "false" }),
            _ => continue,
        };
        if flags.contains(&flag) || flags.contains(&"all") {
            // The gap keeps phrases from matching across two values.
            indexer.count += usize::from(has_lexeme);
            has_lexeme = indexer.add(part)?;
        }
    }
    indexer.finish()
}

/// The kinds of values that a filter names.
fn flags(filter: &Json) -> SqlResult<Vec<&'static str>> {
    let hint = "Possible values are: \"string\", \"numeric\", \"boolean\", \"key\", and \"all\".";
    let listed = match filter {
        Json::Array(listed) => listed,
        Json::Object(_) => {
            return Err(SqlError::invalid_value(
                "wrong flag type, only arrays and scalars are allowed",
            ));
        }
        single => std::slice::from_ref(single),
    };
    let flag = |value: &Json| match value {
        Json::String(name) => ["string", "numeric", "boolean", "key", "all"]
            .into_iter()
            .find(|known| known.eq_ignore_ascii_case(name))
            .ok_or_else(|| {
                SqlError::invalid_value(format!("wrong flag in flag array: \"{name}\"")).hint(hint)
            }),
        _ => Err(SqlError::invalid_value("flag array element is not a string").hint(hint)),
    };
    listed.iter().map(flag).collect()
}

/// `ts_headline` of a text, or of each string in JSON.
pub fn headlines(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let (configuration, args) = configured(context, args)?;
    let (document, query) = (any(args, 0)?, query_at(args, 1)?);
    let options = Options::parse(context, args.get(2).and_then(Datum::as_text).unwrap_or_default())?;
    let of = |text: &str| headline(context, configuration, text, &query, &options);
    let text = source(document);
    if document.as_text().is_some() {
        return of(&text).map(Datum::text);
    }
    let (mut reader, mut out) = (Reader::new(&text), String::new());
    while let Some(event) = reader.read()? {
        match event {
            Event::String(text) => Event::String(of(&text)?.into()).write(&mut out),
            other => other.write(&mut out),
        }
    }
    match document {
        Datum::Jsonb(_) => json::parse_jsonb(&out),
        _ => Ok(Datum::Json(out.into())),
    }
}
