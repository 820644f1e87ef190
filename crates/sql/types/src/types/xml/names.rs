//! The names of XML, and how SQL/XML maps identifiers to them.

use crate::unicode;

/// Follows a label in a stored definition that is escaped as the name of a column is, for which SQL
/// has no syntax. It is a comment, so that older releases can still read the definition.
pub const COLUMN_MARK: &str = "/*column*/";

/// Whether a name can begin with a character (XML 1.0, fifth edition).
pub fn is_start(c: char) -> bool {
    matches!(c, ':' | 'A'..='Z' | '_' | 'a'..='z' | '\u{c0}'..='\u{d6}' | '\u{d8}'..='\u{f6}'
        | '\u{f8}'..='\u{2ff}' | '\u{370}'..='\u{37d}' | '\u{37f}'..='\u{1fff}' | '\u{200c}'..='\u{200d}'
        | '\u{2070}'..='\u{218f}' | '\u{2c00}'..='\u{2fef}' | '\u{3001}'..='\u{d7ff}'
        | '\u{f900}'..='\u{fdcf}' | '\u{fdf0}'..='\u{fffd}' | '\u{10000}'..='\u{effff}')
}

/// Whether a name can have a character after its first one.
pub fn is_part(c: char) -> bool {
    is_start(c)
        || matches!(c, '-' | '.' | '0'..='9' | '\u{b7}' | '\u{300}'..='\u{36f}' | '\u{203f}'..='\u{2040}')
}

/// The name for an identifier, in which `_x0020_` stands for a space. `is_of_column`: colons and
/// the reserved beginning `xml` are escaped too.
pub fn from_identifier(identifier: &str, is_of_column: bool) -> String {
    let mut name = String::new();
    for (at, c) in identifier.char_indices() {
        let rest = &identifier[at..];
        let is_reserved = at == 0
            && rest
                .get(..3)
                .is_some_and(|start| start.eq_ignore_ascii_case("xml"));
        let is_plain = match c {
            ':' => at > 0 && !is_of_column,
            _ if rest.starts_with("_x") || is_reserved && is_of_column => false,
            // Earlier editions of XML allow no symbols.
            '\u{2000}'.. if c > '\u{ffff}' || !unicode::is_alphabetic(c) => false,
            _ if at == 0 => is_start(c),
            _ => is_part(c),
        };
        match is_plain {
            true => name.push(c),
            false => name.push_str(&format!("_x{:04X}_", u32::from(c))),
        }
    }
    name
}

/// The identifier from which a name was made.
pub fn to_identifier(name: &str) -> String {
    let (mut identifier, mut rest) = (String::new(), name);
    while let Some((before, after)) = rest.split_once("_x")
        && let Some((digits, after)) = after.split_once('_')
        && let Some(c) = u32::from_str_radix(digits, 16).ok().and_then(char::from_u32)
    {
        identifier.push_str(before);
        identifier.push(c);
        rest = after;
    }
    identifier + rest
}
