//! Aggregates that collect the values of a group in json or jsonb. They keep the values, because
//! the session's settings decide how some are written, and are known at the end only.

use super::build::{check_key, json_of, key_of, write_json};
use crate::Accumulator;
use crate::args::any;
use meridian_sql_types::memory::Scratch;
use meridian_sql_types::memory::size::{COPIES, flat_json, heap, slot, tree, work};
use meridian_sql_types::types::json::{datum, object, write_string};
use meridian_sql_types::value::Json;
use meridian_sql_types::{Context, Datum, Oid, SqlError, SqlResult};

/// The memory of a value in a list, and of the JSON that is made of it. For jsonb, that is left to
/// [`reserve_result`].
fn size(value: &Datum) -> usize {
    match value {
        Datum::Jsonb(_) => slot::<Datum>().saturating_add(heap(value)),
        _ => (slot::<Datum>() + slot::<Json>()).saturating_add(work("", value, Oid::JSONB)),
    }
}

/// Counts the copies or the text of those values that are jsonb.
fn reserve_result<'a, 'c>(
    values: impl Iterator<Item = &'a Datum>,
    is_jsonb: bool,
    context: &'c Context,
) -> SqlResult<Scratch<'c>> {
    let mut scratch = context.memory.scratch();
    for value in values {
        scratch.add(match value {
            Datum::Jsonb(json) if is_jsonb => slot::<Json>() + tree(json),
            Datum::Jsonb(json) => COPIES * flat_json(json),
            _ => 0,
        })?;
    }
    Ok(scratch)
}

/// The values of a group, with their type.
struct Values {
    ty: Oid,
    values: Vec<Datum>,
    bytes: usize,
    is_jsonb: bool,
}

impl Accumulator for Values {
    fn add(&mut self, args: &[Datum]) -> SqlResult<()> {
        let value = any(args, 0)?;
        self.bytes += size(value);
        self.values.push(value.clone());
        Ok(())
    }

    fn result(&self, context: &Context) -> SqlResult<Datum> {
        if self.values.is_empty() {
            return Ok(Datum::Null);
        }
        let _result = reserve_result(self.values.iter(), self.is_jsonb, context)?;
        if self.is_jsonb {
            let values = self.values.iter().map(|value| json_of(value, self.ty, context));
            return datum(Json::Array(values.collect::<SqlResult<_>>()?));
        }
        let mut out = String::from("[");
        for (at, value) in self.values.iter().enumerate() {
            if at > 0 {
                out.push_str(", ");
                if self.ty.is_row() || matches!(value, Datum::Array(_)) {
                    out.push_str("\n ");
                }
            }
            write_json(value, self.ty, context, &mut out);
        }
        out.push(']');
        Ok(Datum::Json(out.into()))
    }

    fn bytes(&self) -> usize {
        self.bytes
    }
}

/// The keys and values of a group, with their types.
struct Pairs {
    key: Oid,
    value: Oid,
    pairs: Vec<(Datum, Datum)>,
    bytes: usize,
    is_jsonb: bool,
}

impl Accumulator for Pairs {
    fn add(&mut self, args: &[Datum]) -> SqlResult<()> {
        let (key, value) = (any(args, 0)?, any(args, 1)?);
        if key.is_null() {
            return Err(SqlError::invalid_value("field name must not be null"));
        }
        check_key(key)?;
        self.bytes += size(key) + size(value);
        self.pairs.push((key.clone(), value.clone()));
        Ok(())
    }

    fn result(&self, context: &Context) -> SqlResult<Datum> {
        if self.pairs.is_empty() {
            return Ok(Datum::Null);
        }
        let _result = reserve_result(self.pairs.iter().map(|(_, value)| value), self.is_jsonb, context)?;
        if self.is_jsonb {
            let pair = |(key, value): &(Datum, Datum)| {
                let key = key_of(key, self.key, context)?;
                Ok((key.into(), json_of(value, self.value, context)?))
            };
            return datum(object(self.pairs.iter().map(pair).collect::<SqlResult<_>>()?));
        }
        let mut out = String::from("{ ");
        for (at, (key, value)) in self.pairs.iter().enumerate() {
            if at > 0 {
                out.push_str(", ");
            }
            write_string(&key_of(key, self.key, context)?, &mut out);
            out.push_str(" : ");
            write_json(value, self.value, context, &mut out);
        }
        out.push_str(" }");
        Ok(Datum::Json(out.into()))
    }

    fn bytes(&self) -> usize {
        self.bytes
    }
}

fn ty(types: &[Oid], index: usize) -> Oid {
    types.get(index).copied().unwrap_or(Oid::TEXT)
}

/// json_agg and jsonb_agg
pub fn values(types: &[Oid], is_jsonb: bool) -> Box<dyn Accumulator> {
    Box::new(Values {
        ty: ty(types, 0),
        values: Vec::new(),
        bytes: 0,
        is_jsonb,
    })
}

/// json_object_agg and jsonb_object_agg
pub fn pairs(types: &[Oid], is_jsonb: bool) -> Box<dyn Accumulator> {
    Box::new(Pairs {
        key: ty(types, 0),
        value: ty(types, 1),
        pairs: Vec::new(),
        bytes: 0,
        is_jsonb,
    })
}
