//! The packets of which a message consists: RFC 4880, section 4.

use std::borrow::Cow;

use meridian_sql_types::SqlResult;
use meridian_sql_types::interrupt::tick;

use super::corrupt;

/// Takes the next bytes.
pub(super) fn take<const N: usize>(bytes: &mut &[u8]) -> SqlResult<[u8; N]> {
    let (taken, rest) = bytes.split_first_chunk::<N>().ok_or_else(corrupt)?;
    *bytes = rest;
    Ok(*taken)
}

/// A packet whose body consists of these parts. No value is as long as 4 GiB.
pub(super) fn write(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let length: usize = parts.iter().map(|part| part.len()).sum();
    let mut packet = vec![0xc0 | tag];
    match length {
        ..192 => packet.push(length as u8),
        192..8_384 => packet.extend((length as u16 - 192 + 0xc000).to_be_bytes()),
        _ => packet.extend([u8::MAX].into_iter().chain((length as u32).to_be_bytes())),
    }
    parts.iter().for_each(|part| packet.extend_from_slice(part));
    packet
}

/// Takes the next packet: its tag and its body.
pub(super) fn read<'a>(bytes: &mut &'a [u8]) -> SqlResult<(u8, Cow<'a, [u8]>)> {
    let [first] = take::<1>(bytes)?;
    match first >> 6 {
        0b10 => {
            let length = match first & 3 {
                0 => usize::from(u8::from_be_bytes(take(bytes)?)),
                1 => usize::from(u16::from_be_bytes(take(bytes)?)),
                2 => u32::from_be_bytes(take(bytes)?) as usize,
                _ => bytes.len(),
            };
            let body = bytes.split_off(..length).ok_or_else(corrupt)?;
            Ok(((first >> 2) & 15, body.into()))
        }
        0b11 => Ok((first & 63, joined_parts(bytes)?)),
        _ => Err(corrupt()),
    }
}

/// The body of a packet in the new format, which may come in parts with lengths of their own.
fn joined_parts<'a>(bytes: &mut &'a [u8]) -> SqlResult<Cow<'a, [u8]>> {
    let mut joined = Vec::new();
    loop {
        let (length, is_last) = match take::<1>(bytes)? {
            [first @ ..192] => (usize::from(first), true),
            [first @ 192..224] => {
                let [second] = take::<1>(bytes)?;
                (usize::from(u16::from_be_bytes([first - 192, second])) + 192, true)
            }
            [u8::MAX] => (u32::from_be_bytes(take(bytes)?) as usize, true),
            [first] => (1_usize << (first & 31), false),
        };
        let part = bytes.split_off(..length).ok_or_else(corrupt)?;
        if is_last && joined.is_empty() {
            return Ok(part.into());
        }
        tick(16 + part.len());
        joined.extend_from_slice(part);
        if is_last {
            return Ok(joined.into());
        }
    }
}
