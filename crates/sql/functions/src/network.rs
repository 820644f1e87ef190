//! Functions and operators of inet, cidr, macaddr and macaddr8.

use std::net::IpAddr;

use super::args::{any, inet, int, int4, opaque};
use super::hashes::{extended_hash, hash};
use super::{Function, Operator};
use meridian_sql_types::types::inet::{mask, write};
use meridian_sql_types::value::Inet;
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};

fn text(value: Inet, has_mask: bool) -> Datum {
    let mut out = String::new();
    write(value, has_mask, &mut out);
    Datum::text(out)
}

/// A network without the octets or groups that lie right of its mask.
fn abbreviated(network: Inet) -> String {
    let bits = usize::from(network.bits);
    let address = match network.address {
        IpAddr::V4(address) => {
            address.octets().map(|octet| octet.to_string())[..bits.div_ceil(8).max(1)].join(".")
        }
        IpAddr::V6(address) => {
            let groups = &address.segments()[..bits.div_ceil(16).max(2)];
            if bits > 112 && matches!(groups, [0, 0, 0, 0, 0, 0xffff, ..] | [0, 0, 0, 0, 0, 0, (1..), _]) {
                let mut out = String::new();
                write(network, true, &mut out);
                return if bits > 120 { out } else { out.replace(".0/", "/") };
            }
            let written: Vec<_> = groups.iter().map(|group| format!("{group:x}")).collect();
            let zeros = |start: &usize| groups[*start..].iter().take_while(|group| **group == 0).count();
            match (0..groups.len())
                .rev()
                .max_by_key(zeros)
                .filter(|start| zeros(start) > 0)
            {
                Some(start) => format!(
                    "{}::{}",
                    written[..start].join(":"),
                    written[start + zeros(&start)..].join(":")
                ),
                None => written.join(":"),
            }
        }
    };
    format!("{address}/{bits}")
}

/// An address with this number, and a mask for one host.
fn host(like: Inet, number: u128) -> Datum {
    Datum::Inet(Inet {
        bits: like.length(),
        ..like.with_number(number)
    })
}

/// The same address with another mask. -1 means that of a host.
fn with_mask(value: Inet, bits: i32) -> SqlResult<Inet> {
    let wanted = match bits {
        -1 => Some(value.length()),
        bits => u8::try_from(bits).ok().filter(|bits| *bits <= value.length()),
    };
    let bits = wanted.ok_or_else(|| {
        let what = format!("invalid mask length: {bits}");
        SqlError::invalid_value(what)
    })?;
    Ok(Inet { bits, ..value })
}

fn same_family(a: Inet, b: Inet, what: &'static str) -> SqlResult<()> {
    (a.length() == b.length()).ok_or_else(|| SqlError::invalid_value(what))
}

/// The address at a distance.
fn shifted(value: Inet, by: i64) -> SqlResult<Datum> {
    let unused = 128 - u32::from(value.length());
    let number = (value.number() >> unused).checked_add_signed(by.into());
    let number = number.filter(|number| value.length() == 128 || *number <= u32::MAX.into());
    let number = number.ok_or_else(|| {
        let what = "result is out of range";
        SqlError::out_of_range(what)
    })?;
    Ok(Datum::Inet(value.with_number(number << unused)))
}

/// Combines the bytes of two MAC addresses.
fn combine_macs(a: &Datum, b: &Datum, combine: fn(u8, u8) -> u8) -> SqlResult<Datum> {
    let (Datum::Opaque(ty, a), Datum::Opaque(_, b)) = (a, b) else {
        return Err(SqlError::internal("an argument is no macaddr"));
    };
    Ok(Datum::Opaque(
        *ty,
        a.iter().zip(b.iter()).map(|(a, b)| combine(*a, *b)).collect(),
    ))
}

