//! The default parser, which splits a text into tokens.
//!
//! What it finds is stored in tables and indexes, so it must never change. A URL or a hyphenated
//! word is one token, and then its parts follow.

use super::patterns::{self, is_letter, is_mark, run};
use meridian_sql_types::SqlResult;
use meridian_sql_types::interrupt::spend;

/// What a token counts as, with its dictionary.
const STEPS_PER_TOKEN: usize = 32;

/// The kind of a token. The numbers are those of `ts_token_type`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Kind {
    AsciiWord = 1,
    Word,
    NumWord,
    Email,
    Url,
    Host,
    Scientific,
    Version,
    NumPart,
    Part,
    AsciiPart,
    Blank,
    Tag,
    Protocol,
    NumHyphenated,
    AsciiHyphenated,
    Hyphenated,
    UrlPath,
    File,
    Decimal,
    Signed,
    Unsigned,
    Entity,
}

/// All kinds, with their aliases and descriptions.
pub const KINDS: [(Kind, &str, &str); 23] = [
    (Kind::AsciiWord, "asciiword", "Word, all ASCII"),
    (Kind::Word, "word", "Word, all letters"),
    (Kind::NumWord, "numword", "Word, letters and digits"),
    (Kind::Email, "email", "Email address"),
    (Kind::Url, "url", "URL"),
    (Kind::Host, "host", "Host"),
    (Kind::Scientific, "sfloat", "Scientific notation"),
    (Kind::Version, "version", "Version number"),
    (
        Kind::NumPart,
        "hword_numpart",
        "Hyphenated word part, letters and digits",
    ),
    (Kind::Part, "hword_part", "Hyphenated word part, all letters"),
    (
        Kind::AsciiPart,
        "hword_asciipart",
        "Hyphenated word part, all ASCII",
    ),
    (Kind::Blank, "blank", "Space symbols"),
    (Kind::Tag, "tag", "XML tag"),
    (Kind::Protocol, "protocol", "Protocol head"),
    (
        Kind::NumHyphenated,
        "numhword",
        "Hyphenated word, letters and digits",
    ),
    (Kind::AsciiHyphenated, "asciihword", "Hyphenated word, all ASCII"),
    (Kind::Hyphenated, "hword", "Hyphenated word, all letters"),
    (Kind::UrlPath, "url_path", "URL path"),
    (Kind::File, "file", "File or path name"),
    (Kind::Decimal, "float", "Decimal notation"),
    (Kind::Signed, "int", "Signed integer"),
    (Kind::Unsigned, "uint", "Unsigned integer"),
    (Kind::Entity, "entity", "XML entity"),
];

impl Kind {
    /// Whether the tokens after it repeat its text.
    pub fn is_compound(self) -> bool {
        matches!(
            self,
            Self::Url | Self::NumHyphenated | Self::AsciiHyphenated | Self::Hyphenated
        )
    }
}

/// A token's kind and length in bytes.
type Found = (Kind, usize);

/// What the next token is a part of.
#[derive(Clone, Copy)]
enum Within {
    Nothing,
    /// With the length of its host.
    Url(usize),
    UrlPath,
    Hyphenated,
}

/// The tokens of a text.
pub struct Tokens<'a> {
    rest: &'a str,
    within: Within,
    /// Inside `<script>` or `<style>`, everything but tags is blank.
    is_in_code: bool,
    /// The bytes that were read in vain for the ends of tags.
    searched: usize,
}

impl<'a> Tokens<'a> {
    pub fn new(text: &'a str) -> Self {
        Self {
            rest: text,
            within: Within::Nothing,
            is_in_code: false,
            searched: 0,
        }
    }

    fn find(&mut self) -> Found {
        let text = self.rest;
        match std::mem::replace(&mut self.within, Within::Nothing) {
            Within::Nothing => {}
            Within::Url(host) => {
                self.within = Within::UrlPath;
                return (Kind::Host, host);
            }
            Within::UrlPath => return (Kind::UrlPath, patterns::url_path(text)),
            Within::Hyphenated => {
                if let Some(found) = part(text) {
                    self.within = Within::Hyphenated;
                    return found;
                }
            }
        }
        if text.starts_with('<') {
            match patterns::tag(text, &mut self.is_in_code) {
                Ok(length) => return (Kind::Tag, length),
                Err(searched) => self.searched += searched,
            }
        }
        let found = if self.is_in_code { None } else { token(text, 0) };
        match found {
            Some((Kind::Host, host)) => match patterns::url_path(&text[host..]) {
                0 => (Kind::Host, host),
                path => {
                    self.within = Within::Url(host);
                    (Kind::Url, host + path)
                }
            },
            Some((kind, length)) => {
                if kind.is_compound() {
                    self.within = Within::Hyphenated;
                }
                (kind, length)
            }
            None => {
                let first = text.chars().next().map_or(0, char::len_utf8);
                let is_blank =
                    |c: char| c != '<' && (self.is_in_code || !is_alphanumeric(c) && !"-+&/".contains(c));
                (Kind::Blank, run(text, first, is_blank))
            }
        }
    }
}

