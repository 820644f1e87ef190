//! Messages of OpenPGP that a passphrase encrypts: RFC 4880.
//!
//! ```text
//! key packet:  cipher, how to derive the key, perhaps an encrypted session key
//! data packet: encrypted( random prefix, perhaps compressed( literal packet ), SHA-1 of all that )
//! ```

use std::io::{self, BufReader, Read, Write};

use flate2::Compression;
use flate2::bufread::{DeflateDecoder, ZlibDecoder};
use flate2::write::{DeflateEncoder, ZlibEncoder};
use meridian_sql_types::interrupt::{self, Pace};
use meridian_sql_types::memory::Scratch;
use meridian_sql_types::{Context, SqlError, SqlResult};
use sha1::{Digest, Sha1};

use super::cipher::{Aes, BLOCK, Block};
use super::options::Options;
use super::packets::{self, take};
use super::passphrase::Derivation;
use super::{corrupt, filled, other_cipher};
use crate::args::{grow, reserve};
use crate::bytes::fed;

const PUBLIC_KEY: u8 = 1;
const KEY: u8 = 3;
const COMPRESSED: u8 = 8;
const UNPROTECTED: u8 = 9;
const LITERAL: u8 = 11;
const PROTECTED: u8 = 18;
/// The header of the packet with the checksum, which covers it too.
const CHECKSUM: [u8; 2] = [0xd3, 20];
/// A random block, and its last two bytes again.
const PREFIX: usize = BLOCK + 2;
const ZEROS: Block = [0; BLOCK];
/// So many bytes are compressed or expanded between two interrupt points.
const PIECE_BYTES: usize = 4_096;
/// So many compressed bytes are read between two interrupt points.
const DEFLATED_BYTES: usize = 1_024;

/// What a message says.
pub(super) struct Content {
    pub(super) bytes: Vec<u8>,
    pub(super) is_text: bool,
}

fn key_length(cipher: u8) -> SqlResult<usize> {
    match cipher {
        7 => Ok(16),
        8 => Ok(24),
        9 => Ok(32),
        2 => Err(other_cipher("3des")),
        3 => Err(other_cipher("cast5")),
        4 => Err(other_cipher("bf")),
        _ => Err(corrupt()),
    }
}

/// Encrypts a text or bytes.
pub(super) fn seal(
    context: &Context,
    bytes: &[u8],
    is_text: bool,
    passphrase: &[u8],
    options: &Options,
) -> SqlResult<Vec<u8>> {
    let _counted = reserve(context, 2 * bytes.len() + passphrase.len())?;
    let (key_packet, cipher) = new_key(context, passphrase, options)?;
    let random: Block = context.random.bytes();
    let mut data = [
        &random[..],
        &random[BLOCK - 2..],
        &literal(bytes, is_text, options)?[..],
    ]
    .concat();
    let data_packet = if options.is_protected {
        data.extend(CHECKSUM);
        let checksum = fed(Sha1::new(), &data).finalize();
        data.extend_from_slice(&checksum);
        cipher.encrypt_stream(&mut data, ZEROS);
        packets::write(PROTECTED, &[&[1], &data])
    } else {
        let (prefix, rest) = data.split_at_mut(PREFIX);
        cipher.encrypt_stream(prefix, ZEROS);
        cipher.encrypt_stream(rest, filled(&prefix[2..]));
        packets::write(UNPROTECTED, &[&data])
    };
    Ok([key_packet, data_packet].concat())
}

/// The key packet, and the cipher of the data.
fn new_key(context: &Context, passphrase: &[u8], options: &Options) -> SqlResult<(Vec<u8>, Aes)> {
    let outer = options
        .key_cipher
        .filter(|_| options.has_session_key)
        .unwrap_or(options.cipher);
    let derivation = Derivation::new(options, context);
    let mut cipher = Aes::new(&derivation.key(passphrase, key_length(outer)?)?)?;
    let mut body = vec![4, outer];
    derivation.write(&mut body);
    if options.has_session_key {
        let random: [u8; 32] = context.random.bytes();
        let key = &random[..key_length(options.cipher)?];
        let mut wrapped = [&[options.cipher][..], key].concat();
        cipher.encrypt_stream(&mut wrapped, ZEROS);
        body.extend(wrapped);
        cipher = Aes::new(key)?;
    }
    Ok((packets::write(KEY, &[&body]), cipher))
}

/// The literal packet, perhaps within a compressed one.
fn literal(bytes: &[u8], is_text: bool, options: &Options) -> SqlResult<Vec<u8>> {
    let format = match (is_text, options.is_unicode) {
        (false, _) => b'b',
        (true, false) => b't',
        (true, true) => b'u',
    };
    // It has neither the name of a file nor a time.
    let header = [format, 0, 0, 0, 0, 0];
    let packet = if is_text && options.converts_lines {
        let ends = |byte: &u8| (*byte == b'\n').then_some(b'\r').into_iter().chain([*byte]);
        packets::write(
            LITERAL,
            &[&header, &Vec::from_iter(bytes.iter().paced().flat_map(ends))],
        )
    } else {
        packets::write(LITERAL, &[&header, bytes])
    };
    if options.compression == 0 || options.compression_level == 0 {
        return Ok(packet);
    }
    let level = Compression::new(options.compression_level.into());
    let feed = |encoder: &mut dyn Write| {
        let mut pieces = packet
            .chunks(PIECE_BYTES)
            .inspect(|piece| interrupt::tick(16 * piece.len()));
        pieces.try_for_each(|piece| encoder.write_all(piece))
    };
    let compressed = if options.compression == 1 {
        let mut encoder = DeflateEncoder::new(Vec::new(), level);
        feed(&mut encoder).and_then(|()| encoder.finish())
    } else {
        let mut encoder = ZlibEncoder::new(Vec::new(), level);
        feed(&mut encoder).and_then(|()| encoder.finish())
    };
    let compressed = compressed.map_err(|error| SqlError::internal(error.to_string()))?;
    Ok(packets::write(COMPRESSED, &[&[options.compression], &compressed]))
}

