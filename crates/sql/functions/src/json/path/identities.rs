//! The `id` by which `.keyvalue()` tells objects apart.
//!
//! As in PostgreSQL, it is the offset that the object has in the binary form of its document, plus
//! ten billion times the number of that document.

use std::cell::{Cell, OnceCell};
use std::collections::HashMap;

use bigdecimal::{BigDecimal, Zero};

use meridian_sql_types::interrupt::tick;
use meridian_sql_types::stack::with_stack;
use meridian_sql_types::value::Json;

const DOCUMENT: u64 = 10_000_000_000;

/// The objects of one evaluation.
#[derive(Default)]
pub struct Identities {
    /// Those of the target and the variables, by their addresses.
    known: OnceCell<HashMap<*const Json, u64>>,
    /// How many others have been asked for. The path itself has made them.
    made: Cell<u64>,
}

impl Identities {
    /// The number of an object.
    pub fn of(&self, object: &Json, documents: [&Json; 2]) -> u64 {
        let known = self.known.get_or_init(|| {
            let mut known = HashMap::new();
            for (document, number) in documents.into_iter().zip(0..) {
                record_offsets(document, number * DOCUMENT, &mut known);
            }
            known
        });
        known
            .get(&std::ptr::from_ref(object))
            .copied()
            .unwrap_or_else(|| {
                self.made.set(self.made.get() + 1);
                (self.made.get() + 1) * DOCUMENT
            })
    }
}

/// Notes the objects in a value that begins at an offset, and returns its end.
fn record_offsets(value: &Json, offset: u64, known: &mut HashMap<*const Json, u64>) -> u64 {
    tick(value.steps());
    let aligned = offset.next_multiple_of(4);
    with_stack(|| match value {
        Json::Null | Json::Bool(_) => offset,
        Json::String(text) => offset + text.len() as u64,
        Json::Number(number) => aligned + 6 + 2 * digit_groups(number),
        Json::Array(values) => {
            let first = aligned + 4 + 4 * values.len() as u64;
            values
                .iter()
                .fold(first, |at, value| record_offsets(value, at, known))
        }
        Json::Object(pairs) => {
            known.insert(std::ptr::from_ref(value), aligned);
            let first = aligned + 4 + pairs.iter().map(|(key, _)| 8 + key.len() as u64).sum::<u64>();
            pairs
                .iter()
                .fold(first, |at, (_, value)| record_offsets(value, at, known))
        }
    })
}

/// The digits of a number in base 10,000.
fn digit_groups(number: &BigDecimal) -> u64 {
    if number.is_zero() {
        return 0;
    }
    let number = number.normalized();
    let lowest = -number.fractional_digit_count();
    let highest = lowest + number.digits().cast_signed() - 1;
    highest.div_euclid(4).abs_diff(lowest.div_euclid(4)) + 1
}
