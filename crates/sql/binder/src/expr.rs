//! Value expressions: the dispatch over their syntax, and the simplest of them.

mod arrays;
mod conditional;
mod literals;
mod properties;
mod shared;

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::iter::successors;
use std::sync::Arc;

use meridian_sql_ir::expr::{ColumnId, Expr, Kind};
use meridian_sql_ir::features::Feature;
use meridian_sql_parser::ast::{self, ExprKind, IsTest, Location, Quantifier};
use meridian_sql_types::collation::Collation;
use meridian_sql_types::stack::with_stack;
use meridian_sql_types::types::cast::CastContext;
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult, Type};
pub(crate) use properties::{Field, Properties};

use crate::records::{has_no_null, has_only_nulls};
use crate::{BOOL, Binder, Clause, MAX_DEPTH, too_deep};

/// The operators of which programs write long chains.
const CHAINING: [&str; 7] = ["+", "-", "*", "/", "||", "&", "|"];
/// The limit on the weight of the enclosing nodes, where a link of a chain weighs 1. Dropping a
/// tree cannot grow the stack, so it must fit what [`with_stack`] leaves.
const MAX_WEIGHT: usize = 4_100;
/// The weight of a call or a conditional expression, for which the binder may make several nodes.
const CALL_WEIGHT: usize = 4;
/// Up to so many levels of `a OR (b OR …)` stay nested in a filter, which leaves room for operands.
const MAX_NESTED_CONDITIONS: usize = 100;
/// The operands of AND or OR that nodes before cluster version 15 parse.
const MAX_PORTABLE_OPERANDS: usize = 10_000;

/// What the binder remembers about the expressions of a statement.
#[derive(Default)]
pub(crate) struct State {
    /// The weight of the enclosing nodes that are exempt from the limit on nesting.
    weight: usize,
    /// Where each string literal stands, for the errors of reading it once its type is known.
    literals: Vec<(Arc<str>, Location)>,
    /// The properties of those columns that have more than an implicit collation.
    pub(crate) columns: BTreeMap<ColumnId, Properties>,
    /// The whole-row references to the nullable sides of outer joins. Where one is NULL, so are all
    /// of its columns.
    pub(crate) nullable_rows: Vec<Expr>,
    /// The collations in the row of a table that is referred to by position.
    pub(crate) row_collations: Vec<Option<Collation>>,
    /// The properties of the value that [`Kind::Operand`] stands for at present.
    operand: Properties,
    /// The latest COLLATE clause. Without one, explicit collations cannot conflict.
    pub(crate) last_collate: Option<Location>,
    /// Whether the statement has used `ctid` so far.
    pub(crate) has_ctid: bool,
    pub(crate) xmins: crate::xmin::References,
    /// In RETURNING of MERGE, the value of `merge_action()`.
    pub(crate) merge_action: Option<Expr>,
    /// Whether the expressions of an index from before cluster version 9 are being bound.
    pub(crate) is_in_old_index: bool,
    /// The name of the column of each scalar subquery, by the subquery's offset.
    pub(crate) subquery_names: BTreeMap<u32, String>,
}

