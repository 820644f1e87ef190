//! What functions and conversions may know about the session and the transaction.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use jiff::tz::TimeZone;

use crate::memory::Budget;
use crate::roles::{Roles, SharedDirectory};

/// A setting that a function wants to change: its name, its value, and whether only for the
/// transaction.
pub type SettingRequest = (String, String, bool);

/// The part of a session that affects values. Time and randomness are given here, so that a run can
/// be repeated.
#[derive(Clone, Debug)]
pub struct Context {
    /// The setting TimeZone.
    pub time_zone: TimeZone,
    /// The name of the time zone as the client set it.
    pub time_zone_name: String,
    /// When the transaction began: microseconds since 2000-01-01 UTC. `now()`.
    pub transaction_time: i64,
    /// When the statement began. `statement_timestamp()`.
    pub statement_time: i64,
    /// The user of the session.
    pub user: String,
    /// The address from which the user connects.
    pub client_address: String,
    /// The users and roles of the cluster.
    pub roles: Arc<Roles>,
    /// Where they come from.
    pub directory: SharedDirectory,
    /// The name of the database.
    pub database: String,
    /// Whether bytea is written in the old escape format instead of hexadecimal.
    pub bytea_escape: bool,
    /// The setting extra_float_digits.
    pub extra_float_digits: i32,
    /// The schema of the session's temporary tables.
    pub temporary_schema: Option<crate::Oid>,
    /// All settings, for `current_setting()`.
    pub settings: Arc<BTreeMap<String, String>>,
    /// What `set_config()` was called with. The session applies it after the statement.
    pub requests: Arc<Mutex<Vec<SettingRequest>>>,
    /// The memory of the process, for large values.
    pub memory: Arc<Budget>,
}

impl Context {
    /// Records that the user lacked a privilege.
    pub fn refused(&self, what: &str) {
        self.directory.0.refused(&self.user, &self.client_address, what);
    }

    /// Records a committed change of the schema or of privileges.
    pub fn changed(&self, what: &str) {
        let directory = &self.directory.0;
        directory.changed_in(&self.database, &self.user, &self.client_address, what);
    }

    /// The settings that functions want to change.
    pub fn take_requests(&self) -> Vec<SettingRequest> {
        std::mem::take(&mut *self.requests.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

impl Default for Context {
    fn default() -> Self {
        Self {
            time_zone: TimeZone::UTC,
            time_zone_name: "UTC".to_owned(),
            transaction_time: 0,
            statement_time: 0,
            user: "meridian".to_owned(),
            client_address: String::new(),
            roles: Arc::default(),
            directory: SharedDirectory::default(),
            database: "meridian".to_owned(),
            bytea_escape: false,
            extra_float_digits: 1,
            temporary_schema: None,
            settings: Arc::default(),
            requests: Arc::default(),
            memory: Arc::default(),
        }
    }
}
