//! Row events: what a transaction has done to published tables, in the order of its statements.
//!
//! The writes of a commit do not tell that: they are final values in the order of their keys, and
//! those of a large transaction arrive in other commits.
//!
//! ```text
//! write    records under numbered keys of the write buffer, which savepoints undo like rows
//! commit   ONE key of the outbox, with the last records. Earlier ones are staged as parts
//! read     the feed shows that key in commit order, and storage has the parts
//! ```
//!
//! The records of a command that no publication includes are *spare*: one may come to include it
//! before the commit. The commit leaves them out, unless a [`Rewriter`] has replaced them.
//!
//! The value in the outbox has the format (1), the number under which the parts are staged, how
//! many there are, and the last bytes of the records. A part may end within a record. Each record
//! has its length, a letter and a body:
//!
//! | letter | body |
//! |---|---|
//! | `R` | the table of the rows that follow, with its columns and a label for each publication |
//! | `I`, `U` | the new row of an insert, or of an update that keeps the replica identity |
//! | `K` | the old identity and the new row of any other update |
//! | `D` | the old identity of a deleted row |
//! | `d`, `i` | the same as `D` and `I`, for the [halves](RowEvent::Vacate) of an update |
//! | `T` | a byte with CASCADE (1) and RESTART IDENTITY (2), and an `R` record for each table |
//!
//! For each column, a row has `n` for NULL, `u` for an unchanged large value, or `t`, a length and
//! the text. So decoding needs no catalog. Numbers have four bytes, big-endian, and
//! names end with the byte 0.

mod decode;
mod encode;
mod labels;
mod republish;
mod selection;
#[cfg(test)]
mod tests;

pub use self::decode::{Attribute, Change, Decoder, Relation, Step, Value, size_bytes};
pub use self::encode::{Published, PublishedColumn, RowEvent, outbox_value, truncate_record};
pub use self::republish::{Labels, Redescription, Rewriter};
pub use self::selection::Filtered;
use crate::catalog::Event;

/// The most bytes of events in a commit itself, and in each staged part. LSNs are computed from it,
/// so it belongs to the format.
pub const PART_BYTES: usize = 512 << 10;

const FORMAT: u8 = 1;
/// The flags of a column. With the second, the schema and the name of its type follow.
const IS_KEY: u8 = 1;
const HAS_USER_TYPE: u8 = 2;
/// The flags of TRUNCATE.
const CASCADE: u8 = 1;
const RESTART_IDENTITY: u8 = 2;

/// The flag of a command in the byte that follows the name of a publication.
fn flag(event: Event) -> u8 {
    match event {
        Event::Insert => 1,
        Event::Update => 2,
        Event::Delete => 4,
        Event::Truncate => 8,
    }
}
