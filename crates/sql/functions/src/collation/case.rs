//! Case mapping under the collation C and under those of ICU.

use meridian_sql_types::interrupt::tick;
use meridian_sql_types::unicode;

const DOT_ABOVE: char = '\u{307}';

/// The case mapping of a collation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CaseRules {
    /// Only ASCII letters have a case.
    Ascii,
    /// Unicode's full mapping, which may change the length and depends on the context.
    Full,
    /// The full mapping, with the dotted and the dotless i as separate letters.
    Turkic,
}

impl CaseRules {
    /// The rules of an ICU locale.
    pub fn of_locale(tag: &str) -> Self {
        match tag.split(['-', '_']).next() {
            Some("tr" | "az") => Self::Turkic,
            _ => Self::Full,
        }
    }

    pub(super) fn lower(self, text: &str) -> String {
        match self {
            Self::Ascii => text.to_ascii_lowercase(),
            Self::Full => unicode::full_lower(text),
            Self::Turkic => unicode::full_lower(
                &text
                    .replace(&format!("I{DOT_ABOVE}"), "i")
                    .replace('İ', "i")
                    .replace('I', "ı"),
            ),
        }
    }

    pub(super) fn upper(self, text: &str) -> String {
        match self {
            Self::Ascii => text.to_ascii_uppercase(),
            Self::Full => unicode::full_upper(text),
            Self::Turkic => unicode::full_upper(&text.replace('i', "İ")),
        }
    }

    pub(super) fn initcap(self, mut text: &str) -> String {
        let mut result = String::with_capacity(text.len());
        while let Some(first) = text.chars().next() {
            let (word, rest) = text.split_at(self.word_length(text).max(first.len_utf8()));
            text = rest;
            if !self.is_alphanumeric(first) {
                result += word;
                continue;
            }
            result += &self.title(first);
            // The form of a sigma depends on the letters before it, including the first.
            let skipped = self.lower(first.encode_utf8(&mut [0; 4])).chars().count();
            result.extend(self.lower(word).chars().skip(skipped));
        }
        result
    }

    fn is_alphanumeric(self, character: char) -> bool {
        tick(16);
        unicode::is_alphanumeric(character) && (self != Self::Ascii || character.is_ascii())
    }

    /// The bytes of the word with which a text begins. For ICU, some punctuation joins words.
    fn word_length(self, text: &str) -> usize {
        let (mut characters, mut previous) = (text.char_indices().peekable(), ' ');
        while let Some((offset, character)) = characters.next() {
            let next = characters.peek().map_or(' ', |(_, next)| *next);
            let is_between = |test: fn(char) -> bool| test(previous) && test(next);
            let joins = match character {
                '_' | '\u{ad}' | '\u{300}'..='\u{36f}' => offset > 0,
                '\'' | '‘' | '’' | '.' => {
                    is_between(unicode::is_alphabetic) || is_between(unicode::is_numeric)
                }
                '·' => is_between(unicode::is_alphabetic),
                _ => false,
            };
            if !(self.is_alphanumeric(character) || joins && self != Self::Ascii) {
                return offset;
            }
            previous = character;
        }
        text.len()
    }

    /// The form of a letter at the beginning of a word.
    fn title(self, letter: char) -> String {
        match letter {
            'Ǆ'..='ǆ' => "ǅ".to_owned(),
            'Ǉ'..='ǉ' => "ǈ".to_owned(),
            'Ǌ'..='ǌ' => "ǋ".to_owned(),
            'Ǳ'..='ǳ' => "ǲ".to_owned(),
            // Georgian has capitals, but does not begin words with them.
            '\u{10d0}'..='\u{10ff}' => letter.to_string(),
            _ => {
                let upper = self.upper(letter.encode_utf8(&mut [0; 4]));
                let mut rest = upper.chars();
                String::from_iter(rest.next()) + &unicode::fold_case(rest.as_str())
            }
        }
    }
}
