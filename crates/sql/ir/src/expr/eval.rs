//! Evaluation of lowered expressions that do not wait.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::sync::Arc;

use meridian_sql_types::interrupt::{self, Pace, spend, tick};
use meridian_sql_types::memory::{Scratch, size};
use meridian_sql_types::stack::with_stack;
use meridian_sql_types::types::record::check_depth;
use meridian_sql_types::types::{cast, order};
use meridian_sql_types::value::Record;
use meridian_sql_types::{Context, Datum, Oid, SqlError, SqlResult, Type};

use super::compare::quantified;
use super::{Expr, Kind, Row, Subscript, arrays, quick};
use crate::catalog::Catalog;
use crate::function::Descriptor;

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
    /// An environment without parameters or enclosing rows.
    pub fn new(mut context: Arc<Context>, catalog: Arc<Catalog>) -> Self {
        // Background work makes its own contexts, and must get the same stems as sessions.
        if context.postgres_version < catalog.postgres_version() {
            Arc::make_mut(&mut context).postgres_version = catalog.postgres_version();
        }
        Self {
            context,
            catalog,
            params: Arc::default(),
            outer: Vec::new(),
        }
    }

    /// The environment of a function that may look at the user or the search path, which
    /// `set_config()` changes within a statement.
    pub fn for_call(&self) -> SqlResult<Cow<'_, Self>> {
        Ok(match self.context.with_requested_user()? {
            None => Cow::Borrowed(self),
            Some(context) => Cow::Owned(Self {
                context: Arc::new(context),
                ..self.clone()
            }),
        })
    }

    /// The environment of a subquery that belongs to this row.
    #[must_use]
    pub fn inside(&self, row: Arc<Row>) -> Self {
        let mut inner = self.clone();
        inner.outer.push(row);
        inner
    }
}

/// The values of several expressions for a row.
pub fn eval_all(exprs: &[Expr], row: &[Datum], env: &Env) -> SqlResult<Row> {
    let operand = &Datum::Null;
    Evaluator { row, env, operand }.values(exprs, &mut env.context.memory.scratch())
}

impl Expr {
    /// The value for a row.
    #[inline]
    pub fn eval(&self, row: &[Datum], env: &Env) -> SqlResult<Datum> {
        self.eval_with_operand(row, env, &Datum::Null)
    }

    /// The value for a row, if it is plain arithmetic on integers. `None`, also for NULL and for
    /// errors: only [`Self::eval`] can tell.
    #[inline]
    pub fn eval_integer(&self, row: &[Datum], env: &Env) -> Option<i64> {
        let operand = &Datum::Null;
        match self.ty.oid {
            Oid::INT4 | Oid::INT8 => Evaluator { row, env, operand }.integer(self, quick::MAX_DEPTH),
            _ => None,
        }
    }

    /// The value of an expression within the body of a [`Kind::Let`].
    #[inline]
    pub fn eval_with_operand(&self, row: &[Datum], env: &Env, operand: &Datum) -> SqlResult<Datum> {
        Evaluator { row, env, operand }.value(self)
    }

    /// The value for a row. Its memory is accounted for while further values are computed.
    #[inline]
    pub fn eval_counted(&self, row: &[Datum], env: &Env, scratch: &mut Scratch<'_>) -> SqlResult<Datum> {
        let value = self.eval(row, env)?;
        scratch.add(size::owned(&value))?;
        Ok(value)
    }

