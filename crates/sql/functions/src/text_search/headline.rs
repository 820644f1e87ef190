//! `ts_headline`: the parts of a document that show best why it matches a query.

use std::cmp::Reverse;
use std::ops::Range;

use super::dictionaries::words;
use super::headline_options::Options;
use super::matching::{Document, matches};
use super::parser::Kind;
use crate::args::grow;
use meridian_sql_types::interrupt::{spend, tick};
use meridian_sql_types::types::text_search::configurations::Language;
use meridian_sql_types::types::text_search::query::{Lexeme, Query};
use meridian_sql_types::{Context, SqlResult};

/// A token of the document. One that matches several operands of the query is listed for each.
struct Token<'a> {
    kind: Kind,
    text: &'a str,
    place: usize,
    operand: Option<&'a Lexeme>,
    is_repeated: bool,
}

impl Token<'_> {
    /// Whether it counts towards MinWords and MaxWords.
    fn is_word(&self) -> bool {
        tick(1);
        !matches!(self.kind, Kind::Blank | Kind::Tag) && !self.kind.is_compound()
    }

    /// Equal operands are told apart, because each has its own copy of the token.
    fn is_for(&self, operand: &Lexeme) -> bool {
        tick(1);
        self.operand.is_some_and(|own| std::ptr::eq(own, operand))
    }

    fn is_hit(&self) -> bool {
        tick(1);
        self.operand.is_some() && !self.is_repeated
    }
}

impl Document for &[Token<'_>] {
    fn has(&self, lexeme: &Lexeme) -> bool {
        self.iter().any(|token| token.is_for(lexeme))
    }

    fn places(&self, lexeme: &Lexeme) -> Option<Vec<usize>> {
        let found = self.iter().filter(|token| token.is_for(lexeme));
        Some(found.map(|token| token.place).collect())
    }
}

struct Headline<'a> {
    tokens: Vec<Token<'a>>,
    options: &'a Options,
}

/// The headline of a text.
pub fn headline(
    context: &Context,
    configuration: &'static Language,
    text: &str,
    query: &Query,
    options: &Options,
) -> SqlResult<String> {
    let (mut tokens, mut memory) = (Vec::new(), context.memory.scratch());
    for word in words(context, configuration, text) {
        let word = word?;
        let token = |operand, is_repeated| Token {
            kind: word.kind,
            text: word.text,
            place: word.place,
            operand,
            is_repeated,
        };
        let lexeme = word.lexeme.as_deref();
        let mut operands = query
            .lexemes()
            .rev()
            .filter(|operand| lexeme.is_some_and(|word| operand.matches(word)));
        tokens.push(token(operands.next(), false));
        tokens.extend(operands.map(|operand| token(Some(operand), true)));
        spend(query.len())?;
        memory.at_least(2 * size_of_val(tokens.as_slice()))?;
    }
    let headline = Headline { tokens, options };
    let mut parts = match options.max_fragments {
        0 if options.highlights_all => vec![0..headline.tokens.len(); 1],
        0 => headline
            .best_excerpt(&headline.covers(query)?)?
            .into_iter()
            .collect(),
        _ => headline.best_fragments(&headline.covers(query)?)?,
    };
    if parts.is_empty() {
        parts.push(0..headline.after_words(0, options.min_words));
    }
    parts.sort_by_key(|part| part.start);
    let (mut out, mut end, mut memory) = (String::new(), None, context.memory.scratch());
    for part in parts {
        if end.is_some_and(|end| end < part.start) {
            out.push_str(&options.delimiter);
        }
        for token in &headline.tokens[part.start.max(end.unwrap_or(0)).min(part.end)..part.end] {
            write(token, options, &mut out);
            grow(&mut memory, out.len())?;
        }
        end = end.max(Some(part.end));
    }
    Ok(out)
}

fn write(token: &Token<'_>, options: &Options, out: &mut String) {
    match token.kind {
        kind if kind.is_compound() || token.is_repeated => {}
        Kind::Tag if !options.highlights_all => out.push(' '),
        _ if token.operand.is_some() => out.extend([options.start.as_str(), token.text, &options.stop]),
        _ => out.push_str(token.text),
    }
}

