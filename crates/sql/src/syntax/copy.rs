//! COPY, of whose options sqlparser knows only some spellings.

use sqlparser::ast::{CopySource, CopyTarget, Expr, Ident, Statement as Tree};
use sqlparser::parser::{IsOptional, Parser};
use sqlparser::tokenizer::Token;

use super::extension::{Parsed, accept, is_end, skip, word};
use meridian_sql_binder::ident;

/// What follows the source and the target of COPY.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct CopyClauses {
    /// The options by their names in the syntax with parentheses, in lower case.
    pub options: Vec<(String, CopyArgument)>,
    /// WHERE
    pub filter: Option<Box<Expr>>,
}

/// The argument of an option of COPY.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CopyArgument {
    /// There is none.
    None,
    /// A string, a word or a number.
    Text(String),
    /// `*`
    All,
    /// The names of columns.
    Columns(Vec<String>),
}

/// Parses COPY. The tree has no options.
pub(super) fn parse(parser: &mut Parser<'_>) -> Parsed<(Tree, CopyClauses)> {
    skip(parser, 1);
    let mut clauses = CopyClauses::default();
    if accept(parser, &["BINARY"]) {
        clauses.options.push(format("binary"));
    }
    let source = if parser.consume_token(&Token::LParen) {
        let query = parser.parse_query()?;
        parser.expect_token(&Token::RParen)?;
        CopySource::Query(query)
    } else {
        CopySource::Table {
            table_name: parser.parse_object_name(false)?,
            columns: parser.parse_parenthesized_column_list(IsOptional::Optional, false)?,
        }
    };
    let to = accept(parser, &["TO"]);
    if !to && (matches!(source, CopySource::Query(_)) || !accept(parser, &["FROM"])) {
        return parser.expected("FROM or TO", parser.peek_token());
    }
    let target = if accept(parser, &["STDIN"]) || accept(parser, &["STDOUT"]) {
        if to { CopyTarget::Stdout } else { CopyTarget::Stdin }
    } else if accept(parser, &["PROGRAM"]) {
        let command = string(parser)?;
        CopyTarget::Program { command }
    } else {
        let filename = string(parser)?;
        CopyTarget::File { filename }
    };
    if accept(parser, &["USING", "DELIMITERS"]) || accept(parser, &["DELIMITERS"]) {
        let delimiter = CopyArgument::Text(string(parser)?);
        clauses.options.push(("delimiter".to_owned(), delimiter));
    }
    accept(parser, &["WITH"]);
    if parser.consume_token(&Token::LParen) {
        clauses.options.extend(parser.parse_comma_separated(option)?);
        parser.expect_token(&Token::RParen)?;
    } else {
        while !is_end(parser) && word(parser, 0) != "WHERE" {
            clauses.options.push(old_option(parser)?);
        }
    }
    if !to && accept(parser, &["WHERE"]) {
        clauses.filter = Some(Box::new(parser.parse_expr()?));
    }
    let tree = Tree::Copy {
        source,
        to,
        target,
        options: Vec::new(),
        legacy_options: Vec::new(),
        payload: None,
    };
    Ok((tree, clauses))
}

fn format(name: &str) -> (String, CopyArgument) {
    ("format".to_owned(), CopyArgument::Text(name.to_owned()))
}

fn string(parser: &mut Parser<'_>) -> Parsed<String> {
    let next = parser.next_token();
    match next.token {
        Token::SingleQuotedString(text)
        | Token::EscapedStringLiteral(text)
        | Token::UnicodeStringLiteral(text) => Ok(text),
        Token::DollarQuotedString(text) => Ok(text.value),
        _ => parser.expected("a string", next),
    }
}

/// A string, a word or a number.
fn text(parser: &mut Parser<'_>) -> Parsed<String> {
    let text = match &parser.peek_token_ref().token {
        Token::Number(digits, _) => digits.clone(),
        Token::Word(word) => ident(&Ident {
            quote_style: word.quote_style,
            ..Ident::new(&word.value)
        }),
        _ => return string(parser),
    };
    skip(parser, 1);
    Ok(text)
}

fn option(parser: &mut Parser<'_>) -> Parsed<(String, CopyArgument)> {
    let name = ident(&parser.parse_identifier()?);
    let argument = if matches!(parser.peek_token_ref().token, Token::Comma | Token::RParen) {
        CopyArgument::None
    } else if parser.consume_token(&Token::Mul) {
        CopyArgument::All
    } else if parser.consume_token(&Token::LParen) {
        let names = parser.parse_comma_separated(text)?;
        parser.expect_token(&Token::RParen)?;
        CopyArgument::Columns(names)
    } else {
        CopyArgument::Text(text(parser)?)
    };
    Ok((name, argument))
}

/// An option in the syntax without parentheses.
fn old_option(parser: &mut Parser<'_>) -> Parsed<(String, CopyArgument)> {
    let forces: [&[&str]; 3] = [&["FORCE", "QUOTE"], &["FORCE", "NOT", "NULL"], &["FORCE", "NULL"]];
    if let Some(words) = forces.into_iter().find(|words| accept(parser, words)) {
        let argument = match parser.consume_token(&Token::Mul) {
            true => CopyArgument::All,
            false => CopyArgument::Columns(parser.parse_comma_separated(text)?),
        };
        return Ok((words.join("_").to_lowercase(), argument));
    }
    let name = word(parser, 0).to_lowercase();
    let first = parser.next_token();
    match name.as_str() {
        "binary" | "csv" => Ok(format(&name)),
        "header" | "freeze" => Ok((name, CopyArgument::None)),
        "delimiter" | "null" | "quote" | "escape" | "encoding" => {
            accept(parser, &["AS"]);
            Ok((name, CopyArgument::Text(string(parser)?)))
        }
        _ => parser.expected("an option of COPY", first),
    }
}