    /// The value, if it need not be computed.
    #[inline]
    pub fn at_hand<'a>(&'a self, row: &'a [Datum], env: &'a Env) -> Option<&'a Datum> {
        match &self.kind {
            Kind::Const(value) => Some(value),
            Kind::Column(index) => row.get(*index),
            Kind::Param(index) => env.params.get(*index),
            _ => None,
        }
    }

    /// Whether the condition is true for the row. NULL is not.
    #[inline]
    pub fn holds(&self, row: &[Datum], env: &Env) -> SqlResult<bool> {
        let operand = &Datum::Null;
        for test in self.tests() {
            if (Evaluator { row, env, operand }).truth(test)? != Some(true) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Whether the value for the row is TRUE.
    #[inline]
    pub fn is_true(&self, row: &[Datum], env: &Env) -> SqlResult<bool> {
        let operand = &Datum::Null;
        Ok(Evaluator { row, env, operand }.truth(self)? == Some(true))
    }

    /// What must be true for a condition to hold. Unlike AND as a value, a filter stops at NULL.
    #[inline]
    pub fn tests(&self) -> &[Self] {
        match &self.kind {
            Kind::And(operands) => operands,
            _ => std::slice::from_ref(self),
        }
    }

    /// The value of this node, given those of its [children](Self::children). Not for leaves, for
    /// nodes that wait, or for those that choose what to evaluate: AND, OR, CASE, COALESCE,
    /// [`Kind::Let`] and [`Kind::Each`].
    pub fn apply(&self, values: Vec<Datum>, env: &Env) -> SqlResult<Datum> {
        interrupt::catch(|| self.combine(values, env))
    }

    fn combine(&self, mut values: Vec<Datum>, env: &Env) -> SqlResult<Datum> {
        tick(values.iter().map(Datum::steps).sum());
        Ok(match (&self.kind, values.as_slice()) {
            (Kind::Call { function, .. }, args) => call(function, args, self.ty.oid, env)?,
            (Kind::VariadicCall { function, .. }, _) => call_variadic(function, values, self.ty.oid, env)?,
            (Kind::Routine { callee, .. }, args) if callee.is_skipped(args) => Datum::Null,
            (Kind::Routine { callee, .. }, _) => interrupt::hold(|| (callee.detached)(env, callee, values))?,
            (Kind::IsDistinct(..), [a, b]) => Datum::Bool(match (a.is_null(), b.is_null()) {
                (false, false) => order::compare(a, b).is_ne(),
                (a, b) => a != b,
            }),
            (Kind::Extreme(_, wanted), _) => extreme(values, *wanted, self.ty.oid),
            (Kind::Array(elements), _) => {
                let element = elements.first().map(|element| element.ty.oid);
                arrays::construct(values, element, self.ty.oid, env)?
            }
            (Kind::Row(fields), _) => typed(values.into(), fields)?,
            (Kind::NamedRow(fields, names), _) => typed(Record::named(values, names.clone()), fields)?,
            (Kind::Quantified { function, is_all, .. }, [left, Datum::Array(array)]) => {
                quantified(left, &array.values, function, *is_all, env)?
            }
            (Kind::Subscript { indexes, .. }, [Datum::Array(array), bounds @ ..]) => {
                arrays::subscript(array, indexes, bounds).unwrap_or_default()
            }
            (Kind::Quantified { .. } | Kind::Subscript { .. }, _) => Datum::Null,
            _ => self.apply_unary(values.pop().unwrap_or_default(), env)?,
        })
    }

    fn apply_unary(&self, value: Datum, env: &Env) -> SqlResult<Datum> {
        Ok(match (&self.kind, value) {
            (Kind::IsNull(input), Datum::Record(fields)) if !input.ty.oid.is_composite() => {
                Datum::Bool(fields.iter().all(Datum::is_null))
            }
            (Kind::IsNull(_), value) => Datum::Bool(value.is_null()),
            (Kind::Is(_, wanted), value) => Datum::Bool(value.as_bool() == Some(*wanted)),
            (Kind::Not(_), Datum::Bool(value)) => Datum::Bool(!value),
            (Kind::ToEnum(_), Datum::Text(label)) => env.catalog.read_text(&label, self.ty, &env.context)?,
            (Kind::Cast { input, is_explicit }, value) => {
                let _scratch = cast_scratch(&value, input.ty, self.ty, env)?;
                cast::cast(value, input.ty, self.ty, *is_explicit, &env.context)?
            }
            (Kind::Field(_, index), Datum::Record(fields)) => {
                fields.get(*index).cloned().ok_or_else(missing)?
            }
            (
                Kind::Collate(..) | Kind::Not(_) | Kind::ToEnum(_) | Kind::Field(..) | Kind::Segment(_),
                value,
            ) => value,
            _ => {
                return Err(SqlError::internal(
                    "an expression cannot be computed from its children",
                ));
            }
        })
    }
}

/// What the leaves of an expression refer to.
pub(super) struct Evaluator<'a> {
    row: &'a [Datum],
    env: &'a Env,
    operand: &'a Datum,
}

