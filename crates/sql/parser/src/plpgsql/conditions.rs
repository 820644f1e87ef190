//! The names of conditions, as EXCEPTION and RAISE use them.

use meridian_sql_types::error::state;
use meridian_sql_types::{SqlError, SqlResult};

/// The SQLSTATE of the condition with this name.
pub fn condition_code(name: &str) -> SqlResult<&'static str> {
    let found = state::ERRORS.iter().find(|(known, _)| {
        known
            .bytes()
            .map(|byte| byte.to_ascii_lowercase())
            .eq(name.bytes())
    });
    found.map(|(_, code)| *code).ok_or_else(|| {
        let what = format!("unrecognized exception condition \"{name}\"");
        SqlError::new(state::UNDEFINED_OBJECT, what)
    })
}

/// Whether a text has the form of a SQLSTATE.
pub fn is_sqlstate(text: &str) -> bool {
    text.len() == 5 && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'A'..=b'Z'))
}
