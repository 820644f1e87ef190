//! Typed expressions, and their values for a row.
//!
//! An expression is computed without waiting: the values of subqueries are computed before, and are
//! columns of the row.

mod arrays;

use std::cmp::Ordering;
use std::sync::Arc;

use crate::catalog::Catalog;
use meridian_sql_types::error::state;
use meridian_sql_executor::eval_all;
use meridian_sql_functions::Call;
use meridian_sql_types::memory::{Scratch, size};
use crate::system::SystemFunction;
use meridian_sql_types::types::{cast, order};
use meridian_sql_types::value::EnumValue;
use meridian_sql_types::{Context, Datum, Oid, SqlError, SqlResult, Type};
use arrays::{array_of, subscript};

/// A row of values.
pub type Row = Vec<Datum>;

/// A typed expression.
#[derive(Clone, Debug)]
pub struct Expr {
    /// What it computes.
    pub kind: Kind,
    /// The type of its value.
    pub ty: Type,
}

/// What an expression computes.
#[derive(Clone, Debug)]
pub enum Kind {
    /// A constant.
    Const(Datum),
    /// A column of the row.
    Column(usize),
    /// A column of a row of an enclosing query: 0 is the nearest one.
    Outer(usize, usize),
    /// A parameter, from 0.
    Param(usize),
    /// A value that is computed before, by another step of the plan. The binder replaces it by a
    /// column.
    Slot(Slot, usize),
    /// A function or operator.
    Call {
        /// Its name, for EXPLAIN.
        name: &'static str,
        /// Computes it.
        call: CallPointer,
        /// Whether it is NULL if an argument is.
        is_strict: bool,
        /// The arguments.
        args: Vec<Expr>,
    },
    /// A function that looks into the catalogue.
    Lookup {
        /// The function.
        function: &'static SystemFunction,
        /// Its arguments.
        args: Vec<Expr>,
    },
    /// A text converted to an enum.
    ToEnum(Box<Expr>),
    /// A conversion to the type of the expression.
    Cast {
        /// The value.
        input: Box<Expr>,
        /// Whether it was written.
        is_explicit: bool,
    },
    /// AND, with two or more parts.
    And(Vec<Expr>),
    /// OR, with two or more parts.
    Or(Vec<Expr>),
    /// NOT
    Not(Box<Expr>),
    /// IS NULL
    IsNull(Box<Expr>),
    /// IS TRUE, IS FALSE
    Is(Box<Expr>, bool),
    /// IS DISTINCT FROM
    IsDistinct(Box<Expr>, Box<Expr>),
    /// CASE: pairs of condition and result, and ELSE.
    Case(Vec<(Expr, Expr)>, Box<Expr>),
    /// COALESCE
    Coalesce(Vec<Expr>),
    /// GREATEST, or LEAST.
    Extreme(Vec<Expr>, Ordering),
    /// ARRAY[…]
    Array(Vec<Expr>),
    /// ROW(…)
    Row(Vec<Expr>),
    /// value op ANY (array), or ALL.
    Quantified {
        /// The value on the left.
        left: Box<Expr>,
        /// The array.
        array: Box<Expr>,
        /// The symbol of the comparison.
        symbol: &'static str,
        /// The comparison.
        call: CallPointer,
        /// ALL instead of ANY.
        is_all: bool,
    },
    /// `array[index]`, or a slice if there are two bounds.
    Subscript {
        /// The array.
        array: Box<Expr>,
        /// For each dimension an index, or the bounds of a slice.
        indexes: Vec<Subscript>,
    },
    /// A field of a row.
    Field(Box<Expr>, usize),
}

/// The step that computes a [`Kind::Slot`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Slot {
    /// A subquery.
    Subquery,
    /// A subquery in an argument of an aggregate function. It is computed before the rows are
    /// grouped.
    Inner,
    /// An aggregate function.
    Aggregate,
    /// A window function.
    Window,
    /// A set-returning function in the select list.
    Set,
}

