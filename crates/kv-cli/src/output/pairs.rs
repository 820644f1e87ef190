//! The table of keys and values. A value can have a million characters, which the library for the
//! other tables would wrap, and pad every other row to.

use std::io::{self, Write};

use unicode_width::{UnicodeWidthChar, UnicodeWidthStr};

use crate::text::{escape, grouped};

/// How much is aligned together. Aligning all rows would need memory for all of them.
const CHUNK_ROWS: usize = 1_000;
const CHUNK_BYTES: usize = 8 << 20;
/// How many lines of a terminal a value may fill if it is the only one.
const SINGLE_VALUE_LINES: usize = 20;
/// This much of a value is shown however long its key is.
const MIN_VALUE_COLUMNS: usize = 32;

#[derive(Default)]
pub(super) struct Pairs {
    /// The width of the terminal; `None` if the output goes elsewhere and must be complete.
    columns: Option<usize>,
    keys_only: bool,
    /// Key and value as text, and the size of the value.
    rows: Vec<(String, String, usize)>,
    bytes: usize,
    has_begun: bool,
    pub(super) has_shortened: bool,
}

impl Pairs {
    pub(super) fn new(columns: Option<usize>, keys_only: bool) -> Self {
        Self {
            columns,
            keys_only,
            ..Self::default()
        }
    }

    pub(super) fn add(&mut self, out: &mut dyn Write, key: &[u8], value: &[u8]) -> io::Result<()> {
        self.rows.push((escape(key), escape(value), value.len()));
        self.bytes += value.len();
        if self.rows.len() < CHUNK_ROWS && self.bytes < CHUNK_BYTES {
            return Ok(());
        }
        self.flush(out)
    }

    pub(super) fn flush(&mut self, out: &mut dyn Write) -> io::Result<()> {
        let mut rows = std::mem::take(&mut self.rows);
        self.bytes = 0;
        let lines = if rows.len() == 1 && !self.has_begun {
            SINGLE_VALUE_LINES
        } else {
            1
        };
        if !rows.is_empty() && !std::mem::replace(&mut self.has_begun, true) {
            rows.insert(
                0,
                (
                    "key".to_owned(),
                    if self.keys_only { "" } else { "value" }.to_owned(),
                    0,
                ),
            );
        }
        // One very long key must not push all values out of the terminal.
        let widths = rows.iter().map(|(key, ..)| key.width());
        let widths = widths.filter(|width| self.columns.is_none_or(|columns| *width <= columns / 2));
        let key_columns = widths.max().unwrap_or_default();
        for (key, mut value, size) in rows {
            let gap = if value.is_empty() {
                0
            } else {
                key_columns.saturating_sub(key.width()) + 2
            };
            if let Some(columns) = self.columns {
                let room = (columns * lines)
                    .saturating_sub(key.width() + gap)
                    .max(MIN_VALUE_COLUMNS);
                if value.width() > room {
                    value = shortened(&value, size, room);
                    self.has_shortened = true;
                }
            }
            writeln!(out, "{key}{:gap$}{value}", "")?;
        }
        Ok(())
    }
}

fn shortened(value: &str, size_bytes: usize, room: usize) -> String {
    let mark = format!("… ({} bytes)", grouped(size_bytes as u64));
    let mut used = mark.width();
    let kept = value.chars().take_while(|letter| {
        used += letter.width().unwrap_or_default();
        used <= room
    });
    kept.chain(mark.chars()).collect()
}
