//! Statements about kinds of objects that do not exist here, such as functions of users. Dumps and
//! migrations contain them. They fail one by one, with the name of the object, or do nothing if IF
//! EXISTS allows that.

use sqlparser::parser::Parser;
use sqlparser::tokenizer::Token;

use super::extension::{Parsed, accept, is_end, skip, word};
use meridian_sql_types::error::state;
use meridian_sql_types::{SqlError, SqlResult};

/// A statement about an object of a kind that does not exist.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Missing {
    /// The first word of the statement.
    verb: Verb,
    kind: &'static Kind,
    /// Its name as it is written, with the arguments of a function.
    name: String,
    /// The table to which it belongs.
    table: Option<String>,
    if_exists: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verb {
    Create,
    Drop,
    /// ALTER, COMMENT ON and REFRESH need an object that exists.
    Change(&'static str),
}

/// A kind of objects.
#[derive(Debug, PartialEq, Eq)]
struct Kind {
    words: &'static [&'static str],
    /// The code of the error that there is no such object.
    code: &'static str,
    /// What to use instead.
    hint: &'static str,
}

const fn kind(words: &'static [&'static str], code: &'static str, hint: &'static str) -> Kind {
    Kind { words, code, hint }
}

/// Longer names come before their beginnings.
static KINDS: &[Kind] = &[
    kind(
        &["MATERIALIZED", "VIEW"],
        state::UNDEFINED_TABLE,
        "Use a view, or CREATE TABLE AS.",
    ),
    kind(&["FOREIGN", "TABLE"], state::UNDEFINED_TABLE, ""),
    kind(
        &["DOMAIN"],
        state::UNDEFINED_OBJECT,
        "Use its type, and a CHECK constraint of each table.",
    ),
    kind(&["FUNCTION"], state::UNDEFINED_FUNCTION, ""),
    kind(&["PROCEDURE"], state::UNDEFINED_FUNCTION, ""),
    kind(&["ROUTINE"], state::UNDEFINED_FUNCTION, ""),
    kind(&["AGGREGATE"], state::UNDEFINED_FUNCTION, ""),
    kind(&["EVENT", "TRIGGER"], state::UNDEFINED_OBJECT, ""),
    kind(&["CONSTRAINT", "TRIGGER"], state::UNDEFINED_OBJECT, ""),
    kind(&["TRIGGER"], state::UNDEFINED_OBJECT, ""),
    kind(&["RULE"], state::UNDEFINED_OBJECT, ""),
    kind(&["POLICY"], state::UNDEFINED_OBJECT, ""),
    kind(&["STATISTICS"], state::UNDEFINED_OBJECT, ""),
    kind(&["PUBLICATION"], state::UNDEFINED_OBJECT, ""),
    kind(&["SUBSCRIPTION"], state::UNDEFINED_OBJECT, ""),
    kind(
        &["COLLATION"],
        state::UNDEFINED_OBJECT,
        "Texts are sorted by their bytes.",
    ),
    kind(&["CONVERSION"], state::UNDEFINED_OBJECT, ""),
    kind(&["OPERATOR", "CLASS"], state::UNDEFINED_OBJECT, ""),
    kind(&["OPERATOR", "FAMILY"], state::UNDEFINED_OBJECT, ""),
    kind(&["TEXT", "SEARCH", "CONFIGURATION"], state::UNDEFINED_OBJECT, ""),
    kind(&["TEXT", "SEARCH", "DICTIONARY"], state::UNDEFINED_OBJECT, ""),
    kind(&["TEXT", "SEARCH", "PARSER"], state::UNDEFINED_OBJECT, ""),
    kind(&["TEXT", "SEARCH", "TEMPLATE"], state::UNDEFINED_OBJECT, ""),
    kind(&["FOREIGN", "DATA", "WRAPPER"], state::UNDEFINED_OBJECT, ""),
    kind(&["SERVER"], state::UNDEFINED_OBJECT, ""),
    kind(&["ACCESS", "METHOD"], state::UNDEFINED_OBJECT, ""),
];
static COMPOSITE: Kind = kind(&["COMPOSITE", "TYPE"], state::UNDEFINED_OBJECT, "");
static RANGE: Kind = kind(&["RANGE", "TYPE"], state::UNDEFINED_OBJECT, "");

/// Parses a statement if it is one of these.
pub(super) fn parse(parser: &mut Parser<'_>) -> Parsed<Option<Missing>> {
    let (verb, mut place) = match word(parser, 0).as_str() {
        "CREATE" => (Verb::Create, 1),
        "DROP" => (Verb::Drop, 1),
        "ALTER" => (Verb::Change("ALTER"), 1),
        "COMMENT" => (Verb::Change("COMMENT"), 2),
        "REFRESH" => (Verb::Change("REFRESH"), 1),
        _ => return Ok(None),
    };
    if word(parser, place) == "OR" {
        place += 2;
    }
    let kind = KINDS.iter().find(|kind| {
        let mut words = kind.words.iter().zip(place..);
        words.all(|(text, place)| word(parser, place) == *text)
    });
    let Some(kind) = kind else {
        return match verb {
            Verb::Create if word(parser, 1) == "TYPE" => parser.maybe_parse(other_type),
            _ => Ok(None),
        };
    };
    skip(parser, place + kind.words.len());
    accept(parser, &["CONCURRENTLY"]);
    accept(parser, &["IF", "NOT", "EXISTS"]);
    let if_exists = accept(parser, &["IF", "EXISTS"]);
    let mut name = parser.parse_object_name(false)?.to_string();
    let is_function = kind.code == state::UNDEFINED_FUNCTION;
    if is_function && parser.peek_token_ref().token == Token::LParen {
        name += &in_parentheses(parser);
    }
    let table = match accept(parser, &["ON"]) && ["TRIGGER", "RULE", "POLICY"].contains(&kind.words[0]) {
        true => Some(parser.parse_object_name(false)?.to_string()),
        false => None,
    };
    skip_rest(parser);
    Ok(Some(Missing {
        verb,
        kind,
        name,
        table,
        if_exists,
    }))
}

