//! Compiles regular expressions, caches them, and finds what they match.
//!
//! The crate `regex` does what it can, in linear time: it tells whether and where a match begins.
//! Back references, lookaround, and PostgreSQL's rules for ends and groups need `regex_matcher`.

use std::cell::RefCell;
use std::ops::Range;
use std::sync::Arc;

use regex::{Regex, RegexBuilder};

use super::regex_automaton::Automaton;
use super::regex_matcher::Matcher;
use super::regex_syntax::{self, Options};
use crate::effort::Effort;
use meridian_sql_types::{Context, SqlResult};

/// How many compiled expressions each thread caches. Most statements use one for many rows.
const CACHE_SIZE: usize = 16;
/// The memory limits of a compiled expression. Only the last one above the first limit stays in the
/// cache.
const MAX_COMPILED_BYTES: [usize; 2] = [4 << 20, 64 << 20];
/// An automaton with more states counts as such a large expression.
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
    /// Unless the expression has back references or lookaround.
    regex: Option<Regex>,
    /// Unless `regex` serves the purpose alone.
    automaton: Option<Automaton>,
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
        let written = root.is_regular().then(|| root.pattern());
        let build = |written: &str, bytes| {
            RegexBuilder::new(written)
                .case_insensitive(translated.options.ignores_case && !translated.options.is_ascii)
                .size_limit(bytes)
                .build()
        };
        let [small, large] = MAX_COMPILED_BYTES;
        let mut is_large = false;
        let regex = written.map(|written| {
            build(&written, small).or_else(|_| {
                is_large = true;
                build(&written, large).map_err(|_| regex_syntax::too_complex())
            })
        });
        let regex = regex.transpose()?;
        let is_enough = regex.is_some() && (purpose == Purpose::Test || root.choices() <= 1);
        let automaton = (!is_enough).then(|| Automaton::new(&translated)).transpose()?;
        is_large |= automaton
            .as_ref()
            .is_some_and(|automaton| automaton.edges.len() > MANY_STATES);
        let compiled = Self {
            regex,
            automaton,
            has_back_reference: root.has_back_reference(),
            groups: translated.groups,
        };
        Ok((compiled, is_large))
    }

    /// Whether the expression matches anywhere. For [`Purpose::Test`].
    pub fn is_match(&self, context: &Context, text: &str) -> SqlResult<bool> {
        match &self.regex {
            Some(regex) => Ok(regex.is_match(text)),
            None => Ok(self.find(&effort(context), text, 0)?.is_some()),
        }
    }

    /// The first match that begins at an offset or later. For [`Purpose::Find`].
    pub fn find(&self, effort: &Effort<'_>, text: &str, mut from: usize) -> SqlResult<Option<Found>> {
        let Some(automaton) = &self.automaton else {
            let regex = self.regex.as_ref().filter(|_| from <= text.len());
            let captures = regex.and_then(|regex| regex.captures_at(text, from));
            return Ok(captures.map(|all| all.iter().map(|group| Some(group?.range())).collect()));
        };
        effort.spend(automaton.edges.len() / 16)?;
        let mut matcher = Matcher::new(automaton, text, effort);
        let first = from;
        while from <= text.len() {
            let start = match &self.regex {
                Some(regex) => regex.find_at(text, from).map(|found| found.start()),
                None => matcher.next_start(from)?,
            };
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
    pub fn advance(&self, effort: &Effort<'_>, text: &str, from: &mut usize) -> SqlResult<Option<Found>> {
        let found = self.find(effort, text, *from)?;
        *from = found
            .as_ref()
            .map_or(usize::MAX, |found| next_start(text, &whole(found)));
        Ok(found)
    }
}

/// Counts the steps of one call of a function.
pub fn effort(context: &Context) -> Effort<'_> {
    Effort::new(context, "the regular expression")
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
    use meridian_sql_types::context::Clock;
    use meridian_sql_types::error::state;

    #[test]
    fn a_long_search_ends_at_the_timeout_of_its_statement() {
        let mut context = Context {
            clock: Clock::new(Arc::new(|| 2_000)),
            ..Context::default()
        };
        context.assign_setting("statement_timeout", "1", false).unwrap();
        let regex = compile(r"^(a*)*(a*)*\1\2b\1c", Options::default()).unwrap();
        let error = regex
            .is_match(&context, &format!("{0}b{0}ac", "a".repeat(200)))
            .unwrap_err();
        assert_eq!(error.code, state::QUERY_CANCELED);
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
        let found = words.find(&effort(&Context::default()), "h\u{e9}llo w\u{f6}rld", 0);
        assert_eq!(found.unwrap(), Some(vec![Some(0..6)]));
    }
}
