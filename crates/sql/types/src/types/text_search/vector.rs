//! `tsvector`.
//!
//! The stored bytes sort as PostgreSQL's values do. All numbers are big-endian.
//!
//! | bytes | |
//! |---|---|
//! | 4, 4 | the size that the value has in PostgreSQL; the number of lexemes |
//! | 1 | for each lexeme, in byte order: 0 if it has positions, otherwise 1 |
//! | any | the lexeme, and a zero |
//! | 2, 2 each | the number of its positions, and each [`Position`], all with their bits inverted |

use std::collections::BTreeMap;

use super::{
    Cursor, MAX_LEXEME_BYTES, MAX_VALUE_BYTES, WEIGHTS, put_count, put_text, take, take_text, weight_of,
    write_lexeme,
};
use crate::interrupt::tick;
use crate::scan::Scan;
use crate::types::opaque::Codec;
use crate::{Datum, Oid, SqlError, SqlResult};

/// Later words of a document all get this position.
pub const MAX_POSITION: u16 = (1 << 14) - 1;
/// The maximum number of positions of one lexeme.
pub const MAX_POSITIONS: usize = 256;

pub(in crate::types) const CODEC: Codec = Codec {
    input,
    output,
    receive,
    send,
};

/// The position of a word in its document, from 1, followed by two bits of weight.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position(u16);

impl Position {
    /// `weight`: from 0 for D to 3 for A.
    pub fn new(place: usize, weight: u8) -> Self {
        let place = u16::try_from(place).unwrap_or(u16::MAX).min(MAX_POSITION);
        Self((place << 2) | u16::from(weight & 3))
    }

    /// The number of the word.
    pub fn place(self) -> usize {
        usize::from(self.0 >> 2)
    }

    /// From 0 for D to 3 for A.
    pub fn weight(self) -> u8 {
        (self.0 & 3) as u8
    }
}

/// A lexeme of a stored value.
#[derive(Clone, Copy, Debug)]
pub struct Entry<'a> {
    /// The lexeme.
    pub lexeme: &'a str,
    positions: &'a [[u8; 2]],
}

impl<'a> Entry<'a> {
    /// In ascending order. A stripped lexeme has none.
    pub fn positions(self) -> impl ExactSizeIterator<Item = Position> + 'a {
        let stored = self.positions.iter();
        stored.map(|bytes| Position(!u16::from_be_bytes(*bytes)))
    }

    /// Whether it has no positions.
    pub fn is_stripped(self) -> bool {
        self.positions.is_empty()
    }
}

/// The lexemes of a stored value, in byte order.
pub fn entries(bytes: &[u8]) -> impl Iterator<Item = Entry<'_>> {
    let mut rest = bytes.get(8..).unwrap_or_default();
    std::iter::from_fn(move || {
        let [is_stripped] = take(&mut rest)?;
        let lexeme = take_text(&mut rest)?;
        let count = match is_stripped {
            0 => !u16::from_be_bytes(take(&mut rest)?),
            _ => 0,
        };
        let (positions, after) = rest.split_at_checked(2 * usize::from(count))?;
        rest = after;
        tick(4 * positions.len());
        Some(Entry {
            lexeme,
            positions: positions.as_chunks().0,
        })
    })
}

/// Collects lexemes and positions in any order.
#[derive(Debug, Default)]
pub struct Builder {
    lexemes: BTreeMap<String, Vec<Position>>,
    lexeme_bytes: usize,
}

impl Builder {
    /// The positions of a lexeme, which is added if it is new.
    pub fn positions(&mut self, lexeme: &str) -> SqlResult<&mut Vec<Position>> {
        if lexeme.len() > MAX_LEXEME_BYTES {
            let message = format!(
                "word is too long ({} bytes, max {MAX_LEXEME_BYTES} bytes)",
                lexeme.len()
            );
            return Err(SqlError::over_limit(message));
        }
        tick(64 + lexeme.len());
        let entry = self.lexemes.entry(lexeme.to_owned());
        if matches!(entry, std::collections::btree_map::Entry::Vacant(_)) {
            self.lexeme_bytes += lexeme.len();
            check_size(self.lexeme_bytes)?;
        }
        Ok(entry.or_default())
    }