impl Evaluator<'_> {
    /// The value, if it exists already.
    #[inline]
    pub(super) fn borrowed<'a>(&'a self, expr: &'a Expr) -> Option<&'a Datum> {
        match &expr.kind {
            Kind::Column(index) => self.row.get(*index),
            Kind::Const(value) => Some(value),
            Kind::Param(index) => self.env.params.get(*index),
            Kind::Outer(level, index) => self.env.outer.iter().rev().nth(*level)?.get(*index),
            Kind::Operand => Some(self.operand),
            Kind::Cast { input, .. } if keeps_value(input.ty, expr.ty) => input.at_hand(self.row, self.env),
            Kind::Field(record, index) => match record.at_hand(self.row, self.env)? {
                Datum::Record(fields) => fields.get(*index),
                _ => None,
            },
            _ => None,
        }
    }

    #[inline]
    fn value(&self, expr: &Expr) -> SqlResult<Datum> {
        match self.borrowed(expr) {
            Some(value) => Ok(value.clone()),
            None => self.computed(expr),
        }
    }

    fn computed(&self, expr: &Expr) -> SqlResult<Datum> {
        match self.number(expr) {
            Some(number) => Ok(number),
            None => {
                interrupt::catch(|| with_stack(|| self.compute(expr)).inspect(|value| tick(value.steps())))
            }
        }
    }

    /// The value, whose memory is counted if it is new.
    #[inline]
    fn counted(&self, expr: &Expr, scratch: &mut Scratch<'_>) -> SqlResult<Datum> {
        if let Some(value) = self.borrowed(expr) {
            return Ok(value.clone());
        }
        let value = self.computed(expr)?;
        scratch.add(size::owned(&value))?;
        Ok(value)
    }

    fn values(&self, exprs: &[Expr], scratch: &mut Scratch<'_>) -> SqlResult<Row> {
        // `collect` would not know the length.
        let mut values = Vec::with_capacity(exprs.len());
        for expr in exprs {
            match self.borrowed(expr) {
                Some(value) => values.push(value.clone()),
                None => values.push(self.counted(expr, scratch)?),
            }
        }
        Ok(values)
    }

    /// The value of a condition. `None` is NULL.
    #[inline]
    fn truth(&self, condition: &Expr) -> SqlResult<Option<bool>> {
        if let Kind::Call { function, args } = &condition.kind
            && let [a, b] = args.as_slice()
            && let (Some(a), Some(b)) = (self.borrowed(a), self.borrowed(b))
            && let Some(found) = quick::compare(function, a, b)
        {
            return Ok(Some(found));
        }
        self.computed_truth(condition)
    }

    fn computed_truth(&self, condition: &Expr) -> SqlResult<Option<bool>> {
        match &condition.kind {
            Kind::And(operands) => with_stack(|| self.connective(operands, false)),
            Kind::Or(operands) => with_stack(|| self.connective(operands, true)),
            _ => match self.compare_computed(condition) {
                Some(found) => Ok(Some(found)),
                None => Ok(self.value(condition)?.as_bool()),
            },
        }
    }

    fn compute(&self, expr: &Expr) -> SqlResult<Datum> {
        let Self { row, env, .. } = *self;
        match &expr.kind {
            Kind::Const(_) | Kind::Column(_) | Kind::Outer(..) | Kind::Operand => {
                self.borrowed(expr).cloned().ok_or_else(missing)
            }
            Kind::Param(index) => env
                .params
                .get(*index)
                .cloned()
                .ok_or_else(|| SqlError::undefined_parameter(index + 1)),
            Kind::Var(_) | Kind::Subquery(_) => Err(SqlError::internal("an expression was not lowered")),
            Kind::SubPlan(_) => Err(SqlError::internal(
                "a subquery was evaluated outside the executor",
            )),
            Kind::Call { function, args } => self.call(function, args, expr.ty.oid),
            Kind::Let { value, body } => {
                let (value, mut scratch) = (self.value(value)?, env.context.memory.scratch());
                scratch.add(size::owned(&value))?;
                body.eval_with_operand(row, env, &value)
            }
            Kind::Each { array, body } => {
                let Datum::Array(array) = self.value(array)? else {
                    return Ok(Datum::Null);
                };
                let mut scratch = env.context.memory.scratch();
                scratch.add(size::buffer(&array.values))?;
                let each = |operand| Evaluator { row, env, operand }.counted(body, &mut scratch);
                Ok(array.with_values(
                    body.ty.oid,
                    array.values.iter().paced().map(each).collect::<SqlResult<_>>()?,
                ))
            }
            Kind::And(_) | Kind::Or(_) => Ok(self.computed_truth(expr)?.map_or(Datum::Null, Datum::Bool)),
            Kind::Case(branches, otherwise) => {
                for (condition, result) in branches {
                    if self.truth(condition)? == Some(true) {
                        return self.value(result);
                    }
                }
                self.value(otherwise)
            }
            Kind::Coalesce(args) => {
                let mut values = args.iter().map(|arg| self.value(arg));
                values
                    .find(|value| !matches!(value, Ok(Datum::Null)))
                    .unwrap_or(Ok(Datum::Null))
            }
            Kind::Cast { input, .. }
            | Kind::Collate(input, _)
            | Kind::ToEnum(input)
            | Kind::Not(input)
            | Kind::IsNull(input)
            | Kind::Is(input, _)
            | Kind::Field(input, _) => expr.apply_unary(self.value(input)?, env),
            Kind::Segment(input) => self.value(input),
            Kind::VariadicCall { args, .. }
            | Kind::Routine { args, .. }
            | Kind::Extreme(args, _)
            | Kind::Array(args)
            | Kind::Row(args)
            | Kind::NamedRow(args, _) => {
                expr.apply(self.values(args, &mut env.context.memory.scratch())?, env)
            }
            Kind::Quantified {
                left,
                array,
                function,
                is_all,
            } => match (self.borrowed(left), self.borrowed(array)) {
                (Some(left), Some(Datum::Array(array))) => {
                    quantified(left, &array.values, function, *is_all, env)
                }
                _ => expr.apply(vec![self.value(left)?, self.value(array)?], env),
            },
            Kind::IsDistinct(a, b) => expr.apply(vec![self.value(a)?, self.value(b)?], env),
            Kind::Subscript { array, indexes } => {
                if let (Some(Datum::Array(array)), [Subscript::Index(index)]) =
                    (self.borrowed(array), indexes.as_slice())
                {
                    return Ok(arrays::subscript(array, indexes, &[self.value(index)?]).unwrap_or_default());
                }
                let values = expr.children().into_iter().map(|child| self.value(child));
                expr.apply(values.collect::<SqlResult<_>>()?, env)
            }
        }
    }

    fn call(&self, function: &Descriptor, args: &[Expr], result: Oid) -> SqlResult<Datum> {
        if let [arg] = args
            && let Some(value) = self.borrowed(arg)
        {
            return call(function, std::slice::from_ref(value), result, self.env);
        }
        // PostgreSQL folds such a call while planning, so its other arguments cannot fail.
        if function.is_strict
            && args
                .iter()
                .any(|arg| matches!(arg.kind, Kind::Const(Datum::Null)))
        {
            return Ok(Datum::Null);
        }
        let mut scratch = self.env.context.memory.scratch();
        let mut value = |arg| self.counted(arg, &mut scratch);
        // Few arguments need no allocation.
        match args {
            [a] => call(function, &[value(a)?], result, self.env),
            [a, b] => {
                let values = [value(a)?, value(b)?];
                match quick::compare(function, &values[0], &values[1]) {
                    Some(found) => Ok(Datum::Bool(found)),
                    None => call(function, &values, result, self.env),
                }
            }
            [a, b, c] => call(function, &[value(a)?, value(b)?, value(c)?], result, self.env),
            _ => call(function, &self.values(args, &mut scratch)?, result, self.env),
        }
    }

    /// AND or OR. An operand with the value `deciding` short-circuits it.
    fn connective(&self, operands: &[Expr], deciding: bool) -> SqlResult<Option<bool>> {
        let mut result = Some(!deciding);
        for operand in operands {
            spend(4)?;
            match self.truth(operand)? {
                Some(value) if value == deciding => return Ok(Some(deciding)),
                Some(_) => {}
                None => result = None,
            }
        }
        Ok(result)
    }
}

