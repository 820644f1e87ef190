//! The text search configurations and dictionaries. All are built in, with PostgreSQL's OIDs.

use crate::error::state;
use crate::{Oid, SqlError, SqlResult};

/// A language: one configuration, and one dictionary.
#[derive(Debug)]
pub struct Language {
    /// The name of the configuration.
    pub name: &'static str,
    /// The OID of the configuration. Columns of `regconfig` store it.
    pub configuration: Oid,
    /// The OID of the dictionary.
    pub dictionary: Oid,
}

const fn snowball(name: &'static str, configuration: u32) -> Language {
    Language {
        name,
        configuration: Oid(configuration),
        dictionary: Oid(configuration - 1),
    }
}

/// The configuration that only folds the case of words.
pub const SIMPLE: Language = Language {
    name: "simple",
    configuration: Oid(3_748),
    dictionary: Oid(3_765),
};
/// Its dictionary also serves the ASCII words of Russian.
pub const ENGLISH: Language = snowball("english", 13_164);

/// All of them.
pub static LANGUAGES: &[Language] = &[
    SIMPLE,
    snowball("arabic", 13_152),
    snowball("danish", 13_160),
    snowball("dutch", 13_162),
    ENGLISH,
    snowball("finnish", 13_166),
    snowball("french", 13_168),
    snowball("german", 13_170),
    snowball("greek", 13_172),
    snowball("hungarian", 13_176),
    snowball("italian", 13_182),
    snowball("norwegian", 13_188),
    snowball("portuguese", 13_190),
    snowball("romanian", 13_192),
    snowball("russian", 13_194),
    snowball("spanish", 13_198),
    snowball("swedish", 13_200),
    snowball("tamil", 13_202),
    snowball("turkish", 13_204),
];

/// The languages of PostgreSQL for which there is no stemmer.
const MISSING: &str = "armenian basque catalan hindi indonesian irish lithuanian nepali serbian yiddish";

/// The dictionary of the extension `unaccent`.
pub const UNACCENT: Oid = Oid(8_020);

impl Language {
    /// The name of the dictionary.
    pub fn dictionary_name(&self) -> String {
        match self.dictionary == SIMPLE.dictionary {
            true => self.name.to_owned(),
            false => format!("{}_stem", self.name),
        }
    }
}

/// The name of a value of `regconfig` or `regdictionary`.
pub fn name_of(oid: Oid, ty: Oid) -> Option<String> {
    let mut all = LANGUAGES.iter();
    match ty {
        Oid::REGCONFIG => Some(all.find(|found| found.configuration == oid)?.name.to_owned()),
        _ if oid == UNACCENT => Some("unaccent".to_owned()),
        _ => Some(all.find(|found| found.dictionary == oid)?.dictionary_name()),
    }
}

/// The value of `regconfig` or `regdictionary` that a name stands for, which may be qualified.
pub fn find(text: &str, ty: Oid) -> SqlResult<Oid> {
    let part = |part: &str| match part
        .trim()
        .strip_prefix('"')
        .and_then(|rest| rest.strip_suffix('"'))
    {
        Some(quoted) => quoted.to_owned(),
        None => part.trim().to_ascii_lowercase(),
    };
    let parts: Vec<String> = text.splitn(3, '.').map(part).collect();
    if parts
        .iter()
        .any(|part| part.is_empty() || part.contains(' ') && !text.contains('"'))
    {
        return Err(SqlError::new(state::INVALID_NAME, "invalid name syntax"));
    }
    let is_configuration = ty == Oid::REGCONFIG;
    let name = match parts.as_slice() {
        [name] | [_, name] if name == "unaccent" && !is_configuration => return Ok(UNACCENT),
        [name] => name.as_str(),
        [schema, name] if schema == "pg_catalog" => name,
        _ => "",
    };
    let found = LANGUAGES.iter().find_map(|language| match is_configuration {
        true => (language.name == name).then_some(language.configuration),
        false => (language.dictionary_name() == name).then_some(language.dictionary),
    });
    found.ok_or_else(|| {
        let kind = if is_configuration {
            "configuration"
        } else {
            "dictionary"
        };
        let what = format!("text search {kind} \"{}\"", parts.join("."));
        match MISSING
            .split(' ')
            .any(|missing| missing == name.trim_end_matches("_stem"))
        {
            true => SqlError::unsupported(what).hint("The configuration \"simple\" suits every language."),
            false => SqlError::new(state::UNDEFINED_OBJECT, format!("{what} does not exist")),
        }
    })
}