    /// The value.
    pub fn finish(self) -> SqlResult<Datum> {
        Ok(Datum::Opaque(Oid::TSVECTOR, self.encode()?.into()))
    }

    fn encode(self) -> SqlResult<Vec<u8>> {
        let (count, mut size, mut body) = (self.lexemes.len(), 0, Vec::new());
        for (lexeme, mut positions) in self.lexemes {
            // Of two weights at one position, the higher one stays.
            positions.sort_by_key(|position| {
                tick(1);
                (position.place(), !position.weight())
            });
            positions.dedup_by_key(|position| position.place());
            positions.truncate(MAX_POSITIONS);
            body.push(positions.is_empty().into());
            put_text(&lexeme, &mut body);
            size += lexeme.len();
            if !positions.is_empty() {
                size += size % 2 + 2 + 2 * positions.len();
                body.extend((!(positions.len() as u16)).to_be_bytes());
                body.extend(positions.iter().flat_map(|position| (!position.0).to_be_bytes()));
            }
        }
        check_size(size)?;
        let mut bytes = Vec::with_capacity(8 + body.len());
        put_count(size + 4 * count, &mut bytes);
        put_count(count, &mut bytes);
        bytes.extend(body);
        Ok(bytes)
    }
}

fn check_size(bytes: usize) -> SqlResult<()> {
    if bytes <= MAX_VALUE_BYTES {
        return Ok(());
    }
    let message = format!("string is too long for tsvector ({bytes} bytes, max {MAX_VALUE_BYTES} bytes)");
    Err(SqlError::over_limit(message))
}

fn input(text: &str) -> SqlResult<Vec<u8>> {
    let (mut cursor, mut builder) = (Cursor::new("tsvector", text), Builder::default());
    while cursor.has_more() {
        let positions = builder.positions(&cursor.lexeme("")?)?;
        let mut has_position = cursor.rest.eat(":");
        while has_position {
            positions.push(read_position(&mut cursor)?);
            has_position = cursor.rest.eat(",");
        }
    }
    builder.encode()
}

fn read_position(cursor: &mut Cursor<'_>) -> SqlResult<Position> {
    let place = cursor.number().ok_or_else(|| cursor.syntax_error())?;
    if place == 0 {
        return Err(cursor.error("wrong position info"));
    }
    let mut weight = 0;
    while let Some(c) = cursor.rest.peek().filter(|c| *c != ',' && !c.is_whitespace()) {
        match weight_of(if c == '*' { 'A' } else { c }) {
            Some(found) if weight == 0 => weight = found,
            _ if c.is_ascii_digit() => {}
            _ => return Err(cursor.syntax_error()),
        }
        cursor.rest.take_char();
    }
    Ok(Position::new(place, weight))
}

fn output(bytes: &[u8], out: &mut String) {
    for (index, entry) in entries(bytes).enumerate() {
        out.extend((index > 0).then_some(' '));
        write_lexeme(entry.lexeme, out);
        for (index, position) in entry.positions().enumerate() {
            out.push(if index == 0 { ':' } else { ',' });
            out.push_str(&position.place().to_string());
            out.extend((position.weight() > 0).then(|| WEIGHTS[usize::from(position.weight())]));
        }
    }
}

fn receive(mut bytes: &[u8]) -> Option<Vec<u8>> {
    let mut builder = Builder::default();
    for _ in 0..u32::from_be_bytes(take(&mut bytes)?) {
        let lexeme = take_text(&mut bytes).filter(|lexeme| !lexeme.is_empty())?;
        let positions = builder.positions(lexeme).ok()?;
        for _ in 0..u16::from_be_bytes(take(&mut bytes)?) {
            let position = Position(u16::from_be_bytes(take(&mut bytes)?).rotate_left(2));
            positions.push(Some(position).filter(|position| position.place() > 0)?);
        }
    }
    builder.encode().ok().filter(|_| bytes.is_empty())
}

fn send(bytes: &[u8], out: &mut Vec<u8>) {
    put_count(entries(bytes).count(), out);
    for entry in entries(bytes) {
        put_text(entry.lexeme, out);
        out.extend((entry.positions.len() as u16).to_be_bytes());
        out.extend(
            entry
                .positions()
                .flat_map(|position| position.0.rotate_right(2).to_be_bytes()),
        );
    }
}
