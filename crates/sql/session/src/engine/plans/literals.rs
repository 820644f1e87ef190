//! Normalizes the text of a statement: parameters take the place of literals that are mere values.
//!
//! Those are the literals that WHERE compares with, and those that INSERT and UPDATE store. Any
//! other may be a position, a modifier or a pattern, or have to match GROUP BY or the expression of
//! an index, and stays.

use std::fmt::Write;

use meridian_sql_parser::ast::{
    Assignment, ConflictAction, Dml, Expr, ExprKind, FromItem, Literal, Query, QueryBody,
};
use meridian_sql_parser::string_length;
use meridian_sql_types::Oid;
use meridian_sql_types::session::Statement;
use meridian_sql_types::stack::with_stack;

use crate::syntax;

/// Longer statements are rarely repeated.
const MAX_TEXT_BYTES: usize = 8 << 10;

/// What statements have in common that can share their plans.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) struct Normalized {
    pub(super) text: String,
    /// The types of its parameters, as far as they are known.
    pub(super) types: Vec<Oid>,
    /// Whether those stand for literals. Otherwise they are the client's.
    pub(super) has_literals: bool,
}

/// The normalized statement, and the literals that it lacks. `given`: the client's types.
pub(super) fn normalize<'t>(
    statement: &Statement,
    dml: &'t Dml,
    given: &[Oid],
) -> Option<(Normalized, Vec<&'t Literal>)> {
    let source = syntax::source(statement);
    if source.len() > MAX_TEXT_BYTES || !syntax::options(statement).standard_conforming_strings {
        return None;
    }
    let replaced = given
        .is_empty()
        .then(|| replace_literals(statement, dml))
        .flatten();
    Some(replaced.unwrap_or_else(|| {
        let normalized = Normalized {
            text: source.to_owned(),
            types: given.to_vec(),
            has_literals: false,
        };
        (normalized, Vec::new())
    }))
}

/// `None`: it may have parameters of its own.
fn replace_literals<'t>(statement: &Statement, dml: &'t Dml) -> Option<(Normalized, Vec<&'t Literal>)> {
    let mut found = Found(Vec::new());
    found.statement(dml);
    let whole: &str = &statement.text;
    let between = |from: usize, to: usize| whole.get(from..to).filter(|part| !part.contains('$'));
    let mut text = String::with_capacity(statement.source.len() + 4 * found.0.len());
    let (mut types, mut literals, mut end) = (Vec::new(), Vec::new(), statement.source.start);
    for (start, literal) in found.0 {
        let Some((length, ty)) = whole.get(start..).and_then(|rest| written(literal, rest)) else {
            continue;
        };
        text.push_str(between(end, start)?);
        types.push(ty);
        literals.push(literal);
        write!(text, " ${} ", types.len()).ok()?;
        end = start + length;
    }
    text.push_str(between(end, statement.source.end)?);
    let has_literals = !literals.is_empty();
    Some((
        Normalized {
            text,
            types,
            has_literals,
        },
        literals,
    ))
}

/// The length and the type of a literal, if a text begins with it. That of `-(1)` does not.
fn written(literal: &Literal, text: &str) -> Option<(usize, Oid)> {
    match literal {
        Literal::Integer(value) => {
            let sign = usize::from(text.starts_with('-'));
            let length = sign + text.bytes().skip(sign).take_while(u8::is_ascii_digit).count();
            let ty = i32::try_from(*value).map_or(Oid::INT8, |_| Oid::INT4);
            // The digits of `0x0` or `0_0` go on.
            let is_whole = !text
                .get(length..)?
                .starts_with(|next: char| next == '_' || next.is_ascii_alphabetic());
            (is_whole && text.get(..length)?.parse::<i64>() == Ok(*value)).then_some((length, ty))
        }
        Literal::Numeric(digits) => text
            .starts_with(digits.as_str())
            .then_some((digits.len(), Oid::NUMERIC)),
        Literal::String(_) => Some((string_length(text)?, Oid::UNKNOWN)),
        Literal::Null | Literal::Boolean(_) | Literal::BitString(_) => None,
    }
}

