//! The input of composite values. The caller knows the fields, and reads each of them.

use super::binary::{require_end, take, take_i32, take_part};
use super::text::is_space;
use crate::error::state;
use crate::interrupt::{self, Pace, tick};
use crate::{Datum, Oid, SqlError, SqlResult};

/// Takes the text before one of the `ends`, without its quotes and backslashes. The inner `None`
/// stands for no text at all, and the outer one for a missing end.
pub(super) fn take_item(rest: &mut &str, ends: &[char]) -> Option<Option<String>> {
    tick(16);
    let (mut item, mut is_quoted) = (String::new(), false);
    let mut characters = rest.char_indices().paced().peekable();
    loop {
        match characters.next()? {
            (at, c) if !is_quoted && ends.contains(&c) => {
                *rest = rest.get(at..)?;
                return Some((at > 0).then_some(item));
            }
            (_, '\\') => item.push(characters.next()?.1),
            (_, '"') if is_quoted && characters.next_if(|(_, c)| *c == '"').is_some() => item.push('"'),
            (_, '"') => is_quoted = !is_quoted,
            (_, c) => item.push(c),
        }
    }
}

/// The texts of the `count` fields of a value such as `(1,"a b",)`. `None` is NULL.
pub fn parse(text: &str, count: usize) -> SqlResult<Vec<Option<String>>> {
    let malformed = |detail: &str| {
        let message = format!("malformed record literal: \"{text}\"");
        SqlError::invalid_text(message).detail(detail)
    };
    let opened = text.trim_start_matches(is_space).strip_prefix('(');
    let mut rest = opened.ok_or_else(|| malformed("Missing left parenthesis."))?;
    let mut fields = Vec::with_capacity(count);
    for position in 0..count {
        if position > 0 {
            rest = rest
                .strip_prefix(',')
                .ok_or_else(|| malformed("Too few columns."))?;
        }
        fields.push(take_item(&mut rest, &[',', ')']).ok_or_else(|| malformed("Unexpected end of input."))?);
    }
    match rest.strip_prefix(')') {
        None => Err(malformed("Too many columns.")),
        Some(rest) if rest.chars().all(is_space) => Ok(fields),
        Some(_) => Err(malformed("Junk after right parenthesis.")),
    }
}

/// The OID that the binary form gives as the type of a field, and its bytes unless it is NULL.
pub type Received<'a> = (u32, Option<&'a [u8]>);

/// The `count` fields of a value in its binary form.
pub fn receive(mut bytes: &[u8], count: usize) -> SqlResult<Vec<Received<'_>>> {
    let sent = take_i32(&mut bytes)?;
    if usize::try_from(sent) != Ok(count) {
        let message = format!("wrong number of columns: {sent}, expected {count}");
        return Err(SqlError::type_mismatch(message));
    }
    let mut fields = Vec::with_capacity(count);
    for _ in 0..count {
        fields.push((u32::from_be_bytes(take(&mut bytes)?), take_part(&mut bytes)?));
    }
    require_end(bytes).map(|()| fields)
}

/// How deep rows may be nested. A loop or a recursive query could nest them without end, and values
/// are compared, written and dropped by recursion.
pub(super) const MAX_DEPTH: usize = 200;

pub(super) fn too_deep() -> SqlError {
    SqlError::new(state::STATEMENT_TOO_COMPLEX, "rows are nested too deeply")
        .hint(format!("At most {MAX_DEPTH} levels are possible."))
}

/// Refuses a value in which rows are nested too deeply.
pub fn check_depth(value: &Datum) -> SqlResult<()> {
    fn fits(value: &Datum, depth: usize) -> bool {
        let parts: &[Datum] = match value {
            Datum::Record(fields) => fields,
            Datum::Array(array) if array.element == Oid::RECORD => &array.values,
            _ => return true,
        };
        tick(parts.len());
        depth > 0 && parts.iter().all(|part| fits(part, depth - 1))
    }
    interrupt::catch(|| fits(value, MAX_DEPTH).ok_or_else(too_deep))
}
