//! Full-text search.
//!
//! | module | purpose |
//! |---|---|
//! | `parser`, `patterns` | from a text to tokens |
//! | `dictionaries` | from tokens to lexemes |
//! | `documents`, `vectors` | making and changing a `tsvector` |
//! | `queries`, `rewrite` | making and changing a `tsquery` |
//! | `matching`, `rank` | whether, and how well, a document matches |
//! | `headline`, `headline_options` | excerpts |
//! | `inspection` | `ts_debug` and its relatives |

mod dictionaries;
mod documents;
mod headline;
mod headline_options;
mod inspection;
mod matching;
mod parser;
mod patterns;
mod queries;
mod rank;
mod rewrite;
mod stems18;
mod vectors;

pub use dictionaries::{has_stop_words, language, mapping};
pub use documents::Indexer;
pub use inspection::DEFAULT_PARSER;
pub(crate) use inspection::lexemes;
pub use parser::{KINDS, Kind};
pub(crate) use patterns::is_letter;

use crate::args::{any, opaque, texts_of};
use crate::strings::size;
use crate::{Call, Function, Operator, SetFunction, Volatility};
use meridian_sql_types::types::text_search::configurations::Language;
use meridian_sql_types::types::text_search::query::{Connective, Query};
use meridian_sql_types::types::text_search::vector::{Entry, entries};
use meridian_sql_types::{Context, Datum, Oid, SqlResult};

const BOOL: Oid = Oid::BOOL;
const CONFIG: Oid = Oid::REGCONFIG;
const INT4: Oid = Oid::INT4;
const JSON: Oid = Oid::JSON;
const JSONB: Oid = Oid::JSONB;
const QUERY: Oid = Oid::TSQUERY;
const TEXT: Oid = Oid::TEXT;
const VECTOR: Oid = Oid::TSVECTOR;
const CHARS: Oid = Oid(1_002);
const REALS: Oid = Oid(1_021);
const TEXTS: Oid = Oid(1_009);

fn vector_at(args: &[Datum], index: usize) -> SqlResult<impl Iterator<Item = Entry<'_>>> {
    opaque(args, index).map(entries)
}

fn query_at(args: &[Datum], index: usize) -> SqlResult<Query> {
    opaque(args, index).map(Query::decode)
}

/// The configuration in the first argument, or else that of the session, and the other arguments.
fn configured<'a>(context: &Context, args: &'a [Datum]) -> SqlResult<(&'static Language, &'a [Datum])> {
    let (oid, rest) = match args {
        [Datum::Oid(oid), rest @ ..] => (*oid, rest),
        _ => (inspection::current_configuration(context)?, args),
    };
    Ok((language(oid, CONFIG)?, rest))
}

/// `@@` for a document and a query in either order. Texts are converted first.
fn matches(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    match (any(args, 0)?, any(args, 1)?) {
        (Datum::Text(_), query) => {
            matches(context, &[documents::vector(context, &args[..1])?, query.clone()])
        }
        (vector, Datum::Text(_)) => matches(
            context,
            &[vector.clone(), queries::plain(context, &args[1..], false)?],
        ),
        (first, _) => {
            let at = usize::from(first.type_of() == QUERY);
            let (document, query): (Vec<_>, _) = (vector_at(args, at)?.collect(), query_at(args, 1 - at)?);
            Ok(Datum::Bool(
                query
                    .root()
                    .is_some_and(|root| matching::matches(root, &document)),
            ))
        }
    }
}

/// A function whose first argument is a configuration, and the same without that one.
const fn configurable(name: &'static str, args: &'static [Oid], result: Oid, call: Call) -> [Function; 2] {
    [
        Function::new(name, args, result, call),
        Function::new(name, args.split_at(1).1, result, call).volatility(Volatility::Stable),
    ]
}

/// A ranking function, with and without weights and normalization.
const fn ranking(name: &'static str, call: Call) -> [Function; 4] {
    [
        Function::new(name, &[VECTOR, QUERY], Oid::FLOAT4, call),
        Function::new(name, &[VECTOR, QUERY, INT4], Oid::FLOAT4, call),
        Function::new(name, &[REALS, VECTOR, QUERY], Oid::FLOAT4, call),
        Function::new(name, &[REALS, VECTOR, QUERY, INT4], Oid::FLOAT4, call),
    ]
}

