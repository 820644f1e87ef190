//! What functions and conversions may know about the session and the transaction.

use std::sync::Arc;

use jiff::tz::TimeZone;

use crate::Seldom;
use crate::backends::Backend;
use crate::charset::Charset;
use crate::memory::Budget;
use crate::progress::Progress;
use crate::random::Random;
use crate::roles::{Roles, SharedDirectory};
use crate::session::SessionObjects;
pub use crate::settings::SettingRequest;
use crate::settings::Settings;
use crate::tally::Tally;
use crate::types::datetime::style::{DateStyle, IntervalStyle};
use crate::version::PostgresVersion;

/// Tells the time, in microseconds since 2000-01-01 UTC.
#[derive(Clone, Default)]
pub struct Clock(Option<Arc<dyn Fn() -> i64 + Send + Sync>>);

impl Clock {
    /// A clock that runs. The default one stands at the start of the statement.
    pub fn new(read: Arc<dyn Fn() -> i64 + Send + Sync>) -> Self {
        Self(Some(read))
    }
}

impl std::fmt::Debug for Clock {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Clock")
    }
}

/// The number by which clients know a session, instead of PostgreSQL's process ID. It is
/// positive.
pub fn backend_pid(session_id: u64) -> i32 {
    ((session_id & 0x7fff_ffff) as i32).max(1)
}

/// The part of a session that affects values. Time and randomness are injected here, so that a run
/// is deterministic.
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
    /// The text that the client has sent with the statement. `current_query()`.
    pub query: Option<Arc<str>>,
    /// For `clock_timestamp()`.
    pub clock: Clock,
    /// For `random()` and UUIDs.
    pub random: Random,
    /// The setting DateStyle.
    pub date_style: DateStyle,
    /// The setting IntervalStyle.
    pub interval_style: IntervalStyle,
    /// The setting array_nulls.
    pub array_nulls: bool,
    /// The setting track_counts.
    pub track_counts: bool,
    /// The setting meridian.trace_commits.
    pub trace_commits: bool,
    /// The session's cumulative statistics. See also [`Self::tracked`].
    pub tally: Tally,
    /// Identifies the session in the cluster. Never 0.
    pub session_id: u64,
    /// The current user, whose privileges count.
    pub user: String,
    /// Whether that is the owner of the running code, as with SECURITY DEFINER: [`Self::run_as`].
    pub is_definer: bool,
    /// Whether this is a security-restricted operation: the code may leave nothing behind that
    /// would act as its caller.
    pub is_restricted: bool,
    /// The address from which the user connects.
    pub client_address: String,
    /// The users and roles of the cluster.
    pub roles: Arc<Roles>,
    /// Where they come from.
    pub directory: SharedDirectory,
    /// The name of the database.
    pub database: String,
    /// The version of PostgreSQL that the database presents.
    pub postgres_version: PostgresVersion,
    /// Whether the client has asked for `template1` instead.
    pub is_template: bool,
    /// The setting client_encoding.
    pub client_encoding: Charset,
    /// Whether bytea is written in the old escape format instead of hexadecimal.
    pub bytea_escape: bool,
    /// The setting extra_float_digits.
    pub extra_float_digits: i32,
    /// The schema of the session's temporary tables.
    pub temporary_schema: Option<crate::Oid>,
    /// All settings, for `current_setting()`.
    pub settings: Settings,
    /// The cursors and prepared statements, for `pg_catalog`.
    pub objects: Arc<SessionObjects>,
    /// What `set_config()` was called with. The session applies it after the statement.
    pub requests: Arc<Seldom<Vec<SettingRequest>>>,
    /// The memory budget of the process, within the limits of the session's user and database.
    pub memory: Arc<Budget>,
    /// Where long statements report their progress.
    pub progress: Arc<Progress>,
    /// What other sessions see of this one.
    pub backend: Arc<Backend>,
}

impl Context {
    /// The present time, which advances during a statement.
    pub fn clock_time(&self) -> i64 {
        self.clock.0.as_ref().map_or(self.statement_time, |read| read())
    }

    /// The same with the styles of output that every server reads back to equal values.
    #[must_use]
    pub fn with_default_styles(&self) -> Self {
        Self {
            time_zone: TimeZone::UTC,
            date_style: DateStyle::default(),
            interval_style: IntervalStyle::default(),
            bytea_escape: false,
            extra_float_digits: 1,
            ..self.clone()
        }
    }

    /// Records that the user lacked a privilege.
    pub fn refused(&self, what: &str) {
        self.directory
            .0
            .refused(self.login_user(), &self.client_address, what);
    }

    /// Records a committed change of the schema or of privileges.
    pub fn changed(&self, what: &str) {
        let directory = &self.directory.0;
        directory.changed_in(&self.database, self.login_user(), &self.client_address, what);
    }

    /// The settings that functions want to change.
    pub fn take_requests(&self) -> Vec<SettingRequest> {
        self.requests.take()
    }
}

impl Default for Context {
    fn default() -> Self {
        Self {
            time_zone: TimeZone::UTC,
            time_zone_name: "UTC".to_owned(),
            transaction_time: 0,
            statement_time: 0,
            query: None,
            clock: Clock::default(),
            random: Random::default(),
            date_style: DateStyle::default(),
            interval_style: IntervalStyle::default(),
            array_nulls: true,
            track_counts: true,
            trace_commits: false,
            tally: Tally::default(),
            session_id: 1,
            user: "meridian".to_owned(),
            is_definer: false,
            is_restricted: false,
            client_address: String::new(),
            roles: Arc::default(),
            directory: SharedDirectory::default(),
            database: "meridian".to_owned(),
            postgres_version: PostgresVersion::default(),
            is_template: false,
            client_encoding: Charset::UTF8,
            bytea_escape: false,
            extra_float_digits: 1,
            temporary_schema: None,
            settings: Settings::default(),
            objects: Arc::default(),
            requests: Arc::default(),
            memory: Arc::default(),
            progress: Arc::default(),
            backend: Arc::default(),
        }
    }
}