impl Binder<'_> {
    /// Binds an expression in the current query level and clause.
    pub fn expr(&mut self, expr: &ast::Expr) -> SqlResult<Expr> {
        self.node(expr, &mut |binder| binder.expr_kind(&expr.kind, expr.location))
    }

    /// Does what is common to all nodes of an expression, around `bind`.
    pub(crate) fn node(
        &mut self,
        expr: &ast::Expr,
        bind: &mut dyn FnMut(&mut Self) -> SqlResult<Expr>,
    ) -> SqlResult<Expr> {
        let bound = if let Some(weight) = self.exempt_weight(expr) {
            self.exprs.weight += weight;
            let bound = match weight {
                CALL_WEIGHT => self.guarded(bind),
                _ => with_stack(|| bind(self)),
            };
            self.exprs.weight -= weight;
            bound
        } else {
            self.nested(bind)
        };
        let mut bound = bound.map_err(|error| self.at(error, expr.location))?;
        if self.catalog.has_domains() {
            bound.ty = self.catalog.base_type(bound.ty);
        }
        self.check_collations(&bound)?;
        self.require_known_type(bound.ty.oid)?;
        self.mention_expression(expr, &mut bound);
        Ok(bound)
    }

    /// The weight of a node that is exempt from the limit on nesting. Every pass over such nodes
    /// must use [`with_stack`].
    fn exempt_weight(&self, expr: &ast::Expr) -> Option<usize> {
        let is_chained = matches!(&expr.kind, ExprKind::Binary { operator, .. }
            if CHAINING.contains(&operator.name.as_str()));
        let is_call = matches!(
            expr.kind,
            ExprKind::Call(_)
                | ExprKind::Case { .. }
                | ExprKind::Cast { .. }
                | ExprKind::Coalesce(_)
                | ExprKind::Greatest(_)
                | ExprKind::Least(_)
                | ExprKind::NullIf(..)
        );
        let weight = is_chained.then_some(1).or(is_call.then_some(CALL_WEIGHT))?;
        (self.exprs.weight + weight <= MAX_WEIGHT && !self.defines_without(Feature::WiderLimits))
            .then_some(weight)
    }

    /// Refuses a user-defined operator far down a chain, because it takes as many nodes as a call.
    pub(crate) fn check_user_operator_depth(&self) -> SqlResult<()> {
        match self.exprs.weight > MAX_WEIGHT / 2 {
            true => Err(too_deep()),
            false => Ok(()),
        }
    }

    pub(crate) fn exprs(&mut self, exprs: &[ast::Expr]) -> SqlResult<Vec<Expr>> {
        exprs.iter().map(|expr| self.expr(expr)).collect()
    }

    /// Binds the boolean argument of a construct such as WHERE.
    pub fn condition_of(&mut self, expr: &ast::Expr, construct: &str) -> SqlResult<Expr> {
        let bound = self.expr(expr)?;
        self.condition(bound, construct)
            .map_err(|error| self.at(error, expr.start()))
    }

    fn expr_kind(&mut self, kind: &ExprKind, location: Location) -> SqlResult<Expr> {
        match kind {
            ExprKind::Literal(literal) => self.constant(literal, location),
            ExprKind::Parameter(number) => self.parameter(*number),
            ExprKind::Column(parts) => self.column_reference(parts, location),
            ExprKind::Star(parts) => self.star_reference(parts, location),
            ExprKind::Default => Err(SqlError::syntax("DEFAULT is not allowed in this context")),
            ExprKind::Indirection { base, path } => self.indirection(base, path),
            ExprKind::Unary { operator, operand } => self.unary(operator, operand, location),
            ExprKind::Binary {
                left,
                operator,
                right,
            } => self.binary(left, operator, right, location),
            ExprKind::And(operands) => self.conditions(operands, "AND").map(Expr::and),
            ExprKind::Or(operands) => self.conditions(operands, "OR").map(Expr::or),
            ExprKind::Not(operand) => self.condition_of(operand, "NOT").map(not),
            ExprKind::Is {
                operand,
                negated,
                test,
            } => self.is_test(operand, *negated, *test),
            ExprKind::IsDistinct { left, negated, right } => {
                Ok(negate(self.is_distinct(left, right)?, *negated))
            }
            ExprKind::Between {
                operand,
                negated,
                symmetric,
                low,
                high,
            } => self.between([operand, low, high], *negated, *symmetric),
            ExprKind::InList {
                operand,
                negated,
                list,
            } => self.in_list(operand, list, *negated),
            ExprKind::InSubquery {
                operand,
                negated,
                query,
            } => Ok(negate(
                self.compare_subquery(operand, "=", Some(Quantifier::Any), query)?,
                *negated,
            )),
            ExprKind::QuantifiedArray {
                left,
                operator,
                quantifier,
                array,
            } => self.quantified(left, operator, array, *quantifier == Quantifier::All, location),
            ExprKind::QuantifiedSubquery {
                left,
                operator,
                quantifier,
                query,
            } => self.compare_subquery(left, &self.symbol(operator)?, Some(*quantifier), query),
            ExprKind::Exists(query) => self.exists(query),
            ExprKind::Subquery(query) => self.scalar_subquery(query, location),
            ExprKind::ArraySubquery(query) => self.array_subquery(query),
            ExprKind::Array(elements) => self.array_constructor(elements, None),
            // The word ROW matters only to the grammar.
            ExprKind::Row { fields, explicit: _ } => {
                self.row_constructor(fields).and_then(|row| self.settled(row))
            }
            ExprKind::Cast { operand, type_name } => self.written_cast(operand, type_name),
            ExprKind::Collate { operand, collation } => self.collate(operand, collation, location),
            ExprKind::Case {
                operand,
                branches,
                otherwise,
            } => self.case(operand.as_deref(), branches, otherwise.as_deref()),
            ExprKind::Call(call) => self.call(call, location),
            ExprKind::Coalesce(args) => self.coalesce(args),
            ExprKind::Greatest(args) => self.extreme(args, Ordering::Greater),
            ExprKind::Least(args) => self.extreme(args, Ordering::Less),
            ExprKind::NullIf(value, other) => self.null_if(value, other),
            ExprKind::Grouping(args) => self.grouping_call(args, location),
            ExprKind::ValueFunction { function, precision } => self.value_function(*function, *precision),
            // The text is for printing.
            ExprKind::CurrentOf(_) => Err(SqlError::internal("CURRENT OF within an expression")),
        }
    }

    fn conditions(&mut self, operands: &[ast::Expr], construct: &str) -> SqlResult<Vec<Expr>> {
        if operands.len() > MAX_PORTABLE_OPERANDS && self.defines_without(Feature::WiderLimits) {
            let what = format!("a definition with over {MAX_PORTABLE_OPERANDS} operands of {construct}");
            return Err(Feature::WiderLimits.refusal(&what));
        }
        let levels = successors(Some(operands), |level| match (&level.last()?.kind, construct) {
            (ExprKind::And(inner), "AND") | (ExprKind::Or(inner), "OR") => Some(inner.as_slice()),
            _ => None,
        });
        // A long chain becomes one list, except in a definition, which is printed as it is nested.
        let depth = levels.clone().count();
        let is_long = match self.level.clause {
            Clause::Plain(_) => depth > MAX_NESTED_CONDITIONS,
            // GROUP BY may name an inner level.
            _ => self.depth + depth > MAX_DEPTH,
        };
        let is_flat = is_long && self.definitions.mentions.is_none();
        let depth = if is_flat { depth } else { 1 };
        levels
            .zip(1..=depth)
            .flat_map(|(level, number)| &level[..level.len() - usize::from(number < depth)])
            .map(|operand| self.condition_of(operand, construct))
            .collect()
    }

    fn is_test(&mut self, operand: &ast::Expr, negated: bool, test: IsTest) -> SqlResult<Expr> {
        let (word, value) = match test {
            IsTest::True => ("TRUE", Some(true)),
            IsTest::False => ("FALSE", Some(false)),
            IsTest::Unknown if !self.is_lenient() => ("UNKNOWN", None),
            IsTest::Null | IsTest::Unknown => {
                let operand = self.expr(operand)?;
                return Ok(match negated {
                    true if operand.ty.oid.is_row() => has_no_null(operand),
                    false if operand.ty.oid.is_composite() => has_only_nulls(operand),
                    _ => negate(is_null(operand), negated),
                });
            }
        };
        let construct = format!("IS {}{word}", if negated { "NOT " } else { "" });
        let operand = self.condition_of(operand, &construct)?;
        let test = match value {
            Some(value) => Expr::new(Kind::Is(Box::new(operand), value), BOOL),
            None => is_null(operand),
        };
        Ok(negate(test, negated))
    }

    fn written_cast(&mut self, operand: &ast::Expr, type_name: &ast::TypeName) -> SqlResult<Expr> {
        let ty = self.data_type(type_name)?;
        let base = self.catalog.base_type(ty);
        let value = match (&operand.kind, self.element_of(base.oid)) {
            (ExprKind::Array(elements), Some(_)) => self.node(operand, &mut |binder| {
                binder.array_constructor(elements, Some(base))
            })?,
            _ if base.oid.is_composite() => self.unsettled(operand)?,
            _ => self.expr(operand)?,
        };
        if matches!(ty.oid, Oid::ANY | Oid::ANYELEMENT | Oid::ANYCOMPATIBLE)
            || ty.oid == Oid::ANYARRAY && self.is_true_array(value.ty.oid)
        {
            return Ok(value);
        }
        self.infer_domain(&value, ty.oid);
        let value = match operand.kind {
            // The elements have been converted and checked.
            ExprKind::Array(_) if base == ty && value.ty == ty => value,
            _ => self.coerce(value, ty, CastContext::Explicit)?,
        };
        // A cast to the same type without a typmod drops that of the value, and its domain.
        Ok(match value.kind {
            _ if value.ty.oid != ty.oid => value,
            _ if base == ty && self.domain_of(&value).is_some() => Expr::cast(value, ty, true),
            _ if value.ty == ty => value,
            Kind::Var(_) | Kind::Column(_) | Kind::Const(_) => Expr::new(value.kind, ty),
            _ => Expr::cast(value, ty, true),
        })
    }
}

