//! Matches by PostgreSQL's rules: the earliest match, and of those the longest or the shortest.
//! Then each part, from left to right, takes the longest or the shortest text that leaves the rest
//! a match. To divide the text, the automaton runs that part forward and the rest backward.

use std::ops::Range;

use ::regex_syntax::hir::Look;

use super::regex_automaton::{Automaton, Condition, Counts, Part, Shape, Span};
use super::regex_search::Found;
use crate::strings::lower;
use meridian_sql_types::interrupt::spend;
use meridian_sql_types::stack::with_stack;
use meridian_sql_types::{Context, SqlResult};

/// How the automaton moves through the text.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Walk {
    Forward,
    /// From the exit to the entry.
    Backward,
    /// Forward from every position, to find the earliest one where a match begins.
    Search,
}

/// A state, and where the match that has reached it began.
type Thread = (usize, usize);

/// One search in one text.
pub struct Matcher<'a> {
    automaton: &'a Automaton,
    text: &'a str,
    context: &'a Context,
    /// For each state the last round that has reached it.
    reached: Vec<usize>,
    round: usize,
    groups: Found,
}

impl<'a> Matcher<'a> {
    pub fn new(automaton: &'a Automaton, text: &'a str, context: &'a Context) -> Self {
        Self {
            automaton,
            text,
            context,
            reached: vec![0; automaton.edges.len()],
            round: 0,
            groups: vec![None; automaton.groups + 1],
        }
    }

    /// The first position from an offset on where a match may begin, if back references allow it.
    pub fn next_start(&mut self, from: usize) -> SqlResult<Option<usize>> {
        let (mut earliest, span) = (None, self.automaton.root.span);
        self.walk(span, from, self.text.len(), Walk::Search, &mut |start, _| {
            earliest = Some(start);
            true
        })?;
        Ok(earliest)
    }

    /// Whether PostgreSQL tries an empty match at the end of the text, after back references have
    /// failed in all candidates from an offset on. It goes on one character after the first end of
    /// a candidate, but not if that is the end of the text.
    pub fn searches_to_end(&mut self, mut from: usize) -> SqlResult<bool> {
        let (span, length) = (self.automaton.root.span, self.text.len());
        while from < length {
            let mut first_end = length;
            self.walk(span, from, length, Walk::Search, &mut |_, end| {
                first_end = end;
                false
            })?;
            match self.text[first_end..].chars().next() {
                Some(c) => from = first_end + c.len_utf8(),
                None => return Ok(true),
            }
        }
        Ok(false)
    }

    /// The match that begins at a position.
    pub fn match_at(&mut self, start: usize, has_back_reference: bool) -> SqlResult<Option<Found>> {
        let root = &self.automaton.root;
        let mut ends = Vec::new();
        match has_back_reference {
            true => ends = self.choices(root, start..self.text.len())?,
            false => self.walk(root.span, start, self.text.len(), Walk::Forward, &mut |_, end| {
                ends.clear();
                ends.push(end);
                !root.is_lazy
            })?,
        }
        while let Some(end) = ends.pop() {
            if self.divide(root, start..end)? {
                self.groups[0] = Some(start..end);
                return Ok(Some(self.groups.clone()));
            }
        }
        Ok(None)
    }