/// A subscript of an array.
#[derive(Clone, Debug)]
pub enum Subscript {
    /// One element.
    Index(Expr),
    /// A part. A missing bound is that of the array.
    Slice(Option<Expr>, Option<Expr>),
}

/// A function pointer that can be printed.
#[derive(Clone, Copy)]
pub struct CallPointer(pub Call);

impl std::fmt::Debug for CallPointer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("call")
    }
}

/// What an expression may use besides its row.
#[derive(Clone, Debug)]
pub struct Env {
    /// The session.
    pub context: Arc<Context>,
    /// The objects, for functions that look them up.
    pub catalog: Arc<Catalog>,
    /// The values of the parameters.
    pub params: Arc<[Datum]>,
    /// The rows of the enclosing queries, the nearest one last.
    pub outer: Vec<Arc<Row>>,
}

impl Env {
    /// The environment of a subquery that belongs to this row.
    #[must_use]
    pub fn inside(&self, row: Arc<Row>) -> Self {
        let mut outer = self.outer.clone();
        outer.push(row);
        Self {
            outer,
            ..self.clone()
        }
    }
}

impl Expr {
    /// A constant.
    pub fn constant(value: Datum, ty: impl Into<Type>) -> Self {
        Self {
            kind: Kind::Const(value),
            ty: ty.into(),
        }
    }

    /// NULL of this type.
    pub fn null(ty: impl Into<Type>) -> Self {
        Self::constant(Datum::Null, ty)
    }

    /// A column of the row.
    pub fn column(index: usize, ty: impl Into<Type>) -> Self {
        Self {
            kind: Kind::Column(index),
            ty: ty.into(),
        }
    }

    /// The conjunction of these conditions; `None` if there are none.
    pub fn all(mut conditions: Vec<Self>) -> Option<Self> {
        match conditions.len() {
            0 => None,
            1 => conditions.pop(),
            _ => Some(Self {
                kind: Kind::And(conditions),
                ty: Oid::BOOL.into(),
            }),
        }
    }

    /// The parts of a conjunction.
    pub fn conjuncts(self) -> Vec<Self> {
        match self.kind {
            Kind::And(parts) => parts.into_iter().flat_map(Self::conjuncts).collect(),
            kind => vec![Self { kind, ty: self.ty }],
        }
    }

    /// Calls `visit` for this expression and all of its parts.
    pub fn walk<'a>(&'a self, visit: &mut impl FnMut(&'a Self)) {
        visit(self);
        self.parts(&mut |part| part.walk(visit));
    }

    /// Calls `visit` for each direct part.
    fn parts<'a>(&'a self, visit: &mut dyn FnMut(&'a Self)) {
        match &self.kind {
            Kind::Const(_) | Kind::Column(_) | Kind::Outer(..) | Kind::Param(_) | Kind::Slot(..) => {}
            Kind::Call { args, .. }
            | Kind::Lookup { args, .. }
            | Kind::And(args)
            | Kind::Or(args)
            | Kind::Coalesce(args)
            | Kind::Extreme(args, _)
            | Kind::Array(args)
            | Kind::Row(args) => args.iter().for_each(visit),
            Kind::Cast { input, .. }
            | Kind::ToEnum(input)
            | Kind::Not(input)
            | Kind::IsNull(input)
            | Kind::Is(input, _)
            | Kind::Field(input, _) => {
                visit(input);
            }
            Kind::IsDistinct(a, b) => {
                visit(a);
                visit(b);
            }
            Kind::Case(branches, otherwise) => {
                for (condition, result) in branches {
                    visit(condition);
                    visit(result);
                }
                visit(otherwise);
            }
            Kind::Quantified { left, array, .. } => {
                visit(left);
                visit(array);
            }
            Kind::Subscript { array, indexes } => {
                visit(array);
                for index in indexes {
                    match index {
                        Subscript::Index(index) => visit(index),
                        Subscript::Slice(from, to) => from.iter().chain(to).for_each(&mut *visit),
                    }
                }
            }
        }
    }

