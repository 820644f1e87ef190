//! A client's session with the engine, as the protocol server sees it.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use sqlparser::ast;

use meridian_sql_types::memory::Held;
use crate::syntax::Extension;
use meridian_sql_types::{Context, Datum, Oid, SqlResult, Type};

/// A parsed statement.
#[derive(Clone, Debug)]
pub struct Statement {
    /// The text, from which error positions count.
    pub text: Arc<str>,
    /// The bytes of the text that are this statement, if it is no part of another one.
    pub source: Option<std::ops::Range<usize>>,
    /// Its syntax tree. `None` for an empty statement and for an extension.
    pub tree: Option<ast::Statement>,
    /// The statement, or for COPY its options, if the crate sqlparser does not know them.
    pub extension: Option<Extension>,
    /// Counts the text and the trees of all its statements.
    pub(crate) memory: Option<Arc<Held>>,
}

impl Statement {
    /// A statement with a syntax tree.
    pub fn new(text: impl Into<Arc<str>>, tree: Option<ast::Statement>) -> Self {
        Self {
            text: text.into(),
            source: None,
            tree,
            extension: None,
            memory: None,
        }
    }

    /// Whether there is nothing to do.
    pub fn is_empty(&self) -> bool {
        self.tree.is_none() && self.extension.is_none()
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

/// A statement whose types are known.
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

/// The rows of an open statement. It is a number, because the session keeps the state.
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
    pub error: meridian_sql_types::SqlError,
}

/// A session. Statements run one after another. If a future is dropped before it is ready, the
/// server calls [`Session::abort`] next.
pub trait Session: Send {
    /// Splits a text into its statements. If one of them is malformed, it fails, and so does
    /// the transaction.
    fn parse(&mut self, text: &str) -> SqlResult<Vec<Arc<Statement>>>;

    /// The statements up to [`Session::sync`] came in one simple query. Outside of a transaction
    /// block they form an implicit one.
    fn begin_implicit_block(&mut self) {}

    /// Finds the types of parameters and columns. `parameters`: the types that the client gave; 0
    /// for those to find out.
    fn prepare<'a>(
        &'a mut self,
        statement: &'a Arc<Statement>,
        parameters: &'a [Oid],
    ) -> BoxFuture<'a, SqlResult<Arc<Prepared>>>;

    /// Executes a statement with values for its parameters. Begins a transaction if there is none;
    /// without a transaction block, [`Session::sync`] ends it.
    fn execute(
        &mut self,
        prepared: Arc<Prepared>,
        parameters: Vec<Datum>,
    ) -> BoxFuture<'_, SqlResult<Execution>>;

    /// The next statement is the only one of its transaction, unless a block is open: Sync follows.
    fn expect_sync(&mut self) {}

    /// Reads up to `most` rows of a portal, fewer if they are large; 0: as many as are at hand. At
    /// least one, unless they have ended.
    fn fetch(&mut self, portal: Portal, most: usize) -> BoxFuture<'_, SqlResult<Batch>>;

    /// The columns of a cursor that DECLARE has opened. Clients may describe it like a portal.
    fn cursor(&self, _name: &str) -> Option<&[ResultColumn]> {
        None
    }

    /// Says which statement EXECUTE means if the client has named it in the protocol; `None` if it
    /// has not. Comes before a statement that contains EXECUTE.
    fn lend(&mut self, _statement: Option<(String, Arc<Prepared>)>) {}

    /// Closes a portal.
    fn close(&mut self, portal: Portal);

    /// Takes the next data of COPY … FROM STDIN. Pieces may end anywhere.
    fn copy_in(&mut self, data: Bytes) -> BoxFuture<'_, SqlResult<()>>;

    /// Ends COPY … FROM STDIN, and returns the tag. `failure`: the client gave up, for this reason.
    fn copy_end(&mut self, failure: Option<String>) -> BoxFuture<'_, SqlResult<String>>;

    /// The next data of COPY … TO STDOUT, one row or more. The second value is the tag at the end.
    fn copy_out(&mut self, portal: Portal) -> BoxFuture<'_, SqlResult<(Vec<Bytes>, Option<String>)>>;

    /// The client has sent Sync, or the end of a simple query: commits the transaction if there is
    /// no block. After an error it is rolled back instead.
    fn sync(&mut self) -> BoxFuture<'_, SqlResult<()>>;

    /// The running statement was given up: the client cancelled it or a timeout passed.
    fn abort(&mut self);

    /// Resolves when the login no longer holds, for example because the user was removed. The
    /// server then closes the connection with this error.
    fn revoked(&self) -> BoxFuture<'static, meridian_sql_types::SqlError> {
        Box::pin(std::future::pending())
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

    /// A timeout that the session has set, in milliseconds; 0: none. `name` is `statement_timeout`
    /// or `idle_in_transaction_session_timeout`.
    fn timeout_ms(&self, name: &str) -> u64;
}
