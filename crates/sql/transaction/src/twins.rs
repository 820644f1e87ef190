//! Lets the guard keys and markers of rows with long keys meet those of older nodes.
//!
//! These nodes cut such keys, where this release adds a digest. A transaction that may run beside
//! them therefore writes and checks the [cut twin](keys::cut_twin) of each key too:
//!
//! | the transaction | uses | may overlap with |
//! |---|---|---|
//! | of an older node | the twin | those that began below cluster version 16 |
//! | began below that version | both | all |
//! | began at that version or a later one | the exact key | all but those of older nodes |
//!
//! So any two that overlap share a form. Statements lock only exact keys, so an older node's holder
//! of a guard key is met at the commit.

use bytes::Bytes;
use meridian_sql_ir::catalog::keys;

use crate::Span;
use crate::checks::Checked;

/// Whether a transaction uses cut twins. Its first snapshot decides.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Twins {
    Needed,
    Unneeded,
}

impl Twins {
    pub(crate) fn of_key(self, key: &[u8]) -> Option<Bytes> {
        match self {
            Self::Needed => keys::cut_twin(key),
            Self::Unneeded => None,
        }
    }

    pub(crate) fn of_check(self, (start, end): &Checked) -> Option<Checked> {
        let start = self.of_key(start)?;
        match end {
            Some(end) => Some((start, Some(self.of_key(end)?))),
            None => Some((start, None)),
        }
    }

    /// The range of a row's markers in each form.
    pub(crate) fn with(self, (start, end): Span) -> impl Iterator<Item = Span> {
        let twin = self.of_key(&start).zip(self.of_key(&end));
        twin.into_iter().chain([(start, end)])
    }
}
