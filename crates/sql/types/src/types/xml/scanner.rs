//! Reads what is within a piece of markup: names, quoted values and attributes.

use super::names;
use crate::interrupt::tick;
use crate::scan::Scan;

/// Whether XML counts a character as white space.
pub fn is_space(c: char) -> bool {
    matches!(c, ' ' | '\t' | '\n' | '\r')
}

/// Whether XML allows a character at all.
pub(super) fn is_character(c: char) -> bool {
    is_space(c) || c >= ' ' && !matches!(c, '\u{fffe}' | '\u{ffff}')
}

/// The character of a reference like `&#10;` or `&#xA;`, given without `&#` and `;`.
pub(super) fn numbered_character(number: &str) -> Option<char> {
    let (digits, radix) = number
        .strip_prefix('x')
        .map_or((number, 10), |digits| (digits, 16));
    let code = u32::from_str_radix(digits, radix)
        .ok()
        .filter(|_| !digits.starts_with('+'))?;
    char::from_u32(code).filter(|c| is_character(*c))
}

/// The text that is still to be read.
pub(super) struct Scanner<'a>(pub(super) &'a str);

impl<'a> Scanner<'a> {
    /// Takes the text before a symbol, and the symbol.
    pub(super) fn until(&mut self, symbol: &str) -> Option<&'a str> {
        let taken;
        (taken, self.0) = self.0.split_once(symbol)?;
        tick(8 + taken.len());
        Some(taken)
    }

    /// Skips white space, and tells whether there was any.
    pub(super) fn spaces(&mut self) -> bool {
        !self.0.take_while(is_space).is_empty()
    }

    pub(super) fn name(&mut self) -> Option<&'a str> {
        self.0
            .starts_with(names::is_start)
            .then(|| self.0.take_while(names::is_part))
    }

    pub(super) fn quoted(&mut self) -> Option<&'a str> {
        let quote = ["\"", "'"].into_iter().find(|quote| self.0.eat(quote))?;
        self.until(quote)
    }

    /// Takes ` name = "value"` if it comes next.
    pub(super) fn attribute(&mut self) -> Option<(&'a str, &'a str)> {
        let mut ahead = Self(self.0);
        let name = ahead.spaces().then(|| ahead.name())??;
        ahead.spaces();
        ahead.0.eat("=").then(|| ahead.spaces())?;
        let value = ahead.quoted()?;
        *self = ahead;
        Some((name, value))
    }
}
