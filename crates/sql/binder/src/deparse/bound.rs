//! The expressions of a physical plan, for EXPLAIN. They have no syntax tree.

use std::cmp::Ordering;

use meridian_sql_ir::expr::{Env, Expr, Kind, Subscript};
use meridian_sql_ir::system::Builtins;
use meridian_sql_types::stack::with_stack;
use meridian_sql_types::{Datum, Oid};

use super::literals::have_common_operators;
use super::precedence::Fragment;
use super::{Names, Style};
use crate::domains::marked_domain;

const STYLE: Style = Style::Parenthesized;

/// An expression over columns with these names; `None` if it uses another one.
pub fn bound_text(
    builtins: &'static Builtins,
    env: &Env,
    search_path: &[Oid],
    columns: &[String],
    expr: &Expr,
) -> Option<String> {
    let names = Names {
        builtins,
        catalog: &env.catalog,
        context: &env.context,
        search_path,
        style: STYLE,
    };
    Printer {
        names,
        columns,
        operand: None,
    }
    .text(expr)
}

struct Printer<'a> {
    names: Names<'a>,
    columns: &'a [String],
    /// The value of the enclosing `Let`.
    operand: Option<Fragment>,
}

impl Printer<'_> {
    fn text(&self, expr: &Expr) -> Option<String> {
        Some(STYLE.delimited(self.expr(expr)?))
    }

    fn all(&self, exprs: &[Expr]) -> Option<Vec<Fragment>> {
        exprs.iter().map(|expr| self.expr(expr)).collect()
    }

    fn expr(&self, expr: &Expr) -> Option<Fragment> {
        with_stack(|| self.node(expr))
    }

    fn side(&self, expr: &Expr) -> Option<Fragment> {
        match &expr.kind {
            Kind::Cast {
                input,
                is_explicit: false,
            } if have_common_operators(input.ty.oid, expr.ty.oid) => self.expr(input),
            _ => self.expr(expr),
        }
    }

    fn node(&self, expr: &Expr) -> Option<Fragment> {
        let names = self.names;
        if let Some(domain) = marked_domain(expr) {
            return Some(STYLE.cast(self.expr(expr.children().first()?)?, &names.type_name(domain)));
        }
        Some(match &expr.kind {
            Kind::Const(Datum::Null) => names.constant(None, expr.ty),
            Kind::Const(value) => names.constant(Some(&names.value_text(value, expr.ty.oid)?), expr.ty),
            Kind::Column(position) => Fragment::atom(self.columns.get(*position)?),
            Kind::Outer(_, position) => Fragment::atom(format!("outer.column{}", position + 1)),
            Kind::Var(_) => return None,
            Kind::Param(index) => Fragment::atom(format!("${}", index + 1)),
            Kind::Subquery(_) | Kind::SubPlan(_) => Fragment::atom("(SubPlan)"),
            Kind::Call { function, args } | Kind::VariadicCall { function, args } => match args.as_slice() {
                [left, right] if function.is_operator => {
                    STYLE.infix(self.side(left)?, function.name, self.side(right)?)
                }
                [operand] if function.is_operator => STYLE.prefix(function.name, self.expr(operand)?),
                _ => STYLE.call(&names.quoted(function.name), self.all(args)?),
            },
            Kind::Routine { callee, args } => STYLE.call(&names.routine(&callee.routine), self.all(args)?),
            Kind::Let { value, body } => {
                let value = Some(self.expr(value)?)
                    .filter(|value| value.text.len() <= super::predicates::MAX_REPEATED);
                Printer {
                    names,
                    columns: self.columns,
                    operand: value,
                }
                .expr(body)?
            }
            Kind::Each { array, .. } => STYLE.cast(self.expr(array)?, &names.type_name(expr.ty)),
            Kind::Operand => self.operand.clone()?,
            Kind::Segment(input) => self.expr(input)?,
            Kind::Collate(input, collation) => STYLE.postfix(
                self.expr(input)?,
                &format!("COLLATE {}", names.collation(*collation)),
            ),
            Kind::ToEnum(input) | Kind::Cast { input, .. } => {
                STYLE.cast(self.expr(input)?, &names.type_name(expr.ty))
            }
            Kind::And(operands) => STYLE.connected(self.all(operands)?, true),
            Kind::Or(operands) => STYLE.connected(self.all(operands)?, false),
            Kind::Not(input) => match &input.kind {
                Kind::IsNull(input) => STYLE.postfix(self.expr(input)?, "IS NOT NULL"),
                _ => STYLE.negated(self.expr(input)?),
            },
            Kind::IsNull(input) => STYLE.postfix(self.expr(input)?, "IS NULL"),
            Kind::Is(input, value) => {
                STYLE.postfix(self.expr(input)?, if *value { "IS TRUE" } else { "IS FALSE" })
            }
            Kind::IsDistinct(left, right) => {
                STYLE.infix(self.side(left)?, "IS DISTINCT FROM", self.side(right)?)
            }
            Kind::Case(branches, otherwise) => {
                let branch = |(condition, result): &(Expr, Expr)| {
                    Some(format!(
                        " WHEN {} THEN {}",
                        self.text(condition)?,
                        self.text(result)?
                    ))
                };
                let branches: String = branches.iter().map(branch).collect::<Option<_>>()?;
                Fragment::atom(format!("CASE{branches} ELSE {} END", self.text(otherwise)?))
            }
            Kind::Coalesce(values) => STYLE.call("COALESCE", self.all(values)?),
            Kind::Extreme(values, Ordering::Greater) => STYLE.call("GREATEST", self.all(values)?),
            Kind::Extreme(values, _) => STYLE.call("LEAST", self.all(values)?),
            Kind::Array(values) => Fragment::atom(format!("ARRAY[{}]", STYLE.list(self.all(values)?))),
            Kind::Row(fields) | Kind::NamedRow(fields, _) => STYLE.call("ROW", self.all(fields)?),
            Kind::Quantified {
                left,
                array,
                function,
                is_all,
            } => STYLE.quantified(self.side(left)?, function.name, *is_all, self.expr(array)?),
            Kind::Subscript { array, indexes } => self.subscript(array, indexes)?,
            Kind::Field(row, index) => {
                let attributes = self.names.catalog.attributes(row.ty.oid);
                let name = match attributes.and_then(|mut all| all.nth(*index)) {
                    Some(attribute) => self.names.quoted(&attribute.name),
                    None => format!("f{}", index + 1),
                };
                Fragment::atom(format!("({}).{name}", self.expr(row)?.text))
            }
        })
    }

    fn subscript(&self, array: &Expr, indexes: &[Subscript]) -> Option<Fragment> {
        let mut text = match array.kind {
            Kind::Column(_) => self.text(array)?,
            _ => format!("({})", self.text(array)?),
        };
        let bound = |bound: &Option<Expr>| {
            bound
                .as_ref()
                .map_or(Some(String::new()), |bound| self.text(bound))
        };
        for index in indexes {
            text += &match index {
                Subscript::Index(index) => format!("[{}]", self.text(index)?),
                Subscript::Slice(lower, upper) => format!("[{}:{}]", bound(lower)?, bound(upper)?),
            };
        }
        Some(Fragment::atom(text))
    }
}
