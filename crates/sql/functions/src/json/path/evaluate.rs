//! Evaluates a jsonpath.
//!
//! Values are followed one by one to the end of the path, as in PostgreSQL, so that the values
//! before an error are known.

use std::borrow::Cow;
use std::cell::Cell;
use std::sync::Arc;

use bigdecimal::ToPrimitive;

use super::copies::Copies;
use super::identities::Identities;
use super::moments::{self, string};
use super::operations::{calculate, call, compare, signed};
use crate::regex::Compiled;
use meridian_sql_types::error::state;
use meridian_sql_types::interrupt::tick;
use meridian_sql_types::memory::size;
use meridian_sql_types::stack::with_stack;
use meridian_sql_types::types::json;
use meridian_sql_types::types::jsonpath::tree::{Method, Node, Path, Step};
use meridian_sql_types::value::Json;
use meridian_sql_types::{Context, SqlError};

/// The limit on the values that an evaluation visits. A short path such as `$.**.**.**` can lead to
/// more than fit into memory.
pub const MAX_VISITS: usize = 10_000_000;

/// Why an evaluation ended early.
#[derive(Debug)]
pub enum Failure {
    /// The data does not fit. Makes a predicate unknown, and can be silenced.
    Data(SqlError),
    /// The query is wrong.
    Query(SqlError),
}

/// What the caller wants to know.
#[derive(Clone, Copy)]
pub enum Goal {
    /// All values.
    Values,
    /// Whether there is one.
    Existence,
}

/// Values that a path leads to.
pub type Items<'a> = Vec<Cow<'a, Json>>;

type Outcome = Result<(), Failure>;

/// What stays the same during an evaluation.
pub struct Evaluation<'a> {
    /// The session.
    pub context: &'a Context,
    /// Whether times without a zone can be compared with those that have one.
    pub uses_time_zone: bool,
    /// The patterns of the path.
    pub patterns: &'a [Arc<Compiled>],
    /// How many more values may be visited, see [`MAX_VISITS`].
    pub visits: Cell<usize>,
    /// For `.keyvalue()`.
    pub identities: Identities,
    /// The memory of what `.keyvalue()` makes, and of copies of that.
    pub copies: Copies,
}

thread_local! {
    /// The keys that all results of `.keyvalue()` share.
    static PAIR_KEYS: [Arc<str>; 3] = ["id", "key", "value"].map(Arc::from);
}

/// What the parts of a path refer to.
#[derive(Clone, Copy)]
struct Scope<'a> {
    root: &'a Json,
    variables: &'a Json,
    /// The value that a filter looks at.
    current: &'a Json,
    /// The length of the array whose subscripts are computed.
    length: usize,
    is_lax: bool,
    /// Whether missing members are skipped.
    skips_missing: bool,
    evaluation: &'a Evaluation<'a>,
}

/// An error in the data.
pub fn fail<T>(code: &'static str, message: impl Into<String>) -> Result<T, Failure> {
    Err(Failure::Data(SqlError::new(code, message)))
}

/// Appends the values that a path leads to. At an error, `found` has those before it.
pub fn evaluate<'a>(
    path: &'a Path,
    goal: Goal,
    root: &'a Json,
    variables: &'a Json,
    evaluation: &'a Evaluation<'a>,
    found: &mut Items<'a>,
) -> Outcome {
    let scope = Scope {
        root,
        variables,
        current: root,
        length: 0,
        is_lax: path.is_lax,
        skips_missing: path.is_lax,
        evaluation,
    };
    match goal {
        Goal::Values => scope.evaluate(&path.root, found),
        Goal::Existence => scope.probe(&path.root, found),
    }
}

/// The elements of an array; another value as it is.
fn elements(item: Cow<'_, Json>) -> Items<'_> {
    tick(item.steps());
    match item {
        Cow::Borrowed(Json::Array(values)) => values.iter().map(Cow::Borrowed).collect(),
        Cow::Owned(Json::Array(values)) => values.into_iter().map(Cow::Owned).collect(),
        other => vec![other],
    }
}

/// The parts of an array or an object.
fn children(item: Cow<'_, Json>) -> Items<'_> {
    tick(item.steps());
    match item {
        Cow::Borrowed(Json::Object(pairs)) => pairs.iter().map(|(_, value)| Cow::Borrowed(value)).collect(),
        Cow::Owned(Json::Object(pairs)) => pairs.into_iter().map(|(_, value)| Cow::Owned(value)).collect(),
        other if matches!(*other, Json::Array(_)) => elements(other),
        _ => Vec::new(),
    }
}

fn member<'a>(item: Cow<'a, Json>, key: &str) -> Option<Cow<'a, Json>> {
    match item {
        Cow::Borrowed(Json::Object(pairs)) => json::field(pairs, key).map(Cow::Borrowed),
        Cow::Owned(Json::Object(pairs)) => {
            tick(pairs.len());
            let pair = pairs.into_iter().find(|(name, _)| **name == *key);
            pair.map(|(_, value)| Cow::Owned(value))
        }
        _ => None,
    }
}

