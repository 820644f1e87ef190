//! Copies of the settings that each statement reads, in places that need no search.

use std::collections::BTreeMap;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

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
    2 "default_transaction_deferrable"
    3 "default_transaction_isolation"
    4 "default_transaction_read_only"
    5 "escape_string_warning"
    6 "hash_mem_multiplier"
    7 "idle_in_transaction_session_timeout"
    8 "idle_session_timeout"
    9 "lock_timeout"
    10 "meridian.batch_rows"
    11 "meridian.limits"
    12 "meridian.max_transaction_rows"
    13 "meridian.max_transaction_size"
    14 "meridian.max_value_size"
    15 "meridian.ordered_sequences"
    16 "meridian.read_committed"
    17 "meridian.spill_rows"
    18 "pg_stat_statements.track"
    19 "plpgsql.variable_conflict"
    20 "role"
    21 "session_authorization"
    22 "session_replication_role"
    23 "standard_conforming_strings"
    24 "statement_timeout"
    25 "temp_file_limit"
    26 "track_activities"
    27 "transaction_deferrable"
    28 "transaction_isolation"
    29 "transaction_read_only"
    30 "transaction_timeout"
    31 "work_mem"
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

/// Follows the values of a session.
#[derive(Clone, Debug)]
pub(super) struct Slots {
    /// Each as it is stored, and as an integer.
    values: Arc<Vec<(Text, i64)>>,
    pub(super) generation: Generation,
}

impl Default for Slots {
    fn default() -> Self {
        let default = |name: &&str| shared(&BTreeMap::new(), name);
        Self {
            values: Arc::new(NAMES.iter().map(default).map(parsed).collect()),
            generation: Generation(Arc::new(READ_BY_BINDER.iter().map(default).collect())),
        }
    }
}

fn parsed(value: Text) -> (Text, i64) {
    let integer = value.parse().unwrap_or(0);
    (value, integer)
}

impl Slots {
    #[inline]
    pub(super) fn get(&self, name: &str) -> Option<&(Text, i64)> {
        self.values.get(slot(name)?)
    }

    pub(super) fn set(&mut self, name: &str, value: &Text) {
        if let Some(slot) = slot(name) {
            Arc::make_mut(&mut self.values)[slot] = parsed(value.clone());
        }
        if let Some(position) = READ_BY_BINDER.iter().position(|known| *known == name)
            && self.generation.0[position] != *value
        {
            Arc::make_mut(&mut self.generation.0)[position] = value.clone();
        }
    }
}