    /// Runs a part from `at` towards `limit`. `found` gets each start and end of a match, and tells
    /// whether to go on.
    fn walk(
        &mut self,
        span: Span,
        mut at: usize,
        limit: usize,
        walk: Walk,
        found: &mut dyn FnMut(usize, usize) -> bool,
    ) -> SqlResult<()> {
        let (automaton, is_backward) = (self.automaton, walk == Walk::Backward);
        let (first, last) = if is_backward { (span.1, span.0) } else { span };
        let (mut threads, mut next, mut open): (Vec<Thread>, Vec<Thread>, _) =
            (vec![(first, at)], Vec::new(), Vec::new());
        let mut is_seeking = walk == Walk::Search;
        while !threads.is_empty() {
            let c = match is_backward {
                true => self.text[limit..at].chars().next_back(),
                false => self.text[at..limit].chars().next(),
            };
            self.round += 1;
            let (round, mut earliest) = (self.round, usize::MAX);
            // The threads are in the order of their starts, so the earliest one gets each state.
            for (state, start) in threads.drain(..) {
                open.extend((start < earliest || walk != Walk::Search).then_some(state));
                while let Some(state) = open.pop() {
                    if std::mem::replace(&mut self.reached[state], round) == round {
                        continue;
                    }
                    if state == last {
                        if !found(start, at) {
                            return Ok(());
                        }
                        (earliest, is_seeking) = (start, false);
                        continue;
                    }
                    let edges = &automaton.edges[state][usize::from(is_backward)];
                    spend(1 + edges.len())?;
                    for edge in edges {
                        match edge.condition.map(|index| &automaton.conditions[index]) {
                            Some(Condition::Character(ranges)) => {
                                next.extend(c.filter(|c| contains(ranges, *c)).map(|_| (edge.target, start)));
                            }
                            Some(condition) if !self.holds(condition, at)? => {}
                            _ => open.push(edge.target),
                        }
                    }
                }
            }
            let Some(c) = c else { break };
            at = if is_backward {
                at - c.len_utf8()
            } else {
                at + c.len_utf8()
            };
            next.retain(|(_, start)| walk != Walk::Search || *start < earliest);
            next.extend(is_seeking.then_some((first, at)));
            std::mem::swap(&mut threads, &mut next);
        }
        Ok(())
    }

    /// Whether a zero-width assertion holds at a position.
    fn holds(&mut self, condition: &Condition, at: usize) -> SqlResult<bool> {
        match *condition {
            Condition::Character(_) => Ok(false),
            Condition::Place(look) => Ok(is_at(
                look,
                self.text[..at].chars().next_back(),
                self.text[at..].chars().next(),
            )),
            Condition::Around {
                span,
                is_behind,
                is_negated,
            } => {
                let (limit, walk) = if is_behind {
                    (0, Walk::Backward)
                } else {
                    (self.text.len(), Walk::Forward)
                };
                let mut matches = false;
                with_stack(|| {
                    self.walk(span, at, limit, walk, &mut |_, _| {
                        matches = true;
                        false
                    })
                })?;
                Ok(matches != is_negated)
            }
        }
    }

    /// The positions where a walk arrives, from the nearest.
    fn arrivals(&mut self, span: Span, at: usize, limit: usize, walk: Walk) -> SqlResult<Vec<usize>> {
        let (mut positions, mut memory, mut outcome) = (Vec::new(), self.context.memory.scratch(), Ok(()));
        self.walk(span, at, limit, walk, &mut |_, position| {
            positions.push(position);
            outcome = memory.add(2 * size_of::<usize>());
            outcome.is_ok()
        })?;
        outcome.map(|()| positions)
    }

    /// Where a part can end that begins with a range. What it prefers comes last.
    fn choices(&mut self, part: &Part, within: Range<usize>) -> SqlResult<Vec<usize>> {
        let mut ends = self.arrivals(part.span, within.start, within.end, Walk::Forward)?;
        if part.is_lazy {
            ends.reverse();
        }
        Ok(ends)
    }

    /// Sets the groups of a part for a text that its automaton accepts. Fails if a back reference
    /// does not match.
    fn divide(&mut self, part: &Part, range: Range<usize>) -> SqlResult<bool> {
        spend(1 + part.groups.len())?;
        self.groups[part.groups.clone()].fill(None);
        let matches = with_stack(|| match &part.shape {
            Shape::Plain => Ok(true),
            Shape::Group(number, inner) => {
                self.groups[*number] = Some(range.clone());
                self.divide(inner, range)
            }
            Shape::Sequence(parts) => self.divide_sequence(parts, part.span.1, range),
            Shape::Alternatives(parts) => {
                for part in parts {
                    let ends = self.arrivals(part.span, range.start, range.end, Walk::Forward)?;
                    if ends.last() == Some(&range.end) && self.divide(part, range.clone())? {
                        return Ok(true);
                    }
                }
                Ok(false)
            }
            Shape::Repeat(inner, counts) => self.divide_repeat(part, inner, *counts, range),
            Shape::BackReference(number, counts) => self.repeats(*number, *counts, range),
        })?;
        if !matches {
            self.groups[part.groups.clone()].fill(None);
        }
        Ok(matches)
    }