    /// Calls `change` for this expression and all of its parts, the parts first.
    pub fn transform(&mut self, change: &mut impl FnMut(&mut Self)) {
        self.parts_mut(&mut |part| part.transform(change));
        change(self);
    }

    /// Replaces this expression or parts of it. `find` returns the replacement for a part; the
    /// parts of one without a replacement are asked next.
    pub fn replace(&mut self, find: &mut impl FnMut(&Self) -> Option<Self>) {
        match find(self) {
            Some(found) => *self = found,
            None => self.parts_mut(&mut |part| part.replace(find)),
        }
    }

    /// Calls `visit` for each direct part.
    fn parts_mut(&mut self, visit: &mut dyn FnMut(&mut Self)) {
        match &mut self.kind {
            Kind::Const(_) | Kind::Column(_) | Kind::Outer(..) | Kind::Param(_) | Kind::Slot(..) => {}
            Kind::Call { args, .. }
            | Kind::Lookup { args, .. }
            | Kind::And(args)
            | Kind::Or(args)
            | Kind::Coalesce(args)
            | Kind::Extreme(args, _)
            | Kind::Array(args)
            | Kind::Row(args) => args.iter_mut().for_each(visit),
            Kind::Cast { input, .. }
            | Kind::ToEnum(input)
            | Kind::Not(input)
            | Kind::IsNull(input)
            | Kind::Is(input, _)
            | Kind::Field(input, _) => visit(input),
            Kind::IsDistinct(a, b) => {
                visit(a);
                visit(b);
            }
            Kind::Case(branches, otherwise) => {
                for (condition, result) in branches {
                    visit(condition);
                    visit(result);
                }
                visit(otherwise);
            }
            Kind::Quantified { left, array, .. } => {
                visit(left);
                visit(array);
            }
            Kind::Subscript { array, indexes } => {
                visit(array);
                for index in indexes {
                    match index {
                        Subscript::Index(index) => visit(index),
                        Subscript::Slice(from, to) => from.iter_mut().chain(to).for_each(&mut *visit),
                    }
                }
            }
        }
    }

    /// The value for a row.
    #[inline]
    pub fn eval(&self, row: &[Datum], env: &Env) -> SqlResult<Datum> {
        // Without optimisation, the frames of 100 levels fill the stack of a thread.
        match cfg!(debug_assertions) {
            true => meridian_sql_types::stack::with_stack(|| self.compute(row, env)),
            false => self.compute(row, env),
        }
    }

