//! `money`: a number of cents, written as under the locale `C`. It is stored big-endian with its
//! sign bit inverted.

use super::Codec;
use crate::scan::Scan;
use crate::types::numeric::{self, out_of_range};
use crate::types::text::{invalid, is_space};
use crate::value::Numeric;
use crate::{Datum, Oid, SqlError, SqlResult};

pub(in crate::types) const CODEC: Codec = Codec {
    input: |text| Ok(stored(input(text)?).into()),
    output,
    receive: |bytes| Some(stored(i64::from_be_bytes(bytes.try_into().ok()?)).into()),
    send: |bytes, out| out.extend(cents(bytes).to_be_bytes()),
};

fn stored(cents: i64) -> [u8; 8] {
    (cents ^ i64::MIN).to_be_bytes()
}

/// The cents in the bytes of a value.
pub fn cents(bytes: &[u8]) -> i64 {
    i64::from_be_bytes(bytes.try_into().unwrap_or_default()) ^ i64::MIN
}

/// The value of so many cents.
pub fn datum(cents: i64) -> Datum {
    Datum::Opaque(Oid::MONEY, stored(cents).into())
}

fn input(text: &str) -> SqlResult<i64> {
    fn after_symbol(text: &str) -> &str {
        let text = text.trim_start_matches(is_space);
        text.strip_prefix('$')
            .unwrap_or(text)
            .trim_start_matches(is_space)
    }
    let signed = after_symbol(text);
    let mut rest = after_symbol(signed.strip_prefix(['-', '(', '+']).unwrap_or(signed));
    let is_digit = |c: char| c.is_ascii_digit() || c == ',';
    let whole = rest.take_while(is_digit);
    rest.eat(".");
    let fraction = rest.take_while(is_digit);
    if !rest.chars().all(|c| is_space(c) || ")-+$".contains(c)) {
        return Err(invalid("money", text));
    }
    let mut decimals = fraction.chars().filter_map(|c| c.to_digit(10)).chain([0; 3]);
    let digits = whole
        .chars()
        .filter_map(|c| c.to_digit(10))
        .chain(decimals.by_ref().take(2));
    let cents = digits.fold(0_i128, |sum, digit| {
        sum.saturating_mul(10).saturating_add(digit.into())
    });
    let cents = cents.saturating_add((decimals.next() >= Some(5)).into());
    let is_negative = signed.starts_with(['-', '(']) || rest.contains('-');
    i64::try_from(if is_negative { -cents } else { cents }).map_err(|_| {
        let what = format!("value \"{text}\" is out of range for type money");
        SqlError::out_of_range(what)
    })
}

fn output(bytes: &[u8], out: &mut String) {
    let amount = cents(bytes);
    out.push_str(if amount < 0 { "-$" } else { "$" });
    let dollars = (amount.unsigned_abs() / 100).to_string();
    for (index, digit) in dollars.chars().enumerate() {
        if index > 0 && (dollars.len() - index).is_multiple_of(3) {
            out.push(',');
        }
        out.push(digit);
    }
    out.push_str(&format!(".{:02}", amount.unsigned_abs() % 100));
}

/// Converts between money and numbers; `None` for other types.
pub(in crate::types) fn cast(value: &Datum, to: Oid) -> Option<SqlResult<Datum>> {
    let cents = match (value, to) {
        (Datum::Opaque(Oid::MONEY, bytes), Oid::NUMERIC) => {
            return Some(Ok(Datum::Numeric(numeric::finite(cents(bytes).into(), 2))));
        }
        (Datum::Numeric(Numeric::Finite(number)), Oid::MONEY) => numeric::to_integer(
            &Numeric::Finite(number * bigdecimal::BigDecimal::from(100)),
            "bigint",
        ),
        (Datum::Numeric(special), Oid::MONEY) => numeric::to_integer(special, "bigint"),
        (_, Oid::MONEY) => value
            .as_int()?
            .checked_mul(100)
            .ok_or_else(|| out_of_range("bigint")),
        _ => return None,
    };
    Some(cents.map(datum))
}
