//! Where output goes: results to standard output, progress and warnings to standard error.

use std::collections::BTreeMap;
use std::io::Write;
use std::path::Path;

use crate::error::{Error, Result};

/// Prints a result.
///
/// # Errors
/// Standard output cannot be written to.
pub fn print(text: &str) -> Result<()> {
    let mut out = std::io::stdout().lock();
    let written = writeln!(out, "{text}").and_then(|()| out.flush());
    written.map_err(Error::io("write", Path::new("standard output")))
}

/// Prints progress, a warning or an error.
pub fn note(text: &str) {
    // Nothing useful is left to do if standard error is closed.
    let _ = writeln!(std::io::stderr(), "{text}");
}

/// Prints how often each error of a measurement occurred.
pub fn note_errors(subject: &str, counts: &BTreeMap<String, u64>) {
    for (message, count) in counts {
        note(&format!("{subject}: {count} times: {message}"));
    }
}
