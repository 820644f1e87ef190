//! Tells UTF-8 from Windows-1252 in a file that does not name its encoding.
//!
//! The first letter outside ASCII may come after millions of records, so every record is checked
//! against what the earlier ones were.

use std::borrow::Cow;

use encoding_rs::{Encoding, WINDOWS_1252};

use super::Notes;
use super::problem::{Place, Problem, excerpt};

/// What is known about the encoding.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Charset {
    /// There was only ASCII so far.
    Undecided,
    Utf8,
    Windows1252,
    /// The text is UTF-8 by now, and came in this encoding.
    Converted(&'static Encoding),
}

impl Charset {
    pub(super) fn of_sample(sample: &[u8]) -> Self {
        let mut lines = sample.split(super::window::is_line_end);
        match lines.any(|line| !line.is_ascii() && str::from_utf8(line).is_ok()) {
            true => Self::Utf8,
            false => Self::Undecided,
        }
    }

    /// Refuses a record, which begins at `start`, if it is not in the encoding of the file.
    pub(super) fn check(&mut self, record: &[u8], start: Place, notes: &mut Notes) -> Result<(), Problem> {
        if record.is_ascii() {
            return Ok(());
        }
        let invalid = str::from_utf8(record).err().map(|error| error.valid_up_to());
        let first = || record.iter().take_while(|byte| byte.is_ascii()).count();
        let at = invalid.unwrap_or_else(first);
        let letters = record[..at]
            .iter()
            .rev()
            .take(10)
            .take_while(|byte| byte.is_ascii_alphabetic());
        let word = &record[at - letters.count()..];
        let problem =
            |why: &str| Problem::new(start.after(&record[..at]), format!("{} {why}", excerpt(word)));
        let western = [("--encoding", "windows-1252")];
        match (*self, invalid) {
            (Self::Converted(_), None) => {}
            (Self::Undecided | Self::Utf8, None) => *self = Self::Utf8,
            (Self::Converted(encoding), Some(_)) => {
                return Err(problem(&format!("is not valid {}", encoding.name())));
            }
            (Self::Utf8, Some(_)) | (Self::Windows1252, None) => {
                return Err(problem(
                    "is not in the encoding of other lines: the file mixes UTF-8 and Windows-1252",
                )
                .remedy("if the rest is Windows-1252", &western)
                .remedy("if the rest is UTF-8", &[("--encoding", "utf-8")]));
            }
            (Self::Undecided | Self::Windows1252, Some(_))
                if !looks_western(&Self::Windows1252.decode(record)) =>
            {
                return Err(problem(
                    "is not UTF-8 and does not look like Windows-1252; name the encoding with --encoding, \
                     such as windows-1250, windows-1251, macintosh, shift_jis or gbk",
                )
                .remedy(
                    format!("if it means {}", excerpt(&*Self::Windows1252.decode(word))),
                    &western,
                ));
            }
            (Self::Windows1252, Some(_)) => {}
            (Self::Undecided, Some(_)) => {
                *self = Self::Windows1252;
                let example = excerpt(&*self.decode(word));
                notes.add(format!(
                    "encoding: Windows-1252, as in line {}: {example}",
                    start.line
                ));
            }
        }
        Ok(())
    }

    /// A part of a record that has passed [`Self::check`].
    pub(super) fn decode(self, bytes: &[u8]) -> Cow<'_, str> {
        match str::from_utf8(bytes) {
            Ok(text) if self != Self::Windows1252 => text.into(),
            _ => WINDOWS_1252.decode_without_bom_handling(bytes).0,
        }
    }
}

/// Any bytes are valid Windows-1252. Other encodings show as control characters, as long runs of
/// accented letters, or as signs and capitals within words.
fn looks_western(text: &str) -> bool {
    let (mut before, mut run) = (' ', 0);
    let mut letters = text.chars().peekable();
    while let Some(letter) = letters.next() {
        run = if letter.is_ascii() || "\u{a0}«»„“”‘’–—…·´°×€®™".contains(letter) {
            0
        } else {
            run + 1
        };
        let is_inside = before.is_alphabetic() && letters.peek().is_some_and(|next| next.is_lowercase());
        let is_misplaced =
            is_inside && !letter.is_lowercase() || before.is_lowercase() && letter.is_uppercase();
        if run > 3 || run > 0 && (letter.is_control() || is_misplaced) {
            return false;
        }
        before = letter;
    }
    true
}
