//! The names and values of settings, and their memory.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::ops::Deref;
use std::sync::Arc;

use crate::SqlResult;
use crate::memory::{Budget, Held};

/// Shorter texts of the first settings are not counted, so that `SET` works without free memory.
const FREE_BYTES: usize = 256;
const FREE_SETTINGS: usize = 100;

/// A name or a value. Clones share it, and it counts against its budget until the last is dropped.
#[derive(Clone, Debug)]
pub struct Text {
    text: Arc<str>,
    _held: Option<Arc<Held>>,
}

impl Text {
    pub(super) fn uncounted(text: &str) -> Self {
        Self {
            text: text.into(),
            _held: None,
        }
    }

    pub(super) fn value(text: &str, budget: &Arc<Budget>) -> SqlResult<Self> {
        Self::name(text, 0, budget)
    }

    /// The name of a setting beside so many others. It also counts for its entry and a short value.
    pub(super) fn name(text: &str, others: usize, budget: &Arc<Budget>) -> SqlResult<Self> {
        if text.len() <= FREE_BYTES && others < FREE_SETTINGS {
            return Ok(Self::uncounted(text));
        }
        Ok(Self {
            _held: Some(Arc::new(budget.retain(text.len() + 2 * FREE_BYTES)?)),
            text: text.into(),
        })
    }

    /// The text itself.
    #[inline]
    pub fn as_str(&self) -> &str {
        &self.text
    }
}

impl Deref for Text {
    type Target = str;

    fn deref(&self) -> &str {
        &self.text
    }
}

impl Borrow<str> for Text {
    fn borrow(&self) -> &str {
        &self.text
    }
}

impl PartialEq for Text {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.text, &other.text) || self.text == other.text
    }
}

impl Eq for Text {}

impl PartialOrd for Text {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Text {
    fn cmp(&self, other: &Self) -> Ordering {
        self.text.cmp(&other.text)
    }
}
