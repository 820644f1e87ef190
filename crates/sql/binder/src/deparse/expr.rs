//! Expressions.

use meridian_sql_parser::ast::{self, ExprKind, Indirection, Quantifier};
use meridian_sql_types::Oid;
use meridian_sql_types::stack::with_stack;

use super::precedence::{Class, Fragment, OPERAND};
use super::{Deparser, append, concat};

/// How far the branches of CASE are indented.
const CASE_INDENT: usize = 4;

impl Deparser<'_> {
    /// An expression that belongs to a table.
    pub(crate) fn table_expression(&mut self, expr: &ast::Expr, ty: Oid) -> String {
        self.names.style.delimited(self.coerced(expr, Some(ty)))
    }

    /// The condition of a policy. Its subqueries name the table of this range.
    pub(crate) fn policy(&mut self, condition: &ast::Expr, range: usize) -> String {
        self.range_names.insert(range, self.range_name(range).to_owned());
        self.ranges_in_scope.push(range);
        self.policy_range = Some(range);
        self.table_expression(condition, Oid::BOOL)
    }

    /// An expression that stands between delimiters.
    pub(super) fn text(&mut self, expr: &ast::Expr) -> String {
        self.names.style.delimited(self.expr(expr))
    }

    pub(super) fn exprs(&mut self, exprs: &[ast::Expr]) -> Vec<Fragment> {
        exprs.iter().map(|expr| self.expr(expr)).collect()
    }

    pub(super) fn expr(&mut self, expr: &ast::Expr) -> Fragment {
        with_stack(|| self.node(expr))
    }

    fn node(&mut self, expr: &ast::Expr) -> Fragment {
        if let Some(printed) = self.user_operation(expr) {
            return printed;
        }
        let style = self.names.style;
        match &expr.kind {
            ExprKind::Literal(literal) => self.literal(expr, literal, None),
            ExprKind::Column(parts) | ExprKind::Star(parts) => self.reference(expr, parts),
            ExprKind::Indirection { base, path } => self.indirection(base, path),
            ExprKind::Unary { operator, operand } => {
                let ty = self.operand_types(expr, &[operand]).pop().flatten();
                let symbol = self.symbol(expr, &[operand], &operator.name);
                style.prefix(&symbol, self.coerced(operand, ty))
            }
            ExprKind::Binary {
                left,
                operator,
                right,
            } => {
                let symbol = self.symbol(expr, &[left, right], &operator.name);
                self.binary(expr, left, &symbol, right)
            }
            ExprKind::And(operands) => style.connected(self.conditions(operands), true),
            ExprKind::Or(operands) => style.connected(self.conditions(operands), false),
            ExprKind::Not(operand) => style.negated(self.coerced(operand, Some(Oid::BOOL))),
            ExprKind::Is {
                operand,
                negated,
                test,
            } => self.test(operand, *negated, *test),
            ExprKind::IsDistinct { left, negated, right } => self.distinct(expr, left, *negated, right),
            ExprKind::Between {
                operand,
                negated,
                symmetric,
                low,
                high,
            } => self.between(expr, [operand, low, high], *negated, *symmetric),
            ExprKind::InList {
                operand,
                negated,
                list,
            } => self.in_list(expr, operand, *negated, list),
            ExprKind::InSubquery {
                operand,
                negated,
                query,
            } => {
                let test = self.compared_with_query(operand, "IN", query);
                if *negated { style.negated(test) } else { test }
            }
            ExprKind::QuantifiedArray {
                left,
                operator,
                quantifier,
                array,
            } => {
                let symbol = self.symbol(expr, &[left, array], &operator.name);
                let [left, array] = self.pair(expr, left, array);
                style.quantified(left, &symbol, *quantifier == Quantifier::All, array)
            }
            ExprKind::QuantifiedSubquery {
                left,
                operator,
                quantifier,
                query,
            } => {
                let words = match (operator.name.as_str(), quantifier) {
                    ("=", Quantifier::Any) => "IN".to_owned(),
                    (symbol, Quantifier::Any) => format!("{symbol} ANY"),
                    (symbol, Quantifier::All) => format!("{symbol} ALL"),
                };
                self.compared_with_query(left, &words, query)
            }
            ExprKind::Exists(query) => Fragment::atom(format!("(EXISTS {})", self.sublink(query))),
            ExprKind::Subquery(query) => Fragment::new(self.sublink(query), Class::Enclosed),
            ExprKind::ArraySubquery(query) => Fragment::atom(format!("ARRAY{}", self.sublink(query))),
            ExprKind::Array(elements) => {
                Fragment::atom(format!("ARRAY[{}]", style.list(self.unified(expr, elements))))
            }
            ExprKind::Row { fields, explicit } => {
                let fields = self.expanded_list(fields);
                let is_bare = !explicit && self.is_stored() && fields.len() > 1;
                style.call(if is_bare { "" } else { "ROW" }, fields)
            }
            ExprKind::Cast { operand, type_name } => match self.mentions.data_type(&type_name.name) {
                Some(ty) => self.cast(operand, ty),
                None => style.cast(self.expr(operand), &self.type_name(type_name)),
            },
            // In version 1 the clause has no effect, and its name may be unknown.
            ExprKind::Collate {
                operand,
                collation: _,
            } if self.is_legacy => self.expr(operand),
            ExprKind::Collate { operand, collation } => {
                let operand = style.at(self.expr(operand), OPERAND);
                Fragment::new(
                    format!("{operand} COLLATE {}", self.collation(collation)),
                    Class::Loose,
                )
            }
            ExprKind::Case {
                operand,
                branches,
                otherwise,
            } => self.case(expr, operand.as_deref(), branches, otherwise.as_deref()),
            ExprKind::Call(call) => self.call(expr, call),
            ExprKind::Coalesce(values) => style.construct("COALESCE", self.unified(expr, values)),
            ExprKind::Greatest(values) => style.construct("GREATEST", self.unified(expr, values)),
            ExprKind::Least(values) => style.construct("LEAST", self.unified(expr, values)),
            ExprKind::NullIf(left, right) => style.construct("NULLIF", self.sides(expr, &[left, right])),
            ExprKind::Grouping(keys) => style.construct("GROUPING", self.exprs(keys)),
            ExprKind::ValueFunction { function, precision } => {
                let precision = precision.map_or_else(String::new, |digits| format!("({digits})"));
                Fragment::atom(function.name().to_uppercase() + &precision)
            }
            ExprKind::Parameter(number) => self.input((*number as usize).saturating_sub(1)),
            ExprKind::CurrentOf(cursor) => Fragment::atom(format!("CURRENT OF {cursor}")),
            // No definition that binds has one of these.
            ExprKind::Default => Fragment::atom("DEFAULT"),
        }
    }

    fn conditions(&mut self, operands: &[ast::Expr]) -> Vec<Fragment> {
        operands
            .iter()
            .map(|operand| self.coerced(operand, Some(Oid::BOOL)))
            .collect()
    }

    /// Values that are converted to a common type.
    fn unified(&mut self, parent: &ast::Expr, values: &[ast::Expr]) -> Vec<Fragment> {
        self.operands(parent, &values.iter().collect::<Vec<_>>())
    }

    pub(super) fn indirection(&mut self, base: &ast::Expr, mut path: &[Indirection]) -> Fragment {
        let mut value = None;
        if let [Indirection::Field(name), rest @ ..] = path
            && let Some(column) = self.column_of_row(base, &name.value)
        {
            value = Some(self.column(column));
            path = rest;
        }
        let value = value.unwrap_or_else(|| self.expr(base));
        let mut text = match (path.first(), value.class) {
            (None, _) => return value,
            (Some(step), Class::Column) if !matches!(step, Indirection::Field(_) | Indirection::Star) => {
                value.text
            }
            _ => format!("({})", self.names.style.delimited(value)),
        };
        for step in path {
            text += &match step {
                Indirection::Field(name) => {
                    let renamed = self.renamed_fields.iter().find(|(old, _)| *old == name.value);
                    let current = self.attribute_name(name).or(renamed.map(|(_, new)| *new));
                    format!(".{}", self.quoted(current.unwrap_or(&name.value)))
                }
                Indirection::Star => ".*".to_owned(),
                Indirection::Index(index) => format!("[{}]", self.text(index)),
                Indirection::Slice { lower, upper } => {
                    let [lower, upper] = [lower, upper]
                        .map(|bound| bound.as_ref().map_or_else(String::new, |bound| self.text(bound)));
                    format!("[{lower}:{upper}]")
                }
            };
        }
        Fragment::atom(text)
    }

    fn case(
        &mut self,
        expr: &ast::Expr,
        operand: Option<&ast::Expr>,
        branches: &[ast::When],
        otherwise: Option<&ast::Expr>,
    ) -> Fragment {
        let (style, ty) = (self.names.style, self.type_of(expr).map(|ty| ty.oid));
        let (outer, inner) = (self.line(self.indent), self.line(self.indent + CASE_INDENT));
        self.indent += CASE_INDENT;
        let mut text = format!("{}CASE", super::when(!self.is_stored(), &outer));
        if let Some(operand) = operand {
            text += &concat(&[" ", &self.text(operand)]);
        }
        for ast::When { condition, result } in branches {
            let (condition, result) = (self.text(condition), style.delimited(self.coerced(result, ty)));
            append(
                &mut text,
                &concat(&[&inner, "WHEN ", &condition, " THEN ", &result]),
            );
        }
        let otherwise = match otherwise {
            Some(result) => Some(self.coerced(result, ty)),
            None => ty
                .filter(|_| !self.is_stored())
                .map(|ty| self.names.constant(None, ty.into())),
        };
        if let Some(result) = otherwise {
            text += &concat(&[&inner, "ELSE ", &style.delimited(result)]);
        }
        self.indent -= CASE_INDENT;
        Fragment::new(format!("{text}{outer}END"), Class::Keyword)
    }
}
