//! Tests through the public functions. What is valid, and how it groups, is as in PostgreSQL 15.

mod fingerprints;
mod fuzz;
mod grammar;
mod legacy;
mod limits;
mod print;
mod statements;

use crate::ast::Statement;

fn statement(text: &str) -> Statement {
    let mut parsed = crate::parse(text).unwrap_or_else(|error| panic!("{text}: {error:?}"));
    assert_eq!(parsed.len(), 1, "{text}");
    parsed.remove(0).statement
}

fn code(text: &str) -> Option<&'static str> {
    crate::parse(text).err().map(|error| error.code)
}
