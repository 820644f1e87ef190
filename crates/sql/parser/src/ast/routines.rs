//! Functions and procedures.

use super::*;

/// A statement that defines, changes or drops routines.
#[derive(Debug, Clone, PartialEq)]
pub enum RoutineStatement {
    Create(Box<CreateRoutine>),
    CreateAggregate(Box<CreateAggregate>),
    Notation(Box<NotationStatement>),
    /// `ALTER` with options.
    Alter {
        kind: RoutineKind,
        signature: Signature,
        options: Vec<RoutineOption>,
    },
    /// `ALTER` of the name, the schema or the owner.
    Relocate {
        kind: RoutineKind,
        signature: Signature,
        action: ObjectAction,
    },
    Drop {
        kind: RoutineKind,
        signatures: Vec<Signature>,
        if_exists: bool,
        cascade: bool,
    },
    Comment {
        kind: RoutineKind,
        signature: Signature,
        text: Option<String>,
    },
}

impl RoutineStatement {
    /// Its command tag.
    pub fn tag(&self) -> &'static str {
        let (kind, tags) = match self {
            Self::Create(create) if create.is_procedure => return "CREATE PROCEDURE",
            Self::Create(_) => return "CREATE FUNCTION",
            Self::CreateAggregate(_) => return "CREATE AGGREGATE",
            Self::Notation(statement) => return statement.tag(),
            Self::Comment { .. } => return "COMMENT",
            Self::Alter { kind, .. } | Self::Relocate { kind, .. } => (
                kind,
                [
                    "ALTER FUNCTION",
                    "ALTER PROCEDURE",
                    "ALTER AGGREGATE",
                    "ALTER ROUTINE",
                ],
            ),
            Self::Drop { kind, .. } => (
                kind,
                [
                    "DROP FUNCTION",
                    "DROP PROCEDURE",
                    "DROP AGGREGATE",
                    "DROP ROUTINE",
                ],
            ),
        };
        tags[*kind as usize]
    }
}

/// What a statement calls a routine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RoutineKind {
    Function,
    Procedure,
    Aggregate,
    /// Any of them.
    Routine,
}

impl RoutineKind {
    /// The keyword in lower case.
    pub fn name(self) -> &'static str {
        match self {
            Self::Function => "function",
            Self::Procedure => "procedure",
            Self::Aggregate => "aggregate",
            Self::Routine => "routine",
        }
    }

    /// Whether it means a procedure, or a function.
    pub fn includes(self, is_procedure: bool) -> bool {
        self == Self::Routine || (self == Self::Procedure) == is_procedure
    }
}

/// `name [(parameters)]`
#[derive(Debug, Clone, PartialEq)]
pub struct Signature {
    pub name: QualifiedName,
    pub parameters: Option<Vec<RoutineParameter>>,
}

#[derive(Debug, Clone, PartialEq)]
pub struct CreateRoutine {
    pub name: QualifiedName,
    pub or_replace: bool,
    pub is_procedure: bool,
    /// The columns of `RETURNS TABLE` come last.
    pub parameters: Vec<RoutineParameter>,
    pub returns: Option<ParameterType>,
    pub options: Vec<RoutineOption>,
    pub standard_body: Option<StandardBody>,
}

#[derive(Debug, Clone, PartialEq, Default)]
pub struct CreateAggregate {
    pub name: QualifiedName,
    pub or_replace: bool,
    pub parameters: Vec<RoutineParameter>,
    pub state_type: Option<ParameterType>,
    pub transition: Option<QualifiedName>,
    pub finish: Option<QualifiedName>,
    pub combine: Option<QualifiedName>,
    pub initial: Option<String>,
    pub finish_takes_arguments: bool,
    /// Only `PARALLEL`.
    pub options: Vec<RoutineOption>,
}

#[derive(Debug, Clone, PartialEq)]
pub struct RoutineParameter {
    pub mode: Option<ParameterMode>,
    pub name: Option<Ident>,
    pub ty: ParameterType,
    pub default: Option<Expr>,
}

#[derive(Debug, Clone, PartialEq)]
pub enum ParameterType {
    Named(TypeName),
    /// `[SETOF] relation.column%TYPE`
    OfColumn {
        relation: QualifiedName,
        column: Ident,
        setof: bool,
    },
}

/// An option of a routine. The parser refuses a list that has one twice, except for settings.
#[derive(Debug, Clone, PartialEq)]
pub enum RoutineOption {
    /// `AS 'body'`, or the file and the symbol of a function in C.
    As(Vec<String>),
    Language(String),
    Volatility(Volatility),
    Strict(bool),
    SecurityDefiner(bool),
    Leakproof(bool),
    Parallel(Ident),
    Cost(Value),
    Rows(Value),
    Setting(SettingChange),
}

/// `RETURN expression` or `BEGIN ATOMIC … END`
#[derive(Debug, Clone, PartialEq)]
pub struct StandardBody {
    pub is_atomic: bool,
    /// The text of each statement, and whether that is the expression after `RETURN`.
    pub statements: Vec<(String, bool)>,
}
