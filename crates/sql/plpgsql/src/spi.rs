//! What the interpreter needs of the session. PostgreSQL calls it the server programming interface.
//!
//! The interpreter is generic over these traits, so that an expression needs no boxed future.

use std::any::Any;
use std::sync::Arc;

use futures::future::BoxFuture;
use meridian_sql_binder::{Binder, Shape, Variables};
use meridian_sql_executor::Rows;
use meridian_sql_ir::catalog::Routine;
use meridian_sql_ir::expr::{Env, Expr, Fields, Kind, Row};
use meridian_sql_parser::ast::{self, Direction};
use meridian_sql_parser::plpgsql::Handlers;
use meridian_sql_types::memory::Held;
use meridian_sql_types::session::Notice;
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult, Type};

use super::{CachedBody, CallStack};

/// What may happen before the last row of a query is read. By default, only an error.
#[derive(Clone, Copy, Default)]
pub struct Reader {
    /// The body may stop reading, as with EXIT or RETURN.
    pub may_stop: bool,
    /// It may end the transaction.
    pub may_commit: bool,
}

/// Where a loop over a statement gets its rows.
pub enum LoopSource {
    /// From a stream.
    Rows(Rows<'static>),
    /// From [`Spi::fetch_locked`], because a fetch may need a new snapshot for the call.
    Locked(Arc<dyn Any + Send + Sync>),
}

/// The environment of one call of a routine.
pub trait Spi: Sized + Sync + 'static {
    /// A statement of a body, with its cached plan.
    type Statement: Statement;
    /// The names that a statement can use.
    type Frame: Frame;
    /// The state before a block that handles errors.
    type Subtransaction: Send + Sync;

    /// The catalog and the settings as the statements of the call have left them.
    fn env(&self) -> SqlResult<Arc<Env>>;

    /// The same with the number of its generation. While that stays, so do the transaction,
    /// the catalog, the user and the settings, also from one call to the next.
    fn generation(&self) -> SqlResult<(u64, Arc<Env>)>;

    /// How the value of a query is computed in this generation, for variables of these types.
    fn expression(&self, statement: &Self::Statement, variables: &dyn Variables) -> SqlResult<Expression>;

    /// What [`Self::cast`] computes in this generation from a row of one value, if anything. It
    /// fails for a cast that would have to [catch up](Self::catch_up) first.
    fn conversion(&self, from: Type, to: Type) -> SqlResult<Option<Arc<Simple>>>;

    /// A frame for binding names.
    fn frame(&self) -> SqlResult<Self::Frame>;

    /// The statements in the text of an EXECUTE.
    fn parse_dynamic(&self, text: &str) -> SqlResult<Vec<Self::Statement>>;

    /// Starts to account for memory of the body.
    fn hold(&self) -> Held;

    /// The bodies that are running in the transaction.
    fn call_stack(&self) -> &CallStack<Self>;

    /// Tells the client something, unless this is a replay or `client_min_messages` is higher.
    fn notice(&self, notice: Notice);

    /// Whether its catalog may lack changes of the temporary objects of other sessions.
    fn lags(&self) -> bool;

    /// Gives it a catalog with those, in a new generation.
    fn catch_up(&self) -> BoxFuture<'_, SqlResult<()>>;

    /// Refuses a result whose type has got other fields than the caller knows.
    fn check_result(&self, shape: &Shape) -> SqlResult<()>;

    /// Where the session caches the body of a routine. `key`: what else the body depends on.
    fn cached_body(&self, routine: &Arc<Routine>, key: &[Oid]) -> SqlResult<Arc<CachedBody<Self>>>;

    /// Converts a value by an assignment cast, or else through its text.
    fn cast(&self, value: Datum, from: Type, to: Type) -> impl Future<Output = SqlResult<Datum>> + Send;

    /// The value of a query with one column and at most one row. `values`: the variables, by slot.
    fn value(
        &self,
        statement: &Self::Statement,
        variables: &dyn Variables,
        values: &[Datum],
    ) -> impl Future<Output = SqlResult<(Datum, Shape)>> + Send;

    /// Runs a statement. A query stops after `limit` rows.
    fn run(
        &self,
        statement: &Self::Statement,
        variables: &dyn Variables,
        limit: Option<usize>,
    ) -> impl Future<Output = SqlResult<Collected>> + Send;

    /// Runs a statement to its end without keeping its rows. Returns [`Collected::count`].
    fn drain(
        &self,
        statement: &Self::Statement,
        variables: &dyn Variables,
    ) -> impl Future<Output = SqlResult<u64>> + Send;

