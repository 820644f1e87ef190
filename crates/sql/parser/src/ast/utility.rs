//! Utility statements, and the lists of options that many statements have.

use meridian_sql_types::{SqlError, SqlResult};

use super::*;

/// A storage parameter, or an option of a statement. The parser checks neither name nor value.
#[derive(Debug, Clone, PartialEq)]
pub struct Parameter {
    /// As in `toast.name`.
    pub namespace: Option<String>,
    pub name: Ident,
    pub value: Option<Value>,
}

impl Parameter {
    /// The value of a Boolean option of a statement, which is true if it has none.
    pub fn boolean(&self) -> SqlResult<bool> {
        let text = match &self.value {
            None | Some(Value::Integer(1)) => return Ok(true),
            Some(Value::Integer(0)) => return Ok(false),
            Some(value) => value.text().to_ascii_lowercase(),
        };
        match text.as_str() {
            "true" | "on" => Ok(true),
            "false" | "off" => Ok(false),
            _ => Err(self.requires("a Boolean value")),
        }
    }

    /// The value of an option that needs one.
    pub fn text(&self) -> SqlResult<String> {
        self.value
            .as_ref()
            .map(Value::text)
            .ok_or_else(|| self.requires("a parameter"))
    }

    /// The value of an option that needs an integer.
    pub fn integer(&self) -> SqlResult<i64> {
        match self.value {
            Some(Value::Integer(value)) => Ok(value),
            _ => Err(self.requires("an integer value")),
        }
    }

    fn requires(&self, what: &str) -> SqlError {
        SqlError::syntax(format!("{} requires {what}", self.name.value))
    }
}

/// The value of an option or a setting.
#[derive(Debug, Clone, PartialEq)]
pub enum Value {
    /// A string, a name or a keyword such as `on`.
    String(String),
    Integer(i64),
    Numeric(String),
    /// `*`, only in `COPY`.
    Star,
    /// `(a, b)`, only in `COPY`.
    List(Vec<String>),
}

impl Value {
    /// The value without quotes.
    pub fn text(&self) -> String {
        match self {
            Self::String(text) | Self::Numeric(text) => text.clone(),
            Self::Integer(value) => value.to_string(),
            Self::Star => "*".to_owned(),
            Self::List(names) => names.join("."),
        }
    }
}

/// What follows `SET`.
#[derive(Debug, Clone, PartialEq)]
pub enum Setting {
    /// There are no values for `DEFAULT`. The forms with keywords have the names `timezone`,
    /// `search_path` (`SCHEMA`), `client_encoding` (`NAMES`), `role`, `session_authorization`,
    /// `xmloption`, and in `SHOW` and `RESET` also `transaction_isolation`.
    Variable {
        name: String,
        values: Vec<Value>,
    },
    /// `name FROM CURRENT`
    FromCurrent(String),
    /// `TIME ZONE INTERVAL '…' [fields]`, as a cast of the string.
    TimeZoneInterval(Box<Expr>),
    Transaction(Vec<TransactionMode>),
    /// `SESSION CHARACTERISTICS AS TRANSACTION`
    SessionCharacteristics(Vec<TransactionMode>),
    TransactionSnapshot(String),
}

#[derive(Debug, Clone, PartialEq)]
pub enum Transaction {
    /// `BEGIN`, or `START TRANSACTION`, which has its own tag.
    Begin {
        is_start: bool,
        modes: Vec<TransactionMode>,
    },
    Commit {
        chain: bool,
    },
    Rollback {
        chain: bool,
    },
    Savepoint(Ident),
    Release(Ident),
    RollbackTo(Ident),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TransactionMode {
    Isolation(IsolationLevel),
    ReadOnly(bool),
    Deferrable(bool),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IsolationLevel {
    ReadUncommitted,
    ReadCommitted,
    RepeatableRead,
    Serializable,
}

#[derive(Debug, Clone, PartialEq)]
pub struct Explain {
    /// The keywords `ANALYZE` and `VERBOSE` are among them.
    pub options: Vec<Parameter>,
    /// DML, `EXECUTE`, `DECLARE` or `CREATE TABLE AS`.
    pub statement: Statement,
}

#[derive(Debug, Clone, PartialEq)]
pub struct CopyStatement {
    pub source: CopySource,
    pub is_from: bool,
    pub endpoint: CopyEndpoint,
    /// The old syntax is translated: `CSV` is `format csv`, `FORCE QUOTE` is `force_quote`.
    pub options: Vec<Parameter>,
    /// Only with `FROM`.
    pub filter: Option<Expr>,
}

#[derive(Debug, Clone, PartialEq)]
pub enum CopySource {
    Table {
        name: QualifiedName,
        columns: Vec<Ident>,
    },
    /// Only with `TO`.
    Query(Dml),
}

#[derive(Debug, Clone, PartialEq)]
pub enum CopyEndpoint {
    /// `STDIN` or `STDOUT`
    Client,
    File(String),
    Program(String),
}

#[derive(Debug, Clone, PartialEq)]
pub struct Prepare {
    pub name: Ident,
    pub types: Vec<TypeName>,
    /// DML, or `SELECT INTO`.
    pub statement: Statement,
}

#[derive(Debug, Clone, PartialEq)]
pub struct Execute {
    pub name: Ident,
    pub arguments: Vec<Expr>,
}

#[derive(Debug, Clone, PartialEq)]
pub struct Declare {
    pub name: Ident,
    pub binary: bool,
    pub insensitive: bool,
    pub scroll: Option<bool>,
    pub hold: bool,
    pub query: Box<Query>,
}

/// Which rows of a cursor are meant.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    /// So many after the current one, or before it if negative.
    By(i64),
    AllForward,
    AllBackward,
    /// The one at a position, from 1; from the end if negative.
    Absolute(i64),
    /// The one at a distance.
    Relative(i64),
}

/// `DO [LANGUAGE language] body`
#[derive(Debug, Clone, PartialEq)]
pub struct Do {
    pub language: Option<String>,
    pub body: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Discard {
    All,
    Plans,
    Sequences,
    Temporary,
}

#[derive(Debug, Clone, PartialEq)]
pub struct Lock {
    pub tables: Vec<Relation>,
    pub mode: LockMode,
    pub nowait: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum LockMode {
    AccessShare,
    RowShare,
    RowExclusive,
    ShareUpdateExclusive,
    Share,
    ShareRowExclusive,
    Exclusive,
    AccessExclusive,
}

#[derive(Debug, Clone, PartialEq)]
pub struct Vacuum {
    /// `VACUUM` rather than `ANALYZE`.
    pub is_vacuum: bool,
    /// Keywords such as `FULL` are among them.
    pub options: Vec<Parameter>,
    /// Each with its columns.
    pub tables: Vec<(QualifiedName, Vec<Ident>)>,
}

#[derive(Debug, Clone, PartialEq)]
pub struct Cluster {
    /// The keyword `VERBOSE` is among them.
    pub options: Vec<Parameter>,
    pub table: Option<QualifiedName>,
    pub index: Option<Ident>,
}
