//! The stems of PostgreSQL 18.
//!
//! Its stemmers are those of no release of Snowball: they lie between 2.2 and 3.0. Most languages
//! have not changed since. For the others, a word takes its stem from 3.0 only if it meets a rule
//! that PostgreSQL 18 has too, and otherwise keeps the stem of the older release.

use waken_snowball::Algorithm;

/// The endings that the first step of the German stemmer can remove behind `et`.
const GERMAN_ENDINGS: [&str; 10] = ["", "e", "em", "en", "er", "ern", "es", "s", "erin", "erinnen"];

/// The stem of a word in lower case. `older`: gives the stem that databases of version 15 have.
pub(super) fn stem(language: &str, word: &str, older: impl FnOnce() -> String) -> String {
    let newer = |algorithm, word: &str| waken_snowball::stem(algorithm, word).into_owned();
    let algorithm = match language {
        "arabic" => Algorithm::Arabic,
        "danish" => Algorithm::Danish,
        "dutch" => Algorithm::DutchPorter,
        "finnish" => Algorithm::Finnish,
        "greek" => Algorithm::Greek,
        "hungarian" => Algorithm::Hungarian,
        "italian" => Algorithm::Italian,
        "portuguese" => Algorithm::Portuguese,
        "romanian" => Algorithm::Romanian,
        "russian" => Algorithm::Russian,
        "tamil" => Algorithm::Tamil,
        "turkish" => Algorithm::Turkish,
        "french" if word.contains(['ë', 'ï']) => Algorithm::French,
        "german" => {
            // Only 3.0 removes `et`. It keeps `ek`, and treats that alike in all other rules.
            let found = word
                .rsplit_once("et")
                .filter(|(_, ending)| GERMAN_ENDINGS.contains(ending));
            let Some((start, ending)) = found else {
                return newer(Algorithm::German, word);
            };
            let stem = newer(Algorithm::German, &format!("{start}ek{ending}"));
            return match stem.rsplit_once('k') {
                Some((start, ending)) => format!("{start}t{ending}"),
                None => stem,
            };
        }
        "english" => {
            // A double consonant stays behind a first vowel: `added` gives `add`.
            let stem = older();
            let is_short = matches!(stem.as_bytes(), [b'a' | b'e' | b'o', _]);
            return if is_short {
                newer(Algorithm::English, word)
            } else {
                stem
            };
        }
        "swedish" => {
            // More words than before lose the `t` of `öst`.
            let stem = older();
            let shorter = stem.ends_with("öst").then(|| newer(Algorithm::Swedish, word));
            return shorter.filter(|shorter| shorter.ends_with("ös")).unwrap_or(stem);
        }
        _ => return older(),
    };
    newer(algorithm, word)
}
