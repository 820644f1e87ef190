//! Compiles regular expressions, keeps them, and finds what they match.

use std::cell::RefCell;
use std::ops::Range;
use std::sync::Arc;

use regex::{Regex, RegexBuilder};

use super::regex_syntax::{self, Options};
use super::regex_tree::Translated;
use meridian_sql_types::SqlResult;

/// How many compiled expressions each thread keeps. Most statements use one for many rows.
const CACHE_SIZE: usize = 16;
/// The most memory of a compiled expression. Only the last one above the first limit stays in the
/// cache.
const MAX_COMPILED_BYTES: [usize; 2] = [4 << 20, 64 << 20];

/// What a compiled expression is for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// To tell whether a text matches, which needs less.
    Test,
    /// To find the place of the match.
    Find,
}

/// An expression that is ready to match.
pub struct Compiled {
    /// Finds matches, unless there are `spans`.
    regex: Regex,
    /// Find where matches end if that depends on more than the first way to match: if quantifiers
    /// want different things, or alternatives differ in length. `regex` then only matches up to the
    /// end of a text, and finds the groups.
    spans: Vec<Regex>,
    /// Whether the shortest of the spans counts instead of the longest.
    is_lazy: bool,
    /// The number of groups that capture.
    pub groups: usize,
}

/// The places of a match and of its groups.
pub type Found = Vec<Option<Range<usize>>>;

/// A compiled expression with what it was made of.
struct Entry {
    pattern: String,
    options: Options,
    purpose: Purpose,
    is_large: bool,
    compiled: Arc<Compiled>,
}

thread_local! {
    /// The last one used comes first.
    static CACHE: RefCell<Vec<Entry>> = const { RefCell::new(Vec::new()) };
}

/// Compiles an expression to tell whether texts match.
pub fn compile(pattern: &str, options: Options) -> SqlResult<Arc<Compiled>> {
    cached(pattern, options, Purpose::Test)
}

/// Compiles an expression, or takes it from the cache.
pub fn cached(pattern: &str, options: Options, purpose: Purpose) -> SqlResult<Arc<Compiled>> {
    CACHE.with_borrow_mut(|cache| {
        let known = cache.iter().position(|entry| {
            entry.pattern == pattern && entry.options == options && entry.purpose == purpose
        });
        let entry = match known {
            Some(index) => cache.remove(index),
            None => {
                let (compiled, is_large) = Compiled::new(pattern, options, purpose)?;
                cache.retain(|entry| !(is_large && entry.is_large));
                cache.truncate(CACHE_SIZE - 1);
                Entry {
                    pattern: pattern.to_owned(),
                    options,
                    purpose,
                    is_large,
                    compiled: Arc::new(compiled),
                }
            }
        };
        let compiled = entry.compiled.clone();
        cache.insert(0, entry);
        Ok(compiled)
    })
}

impl Compiled {
    /// Compiles an expression, and tells whether it is a large one.
    fn new(pattern: &str, options: Options, purpose: Purpose) -> SqlResult<(Self, bool)> {
        let translated = regex_syntax::parse(pattern, options)?;
        let [small, large] = MAX_COMPILED_BYTES;
        match Self::within(&translated, purpose, small) {
            Ok(compiled) => Ok((compiled, false)),
            Err(_) => Self::within(&translated, purpose, large)
                .map(|compiled| (compiled, true))
                .map_err(|_| regex_syntax::too_complex()),
        }
    }

    /// Compiles an expression unless it needs more memory.
    fn within(translated: &Translated, purpose: Purpose, bytes: usize) -> Result<Self, regex::Error> {
        let greed = translated.mixed_greed();
        let orders = translated.orders();
        let is_simple = purpose == Purpose::Test || greed.is_none() && orders == 1;
        let bytes = if is_simple { bytes } else { bytes / (orders + 1) };
        let build = |pattern: &str| {
            RegexBuilder::new(pattern)
                .case_insensitive(translated.options.ignores_case && !translated.options.is_ascii)
                .size_limit(bytes)
                .build()
        };
        let as_written = translated.pattern(None, 0);
        let (regex, spans) = if is_simple {
            (build(&as_written)?, Vec::new())
        } else {
            let spans = (0..orders).map(|first| build(&translated.pattern(greed, first)));
            (
                build(&format!(r"(?:{as_written})\z"))?,
                spans.collect::<Result<_, _>>()?,
            )
        };
        Ok(Self {
            regex,
            spans,
            is_lazy: translated.is_lazy(),
            groups: translated.groups,
        })
    }