/// One element. Another value counts as an array with this element only.
fn element<'a>(item: &Cow<'a, Json>, at: usize) -> Option<Cow<'a, Json>> {
    match item {
        Cow::Borrowed(Json::Array(values)) => values.get(at).map(Cow::Borrowed),
        Cow::Owned(Json::Array(values)) => values.get(at).cloned().map(Cow::Owned),
        other => (at == 0).then(|| other.clone()),
    }
}

/// What a clone of an item allocates.
#[allow(clippy::ptr_arg, reason = "only an owned item is copied")]
fn owned_bytes(item: &Cow<'_, Json>) -> usize {
    match item {
        Cow::Borrowed(_) => 0,
        Cow::Owned(value) => size::cloned(value),
    }
}

/// What [`element`] allocates.
#[allow(clippy::ptr_arg, reason = "only an owned item is copied")]
fn element_bytes(item: &Cow<'_, Json>, at: usize) -> usize {
    match item {
        Cow::Owned(Json::Array(values)) => values.get(at).map_or(0, size::cloned),
        other => owned_bytes(other),
    }
}

fn is_container(value: &Json) -> bool {
    matches!(value, Json::Array(_) | Json::Object(_))
}

impl<'a> Scope<'a> {
    fn evaluate(self, node: &'a Node, found: &mut Items<'a>) -> Outcome {
        with_stack(|| self.evaluate_node(node, found))
    }

    fn evaluate_node(self, node: &'a Node, found: &mut Items<'a>) -> Outcome {
        match node {
            Node::Root => found.push(Cow::Borrowed(self.root)),
            Node::Current => found.push(Cow::Borrowed(self.current)),
            Node::Last => {
                let last = i64::try_from(self.length).unwrap_or(i64::MAX) - 1;
                found.push(Cow::Owned(Json::Number(last.into())));
            }
            Node::Literal(value) => found.push(Cow::Borrowed(value)),
            Node::Variable(name) => found.push(self.variable(name)?),
            Node::Steps(base, steps) => {
                let mut items = Vec::new();
                let outcome = self.evaluate(base, &mut items);
                for item in items {
                    self.follow(item, steps, self.is_lax, found)?;
                }
                outcome?;
            }
            Node::Arithmetic(first, rest) => found.push(self.arithmetic(first, rest)?),
            Node::Sign(symbol, operand) => {
                for item in self.operands(operand)? {
                    found.push(signed(symbol, item)?);
                }
            }
            predicate => {
                let result = self.test(predicate)?.map_or(Json::Null, Json::Bool);
                found.push(Cow::Owned(result));
            }
        }
        Ok(())
    }

    /// Evaluates for a test of existence. In lax mode, a sign then skips what is no number.
    fn probe(self, node: &'a Node, found: &mut Items<'a>) -> Outcome {
        match node {
            Node::Sign(_, operand) if self.is_lax => {
                found.extend(
                    self.operands(operand)?
                        .into_iter()
                        .filter(|item| matches!(**item, Json::Number(_))),
                );
                Ok(())
            }
            _ => self.evaluate(node, found),
        }
    }

    fn visit(self, values: usize) -> Outcome {
        tick(16 * values);
        let Some(left) = self.evaluation.visits.get().checked_sub(values) else {
            return Err(Failure::Query(
                SqlError::over_limit("jsonpath leads to too many values").hint(format!(
                    "It may visit {MAX_VISITS}. Name the keys instead of .**, or search a part of the value."
                )),
            ));
        };
        self.evaluation.visits.set(left);
        Ok(())
    }

    /// Counts a copy before it is made. No mode hides a lack of memory.
    fn count(self, bytes: usize) -> Outcome {
        let Evaluation { copies, context, .. } = self.evaluation;
        copies.add(bytes, context).map_err(Failure::Query)
    }

