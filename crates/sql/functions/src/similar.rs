//! SIMILAR TO, whose patterns become regular expressions.

use super::Function;
use super::args::{any, text};
use super::like::escape_character;
use meridian_sql_types::error::state;
use meridian_sql_types::interrupt::Pace;
use meridian_sql_types::limits;
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};

/// Where the translation is in `[...]`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Bracket {
    /// Outside.
    None,
    /// After `[`, where `^` negates and `]` is a character.
    Start,
    /// After `[^`, where `]` is a character.
    Negated,
    /// Further inside; the number of open brackets.
    Inside(u32),
}

/// Translates a pattern of SIMILAR TO. The escape character is the backslash unless it is given; an
/// empty one means none. Two escaped double quotes mark the part that `substring` returns: the part
/// before it is as short as possible, the marked one as long as possible.
pub fn translate(pattern: &str, escape: Option<&str>) -> SqlResult<String> {
    let escape = escape_character(escape)?;
    let mut result = String::from("^(?:");
    let (mut is_escaped, mut separators, mut bracket) = (false, 0, Bracket::None);
    for character in limits::REGEX.check(pattern)?.chars().paced() {
        if is_escaped {
            is_escaped = false;
            if character == '"' && bracket == Bracket::None {
                result += match separators {
                    0 => "){1,1}?(",
                    1 => "){1,1}(?:",
                    _ => {
                        return Err(SqlError::new(
                            state::INVALID_USE_OF_ESCAPE_CHARACTER,
                            "SQL regular expression may not contain more than two escape-double-quote \
                             separators",
                        ));
                    }
                };
                separators += 1;
            } else {
                result.push('\\');
                result.push(character);
                if matches!(bracket, Bracket::Start | Bracket::Negated) {
                    bracket = Bracket::Inside(1);
                }
            }
        } else if Some(character) == escape {
            is_escaped = true;
        } else if bracket != Bracket::None {
            if character == '\\' {
                result.push('\\');
            }
            result.push(character);
            bracket = next_in_bracket(bracket, character);
        } else {
            match character {
                '[' => {
                    result.push('[');
                    bracket = Bracket::Start;
                }
                '%' => result += ".*",
                '_' => result.push('.'),
                '(' => result += "(?:",
                '\\' | '.' | '^' | '$' => {
                    result.push('\\');
                    result.push(character);
                }
                _ => result.push(character),
            }
        }
    }
    Ok(result + ")$")
}

fn next_in_bracket(bracket: Bracket, character: char) -> Bracket {
    match (bracket, character) {
        (Bracket::Start, '^') => Bracket::Negated,
        (Bracket::Start | Bracket::Negated, '[') => Bracket::Inside(2),
        (Bracket::Inside(1), ']') => Bracket::None,
        (Bracket::Inside(depth), ']') => Bracket::Inside(depth - 1),
        (Bracket::Inside(depth), '[') => Bracket::Inside(depth + 1),
        (Bracket::Inside(depth), _) => Bracket::Inside(depth),
        _ => Bracket::Inside(1),
    }
}

/// The functions that the parser of PostgreSQL turns SIMILAR TO into.
pub const FUNCTIONS: &[Function] = &[
    Function::new("similar_to_escape", &[Oid::TEXT], Oid::TEXT, |_, args| {
        Ok(Datum::text(translate(text(args, 0)?, None)?))
    }),
    Function::new(
        "similar_to_escape",
        &[Oid::TEXT, Oid::TEXT],
        Oid::TEXT,
        |_, args| Ok(Datum::text(translate(text(args, 0)?, Some(text(args, 1)?))?)),
    ),
    Function::new("similar_escape", &[Oid::TEXT, Oid::TEXT], Oid::TEXT, |_, args| {
        let escape = any(args, 1)?.as_text();
        match any(args, 0)? {
            Datum::Text(pattern) => Ok(Datum::text(translate(pattern, escape)?)),
            _ => Ok(Datum::Null),
        }
    })
    .with_nulls(),
];
