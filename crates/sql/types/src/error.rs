//! Errors with PostgreSQL's SQLSTATE codes.

mod common;
mod refusal;
pub mod state;

use std::fmt;
use std::ops::{Deref, DerefMut};

pub use self::refusal::Refusal;

/// Shorthand for results of the engine.
pub type SqlResult<T> = Result<T, SqlError>;

/// An error as a client of PostgreSQL gets it. Its fields are boxed, because every result has room
/// for an error, and a small result is returned in registers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SqlError(Box<ErrorFields>);

/// The contents of an [`SqlError`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ErrorFields {
    /// The SQLSTATE, one of [`state`].
    pub code: &'static str,
    /// The primary message, in the words of PostgreSQL where it has the same error.
    pub message: String,
    /// The DETAIL field.
    pub detail: Option<String>,
    /// The HINT field.
    pub hint: Option<String>,
    /// The character of the statement, from 1, at which the error was found.
    pub position: Option<u32>,
    /// What a violated constraint belongs to.
    pub names: Option<Box<ErrorNames>>,
}

/// The objects that an error concerns, for programs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ErrorNames {
    /// The schema.
    pub schema: Option<String>,
    /// The table.
    pub table: Option<String>,
    /// The column.
    pub column: Option<String>,
    /// The type.
    pub data_type: Option<String>,
    /// The constraint.
    pub constraint: Option<String>,
    /// The function of PostgreSQL's own code that reports this. Drivers recognise errors by it.
    pub routine: Option<&'static str>,
    /// The CONTEXT field: the routines and statements within which it occurred, one a line, the
    /// innermost first.
    pub context: Option<String>,
    /// The internal query: the statement within a routine in which it was found, and the position
    /// there.
    pub internal_query: Option<(String, u32)>,
    /// The cause of a serialization failure. Clients do not get it.
    pub refusal: Option<Refusal>,
}

impl SqlError {
    /// An error with a code and a message.
    #[cold]
    pub fn new(code: &'static str, message: impl Into<String>) -> Self {
        Self(Box::new(ErrorFields {
            code,
            message: message.into(),
            detail: None,
            hint: None,
            position: None,
            names: None,
        }))
    }

    /// Its fields, for moving them out.
    pub fn into_fields(self) -> ErrorFields {
        *self.0
    }

    /// The error for something that PostgreSQL has and this engine does not.
    pub fn unsupported(what: impl fmt::Display) -> Self {
        Self::new(state::FEATURE_NOT_SUPPORTED, format!("{what} is not supported"))
    }

    /// An internal error: a state that must not occur.
    pub fn internal(what: impl Into<String>) -> Self {
        Self::new(state::INTERNAL_ERROR, what)
    }

    /// Adds the DETAIL field.
    #[must_use]
    pub fn detail(mut self, detail: impl Into<String>) -> Self {
        self.detail = Some(detail.into());
        self
    }

    /// Adds the HINT field.
    #[must_use]
    pub fn hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }

    /// Adds the position, unless it has one already.
    #[must_use]
    pub fn at(mut self, position: Option<u32>) -> Self {
        self.position = self.position.or(position);
        self
    }

    /// Removes a position that does not refer to the client's text.
    #[must_use]
    pub fn without_position(mut self) -> Self {
        self.position = None;
        self
    }

    /// Adds the names of the objects that it concerns.
    #[must_use]
    pub fn names(mut self, names: ErrorNames) -> Self {
        self.names = Some(Box::new(names));
        self
    }

    /// Adds a line to the CONTEXT field.
    #[must_use]
    pub fn within(mut self, line: &str) -> Self {
        match &mut self.names.get_or_insert_default().context {
            Some(context) => context.extend(["\n", line]),
            context => *context = Some(line.to_owned()),
        }
        self
    }

    /// Notes that its position is one in this text, which the client has not sent.
    #[must_use]
    pub fn in_query(mut self, text: &str) -> Self {
        if let Some(position) = self.position.take() {
            self.names.get_or_insert_default().internal_query = Some((text.to_owned(), position));
        }
        self
    }
}

impl Deref for SqlError {
    type Target = ErrorFields;

    fn deref(&self) -> &ErrorFields {
        &self.0
    }
}

impl DerefMut for SqlError {
    fn deref_mut(&mut self) -> &mut ErrorFields {
        &mut self.0
    }
}

impl fmt::Display for SqlError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})", self.message, self.code)
    }
}

impl std::error::Error for SqlError {}
