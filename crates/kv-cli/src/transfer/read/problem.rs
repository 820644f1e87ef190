//! What is wrong with a file, and which options would help.

use crate::text::escape;

/// How many characters of a file a message quotes.
const EXCERPT_CHARS: usize = 40;

/// A position in a file. Both numbers start at 1, and the column counts characters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Place {
    /// The line.
    pub line: u64,
    /// The column.
    pub column: u64,
}

impl Place {
    pub(super) const START: Self = Self { line: 1, column: 1 };

    /// The position after `text`, which begins here. A line ends with `\r\n`, `\r` or `\n`.
    pub(super) fn after(mut self, text: &[u8]) -> Self {
        let mut previous = 0;
        for &byte in text {
            match byte {
                b'\n' if previous == b'\r' => {}
                b'\n' | b'\r' => (self.line, self.column) = (self.line + 1, 1),
                // Continues a character of UTF-8.
                0x80..=0xbf => {}
                _ => self.column += 1,
            }
            previous = byte;
        }
        self
    }
}

/// One way to read the file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Remedy {
    /// When it is the right one: "if line 1 is a record".
    pub when: String,
    /// The options that select it, each with its value. A flag has an empty one.
    pub options: Vec<(&'static str, String)>,
}

/// Why a record or the rest of a file cannot be imported.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// Where it is. Column 1 stands for the whole line.
    pub place: Place,
    /// What was found.
    pub why: String,
    /// The text of the record, if the records after it can be read.
    pub record: Option<Vec<u8>>,
    /// Other ways to read the file.
    pub remedies: Vec<Remedy>,
}

impl Problem {
    /// A problem after which nothing more can be read.
    pub(super) fn new(place: Place, why: impl Into<String>) -> Self {
        Self {
            place,
            why: why.into(),
            record: None,
            remedies: Vec::new(),
        }
    }

    /// Limits the problem to the record with this text.
    pub(super) fn only_in(mut self, record: &[u8]) -> Self {
        self.record = Some(record.to_vec());
        self
    }

    pub(super) fn remedy(mut self, when: impl Into<String>, options: &[(&'static str, &str)]) -> Self {
        let options = options.iter().map(|(name, value)| (*name, (*value).to_owned()));
        self.remedies.push(Remedy {
            when: when.into(),
            options: options.collect(),
        });
        self
    }
}

impl std::fmt::Display for Problem {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.place {
            Place { line, column: 1 } => write!(f, "line {line}: {}", self.why),
            Place { line, column } => write!(f, "line {line}, column {column}: {}", self.why),
        }
    }
}

/// The beginning of the first line of a text, safe to print.
pub(super) fn excerpt(text: impl AsRef<[u8]>) -> String {
    let start = text.as_ref().iter().copied().take(4 * EXCERPT_CHARS + 1);
    let line: Vec<u8> = start.take_while(|byte| !b"\r\n".contains(byte)).collect();
    let shown = escape(&line);
    match shown.char_indices().nth(EXCERPT_CHARS) {
        Some((end, _)) => format!("{}…", &shown[..end]),
        None => shown,
    }
}

/// The first of some names, for a message.
pub(super) fn listed(names: &[impl AsRef<str>]) -> String {
    const LIMIT: usize = 12;
    let shown: Vec<_> = names
        .iter()
        .take(LIMIT)
        .map(|name| excerpt(name.as_ref()))
        .collect();
    match names.len().saturating_sub(LIMIT) {
        0 => shown.join(", "),
        more => format!("{} and {more} more", shown.join(", ")),
    }
}
