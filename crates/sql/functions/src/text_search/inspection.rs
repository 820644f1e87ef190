//! Functions that show what the parser and the dictionaries do.

use super::configured;
use super::dictionaries::{language, lexize, mapping};
use super::parser::{KINDS, Tokens};
use crate::args::{any, text, texts_of};
use crate::{Rows, unaccent};
use meridian_sql_types::error::state;
use meridian_sql_types::types::text_search::configurations::{self, UNACCENT};
use meridian_sql_types::{Context, Datum, Oid, SqlError, SqlResult};

/// The OID of the only parser.
pub const DEFAULT_PARSER: Oid = Oid(3_722);

fn check_parser(args: &[Datum]) -> SqlResult<()> {
    let name = match any(args, 0)? {
        Datum::Oid(DEFAULT_PARSER) => return Ok(()),
        Datum::Text(name)
            if ["default", "pg_catalog.default"].contains(&name.to_ascii_lowercase().as_str()) =>
        {
            return Ok(());
        }
        Datum::Text(name) => format!("\"{name}\""),
        number => format!("with OID {}", number.as_int().unwrap_or(0)),
    };
    Err(SqlError::new(
        state::UNDEFINED_OBJECT,
        format!("text search parser {name} does not exist"),
    ))
}

/// `ts_token_type`
pub fn token_types(_: &Context, args: &[Datum]) -> SqlResult<Rows> {
    check_parser(args)?;
    Ok(Box::new(KINDS.into_iter().map(|(kind, alias, description)| {
        Ok(vec![
            Datum::Int4(kind as i32),
            Datum::text(alias),
            Datum::text(description),
        ])
    })))
}

/// The rows for the tokens of a text, which count as memory while they are made.
fn rows_of_tokens(
    context: &Context,
    text: &str,
    row: impl Fn(super::Kind, &str) -> Vec<Datum>,
) -> SqlResult<Rows> {
    let (mut rows, mut memory) = (Vec::new(), context.memory.scratch());
    for token in Tokens::new(text) {
        let (kind, token) = token?;
        let row = row(kind, token);
        memory.at_least((rows.len() + 1) * 4 * size_of_val(row.as_slice()))?;
        rows.push(row);
    }
    Ok(Box::new(rows.into_iter().map(Ok)))
}

/// `ts_parse`
pub fn parse(context: &Context, args: &[Datum]) -> SqlResult<Rows> {
    check_parser(args)?;
    rows_of_tokens(context, text(args, 1)?, |kind, token| {
        vec![Datum::Int4(kind as i32), Datum::text(token)]
    })
}

/// `ts_debug`
pub fn debug(context: &Context, args: &[Datum]) -> SqlResult<Rows> {
    let (configuration, args) = configured(context, args)?;
    rows_of_tokens(context, text(args, 0)?, |kind, token| {
        let (_, alias, description) = KINDS[kind as usize - 1];
        let language = mapping(configuration, kind);
        let dictionary = language.map(|language| Datum::Oid(language.dictionary));
        vec![
            Datum::text(alias),
            Datum::text(description),
            Datum::text(token),
            Datum::array(Oid::REGDICTIONARY, dictionary.iter().cloned().collect()),
            dictionary.unwrap_or_default(),
            language.map_or(Datum::Null, |language| {
                texts_of(lexize(context, language, token).as_deref().map(Some))
            }),
        ]
    })
}

/// `ts_lexize`. `None`: the dictionary does not know the word.
pub fn lexemes(context: &Context, args: &[Datum]) -> SqlResult<Option<Vec<String>>> {
    let word = text(args, 1)?;
    Ok(match any(args, 0)? {
        Datum::Oid(UNACCENT) => Some(vec![unaccent::remove(word)]).filter(|plain| plain[0] != word),
        Datum::Oid(oid) => Some(
            lexize(context, language(*oid, Oid::REGDICTIONARY)?, word)
                .into_iter()
                .collect(),
        ),
        _ => None,
    })
}

/// `get_current_ts_config`
pub fn current_configuration(context: &Context) -> SqlResult<Oid> {
    configurations::find(
        context.settings.text("default_text_search_config"),
        Oid::REGCONFIG,
    )
}