/// Functions.
pub const FUNCTIONS: &[Function] = &[
    Function::new("host", &[Oid::INET], Oid::TEXT, |_, args| {
        let value = inet(args, 0)?;
        Ok(text(
            Inet {
                bits: value.length(),
                ..value
            },
            false,
        ))
    }),
    Function::new("text", &[Oid::INET], Oid::TEXT, |_, args| {
        Ok(text(inet(args, 0)?, true))
    }),
    Function::new("abbrev", &[Oid::INET], Oid::TEXT, |_, args| {
        Ok(text(inet(args, 0)?, false))
    }),
    Function::new("abbrev", &[Oid::CIDR], Oid::TEXT, |_, args| {
        Ok(Datum::text(abbreviated(inet(args, 0)?)))
    }),
    Function::new("trunc", &[Oid::MACADDR], Oid::MACADDR, |_, args| {
        let manufacturer = Datum::Opaque(Oid::MACADDR, [0xff, 0xff, 0xff, 0, 0, 0].into());
        combine_macs(any(args, 0)?, &manufacturer, |a, b| a & b)
    }),
    Function::new("trunc", &[Oid::MACADDR8], Oid::MACADDR8, |_, args| {
        let manufacturer = Datum::Opaque(Oid::MACADDR8, [0xff, 0xff, 0xff, 0, 0, 0, 0, 0].into());
        combine_macs(any(args, 0)?, &manufacturer, |a, b| a & b)
    }),
    Function::new("macaddr8_set7bit", &[Oid::MACADDR8], Oid::MACADDR8, |_, args| {
        let bit = Datum::Opaque(Oid::MACADDR8, [2, 0, 0, 0, 0, 0, 0, 0].into());
        combine_macs(any(args, 0)?, &bit, |a, b| a | b)
    }),
    Function::new("hashmacaddr8", &[Oid::MACADDR8], Oid::INT4, |_, args| {
        Ok(hash(opaque(args, 0)?))
    }),
    Function::new(
        "hashmacaddr8extended",
        &[Oid::MACADDR8, Oid::INT8],
        Oid::INT8,
        |_, args| Ok(extended_hash(opaque(args, 0)?, int(args, 1)?)),
    ),
    Function::new("family", &[Oid::INET], Oid::INT4, |_, args| {
        Ok(Datum::Int4(if inet(args, 0)?.address.is_ipv4() { 4 } else { 6 }))
    }),
    Function::new("masklen", &[Oid::INET], Oid::INT4, |_, args| {
        Ok(Datum::Int4(inet(args, 0)?.bits.into()))
    }),
    Function::new("netmask", &[Oid::INET], Oid::INET, |_, args| {
        let value = inet(args, 0)?;
        Ok(host(value, mask(value.bits)))
    }),
    Function::new("hostmask", &[Oid::INET], Oid::INET, |_, args| {
        let value = inet(args, 0)?;
        Ok(host(value, !mask(value.bits)))
    }),
    Function::new("network", &[Oid::INET], Oid::CIDR, |_, args| {
        Ok(Datum::Inet(inet(args, 0)?.network()))
    }),
    Function::new("broadcast", &[Oid::INET], Oid::INET, |_, args| {
        let value = inet(args, 0)?;
        Ok(Datum::Inet(value.with_number(value.number() | !mask(value.bits))))
    }),
    Function::new("set_masklen", &[Oid::INET, Oid::INT4], Oid::INET, |_, args| {
        Ok(Datum::Inet(with_mask(inet(args, 0)?, int4(args, 1)?)?))
    }),
    Function::new("set_masklen", &[Oid::CIDR, Oid::INT4], Oid::CIDR, |_, args| {
        Ok(Datum::Inet(with_mask(inet(args, 0)?, int4(args, 1)?)?.network()))
    }),
    Function::new(
        "inet_same_family",
        &[Oid::INET, Oid::INET],
        Oid::BOOL,
        |_, args| Ok(Datum::Bool(inet(args, 0)?.length() == inet(args, 1)?.length())),
    ),
    Function::new("inet_merge", &[Oid::INET, Oid::INET], Oid::CIDR, |_, args| {
        let (a, b) = (inet(args, 0)?, inet(args, 1)?);
        same_family(a, b, "cannot merge addresses from different families")?;
        let common = (a.number() ^ b.number()).leading_zeros();
        let common = u8::try_from(common).unwrap_or(a.length());
        let bits = common.min(a.bits).min(b.bits);
        Ok(Datum::Inet(Inet { bits, ..a }.network()))
    }),
];

