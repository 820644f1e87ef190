//! A client's session with the engine, as the protocol server sees it.

mod hop;
mod inbox;
mod named_statement;
mod objects;
mod refusal;
mod replication;
mod upcoming;

use std::any::Any;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures::future::BoxFuture;

pub use self::hop::Hop;
pub use self::inbox::{INBOX_BYTES, Inbox, Notification, NotificationParts};
pub use self::named_statement::{NamedStatement, Reparse, TREE_BYTES_PER_BYTE};
pub use self::objects::{CursorDeclaration, CursorName, SessionObjects};
pub use self::refusal::Refusal;
pub use self::replication::{Confirm, Replication, Reply, StandbyStatus, Wal, WalSender};
pub use self::upcoming::{Given, Invocation, Upcoming};
use crate::error::ErrorNames;
use crate::memory::Held;
use crate::types::long::Part;
use crate::{Context, Datum, Oid, SqlError, SqlResult, Type};

/// A parsed statement. Only the session that has parsed it knows the type of its syntax tree.
#[derive(Debug)]
pub struct Statement {
    /// The text of the whole message, from which error positions count.
    pub text: Arc<str>,
    /// The bytes of the text that are this statement.
    pub source: Range<usize>,
    /// What the protocol must know about it.
    pub kind: StatementKind,
    /// Counts the text and the trees of all its statements.
    pub memory: Option<Arc<Held>>,
    tree: Box<dyn Any + Send + Sync>,
    /// The counter of its [`NamedStatement`].
    custom_plans: OnceLock<Arc<AtomicI64>>,
}

/// The statements that affect the protocol's own state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StatementKind {
    /// There is nothing to do.
    Empty,
    /// COMMIT
    Commit,
    /// ROLLBACK
    Rollback,
    /// ROLLBACK TO SAVEPOINT
    RollbackToSavepoint,
    /// FETCH or MOVE, which may name a portal of the protocol.
    Fetch {
        /// The name of the cursor.
        cursor: String,
        /// How many of the next rows; `usize::MAX`: all. `None`: any other direction.
        forward: Option<usize>,
        /// Whether the rows are only skipped.
        is_move: bool,
    },
    /// CLOSE, which may name such a portal too. `None`: all cursors.
    Close(Option<String>),
    /// Any other statement.
    Other,
}

impl Statement {
    /// A statement with a syntax tree.
    pub fn new(
        text: Arc<str>,
        source: Range<usize>,
        kind: StatementKind,
        tree: Box<dyn Any + Send + Sync>,
    ) -> Self {
        Self {
            text,
            source,
            kind,
            memory: None,
            tree,
            custom_plans: OnceLock::new(),
        }
    }

    /// The statement for a text that contains none.
    pub fn empty(text: &str) -> Self {
        Self::new(text.into(), 0..text.len(), StatementKind::Empty, Box::new(()))
    }

    /// Its syntax tree, if that has this type.
    pub fn tree<T: Any>(&self) -> Option<&T> {
        self.tree.downcast_ref()
    }

    /// Counts an execution with a custom plan, if the statement has a name.
    pub fn count_custom_plan(&self) {
        if let Some(count) = self.custom_plans.get() {
            count.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Whether there is nothing to do.
    pub fn is_empty(&self) -> bool {
        self.kind == StatementKind::Empty
    }

    /// Whether it may run in a transaction block that has failed.
    pub fn runs_after_failure(&self) -> bool {
        use StatementKind::{Commit, Empty, Rollback, RollbackToSavepoint};
        matches!(self.kind, Empty | Commit | Rollback | RollbackToSavepoint)
    }
}

/// A column of a result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResultColumn {
    /// Its name.
    pub name: String,
    /// Its type.
    pub ty: Type,
    /// The table and column that it comes from; both 0 for an expression.
    pub source: (Oid, i16),
}

/// A prepared statement, whose types are known.
#[derive(Debug)]
pub struct Prepared {
    /// The statement.
    pub statement: Arc<Statement>,
    /// The types of its parameters `$1`, `$2`, …
    pub parameters: Vec<Oid>,
    /// The columns of its result; `None` if it returns no rows.
    pub columns: Option<Vec<ResultColumn>>,
}

/// The state of a session's transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransactionStatus {
    /// No transaction block.
    Idle,
    /// In a transaction block.
    Open,
    /// In a transaction block that has failed: only ROLLBACK is possible.
    Failed,
}