pub(crate) fn text_constant(text: &str) -> Expr {
    Expr::constant(Datum::text(text), Oid::TEXT)
}

pub(crate) fn oid_constant(oid: Oid) -> Expr {
    Expr::constant(Datum::Oid(oid), Oid::OID)
}

pub(crate) fn row(fields: Vec<Expr>) -> Expr {
    Expr::new(Kind::Row(fields), Oid::RECORD)
}

pub(crate) fn not(operand: Expr) -> Expr {
    Expr::new(Kind::Not(Box::new(operand)), BOOL)
}

fn negate(operand: Expr, negated: bool) -> Expr {
    if negated { not(operand) } else { operand }
}

pub(crate) fn is_null(operand: Expr) -> Expr {
    Expr::new(Kind::IsNull(Box::new(operand)), BOOL)
}

/// Whether a value is NULL itself. A row of NULLs is not.
pub(crate) fn is_missing(value: Expr) -> Expr {
    let null = Box::new(Expr::null(value.ty));
    not(Expr::new(Kind::IsDistinct(Box::new(value), null), BOOL))
}

/// The array of type `ty` that has `body` for each element of `array`.
pub(crate) fn each(array: Expr, body: Expr, ty: Type) -> Expr {
    let (array, body) = (Box::new(array), Box::new(body));
    Expr::new(Kind::Each { array, body }, ty)
}

/// `CASE WHEN condition THEN NULL ELSE value END`
pub(crate) fn null_when(condition: Expr, value: Expr) -> Expr {
    let ty = value.ty;
    Expr::new(Kind::Case(vec![(condition, Expr::null(ty))], Box::new(value)), ty)
}

/// Evaluates `value`, then `body`.
pub(crate) fn let_in(value: Expr, body: Expr) -> Expr {
    let (ty, value, body) = (body.ty, Box::new(value), Box::new(body));
    Expr::new(Kind::Let { value, body }, ty)
}