/// Whether a cast only changes the type.
#[inline]
fn keeps_value(from: Type, to: Type) -> bool {
    to.modifier < 0 && (from.oid == to.oid || (from.oid, to.oid) == (Oid::VARCHAR, Oid::TEXT))
}

/// Calls a function, after reserving the memory that it works with.
#[inline]
fn call(function: &Descriptor, args: &[Datum], result: Oid, env: &Env) -> SqlResult<Datum> {
    let mut scratch = env.context.memory.scratch();
    let work = args.iter().map(|value| size::work(function.name, value, result));
    scratch.add(work.fold(0, usize::saturating_add))?;
    function.invoke(args, env)
}

fn call_variadic(function: &Descriptor, mut args: Vec<Datum>, result: Oid, env: &Env) -> SqlResult<Datum> {
    let Some(Datum::Array(array)) = args.pop() else {
        return Ok(Datum::Null);
    };
    let mut scratch = env.context.memory.scratch();
    scratch.add(size::buffer(&array.values))?;
    args.extend_from_slice(&array.values);
    call(function, &args, result, env)
}

fn typed(record: Record, fields: &[Expr]) -> SqlResult<Datum> {
    let row = Datum::Record(record.with_types(fields.iter().map(|field| field.ty.oid)));
    check_depth(&row).map(|()| row)
}