pub(crate) const FUNCTIONS: &[&[Function]] = &[
    &configurable("to_tsvector", &[CONFIG, TEXT], VECTOR, documents::vector),
    &configurable("to_tsvector", &[CONFIG, JSON], VECTOR, documents::vector),
    &configurable("to_tsvector", &[CONFIG, JSONB], VECTOR, documents::vector),
    &configurable(
        "json_to_tsvector",
        &[CONFIG, JSON, JSONB],
        VECTOR,
        documents::vector,
    ),
    &configurable(
        "jsonb_to_tsvector",
        &[CONFIG, JSONB, JSONB],
        VECTOR,
        documents::vector,
    ),
    &configurable("to_tsquery", &[CONFIG, TEXT], QUERY, queries::with_operators),
    &configurable("plainto_tsquery", &[CONFIG, TEXT], QUERY, |context, args| {
        queries::plain(context, args, false)
    }),
    &configurable("phraseto_tsquery", &[CONFIG, TEXT], QUERY, |context, args| {
        queries::plain(context, args, true)
    }),
    &configurable(
        "websearch_to_tsquery",
        &[CONFIG, TEXT],
        QUERY,
        queries::web_search,
    ),
    &configurable("ts_headline", &[CONFIG, TEXT, QUERY], TEXT, documents::headlines),
    &configurable(
        "ts_headline",
        &[CONFIG, TEXT, QUERY, TEXT],
        TEXT,
        documents::headlines,
    ),
    &configurable("ts_headline", &[CONFIG, JSON, QUERY], JSON, documents::headlines),
    &configurable(
        "ts_headline",
        &[CONFIG, JSON, QUERY, TEXT],
        JSON,
        documents::headlines,
    ),
    &configurable(
        "ts_headline",
        &[CONFIG, JSONB, QUERY],
        JSONB,
        documents::headlines,
    ),
    &configurable(
        "ts_headline",
        &[CONFIG, JSONB, QUERY, TEXT],
        JSONB,
        documents::headlines,
    ),
    &ranking("ts_rank", rank::rank),
    &ranking("ts_rank_cd", rank::cover_density),
    &[
        Function::new("length", &[VECTOR], INT4, |_, args| {
            size(vector_at(args, 0)?.count())
        }),
        Function::new("strip", &[VECTOR], VECTOR, vectors::strip),
        Function::new("setweight", &[VECTOR, Oid::CHAR], VECTOR, vectors::set_weight),
        Function::new(
            "setweight",
            &[VECTOR, Oid::CHAR, TEXTS],
            VECTOR,
            vectors::set_weight,
        ),
        Function::new("ts_delete", &[VECTOR, TEXT], VECTOR, vectors::delete),
        Function::new("ts_delete", &[VECTOR, TEXTS], VECTOR, vectors::delete),
        Function::new("ts_filter", &[VECTOR, CHARS], VECTOR, vectors::filter),
        Function::new("array_to_tsvector", &[TEXTS], VECTOR, vectors::from_array),
        Function::new("tsvector_to_array", &[VECTOR], TEXTS, vectors::to_array),
        Function::new("tsvector_concat", &[VECTOR, VECTOR], VECTOR, vectors::concatenate),
        Function::new("ts_match_vq", &[VECTOR, QUERY], BOOL, matches),
        Function::new("ts_match_qv", &[QUERY, VECTOR], BOOL, matches),
        Function::new("numnode", &[QUERY], INT4, |_, args| {
            size(query_at(args, 0)?.len())
        }),
        Function::new("querytree", &[QUERY], TEXT, queries::indexable),
        Function::new("tsquery_phrase", &[QUERY, QUERY], QUERY, queries::phrase),
        Function::new("tsquery_phrase", &[QUERY, QUERY, INT4], QUERY, queries::phrase),
        Function::new("ts_rewrite", &[QUERY, QUERY, QUERY], QUERY, queries::rewrite),
        Function::new(
            "ts_lexize",
            &[Oid::REGDICTIONARY, TEXT],
            TEXTS,
            |context, args| {
                let found = lexemes(context, args)?;
                Ok(found.map_or(Datum::Null, |all| {
                    texts_of(all.iter().map(|lexeme| Some(lexeme.as_str())))
                }))
            },
        ),
        Function::new("get_current_ts_config", &[], CONFIG, |context, _| {
            inspection::current_configuration(context).map(Datum::Oid)
        })
        .volatility(Volatility::Stable),
    ],
];

pub(crate) const OPERATORS: &[Operator] = &[
    Operator::binary("@@", VECTOR, QUERY, BOOL, matches),
    Operator::binary("@@", QUERY, VECTOR, BOOL, matches),
    Operator::binary("@@@", VECTOR, QUERY, BOOL, matches),
    Operator::binary("@@@", QUERY, VECTOR, BOOL, matches),
    Operator::binary("@@", TEXT, QUERY, BOOL, matches).stable(),
    Operator::binary("@@", TEXT, TEXT, BOOL, matches).stable(),
    Operator::binary("||", VECTOR, VECTOR, VECTOR, vectors::concatenate),
    Operator::binary("&&", QUERY, QUERY, QUERY, |_, args| {
        queries::join(args, Connective::And)
    }),
    Operator::binary("||", QUERY, QUERY, QUERY, |_, args| {
        queries::join(args, Connective::Or)
    }),
    Operator::binary("<->", QUERY, QUERY, QUERY, queries::phrase),
    Operator::prefix("!!", QUERY, QUERY, |_, args| {
        query_at(args, 0)?.negated()?.finish()
    }),
    Operator::binary("@>", QUERY, QUERY, BOOL, |_, args| queries::contains(args, 0)),
    Operator::binary("<@", QUERY, QUERY, BOOL, |_, args| queries::contains(args, 1)),
];

const TOKEN_TYPES: &[(&str, Oid)] = &[("tokid", INT4), ("alias", TEXT), ("description", TEXT)];
const TOKENS: &[(&str, Oid)] = &[("tokid", INT4), ("token", TEXT)];
const DETAILS: &[(&str, Oid)] = &[
    ("alias", TEXT),
    ("description", TEXT),
    ("token", TEXT),
    ("dictionaries", Oid(3_770)),
    ("dictionary", Oid::REGDICTIONARY),
    ("lexemes", TEXTS),
];

pub(crate) const SETS: &[SetFunction] = &[
    SetFunction::new(
        "unnest",
        &[VECTOR],
        &[("lexeme", TEXT), ("positions", Oid(1_005)), ("weights", TEXTS)],
        vectors::unnest,
    ),
    SetFunction::new("ts_token_type", &[TEXT], TOKEN_TYPES, inspection::token_types),
    SetFunction::new("ts_token_type", &[Oid::OID], TOKEN_TYPES, inspection::token_types),
    SetFunction::new("ts_parse", &[TEXT, TEXT], TOKENS, inspection::parse),
    SetFunction::new("ts_parse", &[Oid::OID, TEXT], TOKENS, inspection::parse),
    SetFunction::new("ts_debug", &[TEXT], DETAILS, inspection::debug),
    SetFunction::new("ts_debug", &[CONFIG, TEXT], DETAILS, inspection::debug),
];
