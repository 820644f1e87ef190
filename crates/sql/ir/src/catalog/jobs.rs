//! Jobs: changes of the catalog that take longer than one transaction. They backfill indexes.

use meridian_sql_types::error::state;
use meridian_sql_types::{Context, Oid, SqlError, SqlResult};
use serde::{Deserialize, Serialize};

use super::{Catalog, keys};
use crate::acl::Protected;
use crate::liveness::{ClaimId, JobRecord, Runner, Stamp};
use crate::records::{encode, load, load_range};
use crate::store::Transaction;

/// What computing the entry of a row commonly fails with. Other codes are reported as 22000.
const ROW_ERRORS: [&str; 7] = [
    state::UNIQUE_VIOLATION,
    state::PROGRAM_LIMIT_EXCEEDED,
    state::DIVISION_BY_ZERO,
    state::NUMERIC_VALUE_OUT_OF_RANGE,
    state::INVALID_TEXT_REPRESENTATION,
    state::INVALID_PARAMETER_VALUE,
    state::DATETIME_FIELD_OVERFLOW,
];

/// The backfill of an index. Stored as JSON: new fields need a default.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Job {
    /// The OID of the index.
    pub index: Oid,
    /// The OID of its table.
    pub table: Oid,
    /// The name of the index.
    pub name: String,
    /// How far it is.
    pub state: JobState,
    /// Who builds: a random number for each run. 0: nobody yet.
    #[serde(default)]
    pub builder: u64,
    /// The builder's claim.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub claim: Option<ClaimId>,
    /// The key of the last row whose entry exists. Empty at the beginning.
    #[serde(default)]
    pub position: Vec<u8>,
    /// How many rows were read.
    #[serde(default)]
    pub rows_done: u64,
    /// How many rows the table had at the beginning; 0 until they are counted.
    #[serde(default)]
    pub rows_total: u64,
    /// Whether the index replaces another one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_replacement: bool,
    /// Whether it has validated a constraint instead. Then `index` is only the number of the job.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_validation: bool,
    /// When it began. Only for display, because of clock skew between processes.
    pub began: i64,
    /// When it last changed.
    pub changed: i64,
}

/// How far a job is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum JobState {
    /// Rows are missing.
    Running,
    /// The index is complete.
    Done,
    /// The index is gone: someone has dropped it, or its statement was cancelled.
    Dropped,
    /// The index is gone, because a row does not allow it.
    Failed {
        /// The SQLSTATE.
        code: String,
        /// The error.
        message: String,
        /// Which row.
        detail: Option<String>,
    },
}

impl JobRecord for Job {
    fn stamp(&self) -> Stamp {
        let until = match self.builder {
            0 => i64::MIN,
            _ => self.changed.saturating_add(Runner::TERM_MICROS),
        };
        Stamp {
            until,
            id: self.claim,
        }
    }

    fn assign(&mut self, runner: u64, stamp: Stamp) {
        self.builder = runner;
        self.changed = stamp.until - Runner::TERM_MICROS;
        self.claim = stamp.id;
    }
}

impl Job {
    /// A job that nobody has begun.
    pub fn new(index: Oid, table: Oid, name: String, now: i64) -> Self {
        Self {
            index,
            table,
            name,
            state: JobState::Running,
            builder: 0,
            claim: None,
            position: Vec::new(),
            rows_done: 0,
            rows_total: 0,
            is_replacement: false,
            is_validation: false,
            began: now,
            changed: now,
        }
    }

    /// Whether a user may know of it. It tells the number of rows, and its error shows values.
    pub fn is_visible(&self, catalog: &Catalog, context: &Context) -> bool {
        let (roles, user) = (&context.roles, &context.user);
        roles.is_superuser(user)
            || catalog
                .object(self.table)
                .is_some_and(|table| Protected::object(table).is_owned_by(roles, user))
    }

    /// Ends it because of a permanent error.
    pub fn fail(&mut self, error: &SqlError) {
        self.state = JobState::Failed {
            code: error.code.to_owned(),
            message: error.message.clone(),
            detail: error.detail.clone(),
        };
    }

    /// What the statement that has begun the job returns. `None`: it is not at its end.
    pub fn result(&self) -> Option<SqlResult<()>> {
        match &self.state {
            JobState::Running => None,
            JobState::Done => Some(Ok(())),
            JobState::Dropped => {
                let what = format!("index \"{}\" was dropped while it was built", self.name);
                Some(Err(SqlError::new(state::UNDEFINED_OBJECT, what)))
            }
            JobState::Failed {
                code,
                message,
                detail,
            } => {
                let code = ROW_ERRORS
                    .into_iter()
                    .chain([state::DISK_FULL])
                    .find(|known| known == code)
                    .unwrap_or(state::DATA_EXCEPTION);
                let mut error = SqlError::new(code, message.clone());
                error.detail.clone_from(detail);
                Some(Err(error))
            }
        }
    }

    /// Reads the job of an index.
    pub async fn load(txn: &dyn Transaction, index: Oid) -> SqlResult<Option<Self>> {
        load(txn, keys::job(index)).await
    }

    /// Reads all jobs.
    pub async fn load_all(txn: &dyn Transaction) -> SqlResult<Vec<Self>> {
        load_range(txn, keys::all_jobs()).await
    }

    /// Stores it.
    pub async fn store(&self, txn: &dyn Transaction) -> SqlResult<()> {
        txn.put(keys::job(self.index), encode(self)?).await
    }
}