/// What a statement does once it is executed.
pub enum Execution {
    /// It has ended. The text is the tag of CommandComplete, for example `INSERT 0 5`. Empty for an
    /// empty statement.
    Done(String),
    /// It returns rows, which [`Session::fetch`] reads.
    Rows(Portal),
    /// COPY … FROM STDIN: it waits for data. [`Session::copy_in`].
    CopyIn(CopyFormat),
    /// COPY … TO STDOUT: [`Session::copy_out`] reads the data.
    CopyOut(CopyFormat, Portal),
}

/// The format of COPY.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CopyFormat {
    /// Whether it is the binary format.
    pub is_binary: bool,
    /// The number of columns.
    pub columns: usize,
}

/// A message of COPY … TO STDOUT.
#[derive(Debug)]
pub struct CopyRow {
    /// Its content, without long values.
    pub bytes: Bytes,
    /// The parts of those, at ascending positions of `bytes`.
    pub long: Vec<(usize, Part)>,
}

impl CopyRow {
    /// A message with just these bytes.
    pub fn plain(bytes: impl Into<Bytes>) -> Self {
        Self {
            bytes: bytes.into(),
            long: Vec::new(),
        }
    }

    /// The length of what the client gets.
    pub fn sent_bytes(&self) -> usize {
        let long = self.long.iter().map(|(_, part)| part.sent_bytes());
        self.bytes.len() + long.sum::<usize>()
    }
}

/// The rows of an open statement. It is only a handle, because the session keeps the state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Portal(pub u64);

/// Some rows of a portal.
#[derive(Debug, Default)]
pub struct Batch {
    /// The rows, each with a value for every column.
    pub rows: Vec<Vec<Datum>>,
    /// The tag of CommandComplete if these were the last rows, for example `SELECT 5`.
    pub done: Option<String>,
}

/// A message that is not an error.
#[derive(Clone, Debug)]
pub struct Notice {
    /// NOTICE, WARNING, INFO, …
    pub severity: &'static str,
    /// The message, with its code.
    pub error: SqlError,
}

impl Notice {
    /// A message with the severity NOTICE.
    pub fn new(error: SqlError) -> Self {
        Self {
            severity: "NOTICE",
            error,
        }
    }

    /// A message with the severity WARNING.
    pub fn warning(error: SqlError) -> Self {
        Self {
            severity: "WARNING",
            error,
        }
    }
}

const MISDESCRIBED: &str = "presume";

/// The error of an execution whose description by [`Session::presume`] was outdated.
pub fn misdescribed() -> SqlError {
    SqlError::internal("the statement must be described again").names(ErrorNames {
        routine: Some(MISDESCRIBED),
        ..ErrorNames::default()
    })
}

/// Whether an error is [`misdescribed`].
pub fn is_misdescribed(error: &SqlError) -> bool {
    error.names.as_ref().and_then(|names| names.routine) == Some(MISDESCRIBED)
}

/// A session. Statements run one after another. If a future is dropped before it is ready, the
/// server calls [`Session::abort`] next.
pub trait Session: Send {
    /// Splits a text into its statements. If one of them is malformed, it fails, and so does
    /// the transaction.
    fn parse(&mut self, text: &str) -> SqlResult<Vec<Arc<Statement>>>;

    /// How to get a statement of this session back after its eviction. By default it is kept.
    fn reparse(&self, statement: &Arc<Statement>) -> Reparse {
        let kept = statement.clone();
        Box::new(move || Ok(kept.clone()))
    }

    /// The statements up to [`Session::sync`] came in one simple query. Outside of a transaction
    /// block they form an implicit one.
    fn begin_implicit_block(&mut self) {}

