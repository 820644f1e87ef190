//! `macaddr8`: a MAC address of eight bytes (EUI-64).

use super::Codec;
use crate::types::text::{invalid, is_space};
use crate::{Datum, Oid, SqlError, SqlResult};

pub(in crate::types) const CODEC: Codec = Codec {
    input: |text| {
        let bytes = octets(text.trim_matches(is_space)).and_then(|octets| widened(&octets));
        bytes.ok_or_else(|| invalid("macaddr8", text))
    },
    output: super::macaddr::CODEC.output,
    receive: widened,
    send: |bytes, out| out.extend(bytes),
};

/// What EUI-64 puts between the halves of an address of six bytes.
const FILLER: [u8; 2] = [0xff, 0xfe];

/// Pairs of digits. Any pair may be followed by a separator, which is always the same.
fn octets(mut text: &str) -> Option<Vec<u8>> {
    let separator = text.chars().take(24).find(|c| ":-.".contains(*c)).unwrap_or(':');
    let mut octets = Vec::new();
    while !text.is_empty() && octets.len() <= 8 {
        let (digits, rest) = text.split_at_checked(2).filter(|_| !text.starts_with('+'))?;
        octets.push(u8::from_str_radix(digits, 16).ok()?);
        text = rest.strip_prefix(separator).unwrap_or(rest);
    }
    Some(octets)
}

fn widened(octets: &[u8]) -> Option<Vec<u8>> {
    match octets.len() {
        6 => Some([&octets[..3], &FILLER, &octets[3..]].concat()),
        8 => Some(octets.to_vec()),
        _ => None,
    }
}

/// The cast of a `macaddr`.
pub(in crate::types) fn from_macaddr(octets: &[u8]) -> SqlResult<Datum> {
    let bytes = widened(octets).ok_or_else(|| SqlError::internal("a macaddr has no six bytes"))?;
    Ok(Datum::Opaque(Oid::MACADDR8, bytes.into()))
}

/// The cast to `macaddr`.
pub(in crate::types) fn to_macaddr(octets: &[u8]) -> SqlResult<Datum> {
    match *octets {
        [a, b, c, x, y, d, e, f] if [x, y] == FILLER => {
            Ok(Datum::Opaque(Oid::MACADDR, [a, b, c, d, e, f].into()))
        }
        _ => Err(
            SqlError::out_of_range("macaddr8 data out of range to convert to macaddr")
                .hint("Only an address whose fourth and fifth bytes are ff and fe has a form of six bytes."),
        ),
    }
}