macro_rules! tests {
    ($($symbol:literal $test:expr,)*) => {
        &[$(Operator::binary($symbol, Oid::INET, Oid::INET, Oid::BOOL, |_, args| {
            let test: fn(Inet, Inet) -> bool = $test;
            Ok(Datum::Bool(test(inet(args, 0)?, inet(args, 1)?)))
        }),)*]
    };
}

/// Whether one network contains another one.
pub const TESTS: &[Operator] = tests! {
    "<<" |a, b| b.contains(a) && a.bits > b.bits,
    "<<=" |a, b| b.contains(a),
    ">>" |a, b| a.contains(b) && a.bits < b.bits,
    ">>=" |a, b| a.contains(b),
    "&&" |a, b| a.contains(b) || b.contains(a),
};

macro_rules! bits {
    ($symbol:literal, $what:literal, $combine:expr) => {
        Operator::binary($symbol, Oid::INET, Oid::INET, Oid::INET, |_, args| {
            let (a, b) = (inet(args, 0)?, inet(args, 1)?);
            same_family(a, b, concat!("cannot ", $what, " inet values of different sizes"))?;
            let combine: fn(u128, u128) -> u128 = $combine;
            Ok(Datum::Inet(Inet {
                bits: a.bits.max(b.bits),
                ..a.with_number(combine(a.number(), b.number()))
            }))
        })
    };
}

/// Operators that compute addresses.
pub const OPERATORS: &[Operator] = &[
    Operator::binary("&", Oid::MACADDR, Oid::MACADDR, Oid::MACADDR, |_, args| {
        combine_macs(any(args, 0)?, any(args, 1)?, |a, b| a & b)
    }),
    Operator::binary("|", Oid::MACADDR, Oid::MACADDR, Oid::MACADDR, |_, args| {
        combine_macs(any(args, 0)?, any(args, 1)?, |a, b| a | b)
    }),
    Operator::prefix("~", Oid::MACADDR, Oid::MACADDR, |_, args| {
        combine_macs(any(args, 0)?, any(args, 0)?, |a, _| !a)
    }),
    Operator::binary("&", Oid::MACADDR8, Oid::MACADDR8, Oid::MACADDR8, |_, args| {
        combine_macs(any(args, 0)?, any(args, 1)?, |a, b| a & b)
    }),
    Operator::binary("|", Oid::MACADDR8, Oid::MACADDR8, Oid::MACADDR8, |_, args| {
        combine_macs(any(args, 0)?, any(args, 1)?, |a, b| a | b)
    }),
    Operator::prefix("~", Oid::MACADDR8, Oid::MACADDR8, |_, args| {
        combine_macs(any(args, 0)?, any(args, 0)?, |a, _| !a)
    }),
    bits!("&", "AND", |a, b| a & b),
    bits!("|", "OR", |a, b| a | b),
    Operator::prefix("~", Oid::INET, Oid::INET, |_, args| {
        let value = inet(args, 0)?;
        Ok(Datum::Inet(value.with_number(!value.number())))
    }),
    Operator::binary("+", Oid::INET, Oid::INT8, Oid::INET, |_, args| {
        shifted(inet(args, 0)?, int(args, 1)?)
    }),
    Operator::binary("+", Oid::INT8, Oid::INET, Oid::INET, |_, args| {
        shifted(inet(args, 1)?, int(args, 0)?)
    }),
    Operator::binary("-", Oid::INET, Oid::INT8, Oid::INET, |_, args| {
        shifted(inet(args, 0)?, int(args, 1)?.saturating_neg())
    }),
    Operator::binary("-", Oid::INET, Oid::INET, Oid::INT8, |_, args| {
        let (a, b) = (inet(args, 0)?, inet(args, 1)?);
        same_family(a, b, "cannot subtract inet values of different sizes")?;
        let unused = 128 - u32::from(a.length());
        let (a, b) = (a.number() >> unused, b.number() >> unused);
        let distance = i64::try_from(a.abs_diff(b)).map_err(|_| {
            let what = "result is out of range";
            SqlError::out_of_range(what)
        })?;
        Ok(Datum::Int8(if a < b { -distance } else { distance }))
    }),
];
