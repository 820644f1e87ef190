//! The symmetric encryption of `pgcrypto`, with AES: raw, and as messages of OpenPGP.

mod armor;
mod cipher;
mod message;
mod options;
mod packets;
mod passphrase;

use std::borrow::Cow;

use meridian_sql_types::charset::raw;
use meridian_sql_types::error::state;
use meridian_sql_types::{Context, Datum, Oid, SqlError, SqlResult};

use self::cipher::{Aes, BLOCK, Block};
use self::message::Content;
use self::options::Options;
use crate::args::{bytea, reserve, text};
use crate::{Call, Function, Volatility};

const BYTEA: Oid = Oid::BYTEA;
const TEXT: Oid = Oid::TEXT;
const TEXTS: Oid = Oid(1_009);

const fn salted(name: &'static str, args: &'static [Oid], call: Call) -> Function {
    Function::new(name, args, BYTEA, call).volatility(Volatility::Volatile)
}

/// They exist only with the extension, because users have functions with such names.
pub(crate) const FUNCTIONS: &[Function] = &[
    Function::new("encrypt", &[BYTEA, BYTEA, TEXT], BYTEA, encrypt),
    Function::new("encrypt_iv", &[BYTEA, BYTEA, BYTEA, TEXT], BYTEA, encrypt),
    Function::new("decrypt", &[BYTEA, BYTEA, TEXT], BYTEA, decrypt),
    Function::new("decrypt_iv", &[BYTEA, BYTEA, BYTEA, TEXT], BYTEA, decrypt),
    salted("pgp_sym_encrypt", &[TEXT; 2], seal),
    salted("pgp_sym_encrypt", &[TEXT; 3], seal),
    salted("pgp_sym_encrypt_bytea", &[BYTEA, TEXT], seal),
    salted("pgp_sym_encrypt_bytea", &[BYTEA, TEXT, TEXT], seal),
    Function::new("pgp_sym_decrypt", &[BYTEA, TEXT], TEXT, open_text),
    Function::new("pgp_sym_decrypt", &[BYTEA, TEXT, TEXT], TEXT, open_text),
    Function::new("pgp_sym_decrypt_bytea", &[BYTEA, TEXT], BYTEA, open_bytes),
    Function::new("pgp_sym_decrypt_bytea", &[BYTEA, TEXT, TEXT], BYTEA, open_bytes),
    Function::new("armor", &[BYTEA], TEXT, armor::write),
    Function::new("armor", &[BYTEA, TEXTS, TEXTS], TEXT, armor::write),
    Function::new("dearmor", &[TEXT], BYTEA, armor::read),
];

/// The extension reports all faults of data, keys and options with one SQLSTATE.
fn failure(what: impl Into<String>) -> SqlError {
    SqlError::new(state::EXTERNAL_ROUTINE_INVOCATION_EXCEPTION, what)
}

/// Says no more, so that an answer tells nothing about the decrypted bytes.
fn corrupt() -> SqlError {
    failure("Wrong key or corrupt data")
}

fn other_cipher(name: &str) -> SqlError {
    SqlError::unsupported(format!("the cipher {name}")).hint("Use AES.")
}

/// What the last arguments of `encrypt` and `decrypt` ask for.
struct Raw {
    cipher: Aes,
    /// `None` for ECB, which does not chain blocks.
    vector: Option<Block>,
    is_padded: bool,
}

impl Raw {
    /// The arguments are the data, the key, perhaps a vector, and a type like `aes-cbc/pad:pkcs`.
    fn of(args: &[Datum]) -> SqlResult<Self> {
        let written = text(args, args.len().saturating_sub(1))?;
        let refused = |why| SqlError::invalid_value(format!("Cannot use \"{written:.100}\": {why}"));
        let lower = format!("{written:.100}").to_ascii_lowercase();
        let (name, padding) = lower.split_once('/').unwrap_or((&lower, "pad:pkcs"));
        let (algorithm, mode) = name.split_once('-').unwrap_or((name, "cbc"));
        let is_padded = match padding {
            "pad:pkcs" => true,
            "pad:none" => false,
            _ => return Err(refused("Unknown option")),
        };
        match (algorithm, mode) {
            ("aes" | "rijndael", "cbc" | "ecb") => {}
            ("bf" | "blowfish" | "des" | "3des" | "des3" | "cast5", _) => return Err(other_cipher(name)),
            _ => return Err(refused("No such cipher algorithm")),
        }
        let key = bytea(args, 1)?;
        let given: &[u8] = match args.get(2) {
            Some(Datum::Bytea(vector)) => vector,
            _ => &[],
        };
        let length = key.len().next_multiple_of(8).clamp(16, 32);
        Ok(Self {
            cipher: Aes::new(&filled::<32>(key)[..length])?,
            vector: (mode == "cbc").then(|| filled(given)),
            is_padded,
        })
    }
}

