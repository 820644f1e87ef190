//! The fixed prefixes of patterns. Strings are indexed in byte order, so each is a range.

use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::function::{Comparison, Descriptor};
use meridian_sql_types::{Datum, Oid};

static LIKE_PREFIX: Descriptor = Descriptor::pure("like_prefix", &[Oid::TEXT], Oid::TEXT, |_, args| {
    Ok(of_text(args, like_prefix))
});
static REGEX_PREFIX: Descriptor = Descriptor::pure("regex_prefix", &[Oid::TEXT], Oid::TEXT, |_, args| {
    Ok(of_text(args, regex_prefix))
});

fn of_text(args: &[Datum], prefix: fn(&str) -> String) -> Datum {
    let pattern = args.first().and_then(Datum::as_text);
    pattern.map_or(Datum::Null, |pattern| Datum::text(prefix(pattern)))
}

/// If a condition matches a text with a pattern: the text, and what it must begin with.
pub(super) fn prefix(condition: &Expr) -> Option<(&Expr, Expr)> {
    let (function, key, pattern) = condition.as_binary()?;
    if key.ty.oid != Oid::TEXT || pattern.ty.oid != Oid::TEXT {
        return None;
    }
    let (descriptor, compute): (_, fn(&str) -> String) = match function.name {
        "^@" | "starts_with" => return Some((key, pattern.clone())),
        "~~" | "like" => (&LIKE_PREFIX, like_prefix),
        "~" => (&REGEX_PREFIX, regex_prefix),
        _ => return None,
    };
    let Kind::Const(pattern) = &pattern.kind else {
        return Some((key, Expr::call(descriptor, vec![pattern.clone()], Oid::TEXT)));
    };
    let prefix = compute(pattern.as_text()?);
    (!prefix.is_empty()).then(|| (key, Expr::constant(Datum::text(prefix), Oid::TEXT)))
}

/// The operators of `text_pattern_ops`, which compare as the index does.
pub(super) fn bytewise(condition: &Expr) -> Option<(Comparison, &Expr, &Expr)> {
    let (function, a, b) = condition.as_binary()?;
    let symbol = function.name.strip_prefix('~')?.strip_suffix('~')?;
    Some((Comparison::of_symbol(symbol)?, a, b))
}

/// What every text that matches a pattern of LIKE begins with.
pub fn like_prefix(pattern: &str) -> String {
    let (mut prefix, mut characters) = (String::new(), pattern.chars());
    loop {
        match characters.next() {
            None | Some('%' | '_') => return prefix,
            Some('\\') => prefix.extend(characters.next()),
            Some(literal) => prefix.push(literal),
        }
    }
}

/// What every text that matches a regular expression begins with.
pub fn regex_prefix(pattern: &str) -> String {
    let Some(rest) = pattern.strip_prefix('^').filter(|rest| !rest.contains('|')) else {
        return String::new();
    };
    let is_literal = |character: &char| character.is_alphanumeric() || " -_/@:,=".contains(*character);
    let mut prefix: String = rest.chars().take_while(is_literal).collect();
    // A quantifier makes the last character optional, also across a comment in parentheses.
    if rest
        .get(prefix.len()..)
        .is_some_and(|rest| rest.starts_with(['*', '?', '{', '(']))
    {
        prefix.pop();
    }
    prefix
}