/// CREATE TYPE for anything but an enum.
fn other_type(parser: &mut Parser<'_>) -> Parsed<Missing> {
    skip(parser, 2);
    let name = parser.parse_object_name(false)?.to_string();
    let kind = if accept(parser, &["AS", "RANGE"]) {
        &RANGE
    } else if accept(parser, &["AS"]) && parser.peek_token_ref().token == Token::LParen {
        &COMPOSITE
    } else {
        return parser.expected("another type", parser.peek_token());
    };
    skip_rest(parser);
    Ok(Missing {
        verb: Verb::Create,
        kind,
        name,
        table: None,
        if_exists: false,
    })
}

/// The text from here to the parenthesis that belongs to the next one.
fn in_parentheses(parser: &mut Parser<'_>) -> String {
    let (mut depth, mut text) = (0_usize, String::new());
    while !matches!(parser.peek_token_ref().token, Token::EOF) {
        let token = parser.next_token().token;
        let is_joined = text.is_empty()
            || text.ends_with(['(', '.', '['])
            || matches!(
                token,
                Token::LParen | Token::RParen | Token::Comma | Token::Period
            )
            || matches!(token, Token::LBracket | Token::RBracket);
        if !is_joined {
            text.push(' ');
        }
        text += &token.to_string();
        match token {
            Token::LParen => depth += 1,
            Token::RParen if depth <= 1 => break,
            Token::RParen => depth -= 1,
            _ => {}
        }
    }
    text
}

/// Skips the rest of the statement. The body of a function may consist of statements: BEGIN ATOMIC.
fn skip_rest(parser: &mut Parser<'_>) {
    let (mut blocks, mut depth) = (0_usize, 0_usize);
    while parser.peek_token_ref().token != Token::EOF {
        if is_end(parser) && blocks == 0 && depth == 0 {
            return;
        }
        match word(parser, 0).as_str() {
            "BEGIN" | "CASE" if blocks > 0 || word(parser, 1) == "ATOMIC" => blocks += 1,
            "END" => blocks = blocks.saturating_sub(1),
            _ => {}
        }
        match parser.next_token().token {
            Token::LParen => depth += 1,
            Token::RParen => depth = depth.saturating_sub(1),
            _ => {}
        }
    }
}

impl Missing {
    /// The tag of the statement, and what to tell the client, if it does nothing.
    pub(crate) fn run(&self) -> SqlResult<(String, SqlError)> {
        let words = self.kind.words.join(" ");
        let kind = words.to_lowercase();
        let is_function = self.kind.code == state::UNDEFINED_FUNCTION;
        let name = match is_function {
            true => self.name.clone(),
            false => format!("\"{}\"", self.name.replace('"', "")),
        };
        if self.verb == Verb::Create {
            let error = SqlError::unsupported(format!("the {kind} {name}"));
            return Err(match self.kind.hint {
                "" => error,
                hint => error.hint(hint),
            });
        }
        let of = self.table.as_ref().map_or_else(String::new, |table| {
            let what = if kind == "rule" { "relation" } else { "table" };
            format!(" for {what} \"{}\"", table.replace('"', ""))
        });
        let what = format!("{kind} {name}{of} does not exist");
        if !self.if_exists {
            return Err(SqlError::new(self.kind.code, what));
        }
        let tag = match self.verb {
            Verb::Change(verb) => format!("{verb} {words}"),
            _ => format!("DROP {words}"),
        };
        Ok((tag, SqlError::new("00000", format!("{what}, skipping"))))
    }
}

#[cfg(test)]
mod tests {
    use crate::syntax::{Extension, parse};

    fn outcomes(text: &str) -> Vec<String> {
        let statements = parse(text).unwrap_or_default();
        let outcome = |found: &crate::session::Statement| match &found.extension {
            Some(Extension::Missing(missing)) => match missing.run() {
                Ok((tag, notice)) => format!("{tag}: {}", notice.message),
                Err(error) => error.message,
            },
            _ => "another statement".to_owned(),
        };
        statements.iter().map(|found| outcome(found)).collect()
    }

    #[test]
    fn they_name_the_object() {
        let text = "create or replace function public.f(a int, b numeric(1,2)) returns int language sql
                begin atomic select 1; select case when true then 2 end; end;
            create type address as (street text);
            drop trigger if exists x on t; drop function if exists f(int[], text) cascade;
            create rule r as on delete to t do (select 1; select 2);
            comment on domain \"E mail\" is 'x'; refresh materialized view concurrently s.v;
            create type mood as enum ('sad')";
        let expected = [
            "the function public.f(a int, b numeric(1, 2)) is not supported",
            "the composite type \"address\" is not supported",
            "DROP TRIGGER: trigger \"x\" for table \"t\" does not exist, skipping",
            "DROP FUNCTION: function f(int[], text) does not exist, skipping",
            "the rule \"r\" is not supported",
            "domain \"E mail\" does not exist",
            "materialized view \"s.v\" does not exist",
            "another statement",
        ];
        assert_eq!(outcomes(text), expected);
    }
}
