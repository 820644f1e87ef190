//! Reads definitions of the first stored format, which is SQL as the crate sqlparser prints it.
//! Rows and index entries were computed from them, so they must keep their meaning:
//!
//! - Keywords are in upper case, and a reserved word in any other case can be a name.
//! - Names are not truncated, and all their letters are folded, not only those of ASCII.
//! - `~` and its relatives bind like `=`, `OPERATOR(…)` like `BETWEEN`, and prefix operators more
//!   tightly than `+`. Comparisons associate to the left. `NOT EXISTS (…)` is one operand.
//! - `COLLATE`, a unary `+` and clauses of other dialects have no effect. A join needs no `ON`.
//! - Some clauses are disguised:
//!
//! | stored | meaning |
//! |---|---|
//! | `BETWEEN !!a AND b` | `BETWEEN SYMMETRIC a AND b` |
//! | `"ROWS FROM"(f(), g())` | `ROWS FROM (f(), g())` |
//! | `("EXCLUDE TIES w" ROWS …)` | `(w ROWS … EXCLUDE TIES)` |
//! | `GROUP BY "GROUP BY DISTINCT", a` | `GROUP BY DISTINCT a` |
//! | `ANY(WITH "VALUES" AS (SELECT 1) VALUES …)` | `ANY (VALUES …)` |
//! | `FETCH FIRST '1 + 1' ROWS` | `FETCH FIRST (1 + 1) ROWS` |
//!
//! The text is translated here where that is enough. For the rest, the lexer and the parser ask
//! `is_legacy`.

use meridian_sql_types::SqlResult;
use meridian_sql_types::keywords::{self, Category};

use crate::ast::*;
use crate::lexer::{Kind, Lexer, Token};
use crate::limits::MAX_STORED_DEPTH;
use crate::parser::{Parser, Rule};

/// Parses a stored expression. Its locations are distinct, but point into no text.
pub fn expression(text: &str) -> SqlResult<Expr> {
    read(&translate(text)?, Parser::expr)
}

/// Parses the stored query of a view. Its locations point into the result of [`translate`].
pub fn query(text: &str) -> SqlResult<Query> {
    read(&translate(text)?, Parser::query)
}

fn read<'a, T>(text: &'a str, rule: Rule<'a, T>) -> SqlResult<T> {
    let parse = |tokens| Parser::new(tokens, MAX_STORED_DEPTH).whole(rule);
    parse(Lexer::legacy(text).tokenize()?).or_else(|_| {
        let mut tokens = Lexer::legacy(text).tokenize()?;
        let mut next = "";
        for token in tokens.list.iter_mut().rev() {
            if is_name(token, next, text) {
                (token.kind, token.symbol) = (Kind::Identifier, "");
            }
            next = token.symbol;
        }
        parse(tokens)
    })
}

/// Whether a reserved word stands for a name. Those that look like functions or constants were
/// printed as their authors wrote them.
fn is_name(token: &Token<'_>, next: &str, text: &str) -> bool {
    let is_value = token.symbol.starts_with("current_")
        || token.symbol.starts_with("localtime")
        || matches!(token.symbol, "true" | "false" | "user" | "session_user");
    matches!(
        token.kind,
        Kind::Keyword(Category::Reserved | Category::TypeFunctionName)
    ) && token.source(text).bytes().any(|byte| byte.is_ascii_lowercase())
        && (next == "." || !is_value && next != "(")
}

/// Replaces the disguises, and removes the clauses that had no effect.
pub fn translate(text: &str) -> SqlResult<String> {
    let tokens = Lexer::legacy(text).tokenize()?.list;
    let words: Vec<&str> = tokens.iter().map(|token| token.source(text)).collect();
    let mut translated = String::with_capacity(text.len());
    let (mut index, mut copied) = (0, 0);
    // For each open parenthesis, the word before it, or SELECT if it holds a query.
    let mut owners = Vec::new();
    while let Some(rest @ [word, ..]) = words.get(index..) {
        let previous = words.get(index.wrapping_sub(1)).copied().unwrap_or_default();
        let owner = owners.last().copied().unwrap_or("SELECT");
        let change =
            disguise(previous, rest).or_else(|| Some((ignored(owner, previous, rest)?, String::new())));
        if let Some((count, replacement)) = change
            && let Some(last) = tokens.get(index + count - 1)
        {
            translated += text.get(copied..tokens[index].start as usize).unwrap_or_default();
            translated += &replacement;
            (index, copied) = (index + count, last.end as usize);
            continue;
        }
        if *word == "(" {
            let first = tokens.iter().skip(index).find(|token| token.symbol != "(");
            let is_query =
                first.is_some_and(|token| matches!(token.symbol, "select" | "with" | "values" | "table"));
            owners.push(if is_query { "SELECT" } else { previous });
        } else if *word == ")" {
            owners.pop();
        }
        index += 1;
    }
    Ok(translated + text.get(copied..).unwrap_or_default())
}

