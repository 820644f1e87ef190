//! The reference evaluator: loops over all rows, without a plan. It follows the text of the
//! standard, as simply as possible.

use crate::query::{
    Aggregate, Body, COLUMNS, Comparison, Expr, From, JoinKind, Query, Select, SetKind, Value,
};

pub type Row = Vec<Value>;
pub type Table = Vec<Row>;

/// The present row of each relation, by alias.
pub type Scope = Vec<(usize, Row)>;

/// The rows of a query. `outer`: the rows of the enclosing queries.
pub fn query(query: &Query, tables: &[Table], outer: &Scope) -> Vec<Row> {
    let mut rows = body(&query.body, tables, outer);
    sort(&mut rows, &query.order);
    let rows = rows.into_iter().skip(query.offset);
    rows.take(query.limit.unwrap_or(usize::MAX)).collect()
}

/// Sorts rows as ORDER BY does.
pub fn sort(rows: &mut [Row], order: &[(usize, bool, bool)]) {
    rows.sort_by(|a, b| compare(a, b, order));
}

pub fn compare(a: &Row, b: &Row, order: &[(usize, bool, bool)]) -> std::cmp::Ordering {
    let mut all = order.iter().map(|(column, is_descending, nulls_first)| {
        let (a, b) = (&a[*column], &b[*column]);
        if *a == Value::Null || *b == Value::Null {
            let order = a.cmp(b);
            return if *nulls_first { order.reverse() } else { order };
        }
        if *is_descending { b.cmp(a) } else { a.cmp(b) }
    });
    all.find(|order| order.is_ne())
        .unwrap_or(std::cmp::Ordering::Equal)
}

fn body(body_: &Body, tables: &[Table], outer: &Scope) -> Vec<Row> {
    let (kind, is_all, left, right) = match body_ {
        Body::Select(found) => return select(found, tables, outer),
        Body::Set(kind, is_all, left, right) => (kind, is_all, left, right),
    };
    let (left, mut right) = (body(left, tables, outer), body(right, tables, outer));
    let mut rows = Vec::new();
    match kind {
        SetKind::Union => rows.extend(left.into_iter().chain(right)),
        // Each row on the right matches one on the left.
        SetKind::Intersect | SetKind::Except => {
            if !is_all {
                right = distinct(right);
            }
            for row in if *is_all { left } else { distinct(left) } {
                let index = right.iter().position(|other| *other == row);
                if let Some(index) = index {
                    right.remove(index);
                }
                if index.is_some() == (*kind == SetKind::Intersect) {
                    rows.push(row);
                }
            }
        }
    }
    if *is_all { rows } else { distinct(rows) }
}

fn distinct(rows: Vec<Row>) -> Vec<Row> {
    let mut kept: Vec<Row> = Vec::new();
    for row in rows {
        if !kept.contains(&row) {
            kept.push(row);
        }
    }
    kept
}

fn select(select: &Select, tables: &[Table], outer: &Scope) -> Vec<Row> {
    let mut scopes = vec![outer.clone()];
    for relation in &select.from {
        let all = from(relation, tables, outer);
        scopes = scopes
            .iter()
            .flat_map(|left| all.iter().map(|right| [left.clone(), right.clone()].concat()))
            .collect();
    }
    if let Some(filter) = &select.filter {
        scopes.retain(|scope| holds(filter, tables, scope));
    }
    let groups: Vec<Vec<Scope>> = match &select.group {
        None => scopes.into_iter().map(|scope| vec![scope]).collect(),
        Some(keys) => group(keys, scopes, tables),
    };
    let mut rows = Vec::new();
    for group in groups {
        let scope = group.first().unwrap_or(outer);
        let having = select.having.as_ref();
        if having.is_none_or(|having| evaluate(having, tables, scope, &group) == Value::Bool(true)) {
            let items = select
                .items
                .iter()
                .map(|item| evaluate(item, tables, scope, &group));
            rows.push(items.collect());
        }
    }
    if select.is_distinct { distinct(rows) } else { rows }
}

fn group(keys: &[Expr], scopes: Vec<Scope>, tables: &[Table]) -> Vec<Vec<Scope>> {
    let mut groups: Vec<(Row, Vec<Scope>)> = Vec::new();
    if keys.is_empty() {
        groups.push((Vec::new(), Vec::new()));
    }
    for scope in scopes {
        let values: Row = keys
            .iter()
            .map(|key| evaluate(key, tables, &scope, &[]))
            .collect();
        match groups.iter_mut().find(|(known, _)| *known == values) {
            Some((_, group)) => group.push(scope),
            None => groups.push((values, vec![scope])),
        }
    }
    groups.into_iter().map(|(_, group)| group).collect()
}