    /// Whether the expression matches anywhere. For [`Purpose::Test`].
    pub fn is_match(&self, text: &str) -> bool {
        self.regex.is_match(text)
    }

    /// The first match that begins at an offset or later. For [`Purpose::Find`].
    pub fn find(&self, text: &str, from: usize) -> Option<Found> {
        let places = |captures: regex::Captures<'_>| -> Found {
            captures
                .iter()
                .map(|group| group.map(|group| group.range()))
                .collect()
        };
        if from > text.len() {
            return None;
        }
        let Some(first) = self.spans.first() else {
            return self.regex.captures_at(text, from).map(places);
        };
        // All spans begin at the same place, because the order decides only about the end.
        let ends = self.spans.iter().filter_map(|span| span.find_at(text, from));
        let whole = if self.is_lazy {
            ends.min_by_key(regex::Match::end)?
        } else {
            ends.max_by_key(regex::Match::end)?
        };
        text.get(..whole.end())
            .and_then(|text| self.regex.captures_at(text, whole.start()))
            .or_else(|| first.captures_at(text, from))
            .map(places)
    }

    /// The first match that begins at an offset or later. Moves the offset to where the next one
    /// may begin; after an empty match this is one character later.
    pub fn advance(&self, text: &str, from: &mut usize) -> Option<Found> {
        let found = self.find(text, *from)?;
        *from = next_start(text, &whole(&found));
        Some(found)
    }

    /// All matches from an offset on, found when they are read.
    pub fn find_all(&self, text: &str, mut from: usize) -> impl Iterator<Item = Found> {
        std::iter::from_fn(move || self.advance(text, &mut from))
    }
}

/// The place of the whole match.
pub fn whole(found: &Found) -> Range<usize> {
    found.first().cloned().flatten().unwrap_or_default()
}

/// Where the search for the next match begins. Beyond the end after an empty match there.
pub fn next_start(text: &str, found: &Range<usize>) -> usize {
    if !found.is_empty() {
        return found.end;
    }
    let rest = text.get(found.end..).unwrap_or_default();
    found.end + rest.chars().next().map_or(1, char::len_utf8)
}

#[cfg(test)]
mod tests {
    use super::*;
    use meridian_sql_types::error::state;

    #[test]
    fn what_needs_more_than_linear_time_is_refused() {
        for pattern in [r"(a)\1", "a(?=b)", "a(?!b)", "(?<=a)b", "(?<!a)b"] {
            let error = cached(pattern, Options::default(), Purpose::Find).err().unwrap();
            assert_eq!(error.code, state::FEATURE_NOT_SUPPORTED, "{pattern}");
        }
    }

    #[test]
    fn large_expressions_are_refused() {
        for pattern in ["(((a{255}){255}){255}){255}".to_owned(), "(".repeat(100_000)] {
            let error = cached(&pattern, Options::default(), Purpose::Find).err().unwrap();
            assert_eq!(error.code, state::INVALID_REGULAR_EXPRESSION);
        }
    }

    #[test]
    fn expressions_of_applications_are_small_enough() {
        for pattern in [
            r"^[A-Za-z0-9._%+-]+@[A-Za-z0-9.-]+\.[A-Za-z]{2,}$",
            r"^(\w{1,63}|[a-z]{1,63})(\.\w{1,63})*$",
            r"^(?:https?|ftp)://(?:\w+|\[[0-9a-f:]+\]|\d{1,3}(?:\.\d{1,3}){3})(?::\d{1,5})?(?:/[^\s]{0,255})?$",
            r"^(?:\w{1,20}|\d+|[^a]{1,20}|x{3}|y+|z*|\s+|.{1,100})$",
        ] {
            cached(pattern, Options::default(), Purpose::Find)
                .unwrap_or_else(|error| panic!("{pattern}: {error}"));
        }
    }

    #[test]
    fn letters_of_all_languages_belong_to_words() {
        let words = cached(r"\w+", Options::default(), Purpose::Find).unwrap();
        assert_eq!(words.find_all("h\u{e9}llo w\u{f6}rld", 0).count(), 2);
    }
}