    /// Begins a statement whose rows show no later writes, whenever they are read.
    fn open(
        &self,
        statement: &Self::Statement,
        variables: &dyn Variables,
    ) -> impl Future<Output = SqlResult<(Fields, Rows<'static>)>> + Send;

    /// The same for a loop, which skips the locked rows that its body has changed.
    fn open_loop(
        &self,
        statement: &Self::Statement,
        variables: &dyn Variables,
        reader: Reader,
    ) -> impl Future<Output = SqlResult<(Fields, LoopSource)>> + Send;

    /// The next rows of a [`LoopSource::Locked`]. Empty at the end.
    fn fetch_locked(
        &self,
        rows: &(dyn Any + Send + Sync),
    ) -> impl Future<Output = SqlResult<Vec<Row>>> + Send;

    /// Opens a cursor, and returns its name. Without a name, it gets a new one. `place` gives an
    /// error of the query its context.
    fn open_cursor(
        &self,
        name: Option<String>,
        query: &Self::Statement,
        variables: &dyn Variables,
        is_scrollable: bool,
        reader: Reader,
        place: fn(SqlError, &str) -> SqlError,
    ) -> impl Future<Output = SqlResult<String>> + Send;

    /// Moves a cursor.
    fn fetch(&self, name: &str, direction: Direction) -> impl Future<Output = SqlResult<Fetched>> + Send;

    /// Closes a cursor.
    fn close_cursor(&self, name: &str) -> SqlResult<()>;

    /// Begins the subtransaction of a block that handles errors.
    fn begin_subtransaction(
        &self,
        handlers: &Handlers,
    ) -> impl Future<Output = SqlResult<Self::Subtransaction>> + Send;

    /// Releases a subtransaction, which keeps its effects.
    fn release(&self, subtransaction: &Self::Subtransaction) -> SqlResult<()>;

    /// Whether the last error belongs to something before the running blocks, which must not
    /// handle it.
    fn has_failed(&self) -> bool;

    /// Rolls a subtransaction back, in order to handle this error.
    fn roll_back(
        &self,
        subtransaction: Self::Subtransaction,
        error: &SqlError,
    ) -> impl Future<Output = SqlResult<()>> + Send;

    /// COMMIT or ROLLBACK in a procedure, which goes on in a new transaction.
    fn end_transaction(
        &self,
        is_commit: bool,
        is_chained: bool,
    ) -> impl Future<Output = SqlResult<()>> + Send;
}

/// A statement of a body. It must always be run with the same names of variables.
pub trait Statement: Sized + Send + Sync {
    /// A statement whose locations are offsets in this text.
    fn new(text: Arc<str>, tree: ast::Statement) -> Self;

    /// Its syntax tree.
    fn tree(&self) -> Option<&ast::Statement>;

    /// The text that its locations refer to.
    fn text(&self) -> &str;

    /// Whether this is its first word.
    fn begins_with(&self, word: &str) -> bool;

    /// The variables that its last plan reads.
    fn used_variables(&self) -> Vec<usize>;
}

/// The names that the next statement of a body can use, apart from its variables.
pub trait Frame {
    /// A binder for a statement with this text.
    fn binder<'a>(&'a self, text: &'a str) -> Binder<'a>;
}

/// How an expression of a body is computed.
pub enum Expression {
    /// It has no valid plan.
    Unplanned,
    /// By the operators of a plan.
    Query,
    /// Without them.
    Simple(Arc<Simple>),
}

/// An expression without tables and subqueries. Its row is that of all variables, by slot.
pub struct Simple {
    /// The lowered expression.
    pub expr: Expr,
    /// The type of its value.
    pub shape: Shape,
    /// Whether only the executor can evaluate it.
    pub can_wait: bool,
    pub(super) is_volatile: bool,
    pub(super) variables: Vec<usize>,
}

impl Simple {
    /// `variables`: the slot for each parameter of the expression.
    pub fn new(mut expr: Expr, shape: Shape, variables: Vec<usize>) -> Self {
        expr.replace(&mut |node| match node.kind {
            Kind::Param(index) => Some(Expr::column(*variables.get(index)?, node.ty)),
            _ => None,
        });
        Self {
            can_wait: expr.can_wait(),
            is_volatile: expr.any(&mut Expr::is_volatile_node),
            expr,
            shape,
            variables,
        }
    }
}

/// The result of a statement that has ended.
pub struct Collected {
    /// `None`: the statement is of a kind that returns no rows.
    pub columns: Option<Fields>,
    /// The rows, up to the limit.
    pub rows: Vec<Row>,
    /// How many rows the statement has changed, or else returned.
    pub count: u64,
    /// Accounts for the memory of the rows.
    pub held: Held,
}

/// The result of FETCH or MOVE.
pub struct Fetched {
    /// How many rows the cursor has passed.
    pub count: u64,
    /// The last row that the cursor has passed.
    pub last: Option<Row>,
    /// The columns of the cursor.
    pub columns: Fields,
}
