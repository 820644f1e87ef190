//! Operators and predicates. They are stored as written, and shown as PostgreSQL expands them.

use meridian_sql_ir::expr::Kind;
use meridian_sql_parser::ast::{self, ExprKind, IsTest, Literal};
use meridian_sql_types::Oid;

use super::literals::MAX_OPERANDS;
use super::precedence::{Class, Fragment, OPERAND};
use super::{Deparser, when};

/// A longer operand is not repeated, because nested repetitions grow exponentially.
pub(super) const MAX_REPEATED: usize = 1_000;

fn is_null(expr: &ast::Expr) -> bool {
    expr.kind == ExprKind::Literal(Literal::Null)
}

fn fields_of(expr: &ast::Expr) -> Option<&[ast::Expr]> {
    // In a comparison, the keyword ROW makes no difference.
    let ExprKind::Row { fields, explicit: _ } = &expr.kind else {
        return None;
    };
    Some(fields)
}

fn is_row(expr: &ast::Expr) -> bool {
    fields_of(expr).is_some()
}

/// One fragment for each of `N` operands.
fn fixed<const N: usize>(fragments: Vec<Fragment>) -> [Fragment; N] {
    let mut fragments = fragments.into_iter();
    std::array::from_fn(|_| fragments.next().unwrap_or_else(|| Fragment::atom("")))
}

