//! Reads a text from left to right, by shortening the slice that is still to be read.

use crate::interrupt::{Pace, tick};

/// The steps of a parser over the rest of its text. They can be interrupted.
pub trait Scan<'a> {
    /// The next character.
    fn peek(&self) -> Option<char>;

    /// Takes the next character.
    fn take_char(&mut self) -> Option<char>;

    /// Takes a symbol if it comes next.
    fn eat(&mut self, symbol: &str) -> bool;

    /// Takes characters as long as they pass a test.
    fn take_while(&mut self, is_wanted: fn(char) -> bool) -> &'a str;

    /// Takes decimal digits.
    fn digits(&mut self) -> &'a str {
        self.take_while(|c| c.is_ascii_digit())
    }
}

impl<'a> Scan<'a> for &'a str {
    #[inline]
    fn peek(&self) -> Option<char> {
        self.chars().next()
    }

    #[inline]
    fn take_char(&mut self) -> Option<char> {
        tick(16);
        let next = self.peek()?;
        *self = &self[next.len_utf8()..];
        Some(next)
    }

    #[inline]
    fn eat(&mut self, symbol: &str) -> bool {
        self.strip_prefix(symbol).map(|rest| *self = rest).is_some()
    }

    #[inline]
    fn take_while(&mut self, is_wanted: fn(char) -> bool) -> &'a str {
        tick(8);
        let end = self.char_indices().paced().find(|(_, c)| !is_wanted(*c));
        let taken;
        (taken, *self) = self.split_at(end.map_or(self.len(), |(at, _)| at));
        taken
    }
}
