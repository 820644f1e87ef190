//! DROP OWNED and REASSIGN OWNED.

use sqlparser::ast::Ident;
use sqlparser::parser::Parser;

use super::extension::{Extension, Parsed, accept, skip, word};

/// What becomes of the objects of some roles.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OwnedChange {
    /// DROP OWNED.
    Drop {
        /// Whether objects of others that depend on them are dropped, too.
        is_cascade: bool,
    },
    /// REASSIGN OWNED, to this role.
    Reassign(Ident),
}

pub(super) fn parse(parser: &mut Parser<'_>) -> Parsed<Extension> {
    let is_drop = word(parser, 0) == "DROP";
    skip(parser, 2);
    if !accept(parser, &["BY"]) {
        return parser.expected("BY", parser.peek_token());
    }
    let roles = parser.parse_comma_separated(Parser::parse_identifier)?;
    let change = if is_drop {
        let is_cascade = !accept(parser, &["RESTRICT"]) && accept(parser, &["CASCADE"]);
        OwnedChange::Drop { is_cascade }
    } else if accept(parser, &["TO"]) {
        OwnedChange::Reassign(parser.parse_identifier()?)
    } else {
        return parser.expected("TO", parser.peek_token());
    };
    Ok(Extension::Owned { roles, change })
}
