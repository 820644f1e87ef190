//! Chooses the index through which a table is read.

use std::sync::Arc;

use meridian_sql_ir::catalog::{Index, Table};
use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::function::Comparison;
use meridian_sql_ir::plan::{TableScan, has_uneven_padding};
use meridian_sql_types::{Datum, Oid, Type};

use crate::properties::{comparison, is_row_independent, widened};

/// What a boolean column must equal if it is a condition itself.
static TRUE: Expr = Expr {
    kind: Kind::Const(Datum::Bool(true)),
    ty: Type {
        oid: Oid::BOOL,
        modifier: -1,
    },
};

/// What a condition says about a column.
#[derive(Clone, Copy)]
struct Restriction<'a> {
    /// The position of the condition.
    condition: usize,
    /// The id of the table's column.
    column: u32,
    /// `None`: it equals an element of the value.
    operator: Option<Comparison>,
    value: &'a Expr,
}

/// The restrictions that an index can serve.
#[derive(Default)]
struct Path<'a> {
    index: usize,
    equal: Vec<Restriction<'a>>,
    any: Option<Restriction<'a>>,
    from: Option<Restriction<'a>>,
    to: Option<Restriction<'a>>,
    score: usize,
}

/// The best scan for lowered conditions. Leaves those that still have to be evaluated.
pub(crate) fn choose(table: &Arc<Table>, conditions: &mut Vec<Expr>) -> TableScan {
    best(table, conditions, &|_| true).unwrap_or_else(|| TableScan::all(table.clone()))
}

/// The same among the scans that look up a value of the nearest enclosing row.
pub(crate) fn choose_lookup(table: &Arc<Table>, conditions: &mut Vec<Expr>) -> Option<TableScan> {
    let is_key = |equal: &Restriction<'_>| {
        equal
            .value
            .any(&mut |node| matches!(node.kind, Kind::Outer(0, _)))
    };
    best(table, conditions, &|path| path.equal.iter().any(is_key))
}

/// Removes the conditions that the scan guarantees. Ranges stay: they may include NULLs.
fn best(
    table: &Arc<Table>,
    conditions: &mut Vec<Expr>,
    is_eligible: &dyn Fn(&Path<'_>) -> bool,
) -> Option<TableScan> {
    let restrictions: Vec<_> = conditions
        .iter()
        .enumerate()
        .filter_map(|(position, condition)| restriction(table, position, condition))
        .collect();
    let indexes = table
        .indexes
        .iter()
        .enumerate()
        .filter(|(_, index)| index.has_all_rows());
    let paths = indexes.map(|(position, index)| path(position, index, &restrictions));
    // Of equal ones the first wins. The primary index needs no second read.
    let path = paths
        .filter(|path| path.score > 0 && is_eligible(path))
        .rev()
        .max_by_key(|path| path.score)?;
    let bound = |bound: Restriction<'_>| {
        let is_included = matches!(
            bound.operator,
            Some(Comparison::LessOrEqual | Comparison::GreaterOrEqual)
        );
        (bound.value.clone(), is_included)
    };
    let scan = TableScan {
        index: path.index,
        equal: path.equal.iter().map(|equal| equal.value.clone()).collect(),
        any: path.any.map(|any| any.value.clone()),
        from: path.from.map(bound),
        to: path.to.map(bound),
        ..TableScan::all(table.clone())
    };
    let served: Vec<usize> = path
        .equal
        .iter()
        .chain(&path.any)
        .map(|served| served.condition)
        .collect();
    let mut positions = 0..;
    conditions.retain(|_| {
        positions
            .next()
            .is_some_and(|position| !served.contains(&position))
    });
    Some(scan)
}

fn path<'a>(position: usize, index: &Index, restrictions: &[Restriction<'a>]) -> Path<'a> {
    use Comparison::{Equal, Greater, GreaterOrEqual, Less, LessOrEqual};
    let mut path = Path {
        index: position,
        ..Path::default()
    };
    for key in &index.columns {
        let find = |operators: &[Option<Comparison>]| {
            restrictions
                .iter()
                .rfind(|found| found.column == key.column && operators.contains(&found.operator))
                .copied()
        };
        if let Some(equal) = find(&[Some(Equal)]) {
            path.equal.push(equal);
            continue;
        }
        // After a prefix, one range is cheaper than many, but not cheaper than single keys.
        let completes_key = index.is_unique && path.equal.len() + 1 == index.columns.len();
        path.any = find(&[None]).filter(|_| path.equal.is_empty() || completes_key);
        if path.any.is_none() {
            path.from = find(&[Some(Greater), Some(GreaterOrEqual)]);
            path.to = find(&[Some(Less), Some(LessOrEqual)]);
        }
        break;
    }
    let last = match (path.any, path.from, path.to) {
        _ if index.is_unique && path.equal.len() == index.columns.len() => 100,
        (Some(_), ..) => 8,
        (None, Some(_), Some(_)) => 5,
        (None, None, None) => 0,
        _ => 3,
    };
    path.score = 10 * path.equal.len() + last;
    path
}

fn restriction<'a>(table: &Table, position: usize, condition: &'a Expr) -> Option<Restriction<'a>> {
    let (key, operator, value) = match &condition.kind {
        Kind::Column(_) => (condition, Some(Comparison::Equal), &TRUE),
        Kind::Quantified {
            left,
            array,
            function,
            is_all: false,
        } if function.comparison == Some(Comparison::Equal) => (&**left, None, &**array),
        _ => match comparison(condition)? {
            (operator, a, b) if is_row_independent(b) => (a, Some(operator), b),
            (operator, a, b) => (b, Some(operator.commuted()), a),
        },
    };
    let column = table.columns.get(key_column(key)?)?;
    (!has_uneven_padding(column.ty) && is_row_independent(value)).then_some(Restriction {
        condition: position,
        column: column.id,
        operator,
        value,
    })
}

/// The position of the column whose stored values are equal and ordered like the expression.
pub(crate) fn key_column(mut expr: &Expr) -> Option<usize> {
    while let Some(input) = widened(expr) {
        expr = input;
    }
    match expr.kind {
        Kind::Column(position) => Some(position),
        _ => None,
    }
}
