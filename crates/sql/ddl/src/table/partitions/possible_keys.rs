//! Which values of a partition key the valid constraints of a table admit.
//!
//! Invariant: the key of every row is in one of the cells. So a condition that is not understood,
//! or is too much work, admits all values. Unlike the predicate of an index, a CHECK constraint
//! also admits the rows for which it is NULL.

use std::ops::Range;

use meridian_sql_ir::catalog::partition::KeyPart;
use meridian_sql_ir::catalog::{Table, is_legacy_definition};
use meridian_sql_ir::expr::{Env, Expr, Kind};
use meridian_sql_ir::function::{Comparison, Volatility};
use meridian_sql_optimizer::unwidened;
use meridian_sql_types::stack::with_stack;
use meridian_sql_types::{Datum, SqlResult};

use crate::Ddl;

/// AND multiplies the cells of its operands. So many pairs are intersected for one key.
const MAX_PAIRS: usize = 100_000;

/// A place in the order of a part of a key.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Mark {
    Min,
    /// As the part encodes it, and so in the order of the bounds.
    Value(Vec<u8>),
    Max,
    Null,
}

/// The gap before a mark, or with `true` the one after it.
pub(super) type Edge = (Mark, bool);
/// The keys of which each part is within its span.
pub(super) type Cell = Vec<Range<Edge>>;

const ANY: Range<Edge> = (Mark::Min, false)..(Mark::Null, true);
const NULL: Range<Edge> = (Mark::Null, false)..(Mark::Null, true);
pub(super) const NOT_NULL: Range<Edge> = (Mark::Min, false)..(Mark::Max, true);

impl Ddl<'_> {
    /// The cells for the rows of a leaf, under the partition key of one of its ancestors.
    pub(super) fn possible_keys(&self, leaf: &Table, parent: &Table) -> SqlResult<Vec<Cell>> {
        let mut parts = Vec::new();
        for part in parent.partition_key.iter().flat_map(|key| &key.parts) {
            let mut own = part.key.clone();
            own.column = leaf.ids_like(parent, &[own.column]).pop().unwrap_or_default();
            parts.push((part, self.key_value(leaf, &own)?));
        }
        let is_required = |value: &Expr| match value.kind {
            Kind::Column(at) => leaf.columns.get(at).is_some_and(|column| column.not_null),
            _ => false,
        };
        let spans = parts.iter().map(|(_, value)| match is_required(value) {
            true => NOT_NULL,
            false => ANY,
        });
        let mut cells: Vec<Cell> = vec![spans.collect()];
        let mut reader = Reader {
            parts,
            env: &self.env(),
            pairs_left: MAX_PAIRS,
        };
        // The literals of a legacy definition may mean other values in each session.
        let reliable =
            (leaf.checks.iter()).filter(|it| !it.is_unchecked && !is_legacy_definition(&it.condition));
        for check in reliable {
            let condition = self.binder().stored_expression(&check.condition, leaf);
            for conjunct in condition.map(Expr::conjuncts).unwrap_or_default() {
                let admitted = reader.cells(&conjunct, true);
                cells = reader.both(cells, admitted);
            }
        }
        Ok(cells)
    }
}

/// The keys that are in two cells. `None`: there are none.
pub(super) fn intersection(a: &Cell, b: &Cell) -> Option<Cell> {
    let common = a.iter().zip(b).map(|(a, b)| {
        let (start, end) = (Ord::max(&a.start, &b.start), Ord::min(&a.end, &b.end));
        (start < end).then(|| start.clone()..end.clone())
    });
    common.collect()
}

/// Turns conditions into cells.
struct Reader<'a> {
    /// The parts of the key, each with its value over the row of the leaf.
    parts: Vec<(&'a KeyPart, Expr)>,
    env: &'a Env,
    pairs_left: usize,
}