impl<'a> Iterator for Tokens<'a> {
    type Item = SqlResult<(Kind, &'a str)>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.rest.is_empty() {
            return None;
        }
        let (kind, length) = self.find();
        let (token, rest) = self.rest.split_at_checked(length)?;
        if !kind.is_compound() {
            self.rest = rest;
        }
        let may_go_on = rest
            .strip_prefix(['.', '_', '-', '/', '@'])
            .is_some_and(|after| !after.starts_with(' '));
        let steps = if may_go_on {
            patterns::MAX_LOOKAHEAD / 2
        } else {
            STEPS_PER_TOKEN
        };
        let steps = steps + 4 * length + std::mem::take(&mut self.searched);
        Some(spend(steps).map(|()| (kind, token)))
    }
}

fn is_alphanumeric(c: char) -> bool {
    is_letter(c) || c.is_ascii_digit()
}

fn is_in_word(c: char) -> bool {
    is_alphanumeric(c) || is_mark(c)
}

/// The token at the start of a text, unless it is blank or a tag. `depth` counts the `@` before it.
pub(super) fn token(text: &str, depth: u8) -> Option<Found> {
    match text.chars().next()? {
        c if c.is_ascii_digit() => Some(unsigned(text, depth)),
        c if is_letter(c) => Some(word(text, depth)),
        '-' | '+' => signed(text),
        '&' => patterns::entity(text).map(|length| (Kind::Entity, length)),
        '~' | '/' | '.' => patterns::path(text, 0).map(|length| (Kind::File, length)),
        _ => None,
    }
}

fn digits(text: &str, start: usize) -> usize {
    run(text, start, |c| c.is_ascii_digit())
}

/// The end of a point and digits.
fn fraction(text: &str, start: usize) -> Option<usize> {
    text[start..]
        .starts_with('.')
        .then(|| digits(text, start + 1))
        .filter(|end| *end > start + 1)
}

fn exponent(text: &str, start: usize) -> Option<Found> {
    let signed = text[start..].strip_prefix(['e', 'E'])?;
    let first = start + 1 + usize::from(signed.starts_with(['+', '-']));
    Some((Kind::Scientific, digits(text, first))).filter(|(_, end)| *end > first)
}

/// The number whose first digits end at `whole`, if it has a fraction or an exponent.
fn real(text: &str, whole: usize) -> Option<Found> {
    let Some(end) = fraction(text, whole) else {
        return exponent(text, whole);
    };
    let version = std::iter::successors(fraction(text, end), |end| fraction(text, *end)).last();
    let longer = version
        .map(|end| (Kind::Version, end))
        .or_else(|| exponent(text, end));
    longer.or(Some((Kind::Decimal, end)))
}

fn signed(text: &str) -> Option<Found> {
    let whole = Some(digits(text, 1)).filter(|end| *end > 1)?;
    // A version has no sign, so that is blank.
    Some(real(text, whole).unwrap_or((Kind::Signed, whole))).filter(|(kind, _)| *kind != Kind::Version)
}

fn unsigned(text: &str, depth: u8) -> Found {
    let end = digits(text, 0);
    let found = exponent(text, end).or_else(|| patterns::address(text, depth));
    found
        .or_else(|| real(text, end))
        .unwrap_or_else(|| match text[end..].chars().next() {
            Some(c) if is_in_word(c) => word(text, depth),
            Some('/') => patterns::path(text, end).map_or((Kind::Unsigned, end), |end| (Kind::File, end)),
            _ => (Kind::Unsigned, end),
        })
}

/// Which of three kinds letters and digits make: all ASCII letters, all letters, or with digits.
fn classify(word: &str, [ascii, letters, numbered]: [Kind; 3]) -> Kind {
    match word.contains(|c: char| c.is_ascii_digit()) {
        true => numbered,
        false if word.is_ascii() => ascii,
        false => letters,
    }
}

fn word(text: &str, depth: u8) -> Found {
    if let Some(found) = patterns::address(text, depth) {
        return found;
    }
    let end = run(text, 0, is_in_word);
    let kind = classify(&text[..end], [Kind::AsciiWord, Kind::Word, Kind::NumWord]);
    let longer = match (kind, text[end..].chars().next()) {
        (Kind::AsciiWord | Kind::NumWord, Some('.' | '/')) => {
            patterns::path(text, end).map(|end| (Kind::File, end))
        }
        (Kind::AsciiWord, Some(':')) => text[end..]
            .starts_with("://")
            .then_some((Kind::Protocol, end + 3)),
        (Kind::NumWord, Some('@')) => patterns::email(text, end, depth),
        (_, Some('-')) => hyphenated(text, end),
        _ => None,
    };
    longer.unwrap_or((kind, end))
}

/// The end of a part of a hyphenated word, which is more than digits.
fn part_end(text: &str, start: usize) -> Option<usize> {
    let end = run(text, start, is_in_word);
    (text[start..].starts_with(is_alphanumeric) && end > digits(text, start)).then_some(end)
}

fn hyphenated(text: &str, first: usize) -> Option<Found> {
    let next = |end: &usize| text[*end..].starts_with('-').then(|| part_end(text, end + 1))?;
    let end = std::iter::successors(next(&first), next).last()?;
    let kinds = [Kind::AsciiHyphenated, Kind::Hyphenated, Kind::NumHyphenated];
    Some((classify(&text[..end], kinds), end))
}

fn part(text: &str) -> Option<Found> {
    if let Some(after) = text.strip_prefix('-') {
        return after.starts_with(is_in_word).then_some((Kind::Blank, 1));
    }
    let end = part_end(text, 0)?;
    Some((
        classify(&text[..end], [Kind::AsciiPart, Kind::Part, Kind::NumPart]),
        end,
    ))
}
