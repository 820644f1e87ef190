//! PostgreSQL's grammar.
#![forbid(unsafe_code)]
