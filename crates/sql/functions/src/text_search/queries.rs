//! Makes queries from what users type, and functions of queries.

use super::dictionaries::words;
use super::{configured, query_at};
use crate::args::{int, text};
use meridian_sql_types::error::state;
use meridian_sql_types::interrupt::tick;
use meridian_sql_types::limits;
use meridian_sql_types::session::Notice;
use meridian_sql_types::stack::with_stack;
use meridian_sql_types::types::text as text_form;
use meridian_sql_types::types::text_search::configurations::Language;
use meridian_sql_types::types::text_search::query::{Connective, Lexeme, MAX_DISTANCE, Node, Query, Tree};
use meridian_sql_types::types::text_search::syntax::{self, OPERATORS};
use meridian_sql_types::{Context, Datum, Oid, SqlError, SqlResult, unicode};

/// The lexemes in the text of an operand, as a phrase or joined by `&`.
fn normalized(
    context: &Context,
    configuration: &'static Language,
    operand: &Lexeme,
    is_phrase: bool,
) -> SqlResult<Query> {
    let (mut query, mut previous) = (Query::default(), 0);
    for word in words(context, configuration, &operand.text) {
        let word = word?;
        let Some(text) = word.lexeme else { continue };
        let distance = u16::try_from(word.place - previous)
            .unwrap_or(u16::MAX)
            .min(MAX_DISTANCE);
        let connective = if is_phrase {
            Connective::FollowedBy(distance)
        } else {
            Connective::And
        };
        query = query.join(connective, Query::lexeme(Lexeme { text, ..*operand })?)?;
        previous = word.place;
    }
    Ok(query)
}

fn of_text(
    context: &Context,
    configuration: &'static Language,
    text: &str,
    is_phrase: bool,
) -> SqlResult<Query> {
    let operand = Lexeme {
        text: limits::TSQUERY.check(text)?.to_owned(),
        ..Lexeme::default()
    };
    normalized(context, configuration, &operand, is_phrase)
}

/// The value of a query. An empty one matches nothing, which the user may not expect.
fn finish(context: &Context, query: Query) -> SqlResult<Datum> {
    if query.is_empty() {
        let message = "text-search query contains only stop words or doesn't contain lexemes, ignored";
        context
            .objects
            .notify(Notice::new(SqlError::new(state::SUCCESSFUL_COMPLETION, message)));
    }
    query.finish()
}

/// `to_tsquery`
pub fn with_operators(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let (configuration, args) = configured(context, args)?;
    let mut normalize = |operand| normalized(context, configuration, &operand, true);
    finish(context, syntax::parse(text(args, 0)?, &mut normalize)?)
}

/// `plainto_tsquery` and `phraseto_tsquery`
pub fn plain(context: &Context, args: &[Datum], is_phrase: bool) -> SqlResult<Datum> {
    let (configuration, args) = configured(context, args)?;
    finish(
        context,
        of_text(context, configuration, text(args, 0)?, is_phrase)?,
    )
}

/// `websearch_to_tsquery`: words, "phrases", `or` and `-`. Nothing is a syntax error.
pub fn web_search(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let (configuration, args) = configured(context, args)?;
    let is_ignored = |c: char| c.is_whitespace() || OPERATORS.contains(c);
    let (mut alternatives, mut all, mut rest) = (Query::default(), Query::default(), text(args, 0)?);
    limits::TSQUERY.check(rest)?;
    while !rest.is_empty() {
        tick(32);
        let start = rest.trim_start_matches(|c| c == '-' || is_ignored(c));
        let negations = rest[..rest.len() - start.len()].matches('-').count();
        let (operand, after) = match start.strip_prefix('"') {
            Some(quoted) => quoted.split_once('"').unwrap_or((quoted, "")),
            None => {
                let ends = |(at, c): &(usize, char)| is_ignored(*c) || *c == '"' || *c == ':' && *at > 0;
                start.split_at(start.char_indices().find(ends).map_or(start.len(), |(at, _)| at))
            }
        };
        let operand = of_text(context, configuration, operand, true)?;
        all = all.join(
            Connective::And,
            (0..negations).try_fold(operand, |query, _| query.negated())?,
        )?;
        rest = after.trim_start_matches(is_ignored);
        if let Some(after) = after_or(rest) {
            alternatives = alternatives.join(Connective::Or, std::mem::take(&mut all))?;
            rest = after;
        }
    }
    finish(context, alternatives.join(Connective::Or, all)?)
}

/// What follows the word `or`, if a text begins with it and has more.
fn after_or(text: &str) -> Option<&str> {
    let (_, after) = text
        .split_at_checked(2)
        .filter(|(word, _)| word.eq_ignore_ascii_case("or"))?;
    let more = after.strip_prefix(|c: char| !unicode::is_alphanumeric(c) && c != '-' && c != '_')?;
    (!more.trim_start().is_empty()).then_some(after)
}

/// `&&`, `||` and `<->`
pub fn join(args: &[Datum], connective: Connective) -> SqlResult<Datum> {
    query_at(args, 0)?.join(connective, query_at(args, 1)?)?.finish()
}

/// `tsquery_phrase`
pub fn phrase(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let distance = if args.len() > 2 { int(args, 2)? } else { 1 };
    join(args, Connective::FollowedBy(syntax::distance(distance)?))
}

/// `@>`: whether one query has all the lexemes of the other.
pub fn contains(args: &[Datum], outer: usize) -> SqlResult<Datum> {
    let (outer, inner) = (query_at(args, outer)?, query_at(args, 1 - outer)?);
    let known: std::collections::HashSet<&str> = outer.lexemes().map(|lexeme| lexeme.text.as_str()).collect();
    Ok(Datum::Bool(
        inner.lexemes().all(|lexeme| known.contains(lexeme.text.as_str())),
    ))
}

/// `querytree`: the part of a query that an index can use.
pub fn indexable(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let mut written = String::new();
    match query_at(args, 0)?.root().map(without_negations).transpose()? {
        Some(query) if query.is_empty() => written.push('T'),
        Some(query) => text_form::write(&query.finish()?, Oid::TSQUERY.into(), context, &mut written),
        None => {}
    }
    Ok(Datum::text(written))
}

fn without_negations(tree: Tree<'_>) -> SqlResult<Query> {
    with_stack(|| match tree.node() {
        Node::Lexeme(lexeme) => Query::lexeme(lexeme.clone()),
        Node::Not(_) => Ok(Query::default()),
        Node::Binary(left, connective, right) => {
            let (left, right) = (without_negations(left)?, without_negations(right)?);
            match connective == Connective::Or && (left.is_empty() || right.is_empty()) {
                true => Ok(Query::default()),
                false => left.join(connective, right),
            }
        }
    })
}

/// `ts_rewrite` with a target and a substitute.
pub fn rewrite(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let (query, target, substitute) = (query_at(args, 0)?, query_at(args, 1)?, query_at(args, 2)?);
    super::rewrite::replace(query, &target, &substitute)?.finish()
}
