//! Tells a missing feature (0A000) from a misspelt name.
//!
//! The lists hold the names in `pg_proc` and `pg_type` of PostgreSQL 15 with `pgcrypto`, except
//! functions that SQL cannot call. They are consulted only after a lookup has failed, so adding a
//! function or type does not change them. One more list has the functions of 16 to 18.

use crate::types::BUILT_IN;

/// Whether PostgreSQL has a function with this name. A type's name can be called as a cast.
pub fn is_function(name: &str) -> bool {
    lists(include_str!("missing/functions.txt"), name)
        || lists(include_str!("missing/newer_functions.txt"), name)
        || is_type(name) && BUILT_IN.iter().all(|ty| ty.name != name)
}

/// The extension that has a function with this name in PostgreSQL, but not here.
pub fn extension_of(name: &str) -> Option<&'static str> {
    let mut lines = include_str!("missing/extensions.txt")
        .lines()
        .filter_map(|line| line.split_once(':'));
    lines.find_map(|(extension, names)| lists(names, name).then_some(extension))
}

/// Whether PostgreSQL has a type, or an array type, with this name.
pub fn is_type(name: &str) -> bool {
    lists(
        include_str!("missing/types.txt"),
        name.strip_prefix('_').unwrap_or(name),
    )
}

fn lists(names: &str, name: &str) -> bool {
    names.split_ascii_whitespace().any(|listed| listed == name)
}