/// Decrypts a message.
pub(super) fn open(
    context: &Context,
    mut message: &[u8],
    passphrase: &[u8],
    options: &Options,
) -> SqlResult<Content> {
    let _counted = reserve(context, 2 * message.len() + passphrase.len())?;
    let cipher = match packets::read(&mut message)? {
        (KEY, body) => read_key(&body, passphrase)?,
        (PUBLIC_KEY, _) => return Err(SqlError::unsupported("a message for a public key")),
        _ => return Err(corrupt()),
    };
    let (tag, body) = packets::read(&mut message)?;
    if !message.is_empty() {
        return Err(corrupt());
    }
    let plain = decrypted(&cipher, tag, &body)?;
    let mut counted = context.memory.scratch();
    let packet = match only_packet(&plain)? {
        (COMPRESSED, body) => only_packet(&expanded(&body, &mut counted)?)?,
        other => other,
    };
    let (LITERAL, body) = packet else {
        return Err(corrupt());
    };
    let mut rest = body.as_slice();
    let [format, name_length] = take::<2>(&mut rest)?;
    // The name of a file and a time come first.
    let bytes = rest.get(usize::from(name_length) + 4..).ok_or_else(corrupt)?;
    let is_text = matches!(format, b't' | b'u');
    let bytes = if is_text && options.converts_lines {
        let kept = bytes.iter().enumerate().paced();
        let kept = kept.filter(|(at, _)| !bytes[*at..].starts_with(b"\r\n"));
        kept.map(|(_, byte)| *byte).collect()
    } else {
        bytes.to_vec()
    };
    Ok(Content { bytes, is_text })
}

fn only_packet(mut bytes: &[u8]) -> SqlResult<(u8, Vec<u8>)> {
    let (tag, body) = packets::read(&mut bytes)?;
    bytes
        .is_empty()
        .then(|| (tag, body.into_owned()))
        .ok_or_else(corrupt)
}

/// The cipher of the data, by the body of the key packet.
fn read_key(mut body: &[u8], passphrase: &[u8]) -> SqlResult<Aes> {
    let [4, algorithm] = take::<2>(&mut body)? else {
        return Err(corrupt());
    };
    let cipher = Aes::new(&Derivation::read(&mut body)?.key(passphrase, key_length(algorithm)?)?)?;
    let mut wrapped = body.to_vec();
    cipher.decrypt_stream(&mut wrapped, ZEROS);
    match wrapped.split_first() {
        None => Ok(cipher),
        Some((inner, key)) if key_length(*inner).ok() == Some(key.len()) => Aes::new(key),
        Some(_) => Err(corrupt()),
    }
}

/// What a data packet has between its prefix and its checksum.
fn decrypted(cipher: &Aes, tag: u8, body: &[u8]) -> SqlResult<Vec<u8>> {
    let mut data;
    match (tag, body) {
        (PROTECTED, [1, encrypted @ ..]) => {
            data = encrypted.to_vec();
            cipher.decrypt_stream(&mut data, ZEROS);
            let (covered, checksum) = data.split_last_chunk::<20>().ok_or_else(corrupt)?;
            if fed(Sha1::new(), covered).finalize()[..] != checksum[..] {
                return Err(corrupt());
            }
            let length = covered.strip_suffix(&CHECKSUM[..]).ok_or_else(corrupt)?.len();
            data.truncate(length);
        }
        (UNPROTECTED, _) => {
            data = body.to_vec();
            let (prefix, rest) = data.split_at_mut_checked(PREFIX).ok_or_else(corrupt)?;
            cipher.decrypt_stream(rest, filled(&prefix[2..]));
            cipher.decrypt_stream(prefix, ZEROS);
        }
        _ => return Err(corrupt()),
    }
    let prefix = data.first_chunk::<PREFIX>().ok_or_else(corrupt)?;
    if prefix[BLOCK - 2..BLOCK] != prefix[BLOCK..] {
        return Err(corrupt());
    }
    data.drain(..PREFIX);
    Ok(data)
}

/// The input of a decoder, with interrupt points: empty blocks take long and give no output.
struct Deflated<'a>(&'a [u8]);

impl Read for Deflated<'_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        interrupt::tick(16 * out.len());
        self.0.read(out)
    }
}

/// The contents of a compressed packet, which may be a thousand times as long as it.
fn expanded(body: &[u8], counted: &mut Scratch<'_>) -> SqlResult<Vec<u8>> {
    let input = |rest| BufReader::with_capacity(DEFLATED_BYTES, Deflated(rest));
    let mut reader: Box<dyn Read + '_> = match body {
        [0, rest @ ..] => Box::new(rest),
        [1, rest @ ..] => Box::new(DeflateDecoder::new(input(rest))),
        [2, rest @ ..] => Box::new(ZlibDecoder::new(input(rest))),
        _ => return Err(corrupt()),
    };
    let (mut all, mut piece) = (Vec::new(), [0; PIECE_BYTES]);
    loop {
        let count = reader.read(&mut piece).map_err(|_| corrupt())?;
        if count == 0 {
            return Ok(all);
        }
        interrupt::tick(count);
        grow(counted, all.len() + count)?;
        all.extend_from_slice(&piece[..count]);
    }
}