    fn divide_sequence(&mut self, parts: &[Part], exit: usize, range: Range<usize>) -> SqlResult<bool> {
        let (first, rest) = match parts {
            [] => return Ok(true),
            [only] => return self.divide(only, range),
            [first, rest @ ..] => (first, rest),
        };
        let starts = self.arrivals((first.span.1, exit), range.end, range.start, Walk::Backward)?;
        let mut middles = self.choices(first, range.clone())?;
        middles.retain(|middle| has(&starts, *middle));
        drop(starts);
        while let Some(middle) = middles.pop() {
            if self.divide(first, range.start..middle)?
                && with_stack(|| self.divide_sequence(rest, exit, middle..range.end))?
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Repetitions are empty only as far as the minimum count needs that.
    fn divide_repeat(
        &mut self,
        whole: &Part,
        inner: &Part,
        (min, max): Counts,
        range: Range<usize>,
    ) -> SqlResult<bool> {
        if range.is_empty() && min == 0 {
            // An empty repetition sets the groups, so a greedy part prefers it to none.
            if !inner.is_lazy && !self.choices(inner, range.clone())?.is_empty() {
                self.divide(inner, range)?;
            }
            return Ok(true);
        }
        let viable = match min {
            0 => Some(self.arrivals(whole.span, range.end, range.start, Walk::Backward)?),
            _ => None,
        };
        // For each repetition so far its start, and the ends that are left to try.
        let mut path = vec![(range.start, self.choices(inner, range.clone())?)];
        let (mut kept, mut memory) = (0_usize, self.context.memory.scratch());
        while let Some((start, mut ends)) = path.pop() {
            let Some(end) = ends.pop() else {
                kept = kept.saturating_sub(ends.capacity());
                continue;
            };
            path.push((start, ends));
            let count = path.len();
            let is_complete = end == range.end && count >= min;
            let is_needed = end > start || count < min && min - count >= range.end - end;
            let may_go_on = count < max && is_needed && viable.as_ref().is_none_or(|viable| has(viable, end));
            if !(is_complete || may_go_on) || !self.divide(inner, start..end)? {
                continue;
            }
            if is_complete {
                return Ok(true);
            }
            let ends = self.choices(inner, end..range.end)?;
            kept += ends.capacity();
            memory.at_least((kept + 8 * count) * size_of::<usize>())?;
            path.push((end, ends));
        }
        Ok(false)
    }

    /// Whether a text consists of copies of what a group has matched.
    fn repeats(&self, number: usize, (min, max): Counts, range: Range<usize>) -> SqlResult<bool> {
        let Some(group) = self.groups[number].clone() else {
            return Ok(false);
        };
        spend((group.len() + range.len()) / 4)?;
        let (copy, text) = (&self.text[group], &self.text[range]);
        let consists = |copy: &str, text: &str| match text.len().checked_div(copy.len()) {
            Some(count) => {
                (min..=max).contains(&count)
                    && text
                        .as_bytes()
                        .chunks(copy.len())
                        .all(|part| part == copy.as_bytes())
            }
            None => text.is_empty(),
        };
        Ok(consists(copy, text) || self.automaton.ignores_case && consists(&lower(copy), &lower(text)))
    }
}

/// Whether positions in descending order include one.
fn has(descending: &[usize], position: usize) -> bool {
    descending.binary_search_by(|other| position.cmp(other)).is_ok()
}

fn contains(ranges: &[(char, char)], c: char) -> bool {
    let next = ranges.get(ranges.partition_point(|(_, last)| *last < c));
    next.is_some_and(|(first, _)| *first <= c)
}

/// Whether an assertion holds between two characters.
fn is_at(look: Look, before: Option<char>, after: Option<char>) -> bool {
    let is_ascii = matches!(
        look,
        Look::WordAscii | Look::WordAsciiNegate | Look::WordStartAscii | Look::WordEndAscii
    );
    let is_word = |c: Option<char>| {
        c.is_some_and(|c| (c.is_ascii() || !is_ascii) && ::regex_syntax::is_word_character(c))
    };
    match look {
        Look::Start => before.is_none(),
        Look::End => after.is_none(),
        Look::StartLF => before.is_none_or(|c| c == '\n'),
        Look::EndLF => after.is_none_or(|c| c == '\n'),
        Look::WordStartAscii | Look::WordStartUnicode => !is_word(before) && is_word(after),
        Look::WordEndAscii | Look::WordEndUnicode => is_word(before) && !is_word(after),
        Look::WordAsciiNegate | Look::WordUnicodeNegate => is_word(before) == is_word(after),
        _ => is_word(before) != is_word(after),
    }
}