    fn compute(&self, row: &[Datum], env: &Env) -> SqlResult<Datum> {
        Ok(match &self.kind {
            Kind::Const(value) => value.clone(),
            Kind::Column(index) => row.get(*index).cloned().ok_or_else(missing)?,
            Kind::Outer(level, index) => {
                let at = env.outer.len().checked_sub(level + 1);
                let outer = at
                    .and_then(|at| env.outer.get(at))
                    .and_then(|row| row.get(*index));
                outer.cloned().ok_or_else(missing)?
            }
            Kind::Param(index) => env.params.get(*index).cloned().ok_or_else(|| {
                SqlError::new(
                    state::UNDEFINED_PARAMETER,
                    format!("there is no parameter ${}", index + 1),
                )
            })?,
            Kind::Slot(..) => return Err(missing()),
            Kind::Call {
                name,
                call,
                is_strict,
                args,
            } => {
                let mut scratch = env.context.memory.scratch();
                let work = |value: &Datum| size::work(name, value, self.ty.oid);
                // Most calls compare or combine two values that are at hand.
                if let [a, b] = args.as_slice()
                    && let (Some(a), Some(b)) = (a.at_hand(row, env), b.at_hand(row, env))
                {
                    return match *is_strict && (a.is_null() || b.is_null()) {
                        true => Ok(Datum::Null),
                        false => {
                            scratch.add(work(a).saturating_add(work(b)))?;
                            (call.0)(&env.context, &[a.clone(), b.clone()])
                        }
                    };
                }
                let mut values = Vec::with_capacity(args.len());
                for arg in args {
                    let value = arg.eval_counted(row, env, &mut scratch)?;
                    if *is_strict && value.is_null() {
                        return Ok(Datum::Null);
                    }
                    values.push(value);
                }
                scratch.add(values.iter().map(work).fold(0, usize::saturating_add))?;
                (call.0)(&env.context, &values)?
            }
            Kind::Lookup { function, args } => {
                let values = eval_all(args, row, env)?;
                if function.is_strict && values.iter().any(Datum::is_null) {
                    return Ok(Datum::Null);
                }
                (function.call)(env, &values)?
            }
            Kind::ToEnum(input) => match input.eval(row, env)? {
                Datum::Text(label) => env.catalog.read_text(&label, self.ty, &env.context)?,
                other => other,
            },
            Kind::Cast { input, is_explicit } => match input.eval(row, env)? {
                Datum::Null => Datum::Null,
                value => {
                    let _scratch = cast_scratch(&value, input.ty, self.ty, env)?;
                    cast::cast(value, input.ty, self.ty, *is_explicit, &env.context)?
                }
            },
            Kind::And(parts) => combine(parts, row, env, false)?,
            Kind::Or(parts) => combine(parts, row, env, true)?,
            Kind::Not(input) => match input.eval(row, env)? {
                Datum::Bool(value) => Datum::Bool(!value),
                other => other,
            },
            Kind::IsNull(input) => Datum::Bool(match input.eval(row, env)? {
                // A row is NULL if all of its fields are.
                Datum::Record(fields) => fields.iter().all(Datum::is_null),
                value => value.is_null(),
            }),
            Kind::Is(input, wanted) => Datum::Bool(input.eval(row, env)?.as_bool() == Some(*wanted)),
            Kind::IsDistinct(a, b) => {
                let (a, b) = (a.eval(row, env)?, b.eval(row, env)?);
                Datum::Bool(match (a.is_null(), b.is_null()) {
                    (true, true) => false,
                    (false, false) => order::compare(&a, &b) != Ordering::Equal,
                    _ => true,
                })
            }
            Kind::Case(branches, otherwise) => {
                for (condition, result) in branches {
                    if condition.eval(row, env)?.as_bool() == Some(true) {
                        return result.eval(row, env);
                    }
                }
                otherwise.eval(row, env)?
            }
            Kind::Coalesce(parts) => {
                for part in parts {
                    let value = part.eval(row, env)?;
                    if !value.is_null() {
                        return Ok(value);
                    }
                }
                Datum::Null
            }
            Kind::Extreme(parts, wanted) => {
                let mut best = Datum::Null;
                for part in parts {
                    let value = part.eval(row, env)?;
                    if !value.is_null() && (best.is_null() || order::compare(&value, &best) == *wanted) {
                        best = value;
                    }
                }
                best
            }
            Kind::Array(parts) => {
                let values = eval_all(parts, row, env)?;
                // The elements of arrays are copied.
                let mut scratch = env.context.memory.scratch();
                for value in &values {
                    if let Datum::Array(array) = value {
                        scratch.add(2 * size::buffer(&array.values))?;
                    }
                }
                array_of(values, self.ty.oid)?
            }
            Kind::Row(parts) => {
                let values = eval_all(parts, row, env)?;
                Datum::Record(values.into())
            }
            Kind::Quantified {
                left,
                array,
                call,
                is_all,
                ..
            } => {
                let (left, array) = (left.eval(row, env)?, array.eval(row, env)?);
                let Datum::Array(array) = array else {
                    return Ok(Datum::Null);
                };
                quantified(&left, &array.values, *call, *is_all, &env.context)?
            }
            Kind::Subscript { array, indexes } => match array.eval(row, env)? {
                Datum::Array(array) => subscript(&array, indexes, row, env)?,
                _ => Datum::Null,
            },
            Kind::Field(input, index) => match input.eval(row, env)? {
                Datum::Record(fields) => fields.get(*index).cloned().ok_or_else(missing)?,
                _ => Datum::Null,
            },
        })
    }

