//! The parts of regular expressions that come from POSIX: its two older syntaxes, and the names of
//! characters.

use meridian_sql_types::interrupt::tick;
use meridian_sql_types::unicode;

/// The names of the ASCII characters but the letters, in their order. `/` separates synonyms.
const NAMES: &str = "\
    NUL SOH STX ETX EOT ENQ ACK BEL/alert BS/backspace HT/tab LF/newline VT/vertical-tab \
    FF/form-feed CR/carriage-return SO SI DLE DC1 DC2 DC3 DC4 NAK SYN ETB CAN EM SUB ESC IS4/FS \
    IS3/GS IS2/RS IS1/US space exclamation-mark quotation-mark number-sign dollar-sign \
    percent-sign ampersand apostrophe left-parenthesis right-parenthesis asterisk plus-sign comma \
    hyphen/hyphen-minus period/full-stop slash/solidus zero one two three four five six seven \
    eight nine colon semicolon less-than-sign equals-sign greater-than-sign question-mark \
    commercial-at left-square-bracket backslash/reverse-solidus right-square-bracket \
    circumflex/circumflex-accent underscore/low-line grave-accent left-brace/left-curly-bracket \
    vertical-line right-brace/right-curly-bracket tilde DEL";

/// The character that `[.name.]` stands for.
pub fn named_character(name: &str) -> Option<char> {
    tick(512);
    let mut all = ('\0'..='\x7f')
        .filter(|c| !c.is_ascii_alphabetic())
        .zip(NAMES.split(' '));
    all.find_map(|(c, names)| names.split('/').any(|known| known == name).then_some(c))
}

/// The syntax of an expression.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Flavor {
    /// That of PostgreSQL.
    #[default]
    Advanced,
    /// Without escapes and the uses of `?` that PostgreSQL adds.
    Extended,
    /// Without `|`, `+` and `?`, and with a backslash before parentheses and braces.
    Basic,
}

/// Writes an extended or a basic expression as an advanced one.
pub fn advanced(pattern: &str, flavor: Flavor) -> String {
    let (mut out, mut rest, mut depth) = (String::new(), pattern.chars(), 0_usize);
    let is_basic = flavor == Flavor::Basic;
    // Whether a basic expression or a group has just begun; with `^`, it still has for `*`.
    let (mut is_first, mut is_anchored, mut is_quantified) = (true, false, false);
    while let Some(c) = rest.next() {
        let (was_first, was_anchored) = (std::mem::take(&mut is_first), std::mem::take(&mut is_anchored));
        let follows_quantifier = std::mem::replace(&mut is_quantified, "*+?}(".contains(c));
        match (c, is_basic) {
            ('[', _) => bracket(&mut rest, &mut out),
            ('\\', _) => match rest.next() {
                Some(c @ ('(' | ')' | '{' | '}')) if is_basic => {
                    out.push(c);
                    is_first = c == '(';
                }
                Some(c @ '1'..='9') if is_basic => out.extend(['\\', c, '(', '?', '#', ')']),
                Some('<') if is_basic => out.push_str("\\m"),
                Some('>') if is_basic => out.push_str("\\M"),
                Some(c) if unicode::is_alphanumeric(c) => out.push(c),
                escaped => out.extend(['\\'].into_iter().chain(escaped)),
            },
            ('^', true) if was_first => {
                out.push(c);
                is_anchored = true;
            }
            ('$', true) if rest.as_str().is_empty() || rest.as_str().starts_with("\\)") => out.push(c),
            ('*', true) if !was_first && !was_anchored => out.push(c),
            ('^' | '$' | '*' | '|' | '+' | '?' | '(' | ')' | '{' | '}', true) => out.extend(['\\', c]),
            (')', false) if depth == 0 => out.push_str("\\)"),
            // A second quantifier, which is refused.
            ('?', false) if follows_quantifier => out.push('*'),
            _ => {
                depth = (depth + usize::from(c == '(')).saturating_sub(usize::from(c == ')'));
                out.push(c);
            }
        }
    }
    out
}

/// Copies `[...]`, in which a backslash is a character.
fn bracket(rest: &mut std::str::Chars<'_>, out: &mut String) {
    let text = rest.as_str();
    let members = text.strip_prefix('^').unwrap_or(text);
    let mut after = members.strip_prefix(']').unwrap_or(members);
    while let Some(c) = after.chars().next() {
        let close = [("[:", ":]"), ("[.", ".]"), ("[=", "=]")]
            .into_iter()
            .find(|(open, _)| after.starts_with(open));
        after = match close {
            Some((_, close)) => after[2..].split_once(close).map_or("", |(_, after)| after),
            None => &after[c.len_utf8()..],
        };
        if c == ']' {
            break;
        }
    }
    out.push('[');
    out.push_str(&text[..text.len() - after.len()].replace('\\', "\\\\"));
    *rest = after.chars();
}
