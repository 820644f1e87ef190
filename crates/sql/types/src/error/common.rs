//! The errors that many parts of the engine raise.

use std::fmt::Display;

use super::{SqlError, state};

impl SqlError {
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
}
