//! Chooses the columns of CSV, or the fields of JSON, that hold keys and values.

use super::problem::{Place, Problem, excerpt, listed};
use super::{Notes, Options};

/// `--value '*'`
pub(super) const REST: &str = "*";

const KEY_WORDS: &str = "key keys k id pk uuid sku identifier schlüssel schluessel clé cle clef clave chave \
    chiave sleutel nyckel klucz ключ 键 キー";
/// These name the keys only beside a column of values.
const LABEL_WORDS: &str = "name code setting property parameter variable option field item path";
const VALUE_WORDS: &str = "value values val v data content payload wert valeur valor valore waarde värde \
    wartość значение 值 値";
const OTHER_WORDS: &str = "address age amount balance body category city col column comment count country \
    customer date description email label message note phone price product quantity score status text title \
    total type url user username";

/// The positions of the chosen columns.
#[derive(Clone, Copy)]
pub(super) struct Chosen {
    pub(super) key: usize,
    /// `None`: all others, as a JSON object.
    pub(super) value: Option<usize>,
}

fn is_among(words: &str, name: &str) -> bool {
    let name = name
        .trim_matches(|letter: char| !letter.is_alphanumeric())
        .to_lowercase();
    words.split(' ').any(|word| word == name)
}

/// The last word says what a column is: `customer_id`.
fn last_word(name: &str) -> &str {
    name.trim().rsplit([' ', '_']).next().unwrap_or(name)
}

pub(super) fn means_key(name: &str) -> bool {
    is_among(KEY_WORDS, last_word(name))
}

pub(super) fn means_value(name: &str) -> bool {
    is_among(VALUE_WORDS, last_word(name))
}

/// Whether columns are often called so.
pub(super) fn is_usual_name(name: &str) -> bool {
    let unnumbered = name.trim_end_matches(|letter: char| letter.is_ascii_digit());
    let mut lists = [KEY_WORDS, LABEL_WORDS, VALUE_WORDS, OTHER_WORDS].into_iter();
    lists.any(|words| is_among(words, last_word(name))) || is_among("col column", unnumbered)
}

fn positions(names: &[String], fits: impl Fn(&str) -> bool) -> Vec<usize> {
    (0..names.len()).filter(|at| fits(&names[*at])).collect()
}

/// The columns with exactly this name, or else with this name in another letter case.
pub(super) fn named(names: &[String], wanted: &str) -> Vec<usize> {
    let exact = positions(names, |name| name == wanted);
    if !exact.is_empty() {
        return exact;
    }
    let wanted = wanted.to_lowercase();
    positions(names, |name| name.trim().to_lowercase() == wanted)
}

/// The column that an option names or numbers. Without the option, the one called like it.
fn find(
    names: &[String],
    option: &'static str,
    given: Option<&str>,
    place: Place,
) -> Result<Option<usize>, Problem> {
    let wanted = given.unwrap_or(option.trim_start_matches('-'));
    match named(names, wanted)[..] {
        [only] => Ok(Some(only)),
        [] if given.is_none() => Ok(None),
        [] => match wanted.parse::<usize>() {
            Ok(number) if (1..=names.len()).contains(&number) => Ok(Some(number - 1)),
            _ => Err(Problem::new(
                place,
                format!(
                    "there is no column {wanted}; give {option} one of: {}",
                    listed(names)
                ),
            )),
        },
        [first, second, ..] => {
            let [first, second] = [first, second].map(|at| (at + 1).to_string());
            Err(Problem::new(
                place,
                format!("columns {first} and {second} are both called {wanted}"),
            )
            .remedy(format!("to use column {first}"), &[(option, &first)])
            .remedy(format!("to use column {second}"), &[(option, &second)]))
        }
    }
}

/// Chooses by the options, and guesses what they leave open. Columns without a name are not
/// guessed.
pub(super) fn choose(
    names: &[String],
    options: &Options,
    place: Place,
    notes: &mut Notes,
) -> Result<Chosen, Problem> {
    let takes_rest = options.value_name() == REST;
    let mut key = find(names, "--key", options.key.as_deref(), place)?;
    let mut value = match takes_rest {
        true => None,
        false => find(names, "--value", options.value.as_deref(), place)?,
    };
    let given = (key, value);
    let only = |fits: fn(&str) -> bool, taken: Option<usize>| {
        let mut found = positions(names, fits).into_iter().filter(|at| Some(*at) != taken);
        found.next().filter(|_| found.next().is_none())
    };
    key = key.or_else(|| only(means_key, value));
    let used = positions(names, |name| !name.is_empty());
    if !takes_rest {
        value = value.or_else(|| only(means_value, key));
        if used.len() == 2 {
            let other = |taken| used.iter().copied().find(|at| Some(*at) != taken);
            key = key.or_else(|| other(value));
            value = value.or_else(|| other(key));
        } else if value.is_some() && !names.iter().any(|name| means_key(name)) {
            key = key.or_else(|| only(|name| is_among(LABEL_WORDS, name), value));
        }
    }
    let Some(key) = key.filter(|_| takes_rest || value.is_some()) else {
        return Err(undecided(names, &used, key, value, place));
    };
    if given != (Some(key), value) {
        let values = value.map_or("all others".to_owned(), |at| excerpt(&names[at]));
        notes.add(format!(
            "columns: keys from {}, values from {values}",
            excerpt(&names[key])
        ));
    }
    Ok(Chosen { key, value })
}

fn undecided(
    names: &[String],
    used: &[usize],
    key: Option<usize>,
    value: Option<usize>,
    place: Place,
) -> Problem {
    let key = key.or_else(|| used.iter().copied().find(|at| Some(*at) != value));
    let value = value.or_else(|| used.iter().copied().rfind(|at| Some(*at) != key));
    let Some((key, value)) = key.zip(value) else {
        return Problem::new(
            place,
            format!(
                "keys and values need two columns, but there is only: {}",
                listed(names)
            ),
        );
    };
    let (key, value) = (names[key].as_str(), names[value].as_str());
    Problem::new(
        place,
        format!("choose the columns with keys and values among: {}", listed(names)),
    )
    .remedy("to store one column", &[("--key", key), ("--value", value)])
    .remedy(
        "to store all others as JSON",
        &[("--key", key), ("--value", REST)],
    )
}
