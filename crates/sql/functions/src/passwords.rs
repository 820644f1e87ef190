//! The password hashing of `pgcrypto`: `gen_salt`, and the computation of `crypt`.
//!
//! A hash is slow on purpose, so it is computed in steps, between which its caller yields.

use base64::Engine;
use base64::alphabet::BCRYPT;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use blowfish::Blowfish;
use md5::{Digest, Md5};

use crate::args::text;
use crate::bytes::fed;
use meridian_sql_types::interrupt::{Pace, tick};
use meridian_sql_types::{Context, Datum, SqlError, SqlResult};

/// The digits of the hashes other than bcrypt.
const DIGITS: &[u8; 64] = b"./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
/// The last digit of a salt has bits that do not count.
const BCRYPT_BASE64: GeneralPurpose = GeneralPurpose::new(
    &BCRYPT,
    GeneralPurposeConfig::new()
        .with_encode_padding(false)
        .with_decode_padding_mode(DecodePaddingMode::Indifferent)
        .with_decode_allow_trailing_bits(true),
);
/// The cost factors of bcrypt: the logarithms of its rounds.
const COSTS: std::ops::RangeInclusive<i64> = 4..=31;
const MD5_ROUNDS: u32 = 1_000;

fn no_des() -> SqlError {
    SqlError::unsupported("password hashing with DES").hint("Use a salt of gen_salt('bf').")
}

fn digit(bits: u32) -> char {
    DIGITS[(bits & 63) as usize].into()
}

/// `gen_salt`
pub(crate) fn salt(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let rounds = args.get(1).and_then(Datum::as_int).filter(|rounds| *rounds != 0);
    Ok(Datum::text(
        match (text(args, 0)?.to_ascii_lowercase().as_str(), rounds.unwrap_or(6)) {
            ("bf", cost) if COSTS.contains(&cost) => {
                format!(
                    "$2a${cost:02}${}",
                    BCRYPT_BASE64.encode(context.random.bytes::<16>())
                )
            }
            ("bf", _) => return Err(SqlError::invalid_value("gen_salt: Incorrect number of rounds")),
            ("md5", _) => "$1$"
                .chars()
                .chain(context.random.bytes::<8>().map(|byte| digit(byte.into())))
                .collect(),
            ("des" | "xdes", _) => return Err(no_des()),
            _ => return Err(SqlError::invalid_value("gen_salt: Unknown salt algorithm")),
        },
    ))
}

/// A hash that is being computed.
pub struct Hashing {
    /// What the result begins with: the algorithm and the salt.
    prefix: String,
    password: Vec<u8>,
    salt: Vec<u8>,
    rounds: std::ops::Range<u32>,
    state: State,
}

enum State {
    Bcrypt(Box<Blowfish>),
    Md5([u8; 16]),
}

impl Hashing {
    /// Begins to hash a password. `setting` is a salt, or a hash that begins with one.
    pub fn new(password: &str, setting: &str) -> SqlResult<Self> {
        match setting.as_bytes() {
            [b'$', b'1', b'$', ..] => Ok(Self::md5(password.as_bytes(), &setting[3..])),
            [b'$', b'2', b'a' | b'b' | b'y', b'$', ..] => Self::bcrypt(password.as_bytes(), setting)
                .ok_or_else(|| SqlError::invalid_value("invalid salt")),
            [b'$', b'2', b'x', b'$', ..] => Err(SqlError::unsupported("the faulty variant $2x$ of bcrypt")),
            [] | [_] => Err(SqlError::invalid_value("invalid salt")),
            _ => Err(no_des()),
        }
    }