/// Literals with their offsets, in the order of the text.
struct Found<'t>(Vec<(usize, &'t Literal)>);

impl<'t> Found<'t> {
    fn statement(&mut self, dml: &'t Dml) {
        match dml {
            Dml::Query(query) => self.query(query),
            Dml::Insert(insert) => {
                if let Some(source) = &insert.source {
                    if let QueryBody::Values(rows) = &source.body {
                        rows.iter().flatten().for_each(|value| _ = self.value(value));
                    }
                    self.query(source);
                }
                if let Some(conflict) = &insert.on_conflict
                    && let ConflictAction::Update { assignments, filter } = &conflict.action
                {
                    self.update(assignments, filter.as_ref());
                }
            }
            Dml::Update(update) => self.update(&update.assignments, update.filter.as_ref()),
            Dml::Delete(delete) => self.conditions(delete.filter.as_slice()),
            Dml::Merge(_) => {}
        }
    }

    fn update(&mut self, assignments: &'t [Assignment], filter: Option<&'t Expr>) {
        for assignment in assignments {
            if let Assignment::Single { target: _, value } = assignment {
                self.value(value);
            }
        }
        if let Some(filter) = filter {
            self.condition(filter);
        }
    }

    fn query(&mut self, query: &'t Query) {
        let QueryBody::Select(select) = &query.body else {
            return;
        };
        for item in &select.from {
            if let FromItem::Subquery {
                query,
                lateral: _,
                alias: _,
            } = item
            {
                with_stack(|| self.query(query));
            }
        }
        self.conditions(select.filter.as_slice());
    }

    fn conditions(&mut self, conditions: &'t [Expr]) {
        conditions.iter().for_each(|condition| self.condition(condition));
    }

    fn condition(&mut self, condition: &'t Expr) {
        with_stack(|| match &condition.kind {
            ExprKind::And(parts) | ExprKind::Or(parts) => self.conditions(parts),
            ExprKind::Not(operand) => self.condition(operand),
            ExprKind::Binary {
                left,
                operator,
                right,
            } if matches!(operator.name.as_str(), "=" | "<>" | "<" | "<=" | ">" | ">=") => {
                self.compared([&**left, &**right]);
            }
            // Each comparison reads such a string as a type of its own, but a parameter has one.
            ExprKind::Between { operand, .. } | ExprKind::InList { operand, .. }
                if matches!(operand.kind, ExprKind::Literal(Literal::String(_))) => {}
            ExprKind::Between {
                operand,
                low,
                high,
                negated: _,
                symmetric: _,
            } => self.compared([&**operand, &**low, &**high]),
            ExprKind::InList {
                operand,
                list,
                negated: _,
            } => self.compared(std::iter::once(&**operand).chain(list)),
            ExprKind::Exists(query)
            | ExprKind::InSubquery {
                query,
                operand: _,
                negated: _,
            } => self.query(query),
            _ => {}
        });
    }

    /// Takes the operands that consist of literals, unless all do, as in `1 = 1`.
    fn compared(&mut self, operands: impl IntoIterator<Item = &'t Expr>) {
        let (first, mut is_constant) = (self.0.len(), true);
        for operand in operands {
            let before = self.0.len();
            if !self.value(operand) {
                self.0.truncate(before);
                is_constant = false;
            }
        }
        if is_constant {
            self.0.truncate(first);
        }
    }

    /// Takes the literals of casts and arithmetic. Returns whether it has no other operands.
    fn value(&mut self, value: &'t Expr) -> bool {
        with_stack(|| match &value.kind {
            ExprKind::Literal(literal) => {
                self.0.push((value.location.0 as usize, literal));
                true
            }
            // Only `::` follows its operand. The grammar has no `date $1`.
            ExprKind::Cast {
                operand,
                type_name: _,
            } if operand.location.0 < value.location.0 => self.value(operand),
            ExprKind::Binary {
                left,
                operator,
                right,
            } if matches!(operator.name.as_str(), "+" | "-" | "*" | "/" | "||") => {
                let is_constant = self.value(left);
                self.value(right) && is_constant
            }
            _ => false,
        })
    }
}