    /// Takes a step that may [count](Self::count) copies. Only those in `found` outlive it.
    fn copying(self, found: &mut Items<'a>, step: impl FnOnce(&mut Items<'a>) -> Outcome) -> Outcome {
        let copies = &self.evaluation.copies;
        let (before, known) = (copies.bytes(), found.len());
        let outcome = step(found);
        if copies.bytes() > before {
            copies.lower_to(before + found.iter().skip(known).map(owned_bytes).sum::<usize>());
        }
        outcome
    }

    fn variable(self, name: &str) -> Result<Cow<'a, Json>, Failure> {
        let value = match self.variables {
            Json::Object(pairs) => json::field(pairs, name),
            // The operators have no variables, and take all for null.
            none => Some(none),
        };
        value.map(Cow::Borrowed).ok_or_else(|| {
            Failure::Query(SqlError::new(
                state::UNDEFINED_OBJECT,
                format!("could not find jsonpath variable \"{name}\""),
            ))
        })
    }

    fn arithmetic(self, first: &'a Node, rest: &'a [(&str, Node)]) -> Result<Cow<'a, Json>, Failure> {
        let mut left = self.operands(first)?;
        for (symbol, right) in rest {
            let right = self.operands(right)?;
            left = vec![Cow::Owned(calculate(symbol, &left, &right)?)];
        }
        Ok(left.pop().unwrap_or(Cow::Owned(Json::Null)))
    }

    /// The values of an operand. In lax mode, arrays are unwrapped.
    fn operands(self, node: &'a Node) -> Result<Items<'a>, Failure> {
        let mut items = Vec::new();
        self.evaluate(node, &mut items)?;
        if self.is_lax {
            items = items.into_iter().flat_map(elements).collect();
        }
        Ok(items)
    }

    /// Follows the steps from a value. With `unwraps`, the first step is taken from the elements of
    /// an array if it does not fit the array itself.
    fn follow(self, item: Cow<'a, Json>, steps: &'a [Step], unwraps: bool, found: &mut Items<'a>) -> Outcome {
        self.visit(1)?;
        let Some((step, rest)) = steps.split_first() else {
            found.push(item);
            return Ok(());
        };
        let is_array = matches!(*item, Json::Array(_));
        let is_object = matches!(*item, Json::Object(_));
        let takes_elements = match step {
            Step::Key(_) | Step::AnyKey | Step::Filter(_) | Step::KeyValue | Step::Datetime(_) => true,
            Step::Method(method) => !matches!(method, Method::Size | Method::Type),
            Step::Any(..) | Step::AnyElement | Step::Elements(_) => false,
        };
        if is_array && unwraps && takes_elements {
            return self.follow_all(elements(item), steps, false, found);
        }
        match step {
            Step::Key(key) => match member(item, key) {
                Some(value) => self.follow(value, rest, self.is_lax, found),
                None if self.skips_missing => Ok(()),
                None if is_object => fail(
                    state::SQL_JSON_MEMBER_NOT_FOUND,
                    format!("JSON object does not contain key \"{key}\""),
                ),
                None => fail(
                    state::SQL_JSON_MEMBER_NOT_FOUND,
                    "jsonpath member accessor can only be applied to an object",
                ),
            },
            Step::AnyKey if is_object => self.follow_all(children(item), rest, self.is_lax, found),
            Step::AnyKey if self.skips_missing => Ok(()),
            Step::AnyKey => fail(
                state::SQL_JSON_OBJECT_NOT_FOUND,
                "jsonpath wildcard member accessor can only be applied to an object",
            ),
            Step::AnyElement if is_array || self.is_lax => {
                self.follow_all(elements(item), rest, self.is_lax, found)
            }
            Step::AnyElement if self.skips_missing => Ok(()),
            Step::AnyElement => fail(
                state::SQL_JSON_ARRAY_NOT_FOUND,
                "jsonpath wildcard array accessor can only be applied to an array",
            ),
            Step::Elements(ranges) => self.follow_elements(item, ranges, rest, found),
            Step::Any(first, last) => {
                let scope = Self {
                    skips_missing: true,
                    ..self
                };
                self.copying(found, |found| scope.descend(item, *first, *last, rest, found))
            }
            Step::Filter(condition) => {
                let scope = Scope {
                    current: &item,
                    ..self
                };
                let before = self.evaluation.copies.bytes();
                let result = scope.test(condition)?;
                self.evaluation.copies.lower_to(before);
                if result == Some(true) {
                    self.follow(item, rest, self.is_lax, found)?;
                }
                Ok(())
            }
            Step::KeyValue => self.copying(found, |found| {
                self.follow_all(self.pairs(&item)?, rest, self.is_lax, found)
            }),
            Step::Datetime(template) => {
                // Reading a date takes as long as many other steps.
                self.visit(10)?;
                let moment = moments::read(&item, template.as_deref())?;
                self.follow(Cow::Owned(moment), rest, self.is_lax, found)
            }
            Step::Method(method) => {
                let result = call(*method, item, self.is_lax)?;
                self.follow(result, rest, self.is_lax, found)
            }
        }
    }

    /// `.keyvalue()`: an object for each member.
    fn pairs(self, object: &Json) -> Result<Items<'a>, Failure> {
        let Json::Object(pairs) = object else {
            return fail(
                state::SQL_JSON_OBJECT_NOT_FOUND,
                "jsonpath item method .keyvalue() can only be applied to an object",
            );
        };
        let id = self.evaluation.identities.of(object, [self.root, self.variables]);
        let pair = |(key, value): &(Arc<str>, Json)| {
            let values = [Json::Number(id.into()), Json::String(key.clone()), value.clone()];
            Json::Object(PAIR_KEYS.with(Clone::clone).into_iter().zip(values).collect())
        };
        let frame_bytes = size::cloned(&pair(&(PAIR_KEYS.with(|[key, ..]| key.clone()), Json::Null)));
        // The list of the object is as long as that of the results.
        self.count(size::cloned(object).saturating_add(pairs.len().saturating_mul(frame_bytes)))?;
        Ok(pairs.iter().map(pair).map(Cow::Owned).collect())
    }

    fn follow_all(
        self,
        items: Items<'a>,
        steps: &'a [Step],
        unwraps: bool,
        found: &mut Items<'a>,
    ) -> Outcome {
        for item in items {
            self.follow(item, steps, unwraps, found)?;
        }
        Ok(())
    }

    /// Follows the steps from all parts whose level is in a range. The value itself has level 0.
    fn descend(
        self,
        item: Cow<'a, Json>,
        first: u32,
        last: u32,
        steps: &'a [Step],
        found: &mut Items<'a>,
    ) -> Outcome {
        let only_leaves = first == u32::MAX;
        // What is left to visit, the next one last.
        let mut open = vec![(item, 0)];
        while let Some((item, level)) = open.pop() {
            self.visit(1)?;
            let parts = if level < last && is_container(&item) {
                self.count(owned_bytes(&item))?;
                children(item.clone())
            } else {
                Vec::new()
            };
            if level >= first || only_leaves && level > 0 && !is_container(&item) {
                self.follow(item, steps, self.is_lax, found)?;
            }
            open.extend(parts.into_iter().rev().map(|part| (part, level + 1)));
        }
        Ok(())
    }

    fn follow_elements(
        self,
        item: Cow<'a, Json>,
        ranges: &'a [(Node, Option<Node>)],
        steps: &'a [Step],
        found: &mut Items<'a>,
    ) -> Outcome {
        let length = match item.as_ref() {
            Json::Array(values) => values.len(),
            _ if self.is_lax => 1,
            _ => {
                return fail(
                    state::SQL_JSON_ARRAY_NOT_FOUND,
                    "jsonpath array accessor can only be applied to an array",
                );
            }
        };
        let scope = Self { length, ..self };
        let end = i64::try_from(length).unwrap_or(i64::MAX);
        for (from, to) in ranges {
            let from = scope.subscript(from)?;
            let to = to.as_ref().map_or(Ok(from), |to| scope.subscript(to))?;
            if !self.skips_missing && (from < 0 || from > to || to >= end) {
                return fail(
                    state::INVALID_SQL_JSON_SUBSCRIPT,
                    "jsonpath array subscript is out of bounds",
                );
            }
            for at in (from.max(0)..(to + 1).min(end)).filter_map(|at| usize::try_from(at).ok()) {
                self.copying(found, |found| {
                    self.count(element_bytes(&item, at))?;
                    element(&item, at).map_or(Ok(()), |item| self.follow(item, steps, self.is_lax, found))
                })?;
            }
        }
        Ok(())
    }

    fn subscript(self, node: &'a Node) -> Result<i64, Failure> {
        let mut items = Vec::new();
        self.evaluate(node, &mut items)?;
        let [item] = items.as_slice() else {
            return fail(
                state::INVALID_SQL_JSON_SUBSCRIPT,
                "jsonpath array subscript is not a single numeric value",
            );
        };
        let Json::Number(number) = item.as_ref() else {
            return fail(
                state::INVALID_SQL_JSON_SUBSCRIPT,
                "jsonpath array subscript is not a single numeric value",
            );
        };
        match number.with_scale(0).to_i32() {
            Some(index) => Ok(index.into()),
            None => fail(
                state::INVALID_SQL_JSON_SUBSCRIPT,
                "jsonpath array subscript is out of integer range",
            ),
        }
    }

    /// The result of a predicate; `None`: unknown.
    fn test(self, node: &'a Node) -> Result<Option<bool>, Failure> {
        Ok(match node {
            Node::And(parts) => with_stack(|| self.decide(parts, false))?,
            Node::Or(parts) => with_stack(|| self.decide(parts, true))?,
            Node::Not(inner) => with_stack(|| self.test(inner))?.map(|result| !result),
            Node::IsUnknown(inner) => Some(with_stack(|| self.test(inner))?.is_none()),
            Node::Exists(inner) => {
                let mut items = Vec::new();
                match self.probe(inner, &mut items) {
                    Err(Failure::Query(error)) => return Err(Failure::Query(error)),
                    Err(Failure::Data(_)) if items.is_empty() || !self.is_lax => None,
                    _ => Some(!items.is_empty()),
                }
            }
            Node::Compare(symbol, left, right) => {
                let zone = self.evaluation.uses_time_zone.then_some(self.evaluation.context);
                self.any_pair(left, right, |a, b| compare(symbol, a, b, zone))?
            }
            Node::StartsWith(left, right) => self.any_pair(left, right, |a, b| {
                Ok(string(a).zip(string(b)).map(|(a, b)| a.starts_with(b)))
            })?,
            Node::Matches(left, index) => self.any_pair(left, &Node::Literal(Json::Null), |a, _| {
                let both = self.evaluation.patterns.get(*index).zip(string(a));
                let matches = both.map(|(regex, text)| regex.is_match(self.evaluation.context, text));
                matches.transpose().map_err(Failure::Query)
            })?,
            _ => None,
        })
    }

    /// Short-circuits predicates: one with this value decides.
    fn decide(self, parts: &'a [Node], decisive: bool) -> Result<Option<bool>, Failure> {
        let mut result = Some(!decisive);
        for part in parts {
            match self.test(part)? {
                None => result = None,
                Some(found) if found == decisive => return Ok(Some(decisive)),
                Some(_) => {}
            }
        }
        Ok(result)
    }

    /// Whether a condition holds for any pair of the values on both sides.
    fn any_pair(
        self,
        left: &'a Node,
        right: &Node,
        condition: impl Fn(&Json, &Json) -> Result<Option<bool>, Failure>,
    ) -> Result<Option<bool>, Failure> {
        let scope: Scope<'_> = self;
        let (left, right) = match (scope.operands(left), scope.operands(right)) {
            (Ok(left), Ok(right)) => (left, right),
            (Err(Failure::Query(error)), _) | (_, Err(Failure::Query(error))) => {
                return Err(Failure::Query(error));
            }
            _ => return Ok(None),
        };
        let mut result = Some(false);
        for a in &left {
            self.visit(right.len())?;
            for b in &right {
                tick(a.steps() + b.steps());
                match condition(a, b)? {
                    Some(true) if self.is_lax => return Ok(Some(true)),
                    Some(true) => result = result.and(Some(true)),
                    Some(false) => {}
                    None if self.is_lax => result = None,
                    None => return Ok(None),
                }
            }
        }
        Ok(result)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use meridian_sql_types::types::jsonpath::parse;

    #[test]
    fn bounds_how_many_values_are_visited() {
        let value = json::parse("[1, 2, 3]").unwrap();
        let run = |path, visits| {
            let (path, context) = (parse(path).unwrap(), Context::default());
            let evaluation = Evaluation {
                context: &context,
                uses_time_zone: false,
                patterns: &[],
                visits: Cell::new(visits),
                identities: Identities::default(),
                copies: Copies::default(),
            };
            evaluate(
                &path,
                Goal::Values,
                &value,
                &Json::Null,
                &evaluation,
                &mut Vec::new(),
            )
            .is_ok()
        };
        assert!(run("$[*]", 4));
        assert!(!run("$[*]", 3));
        assert!(run("$.**.**", 50));
        assert!(!run("$.**.**.**.**", 50));
        assert!(!run("$[*] == $[*]", 5));
    }
}