    fn bcrypt(password: &[u8], setting: &str) -> Option<Self> {
        let (prefix, salt) = setting.get(..29)?.split_at_checked(7)?;
        let digits = prefix
            .get(4..)?
            .strip_suffix('$')
            .filter(|digits| !digits.starts_with('+'))?;
        let cost = digits.parse().ok().filter(|cost| COSTS.contains(cost))?;
        let salt = BCRYPT_BASE64.decode(salt).ok().filter(|salt| salt.len() == 16)?;
        let password: Vec<u8> = password.iter().copied().chain([0]).take(72).collect();
        let mut cipher = Box::new(Blowfish::bc_init_state());
        cipher.salted_expand_key(&salt, &password);
        Some(Self {
            prefix: format!("{prefix}{}", BCRYPT_BASE64.encode(&salt)),
            password,
            salt,
            rounds: 0..1 << cost,
            state: State::Bcrypt(cipher),
        })
    }

    fn md5(password: &[u8], salt: &str) -> Self {
        let ends = salt
            .char_indices()
            .take_while(|(_, c)| *c != '$')
            .map(|(at, c)| at + c.len_utf8());
        let salt = &salt[..ends.take_while(|end| *end <= 8).last().unwrap_or(0)];
        let alternate = [password, salt.as_bytes(), password]
            .into_iter()
            .fold(Md5::new(), fed)
            .finalize();
        let mut first = fed(Md5::new(), password).chain_update("$1$").chain_update(salt);
        for chunk in password.chunks(alternate.len()).paced() {
            first.update(&alternate[..chunk.len()]);
        }
        for bit in 0..usize::BITS - password.len().leading_zeros() {
            first.update(if (password.len() >> bit) & 1 == 1 {
                &[0][..]
            } else {
                &password[..1]
            });
        }
        Self {
            prefix: format!("$1${salt}$"),
            password: password.to_vec(),
            salt: salt.into(),
            rounds: 0..MD5_ROUNDS,
            state: State::Md5(first.finalize().into()),
        }
    }

    /// Computes one round. Returns the hash if none is left.
    pub fn advance(&mut self) -> Option<String> {
        match (self.rounds.next(), &mut self.state) {
            (Some(_), State::Bcrypt(cipher)) => {
                tick(1 << 14);
                cipher.bc_expand_key(&self.password);
                cipher.bc_expand_key(&self.salt);
            }
            (Some(round), State::Md5(digest)) => {
                let mut parts = [digest.as_slice(), &self.salt, &self.password, &self.password];
                parts.swap(0, if round % 2 == 1 { 3 } else { 0 });
                let used = [true, round % 3 != 0, round % 7 != 0, true];
                let parts = parts.into_iter().zip(used).filter(|(_, is_used)| *is_used);
                *digest = parts
                    .fold(Md5::new(), |next, (part, _)| fed(next, part))
                    .finalize()
                    .into();
            }
            (None, state) => return Some(format!("{}{}", self.prefix, state.written())),
        }
        None
    }
}

impl State {
    fn written(&self) -> String {
        match self {
            Self::Bcrypt(cipher) => {
                let (words, _) = b"OrpheanBeholderScryDoubt".as_chunks::<4>();
                let blocks = words
                    .as_chunks::<2>()
                    .0
                    .iter()
                    .map(|block| block.map(u32::from_be_bytes));
                let blocks = blocks.map(|block| (0..64).fold(block, |block, _| cipher.bc_encrypt(block)));
                BCRYPT_BASE64.encode(
                    blocks
                        .flatten()
                        .flat_map(u32::to_be_bytes)
                        .take(23)
                        .collect::<Vec<_>>(),
                )
            }
            Self::Md5(digest) => {
                let groups: [&[usize]; 6] = [
                    &[0, 6, 12],
                    &[1, 7, 13],
                    &[2, 8, 14],
                    &[3, 9, 15],
                    &[4, 10, 5],
                    &[11],
                ];
                let digits = |group: &[usize]| {
                    let bits = group
                        .iter()
                        .fold(0, |bits, at| (bits << 8) | u32::from(digest[*at]));
                    (0..=group.len()).map(move |place| digit(bits >> (6 * place)))
                };
                groups.into_iter().flat_map(digits).collect()
            }
        }
    }
}
