//! Long values on their way to a client. They are shared, or converted piece by piece, so that no
//! buffer grows by doubling and no step needs a copy of the whole.

use std::sync::Arc;

use bytes::Bytes;

use super::binary::JSONB_VERSION;
use super::text;
use crate::charset::Charset;
use crate::encoding::row::undecoded::{self, Printing};
use crate::interrupt::{self, tick};
use crate::memory::Held;
use crate::memory::size::UNCOPIED_BYTES;
use crate::{Context, Datum, Oid, SqlError, SqlResult};

/// About how many bytes are converted at once.
pub const PIECE_BYTES: usize = 32 << 10;
/// The longest text for one byte of `bytea`: a backslash and three digits, each of them escaped.
const MAX_SPELLING: usize = 8;
/// From this stored size on, the text of jsonb is not kept. That takes a second pass.
const PRINTED_BYTES: usize = 1 << 20;

/// Takes the pieces of a value.
pub(crate) type Put<'a, T> = &'a mut dyn FnMut(&T) -> SqlResult<()>;
/// Appends what the client gets for a piece of text.
pub type Convert<'a> = &'a mut dyn FnMut(&str, &mut Vec<u8>) -> SqlResult<()>;

/// A part of a message.
#[derive(Debug)]
pub enum Part {
    /// Bytes that are sent as they are.
    Plain(Bytes),
    /// A `bytea`, which becomes text only while it is sent.
    Spelled(Box<Spelled>),
    /// The same for stored jsonb.
    Printed(Box<Printed>),
}

impl Part {
    /// The length of what the client gets.
    pub fn sent_bytes(&self) -> usize {
        match self {
            Self::Plain(bytes) => bytes.len(),
            Self::Spelled(spelled) => spelled.sent_bytes,
            Self::Printed(printed) => printed.sent_bytes,
        }
    }

    /// Makes the next bytes for the client. `None`: the part is plain.
    pub fn take_piece(&mut self) -> Option<Bytes> {
        match self {
            Self::Plain(_) => None,
            Self::Spelled(spelled) => Some(spelled.take_piece()),
            Self::Printed(printed) => Some(printed.take_piece()),
        }
    }
}

/// Stored jsonb, of whose text only one piece exists at a time.
#[derive(Debug)]
pub struct Printed {
    stored: Arc<[u8]>,
    printing: Printing,
    sent_bytes: usize,
}

impl Printed {
    /// Prints the value once, because a message begins with its length.
    fn part(stored: &Arc<[u8]>, context: &Context) -> SqlResult<Part> {
        let mut sent_bytes = 0;
        undecoded::write_text(Oid::JSONB, stored, context, &mut |piece: &str| {
            sent_bytes += piece.len();
            Ok(())
        })?;
        Ok(Part::Printed(Box::new(Self {
            stored: Arc::clone(stored),
            printing: Printing::default(),
            sent_bytes,
        })))
    }

    fn take_piece(&mut self) -> Bytes {
        // The first pass has found any damage, and a message cannot end halfway.
        let piece = interrupt::hold(|| self.printing.piece(&self.stored)).unwrap_or_default();
        self.sent_bytes -= piece.len();
        piece.into()
    }
}

/// Bytes, each of which is sent as a short text.
#[derive(Debug)]
pub struct Spelled {
    rest: Bytes,
    /// For each value of a byte, its text and the length of that.
    spellings: [([u8; MAX_SPELLING], usize); 256],
    sent_bytes: usize,
}

