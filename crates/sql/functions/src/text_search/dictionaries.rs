//! Turns words into lexemes.
//!
//! Lexemes are stored in tables and indexes, so neither the stemmers, whose version is pinned, nor
//! the stop words may change. The stop words are those of the Snowball project.

use std::collections::{HashMap, HashSet};
use std::sync::LazyLock;

use rust_stemmers::{Algorithm, Stemmer};

use super::parser::{Kind, Tokens};
use meridian_sql_types::error::state;
use meridian_sql_types::interrupt::tick;
use meridian_sql_types::session::Notice;
use meridian_sql_types::types::text_search::MAX_LEXEME_BYTES;
use meridian_sql_types::types::text_search::configurations::{ENGLISH, LANGUAGES, Language, SIMPLE};
use meridian_sql_types::unicode::fold_case;
use meridian_sql_types::{Context, Oid, SqlError, SqlResult};

/// Longer words are no natural language, and are not stemmed.
const MAX_STEMMED_BYTES: usize = 1_000;

/// The file has a paragraph for each language, which begins with its name.
static STOP_WORDS: LazyLock<HashMap<&str, HashSet<&str>>> = LazyLock::new(|| {
    let paragraphs = include_str!("stop_words.txt").split("\n\n");
    let lists = paragraphs.filter_map(|paragraph| paragraph.split_once(":\n"));
    lists
        .map(|(language, words)| (language, words.split_whitespace().collect()))
        .collect()
});

/// Whether the dictionary of a language has stop words.
pub fn has_stop_words(language: &Language) -> bool {
    STOP_WORDS.contains_key(language.name)
}

/// The language whose dictionary a configuration uses for a kind of token, if it keeps those.
pub fn mapping(configuration: &'static Language, kind: Kind) -> Option<&'static Language> {
    Some(match kind {
        Kind::Blank | Kind::Tag | Kind::Protocol | Kind::Entity => return None,
        Kind::AsciiWord | Kind::AsciiHyphenated | Kind::AsciiPart if configuration.name == "russian" => {
            &ENGLISH
        }
        Kind::AsciiWord | Kind::AsciiHyphenated | Kind::AsciiPart => configuration,
        Kind::Word | Kind::Hyphenated | Kind::Part => configuration,
        _ => &SIMPLE,
    })
}

fn algorithm(language: &Language) -> Option<Algorithm> {
    Some(match language.name {
        "arabic" => Algorithm::Arabic,
        "danish" => Algorithm::Danish,
        "dutch" => Algorithm::Dutch,
        "english" => Algorithm::English,
        "finnish" => Algorithm::Finnish,
        "french" => Algorithm::French,
        "german" => Algorithm::German,
        "greek" => Algorithm::Greek,
        "hungarian" => Algorithm::Hungarian,
        "italian" => Algorithm::Italian,
        "norwegian" => Algorithm::Norwegian,
        "portuguese" => Algorithm::Portuguese,
        "romanian" => Algorithm::Romanian,
        "russian" => Algorithm::Russian,
        "spanish" => Algorithm::Spanish,
        "swedish" => Algorithm::Swedish,
        "tamil" => Algorithm::Tamil,
        "turkish" => Algorithm::Turkish,
        _ => return None,
    })
}

/// The lexeme of a word in the dictionary of a language; `None` for a stop word.
pub fn lexize(context: &Context, language: &Language, word: &str) -> Option<String> {
    tick(256);
    let mut word = fold_case(word);
    let is_stop_word = STOP_WORDS
        .get(language.name)
        .is_some_and(|all| all.contains(word.as_str()));
    if word.is_empty() || is_stop_word {
        return None;
    }
    // Later releases of the Russian stemmer begin with this step.
    if language.name == "russian" {
        word = word.replace('ё', "е");
    }
    let stem = algorithm(language)
        .filter(|_| word.len() <= MAX_STEMMED_BYTES)
        .map(|algorithm| {
            let older = || Stemmer::create(algorithm).stem(&word).into_owned();
            match context.postgres_version.is_18() {
                true => super::stems18::stem(language.name, &word, older),
                false => older(),
            }
        });
    Some(stem.filter(|stem| !stem.is_empty()).unwrap_or(word))
}

/// The language whose configuration or dictionary has this OID.
pub fn language(oid: Oid, ty: Oid) -> SqlResult<&'static Language> {
    let (kind, number): (_, fn(&Language) -> Oid) = match ty {
        Oid::REGCONFIG => ("configuration", |language| language.configuration),
        _ => ("dictionary", |language| language.dictionary),
    };
    LANGUAGES
        .iter()
        .find(|found| number(found) == oid)
        .ok_or_else(|| {
            let message = format!("text search {kind} with OID {oid} does not exist");
            SqlError::new(state::UNDEFINED_OBJECT, message)
        })
}

/// A token with what its dictionary makes of it.
pub struct Word<'a> {
    pub kind: Kind,
    pub text: &'a str,
    /// Its position: the number of words up to here, with stop words.
    pub place: usize,
    pub lexeme: Option<String>,
}

/// The tokens of a text, without those that are too long for a lexeme.
pub fn words<'a>(
    context: &'a Context,
    configuration: &'static Language,
    text: &'a str,
) -> impl Iterator<Item = SqlResult<Word<'a>>> {
    let mut place = 0;
    let tokens = Tokens::new(text);
    let tokens = tokens.filter(move |token| {
        let is_too_long = matches!(token, Ok((_, text)) if text.len() > MAX_LEXEME_BYTES);
        if is_too_long {
            let error = SqlError::over_limit("word is too long to be indexed").detail(format!(
                "Words longer than {MAX_LEXEME_BYTES} characters are ignored."
            ));
            context.objects.notify(Notice::new(error));
        }
        !is_too_long
    });
    tokens.map(move |token| {
        let (kind, text) = token?;
        let dictionary = mapping(configuration, kind);
        place += usize::from(dictionary.is_some());
        Ok(Word {
            kind,
            text,
            place,
            lexeme: dictionary.and_then(|language| lexize(context, language, text)),
        })
    })
}
