//! Ranges and multiranges in keys: for each span `01`, its lower and its upper bound; then `00`.
//!
//! | bound | bytes |
//! |---|---|
//! | unbounded below, unbounded above | `00`, `02` |
//! | a value | `01`, the value, and `01` if the bound lies just after it, else `00` |

use std::ops::Bound;

use super::{END, PRESENT, Reader, append_ascending};
use crate::value::{Range, Span};
use crate::{Datum, Oid, SqlResult};

const NO_LOWER: u8 = 0x00;
const NO_UPPER: u8 = 0x02;

pub(super) fn append(range: &Range, out: &mut Vec<u8>) {
    for span in &range.spans {
        out.push(PRESENT);
        for (bound, is_upper) in [(&span.lower, false), (&span.upper, true)] {
            match bound {
                Bound::Unbounded => out.push(if is_upper { NO_UPPER } else { NO_LOWER }),
                Bound::Included(value) | Bound::Excluded(value) => {
                    out.push(PRESENT);
                    append_ascending(value, out);
                    out.push((matches!(bound, Bound::Included(_)) == is_upper).into());
                }
            }
        }
    }
    out.push(END);
}

pub(super) fn take(reader: &mut Reader<'_>, ty: Oid) -> SqlResult<Datum> {
    let mut spans = Vec::new();
    while reader.byte()? == PRESENT {
        let mut bound = |is_upper: bool| -> SqlResult<Bound<Datum>> {
            if reader.byte()? != PRESENT {
                return Ok(Bound::Unbounded);
            }
            let value = reader.value(ty.subtype().unwrap_or_default())?;
            Ok(match (reader.byte()? != 0) == is_upper {
                true => Bound::Included(value),
                false => Bound::Excluded(value),
            })
        };
        spans.push(Span {
            lower: bound(false)?,
            upper: bound(true)?,
        });
    }
    Ok(Range { ty, spans }.into())
}