impl Spelled {
    fn new(bytes: &Bytes, is_escaped: bool, convert: Convert<'_>) -> SqlResult<Self> {
        let mut counts = [0_usize; 256];
        for piece in interrupt::pieces(bytes) {
            for byte in piece {
                counts[usize::from(*byte)] += 1;
            }
        }
        let (mut spellings, mut sent_bytes) = ([([0_u8; MAX_SPELLING], 0_usize); 256], 0);
        let (mut shown, mut converted) = (String::new(), Vec::<u8>::new());
        for (byte, count) in (0..=u8::MAX).zip(counts).filter(|(_, count)| *count > 0) {
            shown.clear();
            converted.clear();
            text::bytes::write_bytes(&[byte], is_escaped, &mut shown);
            convert(&shown, &mut converted)?;
            let (spelling, length) = &mut spellings[usize::from(byte)];
            *length = converted.len();
            spelling
                .get_mut(..*length)
                .ok_or_else(|| SqlError::internal("the text of a byte is too long"))?
                .copy_from_slice(&converted);
            sent_bytes += count * *length;
        }
        Ok(Self {
            rest: bytes.clone(),
            spellings,
            sent_bytes,
        })
    }

    /// Takes the text of the next bytes.
    fn take_piece(&mut self) -> Bytes {
        let piece = self.rest.split_to(self.rest.len().min(PIECE_BYTES));
        let (mut out, mut end) = (vec![0_u8; MAX_SPELLING * piece.len()], 0);
        for byte in &piece[..] {
            let (spelling, length) = &self.spellings[usize::from(*byte)];
            // A copy of a fixed length is one instruction.
            out[end..end + MAX_SPELLING].copy_from_slice(spelling);
            end += *length;
        }
        out.truncate(end);
        self.sent_bytes -= end;
        out.into()
    }
}

