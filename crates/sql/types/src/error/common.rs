//! The errors that many parts of the engine raise.

use std::fmt::Display;

use super::{SqlError, state};

impl SqlError {
    /// The error for an argument or option with a value that is not allowed.
    pub fn invalid_value(message: impl Into<String>) -> Self {
        Self::new(state::INVALID_PARAMETER_VALUE, message)
    }

    /// The error for a malformed statement or pattern.
    pub fn syntax(message: impl Into<String>) -> Self {
        Self::new(state::SYNTAX_ERROR, message)
    }

    /// The error for an object that does not suit the operation.
    pub fn wrong_object(message: impl Into<String>) -> Self {
        Self::new(state::WRONG_OBJECT_TYPE, message)
    }

    /// The error for a missing feature, in other words than those of [`Self::unsupported`].
    pub fn no_feature(message: impl Into<String>) -> Self {
        Self::new(state::FEATURE_NOT_SUPPORTED, message)
    }

    /// The error for something that exceeds a fixed limit.
    pub fn over_limit(message: impl Into<String>) -> Self {
        Self::new(state::PROGRAM_LIMIT_EXCEEDED, message)
    }

    /// The error for subscripts or dimensions that do not fit.
    pub fn array_subscript(message: impl Into<String>) -> Self {
        Self::new(state::ARRAY_SUBSCRIPT_ERROR, message)
    }

    /// The error for a date, time or interval that is out of range.
    pub fn datetime_overflow(message: impl Into<String>) -> Self {
        Self::new(state::DATETIME_FIELD_OVERFLOW, message)
    }

    /// The error for a number that is out of range.
    pub fn out_of_range(message: impl Into<String>) -> Self {
        Self::new(state::NUMERIC_VALUE_OUT_OF_RANGE, message)
    }

    /// The error for a text that is no value of its type.
    pub fn invalid_text(message: impl Into<String>) -> Self {
        Self::new(state::INVALID_TEXT_REPRESENTATION, message)
    }

    /// The error for NULL where a value is needed.
    pub fn null_value(message: impl Into<String>) -> Self {
        Self::new(state::NULL_VALUE_NOT_ALLOWED, message)
    }

    /// The error for a value of the wrong type.
    pub fn type_mismatch(message: impl Into<String>) -> Self {
        Self::new(state::DATATYPE_MISMATCH, message)
    }

    /// The error for a name that no relation has.
    pub fn undefined_table(name: impl Display) -> Self {
        let message = format!("relation \"{name}\" does not exist");
        Self::new(state::UNDEFINED_TABLE, message)
    }

    /// The error for a name that a relation has already.
    pub fn duplicate_table(name: impl Display) -> Self {
        let message = format!("relation \"{name}\" already exists");
        Self::new(state::DUPLICATE_TABLE, message)
    }

    /// The error for a column that a relation lacks.
    pub fn undefined_column(name: impl Display, relation: impl Display) -> Self {
        let message = format!("column \"{name}\" of relation \"{relation}\" does not exist");
        Self::new(state::UNDEFINED_COLUMN, message)
    }

    /// The error for a column that a list has twice.
    pub fn repeated_column(name: impl Display) -> Self {
        let message = format!("column \"{name}\" specified more than once");
        Self::new(state::DUPLICATE_COLUMN, message)
    }

    /// The error for a name that no object of a kind has.
    pub fn undefined_object(kind: impl Display, name: impl Display) -> Self {
        let message = format!("{kind} \"{name}\" does not exist");
        Self::new(state::UNDEFINED_OBJECT, message)
    }

    /// The error for a name that an object of a kind has already.
    pub fn duplicate_object(kind: impl Display, name: impl Display) -> Self {
        let message = format!("{kind} \"{name}\" already exists");
        Self::new(state::DUPLICATE_OBJECT, message)
    }

    /// The error for an object of another kind than a statement needs, such as "a table".
    pub fn wrong_kind(name: impl Display, kind: impl Display) -> Self {
        let message = format!("\"{name}\" is not {kind}");
        Self::new(state::WRONG_OBJECT_TYPE, message)
    }

    /// The error for a parameter that a statement does not have.
    pub fn undefined_parameter(number: impl Display) -> Self {
        let message = format!("there is no parameter ${number}");
        Self::new(state::UNDEFINED_PARAMETER, message)
    }

    /// The error for a statement in a transaction block that has failed.
    pub fn failed_transaction() -> Self {
        let message = "current transaction is aborted, commands ignored until end of transaction block";
        Self::new(state::IN_FAILED_SQL_TRANSACTION, message)
    }

    /// The error for a write in a read-only transaction.
    pub fn read_only(command: impl Display) -> Self {
        let message = format!("cannot execute {command} in a read-only transaction");
        Self::new(state::READ_ONLY_SQL_TRANSACTION, message)
    }
}
