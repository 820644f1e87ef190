//! Finds the lines of text and CSV in data that arrives in parts of any size.

use meridian_sql_types::{SqlError, SqlResult};

use super::format::{Format, FormatKind, malformed};

/// The search for the end of a line.
#[derive(Default)]
pub(super) struct Lines {
    /// How the first line has ended. All others must end in the same way.
    ending: Option<&'static [u8]>,
    /// How much of the current line was searched, and whether that ends within quotes.
    searched: usize,
    is_quoted: bool,
}

/// What the data begins with.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Found {
    /// A line of this length, and where the next one begins.
    Line(usize, usize),
    /// The end of the data, after a last line of this length unless that is 0.
    End(usize),
    /// More data must come first.
    Incomplete,
}

impl Lines {
    /// Searches data that begins with the current line. `is_last`: no more will come.
    pub(super) fn next(&mut self, data: &[u8], format: &Format, is_last: bool) -> SqlResult<Found> {
        let is_csv = format.kind == FormatKind::Csv;
        let is_plain = |byte: &&u8| {
            !matches!(**byte, b'\r' | b'\n' | b'\\') && **byte != format.quote && **byte != format.escape
        };
        loop {
            let unsearched = data.get(self.searched..).unwrap_or_default();
            self.searched += unsearched.iter().take_while(is_plain).count();
            let at = self.searched;
            let rest = data.get(at..).unwrap_or_default();
            // The longest thing to recognize is `\.` with CR and LF.
            let is_clear = |(byte, _): &(&u8, _)| {
                is_last || rest.len() >= 4 || ![b'\r', b'\\', format.escape].contains(byte)
            };
            let Some((&byte, after)) = rest.split_first().filter(is_clear) else {
                return Ok(if is_last {
                    Found::End(data.len())
                } else {
                    Found::Incomplete
                });
            };
            let mut length = 1;
            if self.is_quoted {
                let is_special = |next: &u8| *next == format.quote || *next == format.escape;
                if byte == format.escape && after.first().is_some_and(is_special) {
                    length = 2;
                } else if byte == format.quote {
                    self.is_quoted = false;
                }
            } else if is_csv && byte == format.quote {
                self.is_quoted = true;
            } else if byte == b'\r' || byte == b'\n' {
                let ending = self.ending_at(rest).ok_or_else(|| stray(byte, is_csv))?;
                (self.ending, self.searched) = (Some(ending), 0);
                return Ok(Found::Line(at, at + ending.len()));
            } else if byte == b'\\' {
                match after.strip_prefix(b".").filter(|_| !is_csv || at == 0) {
                    Some(tail) if tail.is_empty() || self.ending_at(tail).is_some() => {
                        return Ok(Found::End(at));
                    }
                    Some([b'\r' | b'\n', ..]) => {
                        return Err(malformed(
                            "end-of-copy marker does not match previous newline style",
                        ));
                    }
                    Some(_) if !is_csv => return Err(malformed("end-of-copy marker corrupt")),
                    _ => length += usize::from(!is_csv),
                }
            }
            self.searched += length;
        }
    }

    /// The line end with which the data begins, if it is of the right kind.
    fn ending_at(&self, data: &[u8]) -> Option<&'static [u8]> {
        let all: [&'static [u8]; 3] = [b"\r\n", b"\r", b"\n"];
        let mut allowed = all
            .into_iter()
            .filter(|ending| self.ending.is_none_or(|known| known == *ending));
        allowed.find(|ending| data.starts_with(ending))
    }
}

/// The error for a line end of another kind than the first.
fn stray(byte: u8, is_csv: bool) -> SqlError {
    let (name, escaped) = if byte == b'\r' {
        ("carriage return", "\\r")
    } else {
        ("newline", "\\n")
    };
    match is_csv {
        true => malformed(format!("unquoted {name} found in data"))
            .hint(format!("Use quoted CSV field to represent {name}.")),
        false => malformed(format!("literal {name} found in data"))
            .hint(format!("Use \"{escaped}\" to represent {name}.")),
    }
}
