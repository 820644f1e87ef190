//! `hashtext`, with which applications turn names into advisory lock keys.
//!
//! The algorithm is Bob Jenkins's lookup3, started as PostgreSQL starts it, so the values are those
//! of PostgreSQL on a little-endian machine.

mod partitions;
mod types;

pub(crate) use self::partitions::hstore_layout;
pub use self::partitions::{as_hashed, partition_hash};
pub(crate) use self::types::FUNCTIONS as OF_TYPES;
use meridian_sql_types::interrupt::Pace;
use meridian_sql_types::{Datum, Oid};

use super::Function;
use super::args::{int, text};

/// Hash functions of texts.
pub const FUNCTIONS: &[Function] = &[
    Function::new("hashtext", &[Oid::TEXT], Oid::INT4, |_, args| {
        Ok(hash(text(args, 0)?.as_bytes()))
    }),
    Function::new(
        "hashtextextended",
        &[Oid::TEXT, Oid::INT8],
        Oid::INT8,
        |_, args| Ok(extended_hash(text(args, 0)?.as_bytes(), int(args, 1)?)),
    ),
];

/// The hash value as an integer.
pub(crate) fn hash(bytes: &[u8]) -> Datum {
    let [_, _, low] = lookup3(bytes, 0);
    Datum::Int4(low.cast_signed())
}

/// The hash value as a bigint.
pub(crate) fn extended_hash(bytes: &[u8], seed: i64) -> Datum {
    Datum::Int8(extended(bytes, seed.cast_unsigned()).cast_signed())
}

pub(crate) fn extended(bytes: &[u8], seed: u64) -> u64 {
    let [_, high, low] = lookup3(bytes, seed);
    u64::from(high) << 32 | u64::from(low)
}

type State = [u32; 3];

const START: u32 = 0x9e37_79b9 + 3_923_095;

fn lookup3(bytes: &[u8], seed: u64) -> State {
    let mut state = [START.wrapping_add(bytes.len() as u32); 3];
    if seed != 0 {
        add(&mut state, [(seed >> 32) as u32, seed as u32, 0]);
        mix(&mut state);
    }
    let (blocks, rest) = bytes.as_chunks::<12>();
    let [first, second, third] = words(rest);
    for block in blocks.iter().paced() {
        add(&mut state, words(block));
        mix(&mut state);
    }
    add(&mut state, [first, second, third << 8]);
    for (round, bits) in [14, 11, 25, 16, 4, 14, 24].into_iter().enumerate() {
        let (target, source) = ((round + 2) % 3, state[(round + 1) % 3]);
        state[target] = (state[target] ^ source).wrapping_sub(source.rotate_left(bits));
    }
    state
}

/// At most 12 bytes, zero-padded.
fn words(block: &[u8]) -> State {
    let mut words = State::default();
    for (position, byte) in block.iter().enumerate() {
        words[position / 4] |= u32::from(*byte) << (position % 4 * 8);
    }
    words
}

fn add(state: &mut State, words: State) {
    for (sum, word) in state.iter_mut().zip(words) {
        *sum = sum.wrapping_add(word);
    }
}

fn mix(state: &mut State) {
    for (round, bits) in [4, 6, 8, 16, 19, 4].into_iter().enumerate() {
        let (target, next, last) = (round % 3, (round + 1) % 3, (round + 2) % 3);
        state[target] = state[target].wrapping_sub(state[last]) ^ state[last].rotate_left(bits);
        state[last] = state[last].wrapping_add(state[next]);
    }
}
