//! Copies of the settings that each statement reads, in places that need no search.

use std::collections::BTreeMap;
use std::hash::{Hash, Hasher};
use std::sync::{Arc, LazyLock};

use super::table::READ_BY_BINDER;
use super::{Text, shared};

macro_rules! slots {
    ($($slot:literal $name:literal)*) => {
        pub(super) const NAMES: &[&str] = &[$($name),*];

        /// Where it is inlined for a literal name, it is a constant.
        #[inline]
        fn slot(name: &str) -> Option<usize> {
            match name {
                $($name => Some($slot),)*
                _ => None,
            }
        }
    };
}

slots! {
    0 "backslash_quote"
    1 "client_min_messages"
    2 "deadlock_timeout"
    3 "default_transaction_deferrable"
    4 "default_transaction_isolation"
    5 "default_transaction_read_only"
    6 "escape_string_warning"
    7 "hash_mem_multiplier"
    8 "idle_in_transaction_session_timeout"
    9 "idle_session_timeout"
    10 "lock_timeout"
    11 "meridian.batch_rows"
    12 "meridian.limits"
    13 "meridian.max_transaction_rows"
    14 "meridian.max_transaction_size"
    15 "meridian.max_value_size"
    16 "meridian.ordered_sequences"
    17 "meridian.read_committed"
    18 "meridian.spill_rows"
    19 "pg_stat_statements.track"
    20 "plpgsql.variable_conflict"
    21 "role"
    22 "session_authorization"
    23 "session_replication_role"
    24 "standard_conforming_strings"
    25 "statement_timeout"
    26 "temp_file_limit"
    27 "track_activities"
    28 "transaction_deferrable"
    29 "transaction_isolation"
    30 "transaction_read_only"
    31 "transaction_timeout"
    32 "work_mem"
}

/// The values of the settings on which plans depend. Until one changes, generations compare by
/// their address. A counter would also outdate plans when `SET LOCAL` returns to the same values.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Generation(Arc<Vec<Text>>);

impl Hash for Generation {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.0.iter().for_each(|value| str::hash(value, state));
    }
}

/// The default of each slot. All sessions read these, so they stay in the processor's cache.
static DEFAULTS: LazyLock<Arc<[(Text, i64)]>> =
    LazyLock::new(|| NAMES.iter().copied().map(default_text).map(parsed).collect());

const _: () = assert!(NAMES.len() <= 64, "each slot needs a bit");

/// Follows the values of a session.
#[derive(Clone, Debug)]
pub(super) struct Slots {
    /// Each as it is stored, and as an integer.
    values: Arc<[(Text, i64)]>,
    /// A bit for each slot that differs from its default.
    changed: u64,
    pub(super) generation: Generation,
}

impl Default for Slots {
    fn default() -> Self {
        Self {
            values: DEFAULTS.clone(),
            changed: 0,
            generation: Generation(Arc::new(
                READ_BY_BINDER.iter().copied().map(default_text).collect(),
            )),
        }
    }
}

fn default_text(name: &str) -> Text {
    shared(&BTreeMap::new(), name)
}

fn parsed(value: Text) -> (Text, i64) {
    let integer = value.parse().unwrap_or(0);
    (value, integer)
}

impl Slots {
    #[inline]
    pub(super) fn get(&self, name: &str) -> Option<&(Text, i64)> {
        let slot = slot(name)?;
        match self.changed & (1 << slot) {
            0 => DEFAULTS.get(slot),
            _ => self.values.get(slot),
        }
    }

    pub(super) fn set(&mut self, name: &str, value: &Text) {
        if let Some(slot) = slot(name) {
            Arc::make_mut(&mut self.values)[slot] = parsed(value.clone());
            self.changed &= !(1 << slot);
            self.changed |= u64::from(*value != DEFAULTS[slot].0) << slot;
        }
        if let Some(position) = READ_BY_BINDER.iter().position(|known| *known == name)
            && self.generation.0[position] != *value
        {
            Arc::make_mut(&mut self.generation.0)[position] = value.clone();
        }
    }
}