/// The number of words of a disguise that begins here, and what it stands for.
fn disguise(previous: &str, words: &[&str]) -> Option<(usize, String)> {
    let (count, meaning) = match (previous, words) {
        ("BETWEEN", ["!!", ..]) => (1, "SYMMETRIC "),
        (_, ["\"ROWS FROM\"", "(", ..]) => (1, "ROWS FROM "),
        ("BY", ["\"GROUP BY DISTINCT\"", ",", ..]) => (2, "DISTINCT "),
        ("(", ["WITH", "\"VALUES\"", "AS", "(", "SELECT", "1", ")", "VALUES", ..]) => (7, ""),
        ("FETCH", ["FIRST", count, ..]) => {
            let count = count.strip_prefix('\'')?.strip_suffix('\'')?.replace("''", "'");
            return Some((2, format!("FIRST ({count}\n)")));
        }
        (_, ["SUBSTR", "(", rest @ ..]) if has_keyword_arguments(rest) => (1, "SUBSTRING"),
        (_, ["DOUBLE", literal, ..]) if literal.starts_with('\'') => (1, "float8"),
        (_, [_, ".", name, "(", ..]) => (3, keyword_function(name)?),
        (_, [name, "(", ..]) if name.starts_with('"') => (1, keyword_function(name)?),
        (_, ["MINUS", "SELECT" | "ALL" | "DISTINCT" | "VALUES", ..]) => (1, "EXCEPT"),
        _ => return None,
    };
    Some((count, meaning.to_owned()))
}

/// The constructs that could be written like functions, with a schema or in quotes.
fn keyword_function(name: &str) -> Option<&'static str> {
    let mut keywords = ["coalesce", "greatest", "least", "nullif", "row"].into_iter();
    keywords.find(|keyword| name.trim_matches('"').eq_ignore_ascii_case(keyword))
}

fn has_keyword_arguments(mut words: &[&str]) -> bool {
    while words
        .first()
        .is_some_and(|word| !matches!(*word, "FROM" | "FOR" | "," | ")"))
    {
        words = &words[group_length(words)..];
    }
    matches!(words, ["FROM" | "FOR", ..])
}

/// The number of words of a clause without effect that begins here.
fn ignored(owner: &str, previous: &str, words: &[&str]) -> Option<usize> {
    let is_number = |word: &str| word.starts_with(|first: char| first.is_ascii_digit());
    Some(match (previous, words) {
        (_, ["IGNORE" | "RESPECT", "NULLS", next, ..]) if !matches!(*next, "FIRST" | "LAST") => 2,
        (_, ["PERCENT", "ROWS", "ONLY" | "WITH", ..]) => 1,
        ("UNION" | "INTERSECT" | "EXCEPT" | "ALL" | "DISTINCT", ["BY", "NAME", ..]) => 2,
        (
            _,
            [
                "GLOBAL",
                "JOIN" | "INNER" | "LEFT" | "RIGHT" | "FULL" | "CROSS",
                ..,
            ],
        ) if previous != "AS" => 1,
        ("SELECT" | "DISTINCT", ["TOP", rest @ ..]) => match rest {
            ["(", ..] => 1 + group_length(rest),
            [count, "PERCENT", ..] if is_number(count) => 3,
            [count, ..] if is_number(count) => 2,
            _ => return None,
        },
        (_, ["WITH", "(", ..]) => 1 + group_length(&words[1..]),
        (_, ["WITH", "OFFSET", "AS", ..]) => 4,
        (_, ["WITH", "OFFSET", ..]) => 2,
        (
            _,
            ["SORT" | "CLUSTER" | "DISTRIBUTE" | "CONNECT", "BY", ..]
            | ["START", "WITH", ..]
            | ["FOR", "JSON" | "XML" | "BROWSE", ..]
            | ["LATERAL", "VIEW", ..],
        ) => clause_length(words),
        ("(", ["DISTINCT" | "ALL", "*", ")", ..]) => 1,
        (_, [_, ".", ..]) if owner == "USING" => 2,
        ("YEAR" | "MONTH" | "DAY" | "HOUR" | "MINUTE", ["(", digits, ")", ..]) if is_number(digits) => 3,
        ("(", [digits, ",", ..]) if owner == "SECOND" && is_number(digits) => 2,
        (_, ["PREWHERE" | "QUALIFY", ..]) if owner == "SELECT" && ends_operand(previous) => {
            clause_length(words)
        }
        (_, ["LIMIT" | "SEPARATOR", ..])
            if owner.to_ascii_lowercase().ends_with("_agg") && ends_operand(previous) =>
        {
            clause_length(words)
        }
        ("YEAR" | "DAY" | "HOUR" | "MINUTE", ["TO", ..]) => return None,
        (_, ["TO" | ",", _, ")", ..]) if matches!(owner, "CEIL" | "FLOOR") => 2,
        (_, ["CHARACTERS" | "OCTETS", ")", ..]) if is_number(previous) => 1,
        ("VARCHAR" | "VARYING", ["(", "MAX", ")", ..]) => 3,
        _ => return None,
    })
}