/// A value that is sent in parts.
#[derive(Clone, Copy)]
pub enum Long<'a> {
    /// A text, or json.
    Text(&'a Arc<str>),
    /// bytea
    Bytea(&'a Bytes),
    /// [Undecoded](undecoded) jsonb or an array.
    Undecoded(Oid, &'a Arc<[u8]>),
}

impl<'a> Long<'a> {
    /// `None`: the value is written as a whole.
    #[inline]
    pub fn of(value: &'a Datum) -> Option<Self> {
        match value {
            Datum::Text(text) | Datum::Json(text) if text.len() >= UNCOPIED_BYTES => Some(Self::Text(text)),
            Datum::Bytea(bytes) if bytes.len() >= UNCOPIED_BYTES => Some(Self::Bytea(bytes)),
            Datum::Opaque(ty @ (Oid::JSONB | Oid::ANYARRAY), stored) => Some(Self::Undecoded(*ty, stored)),
            _ => None,
        }
    }

    /// Its size, which is counted ahead for its parts. What they take beyond that is charged to the
    /// [`Held`] that the other methods get, until they are sent.
    pub fn bytes(self) -> usize {
        match self {
            Self::Text(text) => text.len(),
            Self::Bytea(bytes) => bytes.len(),
            Self::Undecoded(_, stored) => stored.len(),
        }
    }

    /// Its stored form, if it is jsonb that becomes text only while it is sent.
    fn printed_late(self, charset: Charset) -> Option<&'a Arc<[u8]>> {
        match self {
            Self::Undecoded(Oid::JSONB, stored) if stored.len() >= PRINTED_BYTES && charset.is_plain() => {
                Some(stored)
            }
            _ => None,
        }
    }

    /// Its text form.
    pub fn text(self, charset: Charset, context: &Context, held: Held) -> SqlResult<Vec<Part>> {
        if let Some(stored) = self.printed_late(charset) {
            return Ok(vec![Printed::part(stored, context)?]);
        }
        if let Self::Text(text) = self
            && (charset.is_plain() || text.is_ascii())
        {
            let shared = Bytes::from_owner(Arc::<[u8]>::from(Arc::clone(text)));
            return Ok(vec![Part::Plain(shared)]);
        }
        self.converted(context, held, &mut |piece: &str, out: &mut Vec<u8>| {
            out.extend_from_slice(&charset.encode(piece)?);
            Ok(())
        })
    }

    /// What `convert` makes of its text form. That sees each character which occurs at least once.
    pub fn converted(self, context: &Context, held: Held, convert: Convert<'_>) -> SqlResult<Vec<Part>> {
        let (mut copies, mut buffer) = (Copies::new(self, held), Vec::<u8>::new());
        let mut put = |piece: &str| -> SqlResult<()> {
            buffer.clear();
            convert(piece, &mut buffer)?;
            copies.add(&buffer)
        };
        match self {
            Self::Text(text) => pieces(text).try_for_each(&mut put)?,
            Self::Undecoded(ty, stored) => undecoded::write_text(ty, stored, context, &mut put)?,
            Self::Bytea(bytes) => {
                put(text::bytes::prefix(context.bytea_escape))?;
                let spelled = Spelled::new(bytes, context.bytea_escape, convert)?;
                copies.parts.push(Part::Spelled(Box::new(spelled)));
            }
        }
        Ok(copies.finish())
    }

    /// Its binary form.
    pub fn binary(self, charset: Charset, context: &Context, held: Held) -> SqlResult<Vec<Part>> {
        if let Some(stored) = self.printed_late(charset) {
            let version = Part::Plain(Bytes::from_static(&[JSONB_VERSION]));
            return Ok(vec![version, Printed::part(stored, context)?]);
        }
        match self {
            Self::Text(_) => self.text(charset, context, held),
            Self::Bytea(bytes) => Ok(vec![Part::Plain(bytes.clone())]),
            Self::Undecoded(ty, stored) => {
                let mut copies = Copies::new(self, held);
                undecoded::write_binary(ty, stored, charset, context, &mut |piece: &[u8]| {
                    copies.add(piece)
                })?;
                Ok(copies.finish())
            }
        }
    }
}

/// The length of a value, as messages have it.
pub fn length(parts: &[Part]) -> SqlResult<i32> {
    i32::try_from(parts.iter().map(Part::sent_bytes).sum::<usize>())
        .map_err(|_| SqlError::over_limit("the value is too long for a message"))
}

/// The converted pieces of a value.
struct Copies {
    parts: Vec<Part>,
    /// What is left of [`Long::bytes`].
    counted: usize,
    held: Held,
}

/// The last piece, which keeps all of them counted.
struct Charged {
    piece: Bytes,
    _held: Held,
}

impl AsRef<[u8]> for Charged {
    fn as_ref(&self) -> &[u8] {
        &self.piece
    }
}

impl Copies {
    fn new(value: Long<'_>, held: Held) -> Self {
        Self {
            parts: Vec::new(),
            counted: value.bytes(),
            held,
        }
    }

    fn add(&mut self, piece: &[u8]) -> SqlResult<()> {
        self.held.add(piece.len().saturating_sub(self.counted))?;
        self.counted = self.counted.saturating_sub(piece.len());
        if !piece.is_empty() {
            self.parts.push(Part::Plain(Bytes::copy_from_slice(piece)));
        }
        Ok(())
    }

    fn finish(mut self) -> Vec<Part> {
        if let Some(Part::Plain(last)) = self.parts.last_mut() {
            *last = Bytes::from_owner(Charged {
                piece: std::mem::take(last),
                _held: self.held,
            });
        }
        self.parts
    }
}

/// Cuts a text between its characters.
pub(crate) fn pieces(mut text: &str) -> impl Iterator<Item = &str> {
    std::iter::from_fn(move || {
        let piece;
        (piece, text) = text.split_at(text.ceil_char_boundary(PIECE_BYTES));
        tick(piece.len());
        (!piece.is_empty()).then_some(piece)
    })
}

/// Collects a text, and passes it on in pieces.
pub(crate) struct Printer<'a> {
    pub(crate) text: String,
    put: Put<'a, str>,
}

impl<'a> Printer<'a> {
    pub(crate) fn new(put: Put<'a, str>) -> Self {
        let text = String::new();
        Self { text, put }
    }

    pub(crate) fn flush_if_full(&mut self) -> SqlResult<()> {
        match self.text.len() < PIECE_BYTES {
            true => Ok(()),
            false => self.flush(),
        }
    }