/// The rows of a relation, without the outer ones.
fn from(relation: &From, tables: &[Table], outer: &Scope) -> Vec<Scope> {
    let named = |rows: Vec<Row>, alias: usize| rows.into_iter().map(|row| vec![(alias, row)]).collect();
    let (kind, left, right, on) = match relation {
        From::Table(table, alias) => return named(tables[*table].clone(), *alias),
        From::Derived(found, alias) => return named(query(found, tables, outer), *alias),
        From::Join(kind, left, right, on) => (kind, left, right, on),
    };
    let (lefts, rights) = (from(left, tables, outer), from(right, tables, outer));
    let mut joined = Vec::new();
    let mut used = vec![false; rights.len()];
    for one in &lefts {
        let mut is_used = false;
        for (index, other) in rights.iter().enumerate() {
            let both = [one.clone(), other.clone()].concat();
            if holds(on, tables, &[outer.clone(), both.clone()].concat()) {
                joined.push(both);
                is_used = true;
                used[index] = true;
            }
        }
        if !is_used && matches!(kind, JoinKind::Left | JoinKind::Full) {
            joined.push([one.clone(), nulls(right)].concat());
        }
    }
    for (other, is_used) in rights.into_iter().zip(used) {
        if !is_used && matches!(kind, JoinKind::Right | JoinKind::Full) {
            joined.push([nulls(left), other].concat());
        }
    }
    joined
}

/// The row of a relation that an outer join did not find.
fn nulls(relation: &From) -> Scope {
    match relation {
        From::Table(_, alias) | From::Derived(_, alias) => vec![(*alias, vec![Value::Null; COLUMNS.len()])],
        From::Join(_, left, right, _) => [nulls(left), nulls(right)].concat(),
    }
}

/// Whether a predicate is true, and not NULL.
pub fn holds(condition: &Expr, tables: &[Table], scope: &Scope) -> bool {
    evaluate(condition, tables, scope, &[]) == Value::Bool(true)
}

/// The value of an expression. `group`: the rows that aggregates read.
pub fn evaluate(expr: &Expr, tables: &[Table], scope: &Scope, group: &[Scope]) -> Value {
    let eval = |expr: &Expr| evaluate(expr, tables, scope, group);
    match expr {
        Expr::Column(alias, column) => {
            let found = scope.iter().find(|(known, _)| known == alias);
            found.unwrap().1[*column].clone()
        }
        Expr::Value(value, _) => value.clone(),
        Expr::Add(a, b) => match (eval(a), eval(b)) {
            (Value::Int(a), Value::Int(b)) => Value::Int(a + b),
            _ => Value::Null,
        },
        Expr::Compare(Comparison::IsDistinct, a, b) => Value::Bool(eval(a) != eval(b)),
        Expr::Compare(comparison, a, b) => match (eval(a), eval(b)) {
            (Value::Null, _) | (_, Value::Null) => Value::Null,
            (a, b) => Value::Bool(match comparison {
                Comparison::Equal => a == b,
                Comparison::NotEqual | Comparison::IsDistinct => a != b,
                Comparison::Less => a < b,
                Comparison::LessOrEqual => a <= b,
            }),
        },
        Expr::And(a, b) => not(or(not(eval(a)), not(eval(b)))),
        Expr::Or(a, b) => or(eval(a), eval(b)),
        Expr::Not(a) => not(eval(a)),
        Expr::IsNull(a) => Value::Bool(eval(a) == Value::Null),
        Expr::Coalesce(a, b) => match eval(a) {
            Value::Null => eval(b),
            value => value,
        },
        Expr::Case(condition, a, b) => match eval(condition) {
            Value::Bool(true) => eval(a),
            _ => eval(b),
        },
        Expr::InList(a, list) => is_in(&eval(a), list.iter().map(eval)),
        Expr::InQuery(a, found) => {
            let rows = query(found, tables, scope);
            is_in(&eval(a), rows.into_iter().map(|row| row[0].clone()))
        }
        Expr::Exists(found) => Value::Bool(!query(found, tables, scope).is_empty()),
        Expr::Scalar(found) => query(found, tables, scope)[0][0].clone(),
        Expr::Aggregate(aggregate, argument, is_distinct) => {
            let value = |scope: &Scope| match argument {
                None => vec![Value::Int(1)],
                Some(argument) => vec![evaluate(argument, tables, scope, &[])],
            };
            let mut rows: Vec<Row> = group.iter().map(value).collect();
            rows.retain(|row| row[0] != Value::Null);
            if *is_distinct {
                rows = distinct(rows);
            }
            let values = rows.into_iter().map(|row| row[0].clone());
            let sum = |values: &mut dyn Iterator<Item = Value>| {
                values.fold(0, |sum, value| match value {
                    Value::Int(value) => sum + value,
                    _ => sum,
                })
            };
            match aggregate {
                Aggregate::Count => Value::Int(values.count().try_into().unwrap()),
                Aggregate::Sum if values.len() == 0 => Value::Null,
                Aggregate::Sum => Value::Int(sum(&mut { values })),
                Aggregate::Min => values.min().unwrap_or(Value::Null),
                Aggregate::Max => values.max().unwrap_or(Value::Null),
            }
        }
    }
}

fn not(value: Value) -> Value {
    match value {
        Value::Bool(value) => Value::Bool(!value),
        _ => Value::Null,
    }
}

fn or(a: Value, b: Value) -> Value {
    match (a, b) {
        (Value::Bool(true), _) | (_, Value::Bool(true)) => Value::Bool(true),
        (Value::Bool(false), Value::Bool(false)) => Value::Bool(false),
        _ => Value::Null,
    }
}

fn is_in(value: &Value, list: impl Iterator<Item = Value>) -> Value {
    let equal = list.map(|other| match (value, &other) {
        (Value::Null, _) | (_, Value::Null) => Value::Null,
        _ => Value::Bool(*value == other),
    });
    equal.fold(Value::Bool(false), or)
}
