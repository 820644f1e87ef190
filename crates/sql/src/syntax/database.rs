//! CREATE, ALTER and DROP DATABASE.

use sqlparser::ast::Ident;
use sqlparser::parser::Parser;
use sqlparser::tokenizer::Token;

use super::extension::{Extension, Parsed, accept, is_end, number, skip, word};

/// What CREATE DATABASE and ALTER DATABASE say about access. `None`: nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DatabaseOptions {
    /// OWNER
    pub owner: Option<Ident>,
    /// ALLOW_CONNECTIONS
    pub allows_connections: Option<bool>,
    /// CONNECTION LIMIT; -1 for none.
    pub connection_limit: Option<i64>,
}

impl DatabaseOptions {
    /// Takes an option about connections if one comes next.
    fn accept(&mut self, parser: &mut Parser<'_>) -> Parsed<bool> {
        if accept(parser, &["CONNECTION", "LIMIT"]) || accept(parser, &["CONNECTION_LIMIT"]) {
            let _ = parser.consume_token(&Token::Eq);
            let is_default = accept(parser, &["DEFAULT"]);
            self.connection_limit = Some(if is_default { -1 } else { number(parser)? });
        } else if accept(parser, &["ALLOW_CONNECTIONS"]) {
            let _ = parser.consume_token(&Token::Eq);
            let value = parser.next_token();
            self.allows_connections = Some(match upper(&value.token).as_str() {
                "TRUE" | "ON" | "1" | "DEFAULT" => true,
                "FALSE" | "OFF" | "0" => false,
                _ => return parser.expected("TRUE or FALSE", value),
            });
        } else {
            return Ok(false);
        }
        Ok(true)
    }
}

/// The value of an option, in capitals.
fn upper(value: &Token) -> String {
    match value {
        Token::Word(word) => word.value.to_uppercase(),
        Token::SingleQuotedString(text) => text.to_uppercase(),
        other => other.to_string(),
    }
}

/// What new databases are copies of in PostgreSQL: empty ones.
const TEMPLATES: [&str; 2] = ["TEMPLATE0", "TEMPLATE1"];

/// Options about the order and the encoding of texts are the same for all databases, and those
/// about storage mean nothing here.
pub(super) fn create(parser: &mut Parser<'_>) -> Parsed<Extension> {
    skip(parser, 2);
    let name = parser.parse_identifier()?;
    accept(parser, &["WITH"]);
    let mut options = DatabaseOptions::default();
    while !is_end(parser) {
        if options.accept(parser)? {
            continue;
        }
        let option = word(parser, 0);
        skip(parser, 1);
        let _ = parser.consume_token(&Token::Eq);
        if option == "OWNER" && word(parser, 0) != "DEFAULT" {
            options.owner = Some(parser.parse_identifier()?);
            continue;
        }
        let value = parser.next_token();
        let shown = upper(&value.token);
        let is_possible = match option.as_str() {
            "TEMPLATE" => TEMPLATES.contains(&shown.as_str()) || shown == "DEFAULT",
            "ENCODING" => ["UTF8", "UTF-8", "UNICODE", "DEFAULT"].contains(&shown.as_str()),
            "OWNER" | "LOCALE" | "LC_COLLATE" | "LC_CTYPE" | "LOCALE_PROVIDER" | "ICU_LOCALE"
            | "TABLESPACE" | "STRATEGY" | "IS_TEMPLATE" => true,
            _ => return parser.expected("an option of CREATE DATABASE", value),
        };
        if !is_possible {
            return parser.expected("an empty template, and the encoding UTF8", value);
        }
    }
    Ok(Extension::CreateDatabase(name, options))
}

pub(super) fn drop(parser: &mut Parser<'_>) -> Parsed<Extension> {
    skip(parser, 2);
    let if_exists = accept(parser, &["IF", "EXISTS"]);
    let name = parser.parse_identifier()?;
    accept(parser, &["WITH"]);
    if parser.consume_token(&Token::LParen) {
        if !accept(parser, &["FORCE"]) {
            return parser.expected("FORCE", parser.peek_token());
        }
        parser.expect_token(&Token::RParen)?;
    }
    Ok(Extension::DropDatabase { name, if_exists })
}

pub(super) fn alter(parser: &mut Parser<'_>) -> Parsed<Extension> {
    skip(parser, 2);
    let name = parser.parse_identifier()?;
    let mut options = DatabaseOptions::default();
    if accept(parser, &["OWNER", "TO"]) {
        options.owner = Some(parser.parse_identifier()?);
        return Ok(Extension::AlterDatabase(name, options));
    }
    accept(parser, &["WITH"]);
    while !is_end(parser) {
        if !options.accept(parser)? {
            let possible = "OWNER TO, ALLOW_CONNECTIONS or CONNECTION LIMIT";
            return parser.expected(possible, parser.peek_token());
        }
    }
    Ok(Extension::AlterDatabase(name, options))
}
