//! A compiled routine.

// Most fields and variants are named after the clause that they hold.
#![allow(missing_docs)]

use std::sync::Arc;

use meridian_sql_types::memory::Held;
use meridian_sql_types::variables::{Conflict, Shape};

use super::{Names, Scope};
use crate::ast::{Direction, Statement};

/// The number of a variable.
pub type Slot = usize;

#[derive(Debug, Default)]
pub struct Program {
    pub code: Vec<Instruction>,
    pub variables: Vec<Variable>,
    pub names: Names,
    /// The variable `FOUND`.
    pub found: Slot,
    /// The statements of SQL, and the queries that compute the expressions. Each has the text
    /// to which its locations refer.
    pub sql: Vec<(Arc<str>, Statement)>,
    /// The declared names that hide a variable of an outer block.
    pub shadowing: Vec<String>,
    /// `#variable_conflict`
    pub conflict: Option<Conflict>,
    /// `#print_strict_params`
    pub prints_strict_params: Option<bool>,
    /// What a very long body has reserved.
    pub memory: Option<Held>,
}

#[derive(Debug)]
pub struct Variable {
    pub name: String,
    pub ty: Shape,
    pub is_constant: bool,
    pub is_not_null: bool,
    pub(super) cursor: Option<BoundCursor>,
}

impl Variable {
    pub(super) fn new(name: String, ty: Shape) -> Self {
        Self {
            name,
            ty,
            is_constant: false,
            is_not_null: false,
            cursor: None,
        }
    }
}

/// `name [[NO] SCROLL] CURSOR [(arguments)] FOR query`
#[derive(Clone, Debug)]
pub(super) struct BoundCursor {
    pub(super) arguments: Vec<(String, Slot)>,
    pub(super) query: Sql,
    pub(super) scroll: Option<bool>,
}

/// A statement of SQL, or an expression.
#[derive(Clone, Copy, Debug)]
pub struct Sql {
    /// Its position in [`Program::sql`].
    pub id: usize,
    /// The variables that it sees.
    pub scope: Scope,
}

/// A variable, or a field of one, that gets a value.
#[derive(Clone, Debug)]
pub struct Target {
    pub slot: Slot,
    pub field: Option<String>,
}

/// Leads from a value to the part of it that is assigned.
#[derive(Debug)]
pub enum Step {
    Field(String),
    Subscripts(Vec<Subscript>),
}

#[derive(Debug)]
pub enum Subscript {
    Index(Sql),
    Slice(Option<Sql>, Option<Sql>),
}

/// `INTO [STRICT] targets`
#[derive(Debug)]
pub struct IntoClause {
    pub targets: Vec<Target>,
    pub is_strict: bool,
}

/// A static or dynamic SQL statement.
#[derive(Debug)]
pub enum Source {
    Static(Sql),
    /// `EXECUTE text [USING parameters]`
    Dynamic {
        text: Sql,
        parameters: Vec<Sql>,
    },
}

#[derive(Debug)]
pub struct Instruction {
    pub op: Op,
    pub line: u32,
    /// What the context of an error calls its statement.
    pub statement: &'static str,
}

#[derive(Debug)]
pub enum Op {
    /// Gives a variable its default when its block begins.
    Initialize {
        slot: Slot,
        default: Option<Sql>,
    },
    /// `target[path] := value`
    Assign {
        target: Target,
        path: Vec<Step>,
        value: Sql,
    },
    /// Appends the value of the variable `element` to an array. Unless it has the type of the
    /// elements, the array gets the value of `otherwise`.
    Append {
        slot: Slot,
        element: Slot,
        otherwise: Sql,
    },
    /// Ends all controls but so many, and jumps. A *control* is what lasts while a part of the code
    /// runs: the state of a FOR loop, a block, or the error that is being handled.
    Jump {
        to: usize,
        controls: usize,
    },
    JumpUnless {
        condition: Sql,
        to: usize,
    },
    CaseNotFound,
    /// Begins a control.
    Loop(Box<Iteration>),
    /// Assigns the next item of the innermost control, or jumps if there is none.
    Next {
        targets: Vec<Target>,
        to: usize,
    },
    /// Begins a control, which is a subtransaction if the block has handlers.
    Block(Option<Handlers>),
    Return(Option<Sql>),
    ReturnNext(Option<Sql>),
    ReturnQuery(Source),
    Perform(Sql),
    Execute {
        source: Source,
        into: Option<IntoClause>,
    },
    Call(Sql),
    Open {
        cursor: Slot,
        query: Source,
        scroll: Option<bool>,
    },
    /// FETCH, or MOVE if there are no targets. `count` replaces the number in the direction, or
    /// multiplies it.
    Fetch {
        cursor: Slot,
        direction: Direction,
        count: Option<Sql>,
        targets: Vec<Target>,
    },
    Close(Slot),
    Diagnostics {
        is_stacked: bool,
        items: Vec<(Target, Diagnostic)>,
    },
    Raise(Box<Raise>),
    /// RAISE without anything.
    Reraise,
    Assert {
        condition: Sql,
        message: Option<Sql>,
    },
    /// COMMIT or ROLLBACK
    EndTransaction {
        is_commit: bool,
        chain: bool,
    },
}

/// What a FOR or FOREACH loop goes through.
#[derive(Debug)]
pub enum Iteration {
    Integers {
        first: Sql,
        last: Sql,
        step: Option<Sql>,
        is_reverse: bool,
    },
    Rows(Source),
    /// A bound cursor, which the loop opens and closes.
    Cursor {
        cursor: Slot,
        query: Source,
    },
    Elements {
        array: Sql,
        /// The dimensions of each item.
        slice: usize,
        target: Target,
    },
}

/// An EXCEPTION clause.
#[derive(Debug)]
pub struct Handlers {
    /// Each SQLSTATE with the address of its handler. There is none for OTHERS.
    pub conditions: Vec<(Option<String>, usize)>,
    pub sqlstate: Slot,
    pub sqlerrm: Slot,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Diagnostic {
    RowCount,
    /// `PG_CONTEXT`
    CallStack,
    /// `PG_EXCEPTION_CONTEXT`
    ErrorContext,
    Error(ErrorField),
}

/// A part of an error that RAISE can set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorField {
    Code,
    Message,
    Detail,
    Hint,
    Column,
    Constraint,
    DataType,
    Table,
    Schema,
}

impl ErrorField {
    /// The options of RAISE.
    pub const OPTIONS: [(&str, Self); 9] = [
        ("errcode", Self::Code),
        ("message", Self::Message),
        ("detail", Self::Detail),
        ("hint", Self::Hint),
        ("column", Self::Column),
        ("constraint", Self::Constraint),
        ("datatype", Self::DataType),
        ("table", Self::Table),
        ("schema", Self::Schema),
    ];
}

#[derive(Debug)]
pub struct Raise {
    /// That of a notice; `None` for an error.
    pub severity: Option<&'static str>,
    /// The name of a condition, or a SQLSTATE.
    pub condition: Option<String>,
    /// The parts of the format, between which the arguments stand. Empty without a format.
    pub format: Vec<String>,
    pub arguments: Vec<Sql>,
    pub options: Vec<(ErrorField, Sql)>,
}
