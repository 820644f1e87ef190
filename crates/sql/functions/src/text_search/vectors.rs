//! Functions that take a `tsvector` apart or change it.

use std::collections::HashSet;

use super::vector_at;
use crate::Rows;
use crate::args::{any, array, text, texts_of};
use meridian_sql_types::error::state;
use meridian_sql_types::interrupt::tick;
use meridian_sql_types::types::text::char_byte;
use meridian_sql_types::types::text_search::vector::{Builder, Entry, Position};
use meridian_sql_types::types::text_search::{WEIGHTS, weight_of};
use meridian_sql_types::{Context, Datum, Oid, SqlError, SqlResult};

/// The first argument with other positions for each lexeme. `None` leaves a lexeme out.
fn rebuilt(args: &[Datum], change: impl Fn(Entry<'_>) -> Option<Vec<Position>>) -> SqlResult<Builder> {
    let mut builder = Builder::default();
    for entry in vector_at(args, 0)? {
        if let Some(positions) = change(entry) {
            *builder.positions(entry.lexeme)? = positions;
        }
    }
    Ok(builder)
}

/// The lexemes in a text or an array of them.
fn listed(value: &Datum) -> HashSet<&str> {
    match value {
        Datum::Array(array) => array
            .values
            .iter()
            .inspect(|value| tick(16 + value.steps()))
            .filter_map(Datum::as_text)
            .collect(),
        single => single.as_text().into_iter().collect(),
    }
}

/// `||`: the positions of the second follow those of the first.
pub fn concatenate(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let last = vector_at(args, 0)?
        .flat_map(Entry::positions)
        .max()
        .map_or(0, Position::place);
    let mut builder = rebuilt(args, |entry| Some(entry.positions().collect()))?;
    for entry in vector_at(args, 1)? {
        let moved = entry
            .positions()
            .map(|at| Position::new(last + at.place(), at.weight()));
        builder.positions(entry.lexeme)?.extend(moved);
    }
    builder.finish()
}

pub fn strip(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    rebuilt(args, |_| Some(Vec::new()))?.finish()
}

pub fn set_weight(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let letter = char_byte(text(args, 1)?);
    let weight = weight_of(letter.into()).ok_or_else(|| match args.len() {
        2 => SqlError::internal(format!("unrecognized weight: {letter}")),
        _ => SqlError::internal(format!("unrecognized weight: {}", char::from(letter))),
    })?;
    let chosen = args.get(2).map(listed);
    let weighted = |entry: Entry<'_>| {
        let is_chosen = chosen.as_ref().is_none_or(|chosen| chosen.contains(entry.lexeme));
        let change = |at: Position| {
            if is_chosen {
                Position::new(at.place(), weight)
            } else {
                at
            }
        };
        Some(entry.positions().map(change).collect())
    };
    rebuilt(args, weighted)?.finish()
}

/// `ts_delete`
pub fn delete(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let deleted = listed(any(args, 1)?);
    rebuilt(args, |entry| {
        (!deleted.contains(entry.lexeme)).then(|| entry.positions().collect())
    })?
    .finish()
}

/// `ts_filter`
pub fn filter(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let weight = |value: &Datum| {
        let null = || SqlError::null_value("weight array may not contain nulls");
        let letter = value.as_text().ok_or_else(null)?;
        letter
            .chars()
            .next()
            .and_then(weight_of)
            .ok_or_else(|| SqlError::invalid_value(format!("unrecognized weight: \"{letter}\"")))
    };
    let weights = array(args, 1)?
        .values
        .iter()
        .map(weight)
        .collect::<SqlResult<HashSet<_>>>()?;
    let kept = |entry: Entry<'_>| {
        let positions: Vec<_> = entry
            .positions()
            .filter(|at| weights.contains(&at.weight()))
            .collect();
        (!positions.is_empty()).then_some(positions)
    };
    rebuilt(args, kept)?.finish()
}

/// `array_to_tsvector`
pub fn from_array(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let mut builder = Builder::default();
    for value in &array(args, 0)?.values {
        match value.as_text() {
            None => {
                return Err(SqlError::null_value("lexeme array may not contain nulls"));
            }
            Some("") => {
                let message = "lexeme array may not contain empty strings";
                return Err(SqlError::new(state::ZERO_LENGTH_CHARACTER_STRING, message));
            }
            Some(lexeme) => builder.positions(lexeme)?,
        };
    }
    builder.finish()
}

/// `tsvector_to_array`
pub fn to_array(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    Ok(texts_of(vector_at(args, 0)?.map(|entry| Some(entry.lexeme))))
}

pub fn unnest(_: &Context, args: &[Datum]) -> SqlResult<Rows> {
    let row = |entry: Entry<'_>| {
        let column = |element, value: fn(Position) -> Datum| match entry.is_stripped() {
            true => Datum::Null,
            false => Datum::array(element, entry.positions().map(value).collect()),
        };
        Ok(vec![
            Datum::text(entry.lexeme),
            column(Oid::INT2, |at| Datum::Int2(at.place() as i16)),
            column(Oid::TEXT, |at| {
                Datum::text(WEIGHTS[usize::from(at.weight())].to_string())
            }),
        ])
    };
    Ok(Box::new(
        vector_at(args, 0)?.map(row).collect::<Vec<_>>().into_iter(),
    ))
}
