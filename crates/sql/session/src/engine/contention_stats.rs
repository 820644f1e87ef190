//! Counts the conflicts, retries and lock waits of a node, by row and by statement. A statement
//! that meets none of them takes no lock here.
//!
//! ```text
//! owners, commit ─> Recorder of the session ─immediately────────────> rows
//!                                           └at the statement's end─> statements
//! ```
//!
//! | module | purpose |
//! |---|---|
//! | `recorder` | counts what one session meets |
//! | `origins` | finds the statement that has written or locked the key of a conflict |
//! | `timeline` | the steps of a traced commit |

pub mod origins;
mod recorder;
mod timeline;

pub(super) use self::origins::Origins;
pub(super) use self::recorder::Recorder;
pub(super) use self::timeline::Phase;
