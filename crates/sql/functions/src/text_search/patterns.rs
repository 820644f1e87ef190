//! Recognizes the tokens with a syntax of their own: hosts, paths, tags and entities.
//!
//! Each function takes the text from the token's start, and returns where the token ends.

use icu_normalizer::properties::CanonicalCombiningClassMapBorrowed;

use super::parser::{Kind, token};
use meridian_sql_types::interrupt::{Pace, tick};
use meridian_sql_types::unicode;

/// How far a host or a path is looked for. Longer tokens give no lexeme anyway.
pub const MAX_LOOKAHEAD: usize = 2_048;
/// The maximum number of `@` that are followed in search of a host.
const MAX_DEPTH: u8 = 4;

/// Digits other than ASCII count as letters, as they do for the C library.
pub fn is_letter(c: char) -> bool {
    unicode::is_alphabetic(c)
        || c > '\u{600}' && c < '\u{2000}' && unicode::is_numeric(c)
        || ('０'..='９').contains(&c)
}

/// Whether a character combines with the letter before it, and so continues a word.
pub fn is_mark(c: char) -> bool {
    !c.is_ascii() && CanonicalCombiningClassMapBorrowed::new().get_u8(c) != 0
}

/// The end of the characters from `start` on that pass a test.
pub fn run(text: &str, start: usize, test: impl Fn(char) -> bool) -> usize {
    let rest = text.get(start..).unwrap_or_default();
    let other = rest.char_indices().paced().find(|(_, c)| !test(*c));
    tick(16);
    other.map_or(text.len(), |(at, _)| start + at)
}

/// A host with its port, or an e-mail address. A host ends with a point and two or more letters.
pub fn address(text: &str, depth: u8) -> Option<(Kind, usize)> {
    let (mut start, mut is_domain, mut host) = (0, false, None);
    while start < MAX_LOOKAHEAD {
        let end = run(text, start, |c| c.is_ascii_alphanumeric());
        let Some(label) = text.get(start..end).filter(|label| !label.is_empty()) else {
            break;
        };
        let is_last = is_domain && label.len() > 1 && label.bytes().all(|byte| byte.is_ascii_alphabetic());
        if is_last {
            host = Some((Kind::Host, end));
        }
        match text.as_bytes().get(end) {
            Some(separator @ (b'.' | b'-' | b'_')) => (start, is_domain) = (end + 1, *separator == b'.'),
            Some(b'@') => return email(text, end, depth).or(host),
            Some(b':') if is_last => {
                let port = run(text, end + 1, |c| c.is_ascii_digit());
                return Some((Kind::Host, if port > end + 1 { port } else { end }));
            }
            _ => break,
        }
    }
    host
}

/// The address whose `@` is at `at`.
pub fn email(text: &str, at: usize, depth: u8) -> Option<(Kind, usize)> {
    let (kind, length) = token(text.get(at + 1..).filter(|_| depth < MAX_DEPTH)?, depth + 1)?;
    (kind == Kind::Host).then_some((Kind::Email, at + 1 + length))
}

/// The length of the path of a URL; 0 if there is none.
pub fn url_path(text: &str) -> usize {
    if !text.starts_with('/') {
        return 0;
    }
    let end = run(text, 1, |c| c.is_ascii_graphic() && !"\"<>\\^`{|}".contains(c));
    if end > 1 { end } else { 0 }
}

/// The path of a file that goes on at `start`, with a point, a slash or a tilde.
pub fn path(text: &str, start: usize) -> Option<usize> {
    /// What has just been read.
    #[derive(Clone, Copy)]
    enum After {
        Nothing,
        Name,
        Slash,
        Tilde,
        FirstPoint,
        Point,
        TwoPoints,
        Extension,
    }
    use After::{Extension, FirstPoint, Name, Nothing, Point, Slash, Tilde, TwoPoints};
    let (mut after, mut end) = (if start == 0 { Nothing } else { Name }, None);
    for (at, byte) in text.bytes().enumerate().skip(start).paced() {
        let is_name = byte.is_ascii_alphanumeric() || byte == b'_';
        after = match (after, byte) {
            (Name | Slash | Tilde | Point | Extension, _) if is_name => Name,
            (Name, b'-') => Name,
            (Name, b'.') => Extension,
            (Nothing | Name | Tilde | FirstPoint | Point | TwoPoints, b'/') => Slash,
            (Nothing | Slash, b'~') => Tilde,
            (Nothing, b'.') => FirstPoint,
            (Slash, b'.') => Point,
            (FirstPoint | Point, b'.') => TwoPoints,
            _ => break,
        };
        if at > end.unwrap_or(start) + MAX_LOOKAHEAD {
            break;
        }
        let is_last = || {
            text[at + 1..]
                .chars()
                .next()
                .is_none_or(|c| c == '/' || c.is_whitespace())
        };
        if matches!(after, Name) || matches!(after, TwoPoints) && is_last() {
            end = Some(at + 1);
        }
    }
    end
}

fn is_name_start(c: char) -> bool {
    c.is_ascii_alphabetic() || ":_".contains(c)
}

fn is_in_name(c: char) -> bool {
    is_letter(c) || c.is_ascii_digit() || ":_.-".contains(c)
}

/// `&amp;`, `&#38;` or `&#x26;`
pub fn entity(text: &str) -> Option<usize> {
    let (start, end) = match text.as_bytes() {
        [_, b'#', b'x' | b'X', ..] => (3, run(text, 3, |c| c.is_ascii_hexdigit())),
        [_, b'#', ..] => (2, run(text, 2, |c| c.is_ascii_digit())),
        [_, first, ..] if is_name_start(char::from(*first)) => (1, run(text, 1, is_in_name)),
        _ => return None,
    };
    (end > start && text[end..].starts_with(';')).then_some(end + 1)
}

/// A tag, a declaration or a comment. Fails with the number of bytes that it has read.
pub fn tag(text: &str, is_in_code: &mut bool) -> Result<usize, usize> {
    match text.as_bytes() {
        [_, b'!', b'-', b'-', ..] => return text[4..].find("-->").map(|at| at + 7).ok_or(text.len()),
        [_, b'!', b'd' | b'D', ..] | [_, b'?', b'x', ..] => return attributes(text, 3),
        [_, b'/', first, ..] if first.is_ascii_alphabetic() => {}
        [_, first, ..] if is_name_start(char::from(*first)) => {}
        _ => return Err(0),
    }
    let end = run(text, 2, is_in_name);
    let (name, rest) = text.split_at(end);
    if rest.starts_with("/>") {
        return Ok(end + 2);
    }
    if !rest.starts_with(|c: char| c == '>' || c.is_whitespace()) {
        return Err(end);
    }
    let element = name.trim_start_matches(['<', '/']);
    if element.eq_ignore_ascii_case("script") || element.eq_ignore_ascii_case("style") {
        *is_in_code = !name.starts_with("</");
    }
    attributes(text, end)
}

fn attributes(text: &str, start: usize) -> Result<usize, usize> {
    let (mut chars, mut quote) = (text[start..].char_indices().paced(), None);
    while let Some((at, c)) = chars.next() {
        match (quote, c) {
            (Some(_), '\\') => _ = chars.next(),
            (Some(open), _) => quote = (c != open).then_some(open),
            (None, '>') => return Ok(start + at + 1),
            (None, '\'' | '"') => quote = Some(c),
            (None, _) if c.is_ascii_alphanumeric() || c.is_whitespace() || "=-_#/:.&?%~".contains(c) => {}
            (None, _) => return Err(start + at),
        }
    }
    Err(text.len())
}
