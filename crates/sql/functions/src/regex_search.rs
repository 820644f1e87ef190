//! Compiles regular expressions, caches them, and finds what they match.
//!
//! The crate `regex` does what it can, in linear time: it tells whether and where a match begins.
//! Back references, lookaround, and PostgreSQL's rules for ends and groups need `regex_matcher`.
//!
//! The crate cannot be interrupted, so it gets only work that is short at worst. Longer texts go to
//! `regex_stepper`, and larger expressions to `regex_matcher`.

use std::cell::RefCell;
use std::ops::Range;
use std::sync::{Arc, OnceLock};

use regex::{Regex, RegexBuilder};

use super::regex_automaton::Automaton;
use super::regex_matcher::Matcher;
use super::regex_stepper::{Stepper, Undecided};
use super::regex_syntax::{self, Options};
use super::regex_tree::Translated;
use meridian_sql_types::interrupt::{spend, tick};
use meridian_sql_types::{Context, SqlResult};

/// How many compiled expressions each thread caches. Most statements use one for many rows.
const CACHE_SIZE: usize = 16;
/// The memory limit of an expression that the crate compiles.
const MAX_COMPILED_BYTES: usize = 4 << 20;
/// The limit on the steps that the crate may need at worst, to read an expression or to search.
const MAX_UNINTERRUPTED_STEPS: usize = 4 << 20;
/// The work of compiling one state.
const STEPS_PER_STATE: usize = 128;
/// Of the expressions with more states or bytes, only the last one stays in the cache.
const MANY_STATES: usize = 20_000;

/// What a compiled expression is for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// To tell whether a text matches, which needs less.
    Test,
    /// To find the position of the match.
    Find,
}

/// An expression that is ready to match.
pub struct Compiled {
    translated: Translated,
    /// Unless the expression is large, or has back references or lookaround.
    regex: Option<Regex>,
    /// The steps that `regex` needs for a byte at worst.
    width: usize,
    /// Whether `regex` finds the same end and groups as PostgreSQL.
    is_unambiguous: bool,
    /// Made for the first long text.
    stepper: OnceLock<Option<Stepper>>,
    /// Made when `regex` does not serve alone.
    automaton: OnceLock<Automaton>,
    has_back_reference: bool,
    /// The number of groups that capture.
    pub groups: usize,
}

