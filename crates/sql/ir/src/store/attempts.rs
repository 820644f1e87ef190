//! The retries of the engine's own short transactions. Those of clients have `retry::decide` in
//! `sql-transaction`.

use meridian_sql_types::SqlError;

use super::Begin;

/// Decides whether a transaction of the engine runs again after an error, and how it then begins.
#[derive(Debug)]
pub struct Attempts {
    /// How the next attempt begins.
    pub begin: Begin,
    /// How many attempts may follow the present one.
    retries: usize,
}

impl Attempts {
    /// For a transaction that gives up after so many refusals.
    pub fn at_most(attempts: usize) -> Self {
        Self {
            begin: Begin::default(),
            retries: attempts.saturating_sub(1),
        }
    }

    /// For a transaction that only its caller's cancellation ends.
    pub fn unlimited() -> Self {
        Self::at_most(usize::MAX)
    }

    /// Whether to run again. Only a refusal says that the failed attempt has not committed.
    pub fn retry_after(&mut self, error: &SqlError) -> bool {
        if !error.is_refusal() || self.retries == 0 {
            return false;
        }
        self.retries -= 1;
        self.begin = Begin::after(error);
        true
    }
}
