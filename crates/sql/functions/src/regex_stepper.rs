//! Searches long texts with the lazy DFA of the crate `regex`, byte by byte, because the crate's
//! own searches cannot be interrupted.

use meridian_sql_types::interrupt::tick;
use parking_lot::Mutex;
use regex_automata::hybrid::LazyStateID;
use regex_automata::hybrid::dfa::{self, DFA};
use regex_automata::hybrid::regex::{Cache, Regex};
use regex_automata::util::syntax;
use regex_automata::{Anchored, Input};

/// The DFA has met a word boundary beside a character that is not ASCII.
pub struct Undecided;

/// The DFAs of an expression, for both directions.
pub struct Stepper {
    regex: Regex,
    /// The states found so far. A search takes them out, because it may have to wait.
    cache: Mutex<Option<Cache>>,
}

impl Stepper {
    /// Compiles a pattern in the syntax of the crate.
    pub fn new(pattern: &str, ignores_case: bool) -> Option<Self> {
        let regex = Regex::builder()
            .syntax(syntax::Config::new().case_insensitive(ignores_case))
            .dfa(
                DFA::config()
                    .unicode_word_boundary(true)
                    .skip_cache_capacity_check(true),
            )
            .build(pattern);
        Some(Self {
            regex: regex.ok()?,
            cache: Mutex::default(),
        })
    }

    /// Where the first match from an offset on begins.
    pub fn next_start(&self, text: &str, from: usize) -> Result<Option<usize>, Undecided> {
        let kept = || self.cache.lock();
        let cache = kept().take();
        let mut cache = cache.unwrap_or_else(|| self.regex.create_cache());
        let start = self.search(text, from, &mut cache);
        *kept() = Some(cache);
        start
    }

    fn search(&self, text: &str, from: usize, cache: &mut Cache) -> Result<Option<usize>, Undecided> {
        let (forward_cache, reverse_cache) = cache.as_parts_mut();
        let forward = self.regex.forward();
        let state = forward.start_state_forward(forward_cache, &Input::new(text).range(from..));
        let after = text.as_bytes()[from..].iter();
        let Some(length) = walk(
            forward,
            forward_cache,
            state.or(Err(Undecided))?,
            after,
            usize::MAX,
        )?
        else {
            return Ok(None);
        };
        let end = from + length;
        let reverse = self.regex.reverse();
        let input = Input::new(text).range(from..end).anchored(Anchored::Yes);
        let state = reverse.start_state_reverse(reverse_cache, &input);
        let before = text.as_bytes()[..end].iter().rev();
        let length = walk(reverse, reverse_cache, state.or(Err(Undecided))?, before, length)?;
        let start = length.map(|length| end - length);
        start
            .filter(|start| text.is_char_boundary(*start))
            .map(Some)
            .ok_or(Undecided)
    }
}

/// After how many bytes, up to `limit`, the DFA has matched last.
fn walk<'a>(
    dfa: &DFA,
    cache: &mut dfa::Cache,
    mut state: LazyStateID,
    mut bytes: impl Iterator<Item = &'a u8>,
    limit: usize,
) -> Result<Option<usize>, Undecided> {
    // A byte that leads to a new state costs as much as the NFA is large, but few bytes do.
    let steps = 1 + dfa.get_nfa().states().len() / 64;
    let mut matched = None;
    for length in 0..=limit {
        tick(steps);
        let byte = bytes.next();
        let next = match byte {
            Some(byte) => dfa.next_state(cache, state, *byte),
            None => dfa.next_eoi_state(cache, state),
        };
        state = next.or(Err(Undecided))?;
        // The DFA reports a match one byte after its end.
        if state.is_match() {
            matched = Some(length);
        } else if state.is_quit() {
            return Err(Undecided);
        }
        if state.is_dead() || byte.is_none() {
            break;
        }
    }
    Ok(matched)
}
