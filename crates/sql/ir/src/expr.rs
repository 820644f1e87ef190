//! Typed expressions.
//!
//! The binder refers to columns by [`ColumnId`] and keeps subqueries as logical plans. Lowering
//! replaces them by positions and physical plans. Only lowered expressions can be evaluated.

mod arrays;
mod callee;
mod compare;
mod equality;
mod eval;
mod implication;
mod quick;
mod segment;
mod walk;

use std::cmp::Ordering;
use std::sync::Arc;

use meridian_sql_types::collation::Collation;
use meridian_sql_types::stack::with_stack;
use meridian_sql_types::{Datum, Oid, Type};

pub use callee::{Callee, DetachedCall, Fields, Fold};
pub use eval::{Env, eval_all};
pub use implication::implies;
pub use meridian_sql_types::types::array::check_dimensions;
pub use segment::Segment;

use crate::function::Descriptor;
use crate::logical::Subquery;
use crate::plan::SubPlan;

/// A row of values.
pub type Row = Vec<Datum>;

/// Identifies a column within a statement, including its subqueries and views.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ColumnId(pub u32);

/// A typed expression. Equality is structural.
#[derive(Debug)]
pub struct Expr {
    /// What it computes.
    pub kind: Kind,
    /// The type of its value.
    pub ty: Type,
}

impl Clone for Expr {
    fn clone(&self) -> Self {
        with_stack(|| Self::new(self.kind.clone(), self.ty))
    }
}

/// What an expression computes.
#[derive(Clone, Debug)]
pub enum Kind {
    /// A constant.
    Const(Datum),
    /// Before lowering: a column of this query or of an enclosing one.
    Var(ColumnId),
    /// After lowering: a column of the row.
    Column(usize),
    /// After lowering: the row of an enclosing query, where 0 is the nearest, and a column of it.
    Outer(usize, usize),
    /// A parameter, from 0.
    Param(usize),
    /// Before lowering: a subquery.
    Subquery(Box<Subquery>),
    /// After lowering: a subquery.
    SubPlan(Box<SubPlan>),
    /// A call of a scalar function or an operator.
    Call {
        /// The function.
        function: &'static Descriptor,
        /// The arguments.
        args: Vec<Expr>,
    },
    /// A call of a user-defined function or procedure.
    Routine {
        /// The routine.
        callee: Arc<Callee>,
        /// One for each of its inputs.
        args: Vec<Expr>,
    },
    /// A call with VARIADIC.
    VariadicCall {
        /// The function.
        function: &'static Descriptor,
        /// The arguments. The last is an array, whose elements are passed one by one.
        args: Vec<Expr>,
    },
    /// Evaluates a value once for an expression that uses it several times, as `CASE x WHEN` does.
    Let {
        /// The value.
        value: Box<Expr>,
        /// The result, which refers to the value as [`Kind::Operand`].
        body: Box<Expr>,
    },
    /// An array with the result of an expression for each element of another.
    Each {
        /// The array.
        array: Box<Expr>,
        /// The new element, which refers to the old one as [`Kind::Operand`].
        body: Box<Expr>,
    },
    /// The value of the nearest [`Kind::Let`] or [`Kind::Each`] whose body contains this node.
    Operand,
    /// COLLATE. The value is that of its input: the binder has already chosen the operations that
    /// honor the collation.
    Collate(Box<Expr>, Collation),
    /// A string converted to a user-defined type, such as an enum, or to an array of one.
    ToEnum(Box<Expr>),
    /// A cast to the type of the expression.
    Cast {
        /// The value.
        input: Box<Expr>,
        /// Whether a string that is too long is truncated rather than refused.
        is_explicit: bool,
    },
    /// AND, with two or more operands.
    And(Vec<Expr>),
    /// OR, with two or more operands.
    Or(Vec<Expr>),
    /// NOT
    Not(Box<Expr>),
    /// IS NULL, which is also true for a `record` whose fields are all NULL. For composite types
    /// it is not, so that the optimizer can treat their columns like all others.
    IsNull(Box<Expr>),
    /// IS TRUE, IS FALSE
    Is(Box<Expr>, bool),
    /// IS DISTINCT FROM, for values of one type.
    IsDistinct(Box<Expr>, Box<Expr>),
    /// CASE: pairs of condition and result, and ELSE.
    Case(Vec<(Expr, Expr)>, Box<Expr>),
    /// COALESCE
    Coalesce(Vec<Expr>),
    /// GREATEST or LEAST.
    Extreme(Vec<Expr>, Ordering),
    /// ARRAY[…]
    Array(Vec<Expr>),
    /// ROW(…)
    Row(Vec<Expr>),
    /// A row whose fields have names, such as a whole-row reference.
    NamedRow(Vec<Expr>, Arc<[String]>),
    /// value op ANY (array), or ALL.
    Quantified {
        /// The value on the left.
        left: Box<Expr>,
        /// The array.
        array: Box<Expr>,
        /// The operator.
        function: &'static Descriptor,
        /// ALL instead of ANY.
        is_all: bool,
    },
    /// An element or a slice of an array.
    Subscript {
        /// The array.
        array: Box<Expr>,
        /// One for each dimension.
        indexes: Vec<Subscript>,
    },
    /// A field of a row.
    Field(Box<Expr>, usize),
    /// The value of its input, whose height does not count for the tree above. No pass may replace
    /// it by that input.
    Segment(Segment),
}

