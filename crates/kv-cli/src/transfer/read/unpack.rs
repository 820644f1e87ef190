//! Removes compression and byte order marks, and converts a known encoding to UTF-8.

use std::io::{self, BufRead, BufReader, Cursor, Read};

use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_8, UTF_16BE, UTF_16LE};
use flate2::read::MultiGzDecoder;

use super::Notes;
use super::charset::Charset;
use super::problem::{Place, Problem};
use super::window::{Window, unreadable};

type Input<'a> = Box<dyn Read + 'a>;

const UTF_32: &str = "is in UTF-32; import the output of: iconv -f UTF-32 -t UTF-8 FILE";
const SPREADSHEET: &str = "is an archive or a spreadsheet; unpack it, or save the table as CSV";
/// The first bytes of files that another program has to convert.
const FOREIGN: [(&[u8], &str); 9] = [
    (
        b"\x28\xb5\x2f\xfd",
        "is compressed; import the output of: zstd -dc FILE",
    ),
    (b"\xfd7zXZ\0", "is compressed; import the output of: xz -dc FILE"),
    (b"BZh", "is compressed; import the output of: bzip2 -dc FILE"),
    (b"PK\x03\x04", SPREADSHEET),
    (b"\xd0\xcf\x11\xe0", SPREADSHEET),
    (b"PAR1\x15", "is in Parquet; save the table as CSV"),
    (
        b"SQLite format 3\0",
        "is a database of SQLite; save the table as CSV",
    ),
    (b"\xff\xfe\0\0", UTF_32),
    (b"\0\0\xfe\xff", UTF_32),
];

/// The text of the input, in an encoding in which ASCII characters are single bytes.
pub(super) fn open<'a>(
    input: Input<'a>,
    given: Option<&'static Encoding>,
    notes: &mut Notes,
) -> Result<(Window<'a>, Charset), Problem> {
    let (mut head, mut input) = peek(input)?;
    if head.starts_with(b"\x1f\x8b") {
        notes.add("compression: gzip");
        (head, input) = peek(Box::new(MultiGzDecoder::new(input)))?;
    }
    if let Some((_, what)) = FOREIGN.iter().find(|(start, _)| head.starts_with(start)) {
        return Err(Problem::new(Place::START, format!("the file {what}")));
    }
    let marked = Encoding::for_bom(&head).map(|(encoding, _)| encoding);
    let Some(encoding) = marked.or(given).or_else(|| unmarked_utf_16(&head)) else {
        let mut window = Window::new(input);
        window.fill(head.len() + 1)?;
        let charset = Charset::of_sample(window.bytes());
        return Ok((window, charset));
    };
    if encoding != given.unwrap_or(UTF_8) {
        notes.add(format!("encoding: {}", encoding.name()));
    }
    let text: Input<'a> = if encoding == UTF_8 && marked.is_none() {
        input
    } else {
        Box::new(Converted {
            input: BufReader::new(input),
            decoder: Some(encoding.new_decoder_with_bom_removal()),
            ready: Cursor::default(),
        })
    };
    Ok((Window::new(text), Charset::Converted(encoding)))
}

/// The first bytes, and an input that still has them.
fn peek(mut input: Input<'_>) -> Result<(Vec<u8>, Input<'_>), Problem> {
    let mut head = Vec::new();
    let read = (&mut input).take(16).read_to_end(&mut head);
    read.map_err(|error| unreadable(Place::START, &error))?;
    Ok((head.clone(), Box::new(Cursor::new(head).chain(input))))
}

/// In UTF-16, every second byte of Latin text is zero.
fn unmarked_utf_16(head: &[u8]) -> Option<&'static Encoding> {
    let zeros = |first| {
        head.iter()
            .skip(first)
            .step_by(2)
            .filter(|byte| **byte == 0)
            .count()
    };
    match (zeros(0), zeros(1)) {
        (0, 3..) => Some(UTF_16LE),
        (3.., 0) => Some(UTF_16BE),
        _ => None,
    }
}

/// Converts to UTF-8. Malformed input becomes the byte 0xff, which UTF-8 never has. So just the
/// record that contains it is refused.
struct Converted<'a> {
    input: BufReader<Input<'a>>,
    /// `None` after the end.
    decoder: Option<Decoder>,
    ready: Cursor<Vec<u8>>,
}

impl Read for Converted<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.ready.fill_buf()?.is_empty()
            && let Some(decoder) = &mut self.decoder
        {
            let source = self.input.fill_buf()?;
            let is_last = source.is_empty();
            let mut text = vec![0; 16 << 10];
            let (result, read, written) =
                decoder.decode_to_utf8_without_replacement(source, &mut text, is_last);
            self.input.consume(read);
            text.truncate(written);
            match result {
                DecoderResult::Malformed(..) => text.push(0xff),
                DecoderResult::InputEmpty if is_last => self.decoder = None,
                DecoderResult::InputEmpty | DecoderResult::OutputFull => {}
            }
            self.ready = Cursor::new(text);
        }
        self.ready.read(buffer)
    }
}