impl Reader<'_> {
    /// The keys of the rows for which a condition is `wanted` or NULL. `None`: all.
    fn cells(&mut self, condition: &Expr, wanted: bool) -> Option<Vec<Cell>> {
        with_stack(|| match &condition.kind {
            Kind::Not(negated) => self.cells(negated, !wanted),
            Kind::And(operands) | Kind::Or(operands) => {
                let each = Vec::from_iter(operands.iter().map(|operand| self.cells(operand, wanted)));
                self.connected(each, matches!(condition.kind, Kind::And(_)) == wanted)
            }
            // BETWEEN shares its operand.
            Kind::Let { value, body } => self.cells(&inlined(body, value)?, wanted),
            Kind::IsNull(tested) => {
                let span = if wanted { NULL } else { NOT_NULL };
                Some(vec![self.cell(self.position(tested)?, span)])
            }
            Kind::Quantified {
                left,
                array,
                function,
                is_all,
            } => {
                let Datum::Array(list) = self.constant(array)? else {
                    return None;
                };
                let (at, operator) = (self.position(left)?, function.comparison?);
                if operator.is_ordering() {
                    return None;
                }
                let each = Vec::from_iter(
                    list.values
                        .iter()
                        .map(|it| self.compared(at, operator, it, wanted)),
                );
                self.connected(each, *is_all == wanted)
            }
            _ => match self.position(condition) {
                Some(at) => self.compared(at, Comparison::Equal, &Datum::Bool(true), wanted),
                None => {
                    let (function, a, b) = condition.as_binary()?;
                    let operator = function.comparison?;
                    self.comparison(a, operator, b, wanted)
                        .or_else(|| self.comparison(b, operator.commuted(), a, wanted))
                }
            },
        })
    }

    /// The keys that are in all of some sets, or else in any.
    fn connected(&mut self, sets: Vec<Option<Vec<Cell>>>, needs_all: bool) -> Option<Vec<Cell>> {
        if needs_all {
            let whole = vec![vec![ANY; self.parts.len()]];
            return Some(sets.into_iter().fold(whole, |known, set| self.both(known, set)));
        }
        let sets: Vec<Vec<Cell>> = sets.into_iter().collect::<Option<_>>()?;
        Some(distinct(sets.concat()))
    }

    fn both(&mut self, known: Vec<Cell>, further: Option<Vec<Cell>>) -> Vec<Cell> {
        let Some(further) = further else { return known };
        let pairs = known.len().saturating_mul(further.len());
        let Some(left) = self.pairs_left.checked_sub(pairs) else {
            return known;
        };
        self.pairs_left = left;
        let common = (known.iter()).flat_map(|a| further.iter().filter_map(move |b| intersection(a, b)));
        distinct(common.collect())
    }

    /// [`Self::cells`] for `key operator value`. An order counts only if it is that of the bounds.
    fn comparison(&self, key: &Expr, operator: Comparison, value: &Expr, wanted: bool) -> Option<Vec<Cell>> {
        self.parts.iter().enumerate().find_map(|(at, (part, own))| {
            let value =
                if !part.key.form.is_deterministic() || operator.is_ordering() && part.ordered_by.is_some() {
                    part.collated_text(key).filter(|text| is_part(text, own))?;
                    part.text_with_sort_key(&self.constant(value)?)?
                } else {
                    self.constant(is_part(key, own).then_some(value)?)?
                };
            self.compared(at, operator, &value, wanted)
        })
    }

    /// The same for the part at this position.
    fn compared(&self, at: usize, operator: Comparison, value: &Datum, wanted: bool) -> Option<Vec<Cell>> {
        use Comparison::{Equal, Greater, GreaterOrEqual, Less, LessOrEqual, NotEqual};
        if value.is_null() {
            return None;
        }
        let mark = Mark::Value(self.parts.get(at)?.0.encode(value, &self.env.context).ok()?);
        let (before, after) = ((mark.clone(), false), (mark, true));
        let Range { start, end } = NOT_NULL;
        let spans = match (operator, wanted) {
            (Equal, true) | (NotEqual, false) => vec![before..after, NULL],
            (NotEqual, true) | (Equal, false) => vec![start..before, after..end, NULL],
            (Less, true) | (GreaterOrEqual, false) => vec![start..before, NULL],
            (LessOrEqual, true) | (Greater, false) => vec![start..after, NULL],
            (Greater, true) | (LessOrEqual, false) => vec![after..end, NULL],
            (GreaterOrEqual, true) | (Less, false) => vec![before..end, NULL],
        };
        Some(spans.into_iter().map(|span| self.cell(at, span)).collect())
    }

    fn cell(&self, at: usize, span: Range<Edge>) -> Cell {
        let own = |position| if position == at { span.clone() } else { ANY };
        (0..self.parts.len()).map(own).collect()
    }

    /// The position of the part that an expression is.
    fn position(&self, value: &Expr) -> Option<usize> {
        self.parts.iter().position(|(_, own)| is_part(value, own))
    }

    /// The value of an expression, if it has been the same for all rows in all sessions.
    fn constant(&self, value: &Expr) -> Option<Datum> {
        let varies = value.any(&mut |node| {
            matches!(node.kind, Kind::Column(_) | Kind::Var(_) | Kind::Operand)
                || node.own_volatility() != Volatility::Immutable
        });
        (!varies && !value.can_wait()).then(|| value.eval(&[], self.env).ok())?
    }
}

/// Records and arrays are left out. Their tests look at NULLs and collations within them.
fn is_part(value: &Expr, part: &Expr) -> bool {
    let (value, part) = (bare(value), bare(part));
    let is_same = matches!((&value.kind, &part.kind), (Kind::Column(a), Kind::Column(b)) if a == b);
    (is_same || value == part) && !part.ty.oid.is_row() && part.ty.oid.element().is_none()
}

/// An expression without what changes neither its values nor their encoding.
fn bare(mut value: &Expr) -> &Expr {
    while let Kind::Collate(input, _) = &unwidened(value).kind {
        value = input;
    }
    unwidened(value)
}

/// The body of a `Let` with its value for the operand. `None`: it has operands of its own.
fn inlined(body: &Expr, value: &Expr) -> Option<Expr> {
    if body.any(&mut |node| matches!(node.kind, Kind::Let { .. } | Kind::Each { .. })) {
        return None;
    }
    let mut body = body.clone();
    body.replace(&mut |node| matches!(node.kind, Kind::Operand).then(|| value.clone()));
    Some(body)
}

fn distinct(mut cells: Vec<Cell>) -> Vec<Cell> {
    fn edges(cell: &Cell) -> impl Iterator<Item = (&Edge, &Edge)> {
        cell.iter().map(|span| (&span.start, &span.end))
    }
    cells.sort_by(|a, b| edges(a).cmp(edges(b)));
    cells.dedup();
    cells
}