/// A subscript of an array.
#[derive(Clone, Debug, PartialEq)]
pub enum Subscript {
    /// One element.
    Index(Expr),
    /// A slice. A missing bound is that of the array.
    Slice(Option<Expr>, Option<Expr>),
}

impl Expr {
    /// An expression of this type.
    pub fn new(kind: Kind, ty: impl Into<Type>) -> Self {
        Self { kind, ty: ty.into() }
    }

    /// A constant.
    pub fn constant(value: Datum, ty: impl Into<Type>) -> Self {
        Self::new(Kind::Const(value), ty)
    }

    /// NULL of this type.
    pub fn null(ty: impl Into<Type>) -> Self {
        Self::constant(Datum::Null, ty)
    }

    /// TRUE or FALSE.
    pub fn boolean(value: bool) -> Self {
        Self::constant(Datum::Bool(value), Oid::BOOL)
    }

    /// A column by its id.
    pub fn var(id: ColumnId, ty: impl Into<Type>) -> Self {
        Self::new(Kind::Var(id), ty)
    }

    /// A column by its position in the row.
    pub fn column(index: usize, ty: impl Into<Type>) -> Self {
        Self::new(Kind::Column(index), ty)
    }

    /// A call whose arguments already have the right types.
    pub fn call(function: &'static Descriptor, args: Vec<Self>, ty: impl Into<Type>) -> Self {
        Self::new(Kind::Call { function, args }, ty)
    }

    /// A cast, which the caller knows to exist.
    pub fn cast(input: Self, ty: impl Into<Type>, is_explicit: bool) -> Self {
        let input = Box::new(input);
        Self::new(Kind::Cast { input, is_explicit }, ty)
    }

    /// The conjunction of these conditions; TRUE if there are none.
    pub fn and(conditions: Vec<Self>) -> Self {
        Self::all(conditions).unwrap_or_else(|| Self::boolean(true))
    }

    /// The disjunction of these conditions; FALSE if there are none.
    pub fn or(mut conditions: Vec<Self>) -> Self {
        match conditions.len() {
            0 | 1 => conditions.pop().unwrap_or_else(|| Self::boolean(false)),
            _ => Self::new(Kind::Or(conditions), Oid::BOOL),
        }
    }

    /// The value, if it is a constant.
    pub fn as_constant(&self) -> Option<&Datum> {
        match &self.kind {
            Kind::Const(value) => Some(value),
            _ => None,
        }
    }

    /// The column, if that is all it is.
    pub fn as_var(&self) -> Option<ColumnId> {
        match self.kind {
            Kind::Var(id) => Some(id),
            _ => None,
        }
    }

    /// The function and the arguments, if it is a call with two of them.
    #[inline]
    pub fn as_binary(&self) -> Option<(&'static Descriptor, &Self, &Self)> {
        let Kind::Call { function, args } = &self.kind else {
            return None;
        };
        let [a, b] = args.as_slice() else { return None };
        Some((*function, a, b))
    }

    /// Whether it is the call of a set-returning function.
    pub fn returns_set(&self) -> bool {
        match &self.kind {
            Kind::Call { function, .. } => function.returns_set(),
            Kind::Routine { callee, .. } => callee.routine.returns_set,
            _ => false,
        }
    }

    /// The conjunction of these conditions; `None` if there are none.
    pub fn all(mut conditions: Vec<Self>) -> Option<Self> {
        match conditions.len() {
            0 | 1 => conditions.pop(),
            _ => Some(Self::new(Kind::And(conditions), Oid::BOOL)),
        }
    }

    /// The operands of a conjunction.
    pub fn conjuncts(self) -> Vec<Self> {
        match self.kind {
            Kind::And(parts) => parts.into_iter().flat_map(Self::conjuncts).collect(),
            kind => vec![Self { kind, ty: self.ty }],
        }
    }

    /// Moves the expression out, and leaves NULL.
    #[must_use]
    pub fn take(&mut self) -> Self {
        std::mem::replace(self, Self::null(self.ty))
    }
}