/// Whether a clause can follow a word. After an operator or most keywords, a name comes instead.
fn ends_operand(word: &str) -> bool {
    let folded = word.to_ascii_lowercase();
    match keywords::lookup(&folded) {
        _ if matches!(&*folded, "null" | "true" | "false" | "end" | "asc" | "desc") => true,
        _ if matches!(&*folded, "by" | "between" | "zone" | "escape") => false,
        Some(keyword) => matches!(keyword.category, Category::Unreserved | Category::ColumnName),
        None => word.ends_with(|last: char| last.is_alphanumeric() || "_)]'\"".contains(last)),
    }
}

/// The number of words up to the parenthesis that closes the first one, or 1 for any other word.
fn group_length(words: &[&str]) -> usize {
    let mut depth = 0;
    let end = words.iter().position(|word| {
        depth += i32::from(*word == "(") - i32::from(*word == ")");
        depth <= 0
    });
    end.map_or(words.len(), |end| end + 1)
}

/// The number of words before the next clause of a query.
fn clause_length(words: &[&str]) -> usize {
    const ENDS: [&str; 13] = [
        ")",
        "WHERE",
        "GROUP",
        "HAVING",
        "WINDOW",
        "ORDER",
        "LIMIT",
        "OFFSET",
        "FETCH",
        "FOR",
        "UNION",
        "INTERSECT",
        "EXCEPT",
    ];
    let mut length = 1;
    while let Some(rest @ [word, ..]) = words.get(length..)
        && !ENDS.contains(word)
    {
        length += group_length(rest);
    }
    length
}

/// Moves the exclusion of a frame out of the name of the window that it extends.
pub(crate) fn translate_window(window: &mut Window) {
    let exclusions = [
        ("EXCLUDE CURRENT ROW", Some(Exclude::Current)),
        ("EXCLUDE GROUP", Some(Exclude::Group)),
        ("EXCLUDE TIES", Some(Exclude::Ties)),
    ];
    for (mark, exclusion) in exclusions {
        if let Some(rest) = window
            .base
            .as_ref()
            .and_then(|base| base.value.strip_prefix(mark))
        {
            window.base = rest.strip_prefix(' ').map(Ident::new);
            let default = Frame {
                units: FrameUnit::Range,
                start: FrameBound::UnboundedPreceding,
                end: None,
                exclusion,
            };
            window.frame.get_or_insert(default).exclusion = exclusion;
            return;
        }
    }
}

/// Replaces the names of types that PostgreSQL does not allow in a cast, and drops display widths.
pub(crate) fn translate_type(type_name: &mut TypeName) {
    if type_name.name.schema.is_some() {
        return;
    }
    let name = match type_name.name.name.as_str() {
        "double" => "float8",
        "text" => "text",
        "int2" | "smallserial" | "serial2" => "int2",
        "int4" | "serial" | "serial4" => "int4",
        "int8" | "bigserial" | "serial8" => "int8",
        _ => return,
    };
    type_name.name.name = name.to_owned();
    type_name.modifiers.clear();
}

/// `SELECT * FROM (query) AS subquery`
pub(crate) fn derived_table(query: Query, location: Location) -> Query {
    let alias = Some(Alias {
        name: Ident {
            value: "subquery".to_owned(),
            location,
        },
        columns: Vec::new(),
    });
    let select = Select {
        items: vec![SelectItem {
            expr: Expr {
                kind: ExprKind::Star(Vec::new()),
                location,
            },
            alias: None,
        }],
        from: vec![FromItem::Subquery {
            lateral: false,
            query: Box::new(query),
            alias,
        }],
        ..Select::default()
    };
    Query {
        location,
        ..Query::new(QueryBody::Select(Box::new(select)))
    }
}