    /// The value for a row, which counts while further values are computed.
    #[inline]
    pub(crate) fn eval_counted(
        &self,
        row: &[Datum],
        env: &Env,
        scratch: &mut Scratch<'_>,
    ) -> SqlResult<Datum> {
        let value = self.eval(row, env)?;
        scratch.add(size::owned(&value))?;
        Ok(value)
    }

    /// The value, if it need not be computed.
    #[inline]
    pub(crate) fn at_hand<'a>(&'a self, row: &'a [Datum], env: &'a Env) -> Option<&'a Datum> {
        match &self.kind {
            Kind::Const(value) => Some(value),
            Kind::Column(index) => row.get(*index),
            Kind::Param(index) => env.params.get(*index),
            _ => None,
        }
    }

    /// The columns of the row that it uses.
    pub fn columns(&self) -> Vec<usize> {
        let mut columns = Vec::new();
        self.walk(&mut |part| {
            if let Kind::Column(place) = part.kind {
                columns.push(place);
            }
        });
        columns
    }

    /// Whether the condition is true for the row. NULL is not.
    pub fn holds(&self, row: &[Datum], env: &Env) -> SqlResult<bool> {
        Ok(self.eval(row, env)?.as_bool() == Some(true))
    }
}

/// The value of an enum type with this label.
pub(crate) fn enum_value(catalog: &Catalog, oid: Oid, label: &str) -> SqlResult<Datum> {
    let found = catalog.enum_type(oid).ok_or_else(missing)?;
    match found.labels.iter().find(|(_, known)| known == label) {
        Some((ordinal, label)) => Ok(Datum::Enum(EnumValue {
            oid,
            ordinal: *ordinal,
            label: label.as_str().into(),
        })),
        None => {
            let what = format!("invalid input value for enum {}: \"{label}\"", found.name);
            Err(SqlError::new(state::INVALID_TEXT_REPRESENTATION, what))
        }
    }
}

fn missing() -> SqlError {
    SqlError::internal("an expression uses a column that its row does not have")
}

/// Counts the memory that a cast needs.
#[inline]
fn cast_scratch<'a>(value: &Datum, from: Type, to: Type, env: &'a Env) -> SqlResult<Scratch<'a>> {
    let mut scratch = env.context.memory.scratch();
    if from.oid != to.oid || to.modifier >= 0 {
        scratch.add(size::owned(value).saturating_add(size::work("", value, to.oid)))?;
    }
    if let Datum::Array(array) = value
        && to.oid.element() == Some(Oid::BPCHAR)
    {
        // Each element is padded.
        scratch.add(
            array
                .values
                .len()
                .saturating_mul(usize::try_from(to.modifier).unwrap_or(0)),
        )?;
    }
    Ok(scratch)
}

/// AND or OR. `deciding` is the value that decides, whatever the other parts are.
fn combine(parts: &[Expr], row: &[Datum], env: &Env, deciding: bool) -> SqlResult<Datum> {
    let mut has_null = false;
    for part in parts {
        match part.eval(row, env)?.as_bool() {
            Some(value) if value == deciding => return Ok(Datum::Bool(deciding)),
            Some(_) => {}
            None => has_null = true,
        }
    }
    Ok(if has_null {
        Datum::Null
    } else {
        Datum::Bool(!deciding)
    })
}

/// Compares a value with each of `values`, for ANY and ALL.
pub(crate) fn quantified(
    left: &Datum,
    values: &[Datum],
    call: CallPointer,
    is_all: bool,
    context: &Context,
) -> SqlResult<Datum> {
    if values.is_empty() {
        return Ok(Datum::Bool(is_all));
    }
    if left.is_null() {
        return Ok(Datum::Null);
    }
    let mut has_null = false;
    for value in values {
        let found = match value {
            Datum::Null => None,
            value => (call.0)(context, &[left.clone(), value.clone()])?.as_bool(),
        };
        match found {
            Some(found) if found != is_all => return Ok(Datum::Bool(!is_all)),
            Some(_) => {}
            None => has_null = true,
        }
    }
    Ok(if has_null {
        Datum::Null
    } else {
        Datum::Bool(is_all)
    })
}