    /// Infers the types of parameters and columns. `parameters`: the types that the client gave; 0
    /// for those to infer.
    fn prepare<'a>(
        &'a mut self,
        statement: &'a Arc<Statement>,
        parameters: &'a [Oid],
    ) -> BoxFuture<'a, SqlResult<Arc<Prepared>>>;

    /// A cheaper [`Session::prepare`] for a statement that is executed next, before the client
    /// sees its description. If that execution is [`misdescribed`], nothing has happened and the
    /// transaction has not failed: the caller describes and executes the statement again.
    fn presume(&mut self, _statement: &Arc<Statement>, _parameters: &[Oid]) -> Option<Arc<Prepared>> {
        None
    }

    /// Executes a statement with values for its parameters. Begins a transaction if there is none;
    /// without a transaction block, [`Session::sync`] ends it.
    fn execute(
        &mut self,
        prepared: Arc<Prepared>,
        parameters: Vec<Datum>,
    ) -> BoxFuture<'_, SqlResult<Execution>>;

    /// The next statement is the only one of its transaction, unless a block is open: Sync follows.
    /// [`Session::execute`] may then commit it, before the client gets any result.
    fn expect_sync(&mut self) {}

    /// The client reads only so many rows of the next statement at first; 0: all. A locking clause
    /// then leaves the others unlocked until they are read.
    fn expect_row_limit(&mut self, _limit: usize) {}

    /// Whether it wants [`Session::expect_upcoming`] before it executes this statement.
    fn wants_upcoming(&self, _statement: &Statement) -> bool {
        false
    }

    /// These statements have arrived behind the next one, which may ask for their locks too.
    fn expect_upcoming(&mut self, _upcoming: Box<dyn Upcoming>) {}

    /// A flag that is set while a statement's own commit is on its way, and after it has succeeded.
    /// Cancelling the statement then would tell the client that nothing has happened.
    fn commit_flag(&self) -> Arc<AtomicBool> {
        Arc::default()
    }

    /// Reads up to `limit` rows of a portal, fewer if they are large; 0: as many as are at hand. At
    /// least one, unless they have ended.
    fn fetch(&mut self, portal: Portal, limit: usize) -> BoxFuture<'_, SqlResult<Batch>>;

    /// The columns of a cursor that DECLARE or a routine has opened. Clients may use it as a
    /// portal.
    fn cursor(&self, _name: &str) -> Option<Vec<ResultColumn>> {
        None
    }

    /// The query that calls the function with this OID, and the types of its parameters.
    fn function_query(&self, _function: Oid) -> SqlResult<(String, Vec<Oid>)> {
        Err(SqlError::unsupported("the function call protocol"))
    }

    /// Closes such a cursor, if there is one with this name.
    fn discard_cursor(&mut self, _name: &str) {}

    /// Closes a portal.
    fn close(&mut self, portal: Portal);

    /// Takes the next data of COPY … FROM STDIN. Pieces may end anywhere.
    fn copy_in(&mut self, data: Bytes) -> BoxFuture<'_, SqlResult<()>>;

    /// Ends COPY … FROM STDIN, and returns the tag. `failure`: the client gave up, for this reason.
    fn copy_end(&mut self, failure: Option<String>) -> BoxFuture<'_, SqlResult<String>>;

    /// The next data of COPY … TO STDOUT, one row or more. The second value is the tag at the end.
    fn copy_out(&mut self, portal: Portal) -> BoxFuture<'_, SqlResult<(Vec<CopyRow>, Option<String>)>>;

    /// The client has sent Sync, or the end of a simple query: commits the transaction if there is
    /// no block. After an error it is rolled back instead.
    fn sync(&mut self) -> BoxFuture<'_, SqlResult<()>>;

    /// The running statement was aborted: the client cancelled it or a timeout passed.
    fn abort(&mut self);

    /// Resolves when the login no longer holds, for example because the user was removed. The
    /// server then closes the connection with this error.
    fn revoked(&self) -> BoxFuture<'static, SqlError> {
        Box::pin(std::future::pending())
    }

    /// Fills the [`Inbox`] with the notifications that are committed by now. `None`: the session
    /// listens on no channel.
    fn receive_notifications(&self) -> Option<BoxFuture<'static, ()>> {
        None
    }

    /// Makes it the session of a replication connection, if its user has that right.
    fn allow_replication(&mut self) -> SqlResult<()> {
        Err(SqlError::unsupported("replication"))
    }

    /// Whether it is the session of a replication connection.
    fn is_replication(&self) -> bool {
        false
    }

    /// Comes before each simple query of such a session. Runs it if it is a replication command.
    /// After an error, the server calls [`Session::abort`].
    fn replicate<'a>(&'a mut self, _text: &'a str) -> Option<BoxFuture<'a, SqlResult<Reply>>> {
        None
    }

    /// The state of the transaction.
    fn status(&self) -> TransactionStatus;

    /// What the text form of values depends on.
    fn context(&self) -> &Context;

    /// The messages since the last call.
    fn take_notices(&mut self) -> Vec<Notice>;

    /// The settings that have changed since the last call and that clients want to know, such as
    /// TimeZone. At the first call: all of them.
    fn take_settings(&mut self) -> Vec<(String, String)>;

    /// Notes that the client is sent an error with this SQLSTATE, wherever it has arisen.
    fn count_error(&self, code: &str) {
        let _ = code;
    }

    /// A timeout that the session has set, in milliseconds; 0: none. `name` is that of its
    /// setting, such as `statement_timeout`.
    fn timeout_ms(&self, name: &str) -> u64;
}
