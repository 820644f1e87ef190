//! Functions and operators of bit strings.

use std::iter::repeat;

use crate::aggregates::{fold, strict};
use crate::args::{int, int4, opaque};
use crate::strings::{overlay_range, size, substring_range};
use crate::{Aggregate, Function, Operator};
use meridian_sql_types::error::state;
use meridian_sql_types::types::bits::{datum, decode};
use meridian_sql_types::{Context, Datum, Oid, SqlError, SqlResult};

const BIT: Oid = Oid::BIT;
const INT4: Oid = Oid::INT4;

fn bits(args: &[Datum], index: usize) -> SqlResult<impl Iterator<Item = bool>> {
    opaque(args, index).map(decode)
}

fn length(args: &[Datum], index: usize) -> SqlResult<usize> {
    Ok(bits(args, index)?.count())
}

/// A number of bits. A negative one is none.
fn count(number: i64) -> usize {
    usize::try_from(number).unwrap_or(0)
}

/// How two bits are combined, with its name in errors.
type Logic = (&'static str, fn(bool, bool) -> bool);
const AND: Logic = ("AND", |a, b| a & b);
const OR: Logic = ("OR", |a, b| a | b);
const XOR: Logic = ("XOR", |a, b| a ^ b);

fn combine(args: &[Datum], (name, logic): Logic) -> SqlResult<Datum> {
    if length(args, 0)? != length(args, 1)? {
        let message = format!("cannot {name} bit strings of different sizes");
        return Err(SqlError::new(state::STRING_DATA_LENGTH_MISMATCH, message));
    }
    datum(BIT, bits(args, 0)?.zip(bits(args, 1)?).map(|(a, b)| logic(a, b)))
}

/// Shifts to the left, or to the right by a negative number. The length stays.
fn shift(args: &[Datum], left: i64) -> SqlResult<Datum> {
    let moved = std::iter::repeat_n(false, count(-left)).chain(bits(args, 0)?.skip(count(left)));
    datum(BIT, moved.chain(repeat(false)).take(length(args, 0)?))
}

fn substring(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let (from, to) = substring_range(args)?;
    datum(BIT, bits(args, 0)?.take(to).skip(from))
}

fn overlay(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let (from, to) = overlay_range(args, length(args, 1)?)?;
    let (before, after) = (bits(args, 0)?.take(from), bits(args, 0)?.skip(to));
    datum(BIT, before.chain(bits(args, 1)?).chain(after))
}

fn position(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let written = |index| {
        Ok::<String, SqlError>(
            bits(args, index)?
                .map(|bit| if bit { '1' } else { '0' })
                .collect(),
        )
    };
    let (whole, part) = (written(0)?, written(1)?);
    size(
        whole
            .find(&part)
            .filter(|_| !whole.is_empty())
            .map_or(0, |at| at + 1),
    )
}

/// The number of a bit in the second argument, from 0.
fn index(args: &[Datum]) -> SqlResult<usize> {
    let (wanted, length) = (int4(args, 1)?, length(args, 0)?);
    usize::try_from(wanted)
        .ok()
        .filter(|index| *index < length)
        .ok_or_else(|| {
            let message = format!("bit index {wanted} out of valid range (0..{})", length as i64 - 1);
            SqlError::array_subscript(message)
        })
}

fn set_bit(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let (index, value) = (index(args)?, int(args, 2)?);
    if !(0..=1).contains(&value) {
        return Err(SqlError::invalid_value("new bit must be 0 or 1"));
    }
    datum(
        BIT,
        bits(args, 0)?
            .enumerate()
            .map(|(at, bit)| if at == index { value == 1 } else { bit }),
    )
}

pub const FUNCTIONS: &[Function] = &[
    Function::new("length", &[BIT], INT4, |_, args| size(length(args, 0)?)),
    Function::new("bit_length", &[BIT], INT4, |_, args| size(length(args, 0)?)),
    Function::new("octet_length", &[BIT], INT4, |_, args| {
        size(length(args, 0)?.div_ceil(8))
    }),
    Function::new("bit_count", &[BIT], Oid::INT8, |_, args| {
        Ok(Datum::Int8(bits(args, 0)?.map(i64::from).sum()))
    }),
    Function::new("substring", &[BIT, INT4], BIT, substring),
    Function::new("substring", &[BIT, INT4, INT4], BIT, substring),
    Function::new("overlay", &[BIT, BIT, INT4], BIT, overlay),
    Function::new("overlay", &[BIT, BIT, INT4, INT4], BIT, overlay),
    Function::new("position", &[BIT, BIT], INT4, position),
    Function::new("get_bit", &[BIT, INT4], INT4, |_, args| {
        Ok(Datum::Int4(
            (bits(args, 0)?.nth(index(args)?) == Some(true)).into(),
        ))
    }),
    Function::new("set_bit", &[BIT, INT4, INT4], BIT, set_bit),
];

pub const OPERATORS: &[Operator] = &[
    Operator::binary("&", BIT, BIT, BIT, |_, args| combine(args, AND)),
    Operator::binary("|", BIT, BIT, BIT, |_, args| combine(args, OR)),
    Operator::binary("#", BIT, BIT, BIT, |_, args| combine(args, XOR)),
    Operator::prefix("~", BIT, BIT, |_, args| {
        datum(BIT, bits(args, 0)?.map(|bit| !bit))
    }),
    Operator::binary("<<", BIT, INT4, BIT, |_, args| shift(args, int(args, 1)?)),
    Operator::binary(">>", BIT, INT4, BIT, |_, args| shift(args, -int(args, 1)?)),
    Operator::binary("||", Oid::VARBIT, Oid::VARBIT, Oid::VARBIT, |_, args| {
        datum(Oid::VARBIT, bits(args, 0)?.chain(bits(args, 1)?))
    }),
];

pub const AGGREGATES: &[Aggregate] = &[
    strict("bit_and", &[BIT], BIT, |_| fold(|pair| combine(pair, AND))),
    strict("bit_or", &[BIT], BIT, |_| fold(|pair| combine(pair, OR))),
    strict("bit_xor", &[BIT], BIT, |_| fold(|pair| combine(pair, XOR))),
];