fn extreme(values: Vec<Datum>, wanted: Ordering, ty: Oid) -> Datum {
    let compare = |a: &Datum, b: &Datum| match (a, b) {
        (Datum::Text(a), Datum::Text(b)) if ty == Oid::BPCHAR => order::compare_char(a, b),
        _ => order::compare(a, b),
    };
    let better = |best, value| {
        if compare(&value, &best) == wanted {
            value
        } else {
            best
        }
    };
    values
        .into_iter()
        .filter(|value| !value.is_null())
        .reduce(better)
        .unwrap_or_default()
}

fn missing() -> SqlError {
    SqlError::internal("an expression uses a column that its row does not have")
}

/// Reserves the memory that a cast needs.
#[inline]
fn cast_scratch<'a>(value: &Datum, from: Type, to: Type, env: &'a Env) -> SqlResult<Scratch<'a>> {
    let mut scratch = env.context.memory.scratch();
    if from.oid != to.oid || to.modifier >= 0 {
        scratch.add(size::owned(value).saturating_add(size::work("", value, to.oid)))?;
    }
    if let Datum::Array(array) = value
        && to.oid.element() == Some(Oid::BPCHAR)
    {
        let padding = usize::try_from(to.modifier).unwrap_or(0);
        scratch.add(array.values.len().saturating_mul(padding))?;
    }
    Ok(scratch)
}
