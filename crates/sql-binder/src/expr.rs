//! Expressions.

use std::cmp::Ordering;

use sqlparser::ast::{self, AccessExpr, CastKind, InTarget, TrimWhereField, UnaryOperator, Value};

use super::coerce::text_constant;
use super::{BOOL, Binder, Clause, Scope, ident};
use meridian_sql_types::error::state;
use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::plan::SubqueryKind;
use meridian_sql_types::types::cast::CastContext;
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult, Type};

impl Binder<'_> {
    /// A literal or parameter. The place of a text is kept until it gets its type.
    fn placed_value(&mut self, value: &ast::ValueWithSpan) -> SqlResult<Expr> {
        let bound = self.value(&value.value)?;
        if let Kind::Const(Datum::Text(text)) = &bound.kind {
            self.literals.push((text.clone(), value.span));
        }
        Ok(bound)
    }

    /// Binds an expression over the columns of `scope`.
    pub(crate) fn expr(&mut self, expr: &ast::Expr, scope: &Scope, clause: &mut Clause) -> SqlResult<Expr> {
        let bound = self.nested(|binder| binder.expr_inner(expr, scope, clause));
        let bound = bound.map_err(|error| self.at(error, expr))?;
        self.mention_expression(expr, &bound, scope);
        Ok(bound)
    }

    pub(super) fn exprs(
        &mut self,
        exprs: &[ast::Expr],
        scope: &Scope,
        clause: &mut Clause,
    ) -> SqlResult<Vec<Expr>> {
        exprs.iter().map(|expr| self.expr(expr, scope, clause)).collect()
    }

    fn expr_inner(&mut self, expr: &ast::Expr, scope: &Scope, clause: &mut Clause) -> SqlResult<Expr> {
        use ast::Expr as E;
        let boolean = |kind: Kind| Expr { kind, ty: BOOL };
        Ok(match expr {
            E::Identifier(name) => {
                let column = match self.column(std::slice::from_ref(name), scope) {
                    Err(error) if error.code == state::UNDEFINED_COLUMN && name.quote_style.is_none() => {
                        // Some functions are called without parentheses.
                        return match ident(name).as_str() {
                            "current_schema" => self.function("current_schema", Vec::new()),
                            "current_role" => self.function("current_user", Vec::new()),
                            "current_catalog" => self.function("current_database", Vec::new()),
                            _ => Err(error),
                        };
                    }
                    column => column?,
                };
                self.mention(column, expr, clause)
            }
            E::CompoundIdentifier(parts) => {
                let column = self.column(parts, scope)?;
                self.mention(column, expr, clause)
            }
            E::CompoundFieldAccess { root, access_chain } => {
                // (table).column
                if let (E::Nested(table), [AccessExpr::Dot(E::Identifier(name))]) =
                    (&**root, access_chain.as_slice())
                    && let E::Identifier(table) = &**table
                    && scope.has_table(&ident(table))
                {
                    let column = self.column(&[table.clone(), name.clone()], scope)?;
                    return Ok(self.mention(column, expr, clause));
                }
                // table.column[…]
                if let (E::Identifier(table), [AccessExpr::Dot(E::Identifier(name)), rest @ ..]) =
                    (&**root, access_chain.as_slice())
                    && let Ok(column) = self.column(&[table.clone(), name.clone()], scope)
                {
                    let column = self.mention(column, expr, clause);
                    return self.access(column, rest, scope, clause);
                }
                let root = self.expr(root, scope, clause)?;
                self.access(root, access_chain, scope, clause)?
            }
            E::Value(value) => self.placed_value(value)?,
            E::Nested(inner) => self.expr(inner, scope, clause)?,
            E::Collate { expr, .. } => self.expr(expr, scope, clause)?,
            E::TypedString(typed) => {
                let ty = self.data_type(&typed.data_type)?;
                let text = self.placed_value(&typed.value)?;
                self.coerce(text, ty, CastContext::Explicit)?
            }
            E::Interval(interval) => {
                let value = self.expr(&interval.value, scope, clause)?;
                let modifier = interval_modifier(interval);
                let text = match (&value.kind, &interval.leading_field) {
                    (Kind::Const(Datum::Text(text)), Some(unit)) if modifier.is_none() => {
                        text_constant(format!("{text} {unit}"))
                    }
                    _ => value,
                };
                let text = match text.kind {
                    Kind::Const(value) => Expr::constant(value, Oid::UNKNOWN),
                    kind => Expr { kind, ty: text.ty },
                };
                let ty = Type {
                    oid: Oid::INTERVAL,
                    modifier: modifier.unwrap_or(-1),
                };
                self.coerce(text, ty, CastContext::Explicit)?
            }
            E::Cast {
                kind: CastKind::Cast | CastKind::DoubleColon,
                expr,
                data_type,
                ..
            } => {
                let ty = self.data_type(data_type)?;
                // ARRAY[…] takes the type of its elements from here.
                if let (E::Array(array), Some(element)) = (&**expr, self.element_of(ty.oid))
                    && !array.elem.is_empty()
                    && !array.elem.iter().any(|part| matches!(part, E::Array(_)))
                {
                    let element = Type {
                        oid: element,
                        modifier: ty.modifier,
                    };
                    let parts = self.exprs(&array.elem, scope, clause)?;
                    if parts.iter().all(|part| self.element_of(part.ty.oid).is_none()) {
                        let parts = parts
                            .into_iter()
                            .map(|part| self.coerce(part, element, CastContext::Explicit));
                        let kind = Kind::Array(parts.collect::<SqlResult<_>>()?);
                        return Ok(Expr { kind, ty });
                    }
                }
                if let E::Array(array) = &**expr
                    && array.elem.is_empty()
                {
                    let empty =
                        meridian_sql_types::value::Array::new(self.element_of(ty.oid).unwrap_or(Oid::TEXT), Vec::new());
                    return Ok(Expr::constant(Datum::Array(empty.into()), ty));
                }
                let inner = self.expr(expr, scope, clause)?;
                self.coerce(inner, ty, CastContext::Explicit)?
            }
            E::BinaryOp { left, op, right } => self.binary(left, op, right, scope, clause)?,
            E::UnaryOp { op, expr } => self.unary(op, expr, scope, clause)?,
            E::IsNull(inner) => boolean(Kind::IsNull(Box::new(self.expr(inner, scope, clause)?))),
            E::IsNotNull(inner) => {
                let inner = self.expr(inner, scope, clause)?;
                match inner.kind {
                    // A row is not NULL if none of its fields is.
                    Kind::Row(fields) if fields.len() > 1 => {
                        let each = fields
                            .into_iter()
                            .map(|field| not(boolean(Kind::IsNull(Box::new(field)))));
                        boolean(Kind::And(each.collect()))
                    }
                    kind => not(boolean(Kind::IsNull(Box::new(Expr { kind, ty: inner.ty })))),
                }
            }
            E::IsTrue(inner) => boolean(self.is(inner, true, scope, clause)?),
            E::IsFalse(inner) => boolean(self.is(inner, false, scope, clause)?),
            E::IsNotTrue(inner) => not(boolean(self.is(inner, true, scope, clause)?)),
            E::IsNotFalse(inner) => not(boolean(self.is(inner, false, scope, clause)?)),
            E::IsUnknown(inner) => boolean(Kind::IsNull(Box::new(self.expr(inner, scope, clause)?))),
            E::IsNotUnknown(inner) => not(boolean(Kind::IsNull(Box::new(self.expr(inner, scope, clause)?)))),
            E::IsDistinctFrom(a, b) => self.is_distinct(a, b, scope, clause)?,
            E::IsNotDistinctFrom(a, b) => not(self.is_distinct(a, b, scope, clause)?),
            E::Between {
                expr,
                negated,
                low,
                high,
            } => {
                let value = self.expr(expr, scope, clause)?;
                let unmarked = without_mark(low);
                let is_symmetric = unmarked.is_some();
                let low = self.expr(unmarked.as_ref().unwrap_or(low), scope, clause)?;
                let high = self.expr(high, scope, clause)?;
                if is_symmetric {
                    let mut between = |low: &Expr, high: &Expr| {
                        let low = self.operator(">=", Some(value.clone()), low.clone())?;
                        let high = self.operator("<=", Some(value.clone()), high.clone())?;
                        Ok::<_, SqlError>(boolean(Kind::And(vec![low, high])))
                    };
                    let both = vec![between(&low, &high)?, between(&high, &low)?];
                    return Ok(negate(boolean(Kind::Or(both)), *negated));
                }
                let low = self.operator(">=", Some(value.clone()), low)?;
                let high = self.operator("<=", Some(value), high)?;
                negate(boolean(Kind::And(vec![low, high])), *negated)
            }
            E::In {
                expr,
                target,
                negated,
                ..
            } => {
                let found = match target {
                    InTarget::List(list) => self.in_list(expr, list, scope, clause),
                    InTarget::Subquery(query) => {
                        let left = self.expr(expr, scope, clause)?;
                        self.quantified_subquery(left, "=", query, false, scope, clause)
                    }
                    _ => return Err(SqlError::unsupported("this form of IN")),
                };
                let found = found.map_err(|error| {
                    let place = self.after(&**expr, "IN");
                    error.at(place.or_else(|| self.after(&**expr, "in")))
                })?;
                negate(found, *negated)
            }
            E::AnyOp {
                left,
                compare_op,
                right,
                ..
            } => self.quantified(left, compare_op, right, false, scope, clause)?,
            E::AllOp {
                left,
                compare_op,
                right,
            } => self.quantified(left, compare_op, right, true, scope, clause)?,
            E::Like {
                negated,
                expr,
                pattern,
                escape_char,
                any,
            } => self.like(
                if *negated { "!~~" } else { "~~" },
                *any,
                expr,
                pattern,
                escape_char.as_deref(),
                scope,
                clause,
            )?,
            E::ILike {
                negated,
                expr,
                pattern,
                escape_char,
                any,
            } => self.like(
                if *negated { "!~~*" } else { "~~*" },
                *any,
                expr,
                pattern,
                escape_char.as_deref(),
                scope,
                clause,
            )?,
            E::SimilarTo {
                negated,
                expr,
                pattern,
                escape_char,
            } => {
                let value = self.expr(expr, scope, clause)?;
                let mut args = vec![self.expr(pattern, scope, clause)?];
                if let Some(escape) = escape_char {
                    args.push(self.expr(escape, scope, clause)?);
                }
                let pattern = self.function("similar_to_escape", args)?;
                negate(self.operator("~", Some(value), pattern)?, *negated)
            }
            E::Case {
                operand,
                conditions,
                else_result,
                ..
            } => self.case(
                operand.as_deref(),
                conditions,
                else_result.as_deref(),
                scope,
                clause,
            )?,
            E::Exists { subquery, negated } => {
                let found = self.subquery(subquery, SubqueryKind::Exists, BOOL, scope, clause)?;
                negate(found, *negated)
            }
            E::Subquery(query) => self.scalar_subquery(query, scope, clause)?,
            E::Tuple(fields) => {
                // Literals in it get their types from what the row is compared with.
                row(self.exprs(fields, scope, clause)?)
            }
            E::Array(array) => {
                if array.elem.is_empty() {
                    return Err(SqlError::new(
                        state::INDETERMINATE_DATATYPE,
                        "cannot determine type of empty array",
                    )
                    .hint("Explicitly cast to the desired type, for example ARRAY[]::integer[]."));
                }
                let elements = self.exprs(&array.elem, scope, clause)?;
                let types: Vec<Type> = elements.iter().map(|element| element.ty).collect();
                let (elements, ty) = self.unify(elements, "ARRAY").map_err(|error| {
                    self.at_mismatch(error, &types, &array.elem.iter().collect::<Vec<_>>())
                })?;
                let array = if self.element_of(ty.oid).is_some() {
                    Some(ty.oid)
                } else {
                    self.array_of(ty.oid)
                };
                let array = array.ok_or_else(|| SqlError::unsupported("an array of this type"))?;
                Expr {
                    kind: Kind::Array(elements),
                    ty: array.into(),
                }
            }
            E::Function(function) => self.call(function, scope, clause)?,
            E::AtTimeZone { timestamp, time_zone } => {
                let args = vec![
                    self.expr(time_zone, scope, clause)?,
                    self.expr(timestamp, scope, clause)?,
                ];
                self.function("timezone", args)?
            }
            E::Extract { field, expr, .. } => {
                let value = self.expr(expr, scope, clause)?;
                self.function(
                    "extract",
                    vec![
                        text_constant(field.to_string().trim_matches('\'').to_lowercase()),
                        value,
                    ],
                )?
            }
            E::Position { expr, r#in } => {
                let args = vec![self.expr(r#in, scope, clause)?, self.expr(expr, scope, clause)?];
                self.function("strpos", args)?
            }
            E::Substring {
                expr,
                substring_from,
                substring_for,
                ..
            } => {
                let mut args = vec![self.expr(expr, scope, clause)?];
                match (substring_from, substring_for) {
                    (None, Some(length)) => {
                        args.push(Expr::constant(Datum::Int4(1), Oid::INT4));
                        args.push(self.expr(length, scope, clause)?);
                    }
                    (from, length) => {
                        for part in from.iter().chain(length) {
                            args.push(self.expr(part, scope, clause)?);
                        }
                    }
                }
                self.function("substring", args)?
            }
            E::Trim {
                trim_where,
                trim_what,
                expr,
                trim_characters,
            } => {
                let name = match trim_where {
                    Some(TrimWhereField::Leading) => "ltrim",
                    Some(TrimWhereField::Trailing) => "rtrim",
                    _ => "btrim",
                };
                let mut args = vec![self.expr(expr, scope, clause)?];
                for characters in trim_what
                    .iter()
                    .map(|what| &**what)
                    .chain(trim_characters.iter().flatten())
                {
                    args.push(self.expr(characters, scope, clause)?);
                }
                self.function(name, args)?
            }
            E::Overlay {
                expr,
                overlay_what,
                overlay_from,
                overlay_for,
            } => {
                let mut args = vec![
                    self.expr(expr, scope, clause)?,
                    self.expr(overlay_what, scope, clause)?,
                    self.expr(overlay_from, scope, clause)?,
                ];
                if let Some(length) = overlay_for {
                    args.push(self.expr(length, scope, clause)?);
                }
                self.function("overlay", args)?
            }
            E::Ceil { expr, .. } => {
                let args = vec![self.expr(expr, scope, clause)?];
                self.function("ceil", args)?
            }
            E::Floor { expr, .. } => {
                let args = vec![self.expr(expr, scope, clause)?];
                self.function("floor", args)?
            }
            other => return Err(SqlError::unsupported(format!("the expression {other}"))),
        })
    }

    /// Binds a condition.
    pub(crate) fn condition_of(
        &mut self,
        expr: &ast::Expr,
        scope: &Scope,
        clause: &mut Clause,
        name: &str,
    ) -> SqlResult<Expr> {
        let bound = self.expr(expr, scope, clause)?;
        self.condition(bound, name).map_err(|error| self.at(error, expr))
    }

    pub(super) fn value(&mut self, value: &Value) -> SqlResult<Expr> {
        Ok(match value {
            Value::Null => Expr::null(Oid::UNKNOWN),
            Value::Boolean(value) => Expr::constant(Datum::Bool(*value), Oid::BOOL),
            Value::Number(digits, _) => {
                if let Ok(value) = digits.parse::<i32>() {
                    Expr::constant(Datum::Int4(value), Oid::INT4)
                } else if let Ok(value) = digits.parse::<i64>() {
                    Expr::constant(Datum::Int8(value), Oid::INT8)
                } else {
                    Expr::constant(self.literal(digits, Oid::NUMERIC.into())?, Oid::NUMERIC)
                }
            }
            Value::SingleQuotedString(text)
            | Value::EscapedStringLiteral(text)
            | Value::UnicodeStringLiteral(text)
            | Value::NationalStringLiteral(text) => Expr::constant(Datum::text(text.as_str()), Oid::UNKNOWN),
            Value::DollarQuotedString(text) => Expr::constant(Datum::text(text.value.as_str()), Oid::UNKNOWN),
            Value::Placeholder(name) => {
                let number = name
                    .strip_prefix('$')
                    .and_then(|number| number.parse::<usize>().ok());
                let index = number
                    .and_then(|number| number.checked_sub(1))
                    .filter(|index| *index < 65_535);
                let index = index.ok_or_else(|| {
                    SqlError::new(
                        state::UNDEFINED_PARAMETER,
                        format!("there is no parameter {name}"),
                    )
                })?;
                if self.params.len() <= index {
                    self.params.resize(index + 1, Oid::UNKNOWN);
                }
                let known = self.params.get(index).copied().filter(|oid| oid.0 != 0);
                Expr {
                    kind: Kind::Param(index),
                    ty: known.unwrap_or(Oid::UNKNOWN).into(),
                }
            }
            other => return Err(SqlError::unsupported(format!("the literal {other}"))),
        })
    }

    fn is(&mut self, inner: &ast::Expr, wanted: bool, scope: &Scope, clause: &mut Clause) -> SqlResult<Kind> {
        let name = if wanted { "IS TRUE" } else { "IS FALSE" };
        Ok(Kind::Is(
            Box::new(self.condition_of(inner, scope, clause, name)?),
            wanted,
        ))
    }

    fn is_distinct(
        &mut self,
        a: &ast::Expr,
        b: &ast::Expr,
        scope: &Scope,
        clause: &mut Clause,
    ) -> SqlResult<Expr> {
        let sides = vec![self.expr(a, scope, clause)?, self.expr(b, scope, clause)?];
        let (mut sides, _) = self.unify(sides, "IS DISTINCT FROM")?;
        match (sides.pop(), sides.pop()) {
            (Some(b), Some(a)) => Ok(Expr {
                kind: Kind::IsDistinct(Box::new(a), Box::new(b)),
                ty: BOOL,
            }),
            _ => Err(SqlError::internal("IS DISTINCT FROM has two sides")),
        }
    }

    fn case(
        &mut self,
        operand: Option<&ast::Expr>,
        conditions: &[ast::CaseWhen],
        otherwise: Option<&ast::Expr>,
        scope: &Scope,
        clause: &mut Clause,
    ) -> SqlResult<Expr> {
        let operand = operand
            .map(|operand| self.expr(operand, scope, clause))
            .transpose()?;
        // ELSE comes first when the type is chosen.
        let mut results = vec![match otherwise {
            Some(otherwise) => self.expr(otherwise, scope, clause)?,
            None => Expr::null(Oid::UNKNOWN),
        }];
        let mut tests = Vec::new();
        for when in conditions {
            tests.push(match &operand {
                Some(operand) => {
                    let value = self.expr(&when.condition, scope, clause)?;
                    self.operator("=", Some(operand.clone()), value)?
                }
                None => self.condition_of(&when.condition, scope, clause, "CASE/WHEN")?,
            });
            results.push(self.expr(&when.result, scope, clause)?);
        }
        let types: Vec<Type> = results.iter().map(|result| result.ty).collect();
        let (mut results, ty) = self.unify(results, "CASE").map_err(|error| {
            let written = conditions.iter().map(|when| &when.result);
            // Without ELSE the first one has no type, and is never the wrong one.
            let first = otherwise.or(conditions.first().map(|when| &when.result));
            self.at_mismatch(
                error,
                &types,
                &first.into_iter().chain(written).collect::<Vec<_>>(),
            )
        })?;
        let otherwise = results.remove(0);
        Ok(Expr {
            kind: Kind::Case(tests.into_iter().zip(results).collect(), Box::new(otherwise)),
            ty,
        })
    }

    /// GREATEST or LEAST.
    pub(crate) fn extreme(&mut self, args: Vec<Expr>, wanted: Ordering) -> SqlResult<Expr> {
        let name = if wanted == Ordering::Greater {
            "GREATEST"
        } else {
            "LEAST"
        };
        let (args, ty) = self.unify(args, name)?;
        Ok(Expr {
            kind: Kind::Extreme(args, wanted),
            ty,
        })
    }
}

/// The lower bound of BETWEEN SYMMETRIC, which the parser gets with a mark.
fn without_mark(low: &ast::Expr) -> Option<ast::Expr> {
    match low {
        ast::Expr::UnaryOp {
            op: UnaryOperator::PGPrefixFactorial,
            expr,
        } => Some((**expr).clone()),
        ast::Expr::BinaryOp { left, op, right } => Some(ast::Expr::BinaryOp {
            left: Box::new(without_mark(left)?),
            op: op.clone(),
            right: right.clone(),
        }),
        _ => None,
    }
}

/// ROW(…)
pub(crate) fn row(fields: Vec<Expr>) -> Expr {
    Expr {
        kind: Kind::Row(fields),
        ty: Oid::RECORD.into(),
    }
}

pub(crate) fn not(expr: Expr) -> Expr {
    Expr {
        kind: Kind::Not(Box::new(expr)),
        ty: BOOL,
    }
}

pub(super) fn negate(expr: Expr, negated: bool) -> Expr {
    if negated { not(expr) } else { expr }
}

/// The modifier for the fields after the text of an interval, if it has those of the standard.
fn interval_modifier(interval: &ast::Interval) -> Option<i32> {
    let first = interval.leading_field.as_ref()?;
    let fields = format!("{first} TO {}", interval.last_field.as_ref().unwrap_or(first));
    let precision = interval
        .fractional_seconds_precision
        .or(interval.leading_precision);
    meridian_sql_types::types::datetime::fields::modifier(&fields, precision)
}
