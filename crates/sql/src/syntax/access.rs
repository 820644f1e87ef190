//! The parts of statements about access that sqlparser does not know.

use sqlparser::ast::{CreateTableOptions, Expr, Ident, ObjectName, SqlOption, Statement};
use sqlparser::parser::Parser;
use sqlparser::tokenizer::{Token, TokenWithSpan};

use super::DIALECT;
use super::extension::{Extension, Parsed, accept, is_end};

fn is_word(token: &Token, text: &str) -> bool {
    matches!(token, Token::Word(word) if word.quote_style.is_none() && word.value.eq_ignore_ascii_case(text))
}

/// Writes the privilege TEMP as TEMPORARY.
pub(super) fn spell_out(tokens: &mut [TokenWithSpan]) {
    for statement in tokens.split_mut(|found| found.token == Token::SemiColon) {
        let words = statement.iter_mut().map(|found| &mut found.token);
        let mut words = words.filter(|token| !matches!(token, Token::Whitespace(_)));
        let first = words.next();
        if first.is_some_and(|first| is_word(first, "GRANT") || is_word(first, "REVOKE")) {
            let privileges = words.take_while(|token| !is_word(token, "ON"));
            for token in privileges.filter(|token| is_word(token, "TEMP")) {
                *token = Token::make_keyword("TEMPORARY");
            }
        }
    }
}

/// Parses GRANT or REVOKE if it is for types.
pub(super) fn on_types(parser: &mut Parser<'_>) -> Parsed<Option<Extension>> {
    let ahead = |place: usize| &parser.peek_nth_token_ref(place).token;
    // The longest beginning is REVOKE GRANT OPTION FOR ALL PRIVILEGES.
    let on = (1..=6).find(|place| is_word(ahead(*place), "ON") || *ahead(*place) == Token::SemiColon);
    let Some(on) = on.filter(|on| {
        // A table may be called `type`.
        let is_name = matches!(ahead(on + 2), Token::Word(_))
            && !is_word(ahead(on + 2), "TO")
            && !is_word(ahead(on + 2), "FROM");
        is_word(ahead(*on), "ON") && is_word(ahead(on + 1), "TYPE") && is_name
    }) else {
        return Ok(None);
    };
    let mut tokens = Vec::new();
    while !is_end(parser) {
        tokens.push(parser.next_token());
    }
    if let Some(kind) = tokens.get_mut(on + 1) {
        kind.token = Token::make_keyword("TABLE");
    }
    let mut inner = Parser::new(&DIALECT).with_tokens_with_locations(tokens);
    let statement = inner.parse_statement()?;
    match is_end(&inner) {
        true => Ok(Some(Extension::OnTypes(Box::new(statement)))),
        false => inner.expected("the end of the statement", inner.peek_token()),
    }
}

/// Takes WITH CHECK OPTION after CREATE VIEW, and adds the option that it stands for.
pub(super) fn check_option(parser: &mut Parser<'_>, mut statement: Statement) -> Statement {
    let Statement::CreateView(create) = &mut statement else {
        return statement;
    };
    let value = if accept(parser, &["WITH", "LOCAL", "CHECK", "OPTION"]) {
        "local"
    } else if accept(parser, &["WITH", "CASCADED", "CHECK", "OPTION"])
        || accept(parser, &["WITH", "CHECK", "OPTION"])
    {
        "cascaded"
    } else {
        return statement;
    };
    let option = SqlOption::KeyValue {
        key: ObjectName::from(Ident::new("check_option")),
        value: Expr::Identifier(Ident::new(value)),
    };
    match &mut create.options {
        CreateTableOptions::With(options) => options.push(option),
        none => *none = CreateTableOptions::With(vec![option]),
    }
    statement
}