impl Headline<'_> {
    fn count(&self, range: Range<usize>, test: impl Fn(&Token<'_>) -> bool) -> usize {
        self.tokens[range].iter().filter(|token| test(token)).count()
    }

    fn words_in(&self, range: Range<usize>) -> usize {
        self.count(range, |token| token.is_word())
    }

    /// The end of so many words from a token on, or that of the document.
    fn after_words(&self, start: usize, count: usize) -> usize {
        let mut ends = (start..self.tokens.len()).filter(|at| self.tokens[*at].is_word());
        count.checked_sub(1).map_or(start, |skipped| {
            ends.nth(skipped).map_or(self.tokens.len(), |at| at + 1)
        })
    }

    /// Whether a headline may begin or end with a token: not with a number or a short word.
    fn is_good_end(&self, at: usize) -> bool {
        use Kind::{Decimal, Entity, Protocol, Scientific, Signed, Unsigned, Version};
        self.tokens.get(at).is_some_and(|token| {
            let is_poor = matches!(
                token.kind,
                Scientific | Version | Decimal | Signed | Unsigned | Protocol | Entity
            );
            token.is_hit() || token.is_word() && !is_poor && token.text.len() > self.options.short_word
        })
    }

    /// For each token of the query, the shortest run of tokens from there that matches.
    fn covers(&self, query: &Query) -> SqlResult<Vec<Range<usize>>> {
        let Some(root) = query.root() else {
            return Ok(Vec::new());
        };
        let longest = self.options.max_words.saturating_mul(10).max(100);
        let longest = longest.saturating_mul(self.options.max_fragments.max(1));
        let hits: Vec<usize> = (0..self.tokens.len())
            .filter(|at| self.tokens[*at].operand.is_some())
            .collect();
        let mut covers = Vec::new();
        for (index, first) in hits.iter().copied().enumerate() {
            for last in hits[index..].iter().take_while(|last| **last - first < longest) {
                let tokens = &self.tokens[first..=*last];
                spend(tokens.len() * query.len())?;
                if matches(root, &tokens) {
                    covers.push(first..last + 1);
                    break;
                }
            }
        }
        Ok(covers)
    }

    /// The excerpt that holds its whole cover, has the most hits, and ends well.
    fn best_excerpt(&self, covers: &[Range<usize>]) -> SqlResult<Option<Range<usize>>> {
        let mut best = None;
        for cover in covers {
            let excerpt = self.excerpt(cover);
            spend(cover.len() + excerpt.len())?;
            let hits = self.count(excerpt.clone(), |token| token.is_hit());
            let merit = (excerpt.end >= cover.end, hits, self.is_good_end(excerpt.end - 1));
            if best.as_ref().is_none_or(|(known, _)| merit > *known) {
                best = Some((merit, excerpt));
            }
        }
        Ok(best.map(|(_, excerpt)| excerpt))
    }

    /// Stretches or cuts a cover to between MinWords and MaxWords.
    fn excerpt(&self, cover: &Range<usize>) -> Range<usize> {
        let (min_words, max_words) = (self.options.min_words, self.options.max_words);
        let is_word = |at: usize| usize::from(self.tokens[at].is_word());
        let (mut start, mut end) = (
            cover.start,
            self.after_words(cover.start, max_words).min(cover.end),
        );
        let mut words = self.words_in(start..end);
        if words >= max_words {
            // PostgreSQL begins with the token after the cut, and so does this.
            let mut last = end.min(cover.end - 1);
            while words > min_words && last > start && !self.is_good_end(last) {
                words -= is_word(last);
                (end, last) = (last, last - 1);
            }
            return start..end;
        }
        while end < self.tokens.len()
            && words < max_words
            && !(words >= min_words && self.is_good_end(end - 1))
        {
            words += is_word(end);
            end += 1;
        }
        let mut is_long_enough = words >= min_words;
        while start > 0 && !is_long_enough {
            start -= 1;
            words += is_word(start);
            is_long_enough = words >= max_words || words >= min_words && self.is_good_end(start);
        }
        start..end
    }

    /// Cuts a cover into pieces of at most MaxWords, which begin and end with hits.
    fn pieces(&self, cover: &Range<usize>) -> Vec<Range<usize>> {
        let (mut pieces, mut start) = (Vec::new(), cover.start);
        let is_hit = |at: &usize| self.tokens[*at].is_hit();
        while start < cover.end {
            start = (start..cover.end).find(is_hit).unwrap_or(cover.end - 1);
            let limit = self.after_words(start, self.options.max_words);
            let end = match limit + 1 < cover.end {
                true => (start..=limit).rfind(is_hit).unwrap_or(start) + 1,
                false => cover.end,
            };
            pieces.push(start..end);
            start = end;
        }
        pieces
    }

    /// Up to MaxFragments pieces with the most hits in the fewest words, with some context.
    fn best_fragments(&self, covers: &[Range<usize>]) -> SqlResult<Vec<Range<usize>>> {
        let mut pieces: Vec<Range<usize>> = covers.iter().flat_map(|cover| self.pieces(cover)).collect();
        pieces.sort_by_cached_key(|piece| {
            (
                Reverse(self.count(piece.clone(), |token| token.is_hit())),
                self.words_in(piece.clone()),
            )
        });
        let mut chosen: Vec<Range<usize>> = Vec::new();
        for piece in pieces {
            spend(chosen.len() + piece.len())?;
            let is_free = chosen
                .iter()
                .all(|taken| taken.end <= piece.start || piece.end <= taken.start);
            if is_free && chosen.len() < self.options.max_fragments {
                let before = chosen
                    .iter()
                    .map(|taken| taken.end)
                    .filter(|end| *end <= piece.start)
                    .max();
                let after = chosen
                    .iter()
                    .map(|taken| taken.start)
                    .filter(|start| *start >= piece.end)
                    .min();
                chosen.push(self.stretched(piece, before.unwrap_or(0)..after.unwrap_or(self.tokens.len())));
            }
        }
        Ok(chosen)
    }

    /// Adds words on both sides of a piece, within the free tokens around it.
    fn stretched(&self, piece: Range<usize>, free: Range<usize>) -> Range<usize> {
        let spare = |range: Range<usize>| self.options.max_words.saturating_sub(self.words_in(range));
        let mut earlier = (free.start..piece.start)
            .rev()
            .filter(|at| self.tokens[*at].is_word());
        let skipped = (spare(piece.clone()) / 2).checked_sub(1);
        let earliest = skipped.map_or(piece.start, |skipped| earlier.nth(skipped).unwrap_or(free.start));
        let start = (earliest..piece.start)
            .find(|at| self.is_good_end(*at))
            .unwrap_or(piece.start);
        let latest = self.after_words(piece.end, spare(start..piece.end)).min(free.end);
        start
            ..(piece.end..latest)
                .rfind(|at| self.is_good_end(*at))
                .map_or(piece.end, |last| last + 1)
    }
}