impl Deparser<'_> {
    pub(super) fn pair(&mut self, parent: &ast::Expr, left: &ast::Expr, right: &ast::Expr) -> [Fragment; 2] {
        fixed(self.sides(parent, &[left, right]))
    }

    pub(super) fn binary(
        &mut self,
        expr: &ast::Expr,
        left: &ast::Expr,
        symbol: &str,
        right: &ast::Expr,
    ) -> Fragment {
        let style = self.names.style;
        // The setting transform_null_equals does this.
        if self
            .mentions
            .bound(expr)
            .is_some_and(|bound| matches!(bound.kind, Kind::IsNull(_)))
        {
            return self.test(if is_null(left) { right } else { left }, false, IsTest::Null);
        }
        match (fields_of(left), fields_of(right), &right.kind) {
            _ if self.is_stored() => {}
            (Some(_), _, ExprKind::Subquery(query)) => {
                return self.compared_with_query(left, symbol, query);
            }
            (Some(left), Some(right), _) => {
                let is_nested = left.iter().any(is_row);
                let (left, right) = (self.expanded_list(left), self.expanded_list(right));
                if is_nested || !["=", "<>"].contains(&symbol) {
                    let rows = style.infix(style.call("ROW", left), symbol, style.call("ROW", right));
                    return Fragment::atom(format!("({})", rows.text));
                }
                let pairs = left
                    .into_iter()
                    .zip(right)
                    .map(|(left, right)| style.infix(left, symbol, right));
                return style.connected(pairs.collect(), symbol == "=");
            }
            _ => {}
        }
        let is_text = |side: &ast::Expr| self.type_of(side).is_some_and(|ty| ty.oid.is_text());
        let [left, right] = match symbol == "||" && is_text(left) != is_text(right) && is_text(expr) {
            // PostgreSQL appends a value of any type to a text.
            true => [(left, is_text(left)), (right, is_text(right))]
                .map(|(side, is_text)| self.coerced(side, is_text.then_some(Oid::TEXT))),
            false => self.pair(expr, left, right),
        };
        style.infix(left, symbol, right)
    }

    pub(super) fn test(&mut self, operand: &ast::Expr, negated: bool, test: IsTest) -> Fragment {
        let value = match test {
            IsTest::Null => "NULL",
            IsTest::True => "TRUE",
            IsTest::False => "FALSE",
            IsTest::Unknown => "UNKNOWN",
        };
        self.names.style.postfix(
            self.expr(operand),
            &format!("IS {}{value}", when(negated, "NOT ")),
        )
    }

    pub(super) fn distinct(
        &mut self,
        expr: &ast::Expr,
        left: &ast::Expr,
        negated: bool,
        right: &ast::Expr,
    ) -> Fragment {
        let (style, [left, right]) = (self.names.style, self.pair(expr, left, right));
        match negated {
            true if self.is_stored() => style.infix(left, "IS NOT DISTINCT FROM", right),
            true => style.negated(style.infix(left, "IS DISTINCT FROM", right)),
            false => style.infix(left, "IS DISTINCT FROM", right),
        }
    }

    pub(super) fn between(
        &mut self,
        expr: &ast::Expr,
        operands: [&ast::Expr; 3],
        negated: bool,
        symmetric: bool,
    ) -> Fragment {
        let style = self.names.style;
        let symbols = if negated { ["<", ">"] } else { [">=", "<="] };
        let [above, below] = &symbols.map(|symbol| self.symbol(expr, &operands, symbol));
        let operands: [Fragment; 3] = fixed(self.sides(expr, &operands));
        if self.is_stored() || operands.iter().any(|operand| operand.text.len() > MAX_REPEATED) {
            let [value, low, high] = operands.map(|operand| style.at(operand, OPERAND));
            let (not, symmetric) = (when(negated, "NOT "), when(symmetric, "SYMMETRIC "));
            return Fragment::new(
                format!("{value} {not}BETWEEN {symmetric}{low} AND {high}"),
                Class::Loose,
            );
        }
        let [value, low, high] = &operands;
        let compared = |symbol: &String, bound: &Fragment| style.infix(value.clone(), symbol, bound.clone());
        let range = |low, high| style.connected(vec![compared(above, low), compared(below, high)], !negated);
        match symmetric {
            true => style.connected(vec![range(low, high), range(high, low)], negated),
            false => range(low, high),
        }
    }

    /// Values without columns are shown as an array, and the others as single comparisons.
    pub(super) fn in_list(
        &mut self,
        expr: &ast::Expr,
        operand: &ast::Expr,
        negated: bool,
        list: &[ast::Expr],
    ) -> Fragment {
        let style = self.names.style;
        let symbol = &self.symbol(expr, &[operand], if negated { "<>" } else { "=" });
        let (constants, others): (Vec<_>, Vec<_>) = list.iter().partition(|value| {
            let bound = self.mentions.bound(value);
            bound.is_some_and(|bound| {
                !bound.any(&mut |part| matches!(part.kind, Kind::Var(_) | Kind::Column(_)))
            })
        });
        let types = self.operand_types(expr, &[&constants[..], &others, &[operand]].concat());
        let element = types.first().copied().flatten().filter(|ty| {
            let has_arrays =
                !ty.is_row() && (ty.array().is_some() || self.names.catalog.enum_type(*ty).is_some());
            has_arrays
                && constants.len() > 1
                && list.len() < MAX_OPERANDS
                && !self.is_stored()
                && types
                    .iter()
                    .take(constants.len())
                    .all(|other| *other == Some(*ty))
        });
        let singles = if element.is_some() {
            others
        } else {
            list.iter().collect()
        };
        let mut singles = self.sides(expr, &[&singles[..], &[operand]].concat());
        let [value] = fixed(singles.pop().into_iter().collect());
        if self.is_stored()
            || is_row(operand)
            || list.len() >= MAX_OPERANDS
            || value.text.len() > MAX_REPEATED
        {
            singles.extend(
                constants
                    .iter()
                    .filter(|_| element.is_some())
                    .map(|value| self.expr(value)),
            );
            return style.postfix(
                value,
                &format!("{}IN ({})", when(negated, "NOT "), style.list(singles)),
            );
        }
        let mut tests = Vec::new();
        if let Some(element) = element {
            let is_varchar =
                element.is_text() && self.type_of(operand).is_some_and(|ty| ty.oid == Oid::VARCHAR);
            let element = if is_varchar { Oid::VARCHAR } else { element };
            let values = constants
                .iter()
                .map(|value| self.coerced(value, Some(element)))
                .collect();
            let array = Fragment::atom(format!("ARRAY[{}]", style.list(values)));
            let array = if is_varchar {
                style.cast(array, "text[]")
            } else {
                array
            };
            tests.push(style.quantified(value.clone(), symbol, negated, array));
        }
        tests.extend(
            singles
                .into_iter()
                .map(|other| style.infix(value.clone(), symbol, other)),
        );
        style.connected(tests, negated)
    }

    /// `left IN (query)` and the like.
    pub(super) fn compared_with_query(
        &mut self,
        left: &ast::Expr,
        words: &str,
        query: &ast::Query,
    ) -> Fragment {
        let style = self.names.style;
        let left = match fields_of(left) {
            Some(fields) => {
                let fields = self.expanded_list(fields);
                style.call(when(fields.len() < 2, "ROW"), fields)
            }
            None => self.expr(left),
        };
        Fragment::atom(format!(
            "({} {words} {})",
            style.at(left, OPERAND),
            self.sublink(query)
        ))
    }
}
