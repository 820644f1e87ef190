//! The unread part of the input that is in memory. Parsers work on it as a slice, and ask for more
//! if a record goes beyond it.

use std::io::{ErrorKind, Read};

use super::problem::{Place, Problem};

/// Room for the longest value with every byte escaped, and for columns that are left out.
pub(super) const MAX_RECORD_BYTES: usize = 16 << 20;
pub(super) const TOO_LONG: &str = "the record that begins here is longer than 16 MiB";
const READ_BYTES: usize = 64 << 10;

pub(super) struct Window<'a> {
    input: Box<dyn Read + 'a>,
    buffer: Vec<u8>,
    /// `start <= buffer.len()`. The bytes before it are consumed.
    start: usize,
    place: Place,
    after_return: bool,
    is_complete: bool,
}

impl<'a> Window<'a> {
    pub(super) fn new(input: Box<dyn Read + 'a>) -> Self {
        Self {
            input,
            buffer: Vec::new(),
            start: 0,
            place: Place::START,
            after_return: false,
            is_complete: false,
        }
    }

    pub(super) fn bytes(&self) -> &[u8] {
        &self.buffer[self.start..]
    }

    /// Where the window begins.
    pub(super) fn place(&self) -> Place {
        self.place
    }

    /// The line and column of a byte of the window.
    pub(super) fn place_of(&self, offset: usize) -> Place {
        match &self.bytes()[..offset] {
            [b'\n', rest @ ..] if self.after_return => self.place.after(rest),
            before => self.place.after(before),
        }
    }

    /// Whether the window reaches to the end of the input.
    pub(super) fn is_complete(&self) -> bool {
        self.is_complete
    }

    pub(super) fn consume(&mut self, count: usize) {
        if count > 0 {
            self.place = self.place_of(count);
            self.start += count;
            self.after_return = self.buffer[self.start - 1] == b'\r';
        }
    }

    /// Reads more, or finds the end. Returns false if the window cannot change any more.
    pub(super) fn grow(&mut self) -> Result<bool, Problem> {
        let size = self.bytes().len();
        if self.is_complete || size > MAX_RECORD_BYTES {
            return Ok(false);
        }
        // A short record from a slow pipe must not wait for later ones. A long one is parsed again
        // after each call, so its window doubles.
        let wanted = if size < READ_BYTES { size } else { 2 * size };
        self.fill(wanted.min(MAX_RECORD_BYTES) + 1)?;
        Ok(true)
    }

    /// Reads until the window has this size or the input ends.
    pub(super) fn fill(&mut self, size: usize) -> Result<(), Problem> {
        while self.bytes().len() < size && !self.is_complete {
            self.buffer.drain(..std::mem::take(&mut self.start));
            let mut chunk = [0; READ_BYTES];
            match self.input.read(&mut chunk) {
                Ok(0) => self.is_complete = true,
                Ok(read) => self.buffer.extend_from_slice(&chunk[..read]),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(unreadable(self.place_of(self.bytes().len()), &error)),
            }
        }
        Ok(())
    }

    /// The offset of the first such byte at or after `from`.
    pub(super) fn find(&mut self, from: usize, is_wanted: fn(&u8) -> bool) -> Result<Option<usize>, Problem> {
        loop {
            let found = self.bytes()[from..].iter().position(is_wanted);
            if found.is_some() || !self.grow()? {
                return Ok(found.map(|found| from + found));
            }
        }
    }

    /// The first byte at or after `from` that is no white space.
    pub(super) fn first_visible(&mut self, from: usize) -> Result<Option<u8>, Problem> {
        let found = self.find(from, |byte| !byte.is_ascii_whitespace())?;
        Ok(found.map(|offset| self.bytes()[offset]))
    }

    /// The end of the line that contains the offset.
    pub(super) fn line_end(&mut self, from: usize) -> Result<usize, Problem> {
        match self.find(from, is_line_end)? {
            Some(end) => Ok(end),
            None if self.is_complete => Ok(self.bytes().len()),
            None => Err(Problem::new(self.place, TOO_LONG)),
        }
    }
}

pub(super) fn is_line_end(byte: &u8) -> bool {
    matches!(byte, b'\r' | b'\n')
}

pub(super) fn unreadable(place: Place, error: &std::io::Error) -> Problem {
    Problem::new(
        place,
        format!("reading failed: {error}; check that the file is complete and undamaged"),
    )
}
