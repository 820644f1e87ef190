//! The facts about parameters on which a plan relies, such as that `$1` is NULL.
//!
//! Each question has few possible answers, so a statement needs few plans for all its values.

use meridian_sql_ir::expr::{Env, Expr, Kind, implies};
use meridian_sql_ir::logical::free_columns;
use meridian_sql_types::Datum;

use super::Estimator;
use crate::fold;
use crate::parameters::{depends_only_on_parameters, has_parameter, substitute};

/// A list of IN with so many values is searched through a hash table.
pub(crate) const MIN_HASHED_LIST: usize = 64;

/// A question about the values of the parameters.
#[derive(PartialEq)]
pub(crate) enum Question {
    /// 0 for FALSE, 1 for TRUE, 2 for NULL.
    Truth(Expr),
    IsNull(Expr),
    /// Whether the first condition implies the second, for a partial index.
    Implies(Expr, Expr),
    /// Whether the first expression is the second, which an index has as a key.
    IsKey(Expr, Expr),
    /// The logarithm of a number of rows, to the base 8.
    Magnitude(Expr),
    /// The length of an array, rounded up to a power of two.
    Length(Expr),
    /// Whether an array deserves a hash table.
    IsLong(Expr),
}

impl Question {
    /// `None`: there is no such value. An error is for the executor to raise, if it gets there.
    fn answer(&self, env: &Env) -> Option<usize> {
        let value = |expr: &Expr| expr.eval(&[], env).ok();
        let length = |expr: &Expr| match value(expr)? {
            Datum::Array(array) => Some(array.values.len()),
            _ => Some(0),
        };
        Some(match self {
            Self::Truth(expr) => value(expr)?.as_bool().map_or(2, usize::from),
            Self::IsNull(expr) => usize::from(value(expr)?.is_null()),
            Self::Implies(given, wanted) => {
                let [given, wanted] = [given, wanted].map(|condition| {
                    let mut condition = condition.clone();
                    condition.transform(&mut |node| substitute(node, &env.params));
                    condition
                });
                usize::from(implies(&given, &wanted, &env.context))
            }
            Self::IsKey(given, key) => {
                let mut given = given.clone();
                given.transform(&mut |node| substitute(node, &env.params));
                fold::expression(&mut given, env).ok()?;
                usize::from(given == *key)
            }
            Self::Magnitude(expr) => value(expr)?.as_int()?.max(1).ilog(8) as usize,
            Self::Length(expr) => length(expr)?.next_power_of_two(),
            Self::IsLong(expr) => usize::from(length(expr)? >= MIN_HASHED_LIST),
        })
    }
}

/// Questions with their answers. The plan may be wrong for values that give others.
#[derive(Default)]
pub(crate) struct Facts(Vec<(Question, Option<usize>)>);

impl Facts {
    /// Answers a question, and notes the answer. A generic plan has no values, and gets none.
    pub(crate) fn ask(&mut self, question: Question, env: &Env) -> Option<usize> {
        if env.params.is_empty() {
            return None;
        }
        if let Some((_, answer)) = self.0.iter().find(|(known, _)| *known == question) {
            return *answer;
        }
        let answer = question.answer(env);
        self.0.push((question, answer));
        answer
    }

    pub(super) fn hold(&self, env: &Env) -> bool {
        self.0
            .iter()
            .all(|(question, answer)| question.answer(env) == *answer)
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl Estimator<'_> {
    /// Asks about an expression, if the parameters alone give its value.
    pub(crate) fn ask(&self, question: fn(Expr) -> Question, expr: &Expr) -> Option<usize> {
        if !depends_only_on_parameters(expr) {
            return None;
        }
        self.assumptions
            .borrow_mut()
            .facts
            .ask(question(expr.clone()), self.env)
    }

    /// Whether a condition implies another, if need be thanks to the values of the parameters.
    pub(crate) fn implies(&self, given: &Expr, wanted: &Expr) -> bool {
        if implies(given, wanted, &self.env.context) {
            return true;
        }
        // Each execution repeats the proof, so it gets only the conditions that can take part.
        let (columns, mut parts) = (free_columns(wanted), given.clone().conjuncts());
        parts.retain(|part| !free_columns(part).is_disjoint(&columns));
        if parts.is_empty() || !parts.iter().chain([wanted]).any(has_parameter) {
            return false;
        }
        let question = Question::Implies(Expr::and(parts), wanted.clone());
        self.assumptions.borrow_mut().facts.ask(question, self.env) == Some(1)
    }

    /// Makes a constant of a long array that the parameters give, and so the plan a custom one.
    pub(crate) fn fold_long_array(&self, array: &mut Expr) {
        if !matches!(array.kind, Kind::Array(_))
            && self.ask(Question::IsLong, array) == Some(1)
            && let Some(value) = self.value(array)
        {
            array.kind = Kind::Const(value);
            self.assumptions.borrow_mut().is_custom = true;
        }
    }
}