    pub(crate) fn flush(&mut self) -> SqlResult<()> {
        (self.put)(&self.text)?;
        self.text.clear();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::encoding::row::{Reader, encode};
    use crate::memory::Memory;

    fn joined(parts: SqlResult<Vec<Part>>) -> Vec<u8> {
        let mut all = Vec::new();
        for part in parts.unwrap() {
            match part {
                Part::Plain(bytes) => all.extend_from_slice(&bytes),
                mut later => {
                    while later.sent_bytes() > 0 {
                        all.extend_from_slice(&later.take_piece().unwrap());
                    }
                    assert!(later.take_piece().unwrap().is_empty());
                }
            }
        }
        all
    }

    fn stored(value: &Datum) -> Datum {
        let mut row = Vec::new();
        encode(&[(1, value)], &mut row);
        Reader::new(&row).unwrap().take_undecoded().unwrap()
    }

    #[test]
    fn the_parts_of_a_value_are_its_whole_form() {
        let mut context = Context::default();
        let long = "é\\\" word".repeat(17_000);
        let document = format!(r#"{{"a": [1.50, null, true, false, {{}}, []], "b\n": "{long}"}}"#);
        let document = text::parse(&document, Oid::JSONB.into(), &context).unwrap();
        let bytes = Datum::Bytea((0..=u8::MAX).cycle().take(UNCOPIED_BYTES).collect());
        let plain = "a".repeat(PIECE_BYTES);
        let texts = [long.as_str(), plain.as_str(), "", "null", "é,"].map(Datum::text);
        let texts = texts.into_iter().chain([Datum::Null]).collect();
        for value in [
            Datum::shaped(Oid::TEXT, vec![(0, 2), (1, 3)], texts),
            Datum::array(Oid::INT8, vec![Datum::Int8(i64::MIN); 12_000]),
            Datum::array(Oid::JSONB, vec![document.clone()]),
            Datum::array(Oid::BYTEA, vec![bytes.clone()]),
            Datum::text(long.as_str()),
            document,
            bytes,
        ] {
            let (ty, stored) = (value.type_of(), stored(&value));
            let (long, memory) = (Long::of(&stored).unwrap(), Memory::new(1 << 20));
            for (charset, is_escaped) in [(Charset::UTF8, false), (Charset::named("LATIN1").unwrap(), true)] {
                context.bytea_escape = is_escaped;
                let shown = text::to_string(&value, ty.into(), &context);
                let mut whole = charset.encode(&shown).unwrap().into_owned();
                assert!(
                    joined(long.text(charset, &context, memory.hold())) == whole,
                    "{ty}"
                );
                whole.clear();
                charset
                    .write_binary(&value, ty.into(), &context, &mut whole)
                    .unwrap();
                assert!(
                    joined(long.binary(charset, &context, memory.hold())) == whole,
                    "{ty}"
                );
            }
        }
    }

    #[test]
    fn the_text_of_large_jsonb_is_not_kept() {
        let (context, long) = (Context::default(), "é\\\"€".repeat(30_000));
        let items = r#"{"a": [1.50, null, {}, []], "b": "c"}, "#.repeat(50_000);
        let shown = format!(r#"[{items}{{"{long}": "{long}"}}]"#);
        let value = stored(&text::parse(&shown, Oid::JSONB.into(), &context).unwrap());
        // It has no room for a text that is longer than the stored form.
        let (long, memory) = (Long::of(&value).unwrap(), Memory::new(0));
        assert!(joined(long.text(Charset::UTF8, &context, memory.hold())) == shown.as_bytes());
        let binary = joined(long.binary(Charset::UTF8, &context, memory.hold()));
        assert!(binary == [&[JSONB_VERSION], shown.as_bytes()].concat());
    }

    #[test]
    fn a_longer_form_counts_until_it_is_sent() {
        let nulls = stored(&Datum::array(Oid::INT4, vec![Datum::Null; UNCOPIED_BYTES]));
        let (long, memory) = (Long::of(&nulls).unwrap(), Memory::new(4 * UNCOPIED_BYTES));
        let send = || long.binary(Charset::UTF8, &Context::default(), memory.hold());
        let unsent = send().unwrap();
        assert_eq!(send().unwrap_err().code, "53200");
        drop(unsent);
        assert_eq!(memory.budget().used(), 0);
    }
}