/// The first bytes, followed by zeros if there are too few.
fn filled<const N: usize>(bytes: &[u8]) -> [u8; N] {
    std::array::from_fn(|index| bytes.get(index).copied().unwrap_or_default())
}

fn encrypt(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let (raw, plain) = (Raw::of(args)?, bytea(args, 0)?);
    let padding = usize::from(raw.is_padded) * (BLOCK - plain.len() % BLOCK);
    let _counted = reserve(context, plain.len() + padding)?;
    let mut data = [&plain[..], &[padding as u8; BLOCK][..padding]].concat();
    let (blocks, []) = data.as_chunks_mut::<BLOCK>() else {
        return Err(
            failure("encrypt error: Encryption failed").hint("Use pad:pkcs, or whole blocks of 16 bytes.")
        );
    };
    raw.cipher.encrypt_blocks(blocks, raw.vector);
    Ok(Datum::Bytea(data.into()))
}

fn decrypt(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let (raw, encrypted) = (Raw::of(args)?, bytea(args, 0)?);
    let failed = || failure("decrypt error: Decryption failed");
    let _counted = reserve(context, encrypted.len())?;
    let mut data = encrypted.to_vec();
    let (blocks, []) = data.as_chunks_mut::<BLOCK>() else {
        return Err(failed());
    };
    raw.cipher.decrypt_blocks(blocks, raw.vector);
    if raw.is_padded {
        let last = data
            .last()
            .copied()
            .filter(|last| (1..=BLOCK).contains(&usize::from(*last)));
        let padding = last.map(|last| vec![last; last.into()]).ok_or_else(failed)?;
        let length = data.strip_suffix(padding.as_slice()).ok_or_else(failed)?.len();
        data.truncate(length);
    }
    Ok(Datum::Bytea(data.into()))
}

fn options_of(args: &[Datum]) -> SqlResult<Options> {
    Options::parse(args.get(2).and_then(Datum::as_text).unwrap_or_default())
}

/// The bytes of a text in the encoding of its database.
fn encoded<'a>(context: &Context, text: &'a str) -> Cow<'a, [u8]> {
    match context.client_encoding.is_unconverted() {
        true => raw::bytes(text),
        false => Cow::Borrowed(text.as_bytes()),
    }
}

/// An empty one would protect nothing. It usually comes from a setting that was never made.
fn passphrase_of<'a>(context: &Context, args: &'a [Datum]) -> SqlResult<Cow<'a, [u8]>> {
    match text(args, 1)? {
        "" => Err(failure("Illegal argument to function").hint("The key must not be empty.")),
        passphrase => Ok(encoded(context, passphrase)),
    }
}

fn seal(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let (bytes, is_text) = match args.first() {
        Some(Datum::Text(plain)) => (encoded(context, plain), true),
        _ => (Cow::Borrowed(&bytea(args, 0)?[..]), false),
    };
    let passphrase = passphrase_of(context, args)?;
    let sealed = message::seal(context, &bytes, is_text, &passphrase, &options_of(args)?)?;
    Ok(Datum::Bytea(sealed.into()))
}

fn open(context: &Context, args: &[Datum]) -> SqlResult<Content> {
    let passphrase = passphrase_of(context, args)?;
    message::open(context, bytea(args, 0)?, &passphrase, &options_of(args)?)
}

fn open_bytes(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    Ok(Datum::Bytea(open(context, args)?.bytes.into()))
}

fn open_text(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let Content { bytes, is_text } = open(context, args)?;
    if !is_text {
        return Err(failure("Not text data").hint("Use pgp_sym_decrypt_bytea."));
    }
    let plain = match context.client_encoding.is_unconverted() {
        true => Some(raw::text(&bytes).into_owned()),
        false => String::from_utf8(bytes).ok(),
    };
    let plain = plain.filter(|plain| !plain.contains('\0'));
    plain.map(Datum::text).ok_or_else(|| {
        let what = "invalid byte sequence for encoding \"UTF8\"";
        SqlError::new(state::CHARACTER_NOT_IN_REPERTOIRE, what).hint("Use pgp_sym_decrypt_bytea.")
    })
}