/// The byte ranges of a match and of its groups.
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
    /// The most recently used comes first.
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
        let root = &translated.root;
        let reading_steps = root.reading_steps(translated.folds_case());
        spend(reading_steps.saturating_add(root.width().saturating_mul(STEPS_PER_STATE)))?;
        let is_suitable = root.is_regular() && reading_steps <= MAX_UNINTERRUPTED_STEPS;
        let build = || {
            RegexBuilder::new(&root.pattern())
                .case_insensitive(translated.folds_case())
                .size_limit(MAX_COMPILED_BYTES)
                .build()
                .ok()
        };
        let compiled = Self {
            regex: is_suitable.then(build).flatten(),
            width: root.width().saturating_mul(1 + translated.groups / 8),
            is_unambiguous: root.choices() <= 1,
            stepper: OnceLock::new(),
            automaton: OnceLock::new(),
            has_back_reference: root.has_back_reference(),
            groups: translated.groups,
            translated,
        };

        let is_enough = compiled.regex.is_some() && (purpose == Purpose::Test || compiled.is_unambiguous);
        let states = if is_enough {
            compiled.width
        } else {
            compiled.automaton()?.edges.len()
        };
        Ok((compiled, states.max(pattern.len()) > MANY_STATES))
    }

    fn automaton(&self) -> SqlResult<&Automaton> {
        if let Some(automaton) = self.automaton.get() {
            return Ok(automaton);
        }
        // Building has interrupt points, at which another session must not wait for this one.
        let automaton = Automaton::new(&self.translated)?;
        Ok(self.automaton.get_or_init(|| automaton))
    }

    /// The crate's expression, if it searches so many bytes in a short time.
    fn regex_for(&self, bytes: usize) -> Option<&Regex> {
        let steps = bytes.saturating_mul(self.width);
        let regex = self.regex.as_ref().filter(|_| steps <= MAX_UNINTERRUPTED_STEPS)?;
        // The worst case is rare.
        tick(32 + steps / 16);
        Some(regex)
    }

    /// Where the first match from an offset on begins, if the crate can tell.
    fn known_start(&self, text: &str, from: usize) -> Result<Option<usize>, Undecided> {
        if let Some(regex) = self.regex_for(text.len() - from) {
            return Ok(regex.find_at(text, from).map(|found| found.start()));
        }
        if self.stepper.get().is_none() {
            tick(self.width.saturating_mul(STEPS_PER_STATE));
        }
        let build = || Stepper::new(self.regex.as_ref()?.as_str(), self.translated.folds_case());
        self.stepper
            .get_or_init(build)
            .as_ref()
            .ok_or(Undecided)?
            .next_start(text, from)
    }

    /// Whether the expression matches anywhere. For [`Purpose::Test`].
    pub fn is_match(&self, context: &Context, text: &str) -> SqlResult<bool> {
        if let Some(regex) = self.regex_for(text.len()) {
            return Ok(regex.is_match(text));
        }
        match self.known_start(text, 0) {
            Ok(start) => Ok(start.is_some()),
            Err(Undecided) => Ok(self.find(context, text, 0)?.is_some()),
        }
    }

    /// The first match that begins at an offset or later. For [`Purpose::Find`].
    pub fn find(&self, context: &Context, text: &str, mut from: usize) -> SqlResult<Option<Found>> {
        if from > text.len() {
            return Ok(None);
        }
        if self.is_unambiguous
            && let Some(regex) = self.regex_for(text.len() - from)
        {
            let captures = regex.captures_at(text, from);
            return Ok(captures.map(|all| all.iter().map(|group| Some(group?.range())).collect()));
        }
        let automaton = self.automaton()?;
        spend(32 + automaton.edges.len() / 16)?;
        let mut matcher = Matcher::new(automaton, text, context);
        let first = from;
        while from <= text.len() {
            let start = self
                .known_start(text, from)
                .or_else(|Undecided| matcher.next_start(from))?;
            let Some(start) = start else { break };
            if start == text.len() && from > first && !matcher.searches_to_end(first)? {
                break;
            }
            if let Some(found) = matcher.match_at(start, self.has_back_reference)? {
                return Ok(Some(found));
            }
            from = next_start(text, &(start..start));
        }
        Ok(None)
    }

    /// The first match that begins at an offset or later. Moves the offset to where the next one
    /// may begin; after an empty match this is one character later.
    pub fn advance(&self, context: &Context, text: &str, from: &mut usize) -> SqlResult<Option<Found>> {
        let found = self.find(context, text, *from)?;
        *from = found
            .as_ref()
            .map_or(usize::MAX, |found| next_start(text, &whole(found)));
        Ok(found)
    }
}

/// The byte range of the whole match.
pub fn whole(found: &Found) -> Range<usize> {
    found.first().cloned().flatten().unwrap_or_default()
}

/// Where the search for the next match begins. Beyond the end after an empty match there.
fn next_start(text: &str, found: &Range<usize>) -> usize {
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
    fn long_texts_are_searched_like_short_ones() {
        let context = Context::default();
        let patterns = [
            "",
            "a*",
            "a+?b",
            "(a|ab)(c|bcd)",
            "^a",
            "c$",
            "(?n)^b",
            r"\mb",
            r"\Y",
            r"(\d+)é",
            "(?i)É.",
            "x",
        ];
        for pattern in patterns {
            let new = || {
                Compiled::new(pattern, Options::default(), Purpose::Find)
                    .unwrap()
                    .0
            };
            let short = new();
            let long = Compiled {
                width: usize::MAX,
                ..new()
            };
            for text in ["", "aabcd abc", "a\nb 12éb c", "éé"] {
                assert_eq!(
                    long.is_match(&context, text).unwrap(),
                    short.is_match(&context, text).unwrap()
                );
                for (from, _) in text.char_indices() {
                    let [found, expected] = [&long, &short].map(|it| it.find(&context, text, from).unwrap());
                    assert_eq!(found, expected, "{pattern} in {text} from {from}");
                }
            }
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
        let found = words.find(&Context::default(), "h\u{e9}llo w\u{f6}rld", 0);
        assert_eq!(found.unwrap(), Some(vec![Some(0..6)]));
    }
}
