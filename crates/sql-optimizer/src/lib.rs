//! Makes plans fast: filters move to where rows come from, joins find their keys, and tables are
//! read through the index that fits best.
#![forbid(unsafe_code)]

mod leakproof;
mod needed;

use std::sync::Arc;

use meridian_sql_ir::catalog::Table;
use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::plan::{Join, JoinKind, Operation, Plan, SortKey, TableScan, lift, shift_outer};
use meridian_sql_types::stack::with_stack;
use meridian_sql_types::{Datum, Oid};

/// A plan with the same rows that does less work.
pub fn optimize(plan: Plan) -> Plan {
    let mut plan = push(plan, Vec::new());
    needed::choose(&mut plan);
    plan
}

/// Moves conditions into a plan.
fn push(plan: Plan, conditions: Vec<Expr>) -> Plan {
    with_stack(|| push_into(plan, conditions))
}

fn push_into(plan: Plan, mut conditions: Vec<Expr>) -> Plan {
    match plan {
        Plan::Filter(input, condition) => {
            let mut all = condition.conjuncts();
            all.append(&mut conditions);
            push(*input, all)
        }
        Plan::Scan(scan) => Plan::Scan(access_path(scan, conditions)),
        Plan::Join(join) => push_join(*join, conditions),
        Plan::Project(input, exprs) => {
            let is_simple = |condition: &Expr| {
                let is_plain = |place: usize| {
                    let expr = exprs.get(place);
                    expr.is_some_and(|expr| {
                        matches!(expr.kind, Kind::Column(_) | Kind::Outer(..) | Kind::Const(_))
                    })
                };
                condition.columns().into_iter().all(is_plain)
            };
            let (mut below, above): (Vec<_>, Vec<_>) = conditions.into_iter().partition(is_simple);
            for condition in &mut below {
                condition.transform(&mut |part| {
                    if let Kind::Column(place) = part.kind
                        && let Some(expr) = exprs.get(place)
                    {
                        *part = expr.clone();
                    }
                });
            }
            filter(Plan::Project(Box::new(push(*input, below)), exprs), above)
        }
        Plan::Apply(input, mut subqueries) => {
            let width = input.width();
            let (below, above) = split(conditions, |place| place < width);
            for subquery in &mut subqueries {
                let plan = std::mem::replace(&mut subquery.plan, Plan::one_row());
                subquery.plan = optimize(plan);
            }
            filter(Plan::Apply(Box::new(push(*input, below)), subqueries), above)
        }
        Plan::Sort { input, keys } => {
            let mut input = push(*input, conditions);
            if is_sorted(&mut input, &keys) {
                return input;
            }
            Plan::Sort {
                input: Box::new(input),
                keys,
            }
        }
        Plan::Limit {
            input,
            offset: None,
            limit: None,
            ..
        } => {
            let (below, above) = conditions.into_iter().partition(leakproof::is_leakproof);
            filter(push(*input, below).behind_barrier(), above)
        }
        Plan::Limit {
            input,
            offset,
            limit,
            with_ties,
        } => {
            let mut input = optimize(*input);
            if let (Some(limit), None) = (&limit, &with_ties) {
                let most = std::iter::once(limit).chain(&offset).cloned().collect();
                limit_scan(&mut input, most);
            }
            let limited = Plan::Limit {
                input: Box::new(input),
                offset,
                limit,
                with_ties,
            };
            filter(limited, conditions)
        }
        Plan::Distinct(input, None) => Plan::Distinct(Box::new(push(*input, conditions)), None),
        Plan::Distinct(input, on) => filter(Plan::Distinct(Box::new(optimize(*input)), on), conditions),
        Plan::Set {
            operation,
            all,
            inputs,
        } => Plan::Set {
            operation,
            all,
            inputs: inputs
                .into_iter()
                .map(|input| push(input, conditions.clone()))
                .collect(),
        },
        Plan::With {
            id,
            mut query,
            mut body,
        } => {
            let mut tables = Vec::new();
            written(&mut query, &mut tables);
            for table in &tables {
                if mark_shared(&mut body, table.oid) {
                    mark_shared(&mut query, table.oid);
                }
            }
            let old = read_before(&mut body, &tables);
            if !old.is_empty() {
                let body = Plan::With { id, query, body };
                return push(old.into_iter().fold(body, before), conditions);
            }
            let is_read_only = !writes(&mut query) && !writes(&mut body);
            if is_read_only && uses(&mut body, id) == 1 && put_in_place(&mut body, id, &mut query) {
                return push(*body, conditions);
            }
            Plan::With {
                id,
                query: Box::new(optimize(*query)),
                body: Box::new(push(*body, conditions)),
            }
        }
        Plan::Recursive { id, first, step, all } => {
            let recursive = Plan::Recursive {
                id,
                first: Box::new(optimize(*first)),
                step: Box::new(optimize(*step)),
                all,
            };
            filter(recursive, conditions)
        }
        Plan::Aggregate(mut grouping) => {
            let input = std::mem::replace(&mut grouping.input, Plan::one_row());
            grouping.input = optimize(input);
            filter(Plan::Aggregate(grouping), conditions)
        }
        Plan::Window(input, calls) => filter(Plan::Window(Box::new(optimize(*input)), calls), conditions),
        // As in PostgreSQL, rows that the enclosing query leaves out are not locked, unless they
        // count against a LIMIT.
        Plan::Lock(input, locks) if matches!(*input, Plan::Limit { .. }) => {
            filter(Plan::Lock(Box::new(optimize(*input)), locks), conditions)
        }
        Plan::Lock(input, locks) => Plan::Lock(Box::new(push(*input, conditions)), locks),
        Plan::Modify(mut modify) => {
            let (Operation::Insert { input, .. }
            | Operation::Update { input, .. }
            | Operation::Delete { input }) = &mut modify.operation;
            let plan = std::mem::replace(input, Plan::one_row());
            *input = optimize(plan);
            if let Operation::Insert {
                conflict: Some(conflict),
                ..
            } = &mut modify.operation
            {
                for subquery in &mut conflict.subqueries {
                    let plan = std::mem::replace(&mut subquery.plan, Plan::one_row());
                    subquery.plan = optimize(plan);
                }
            }
            filter(Plan::Modify(modify), conditions)
        }
        plan @ (Plan::Values(_) | Plan::System(_) | Plan::Function(_) | Plan::Cte(..)) => {
            filter(plan, conditions)
        }
    }
}

/// The inputs of a plan, and whether each runs once and sees the same enclosing rows as the plan.
pub(super) fn inputs(plan: &mut Plan) -> Vec<(&mut Plan, bool)> {
    match plan {
        Plan::Values(_) | Plan::Scan(_) | Plan::System(_) | Plan::Function(_) | Plan::Cte(..) => Vec::new(),
        Plan::Filter(input, _)
        | Plan::Project(input, _)
        | Plan::Window(input, _)
        | Plan::Distinct(input, _)
        | Plan::Lock(input, _)
        | Plan::Sort { input, .. }
        | Plan::Limit { input, .. } => vec![(input, true)],
        Plan::Apply(input, subqueries) => {
            let inner = subqueries.iter_mut().map(|subquery| (&mut subquery.plan, false));
            std::iter::once((&mut **input, true)).chain(inner).collect()
        }
        Plan::Join(join) => vec![(&mut join.left, true), (&mut join.right, !join.is_lateral)],
        Plan::Aggregate(grouping) => vec![(&mut grouping.input, true)],
        Plan::Set { inputs, .. } => inputs.iter_mut().map(|input| (input, true)).collect(),
        Plan::With { query, body, .. } => vec![(query, true), (body, true)],
        Plan::Recursive { first, step, .. } => vec![(first, true), (step, false)],
        Plan::Modify(modify) => match &mut modify.operation {
            Operation::Insert {
                input,
                conflict: Some(conflict),
            } => {
                let inner = conflict.subqueries.iter_mut();
                let inner = inner.map(|subquery| (&mut subquery.plan, false));
                std::iter::once((input, true)).chain(inner).collect()
            }
            Operation::Insert { input, .. }
            | Operation::Update { input, .. }
            | Operation::Delete { input } => vec![(input, true)],
        },
    }
}

fn writes(plan: &mut Plan) -> bool {
    matches!(plan, Plan::Modify(_)) || inputs(plan).into_iter().any(|(input, _)| writes(input))
}

/// The tables that a plan writes.
fn written(plan: &mut Plan, tables: &mut Vec<Arc<Table>>) {
    if let Plan::Modify(modify) = plan {
        tables.push(modify.table.clone());
    }
    inputs(plan)
        .into_iter()
        .for_each(|(input, _)| written(input, tables));
}

/// Tells the steps that write this table that another one does, too. Returns whether there are any.
fn mark_shared(plan: &mut Plan, table: Oid) -> bool {
    let mut found = false;
    if let Plan::Modify(modify) = plan
        && modify.table.oid == table
    {
        (modify.shares_table, found) = (true, true);
    }
    for (input, _) in inputs(plan) {
        found |= mark_shared(input, table);
    }
    found
}

/// The number of the WITH query that holds the rows of a table from before the statement.
fn old_rows(table: &Table) -> usize {
    usize::MAX - usize::try_from(table.oid.0).unwrap_or_default()
}

/// All parts of a statement see the tables as they were before it. So where `plan` reads a table
/// that a WITH query writes, it gets the rows from before. Returns these tables.
fn read_before(plan: &mut Plan, tables: &[Arc<Table>]) -> Vec<Arc<Table>> {
    match plan {
        Plan::Scan(scan) => {
            let found = tables.iter().find(|table| table.oid == scan.table.oid).cloned();
            if let Some(table) = &found {
                *plan = Plan::Cte(old_rows(table), table.columns.len());
            }
            found.into_iter().collect()
        }
        // A second change of the same table needs its present rows.
        Plan::Modify(modify)
            if !matches!(modify.operation, Operation::Insert { .. })
                && tables.iter().any(|table| table.oid == modify.table.oid) =>
        {
            Vec::new()
        }
        plan => {
            let mut all: Vec<Arc<Table>> = Vec::new();
            for (input, _) in inputs(plan) {
                for table in read_before(input, tables) {
                    if all.iter().all(|known| known.oid != table.oid) {
                        all.push(table);
                    }
                }
            }
            all
        }
    }
}

/// Reads a table before the plan runs.
fn before(plan: Plan, table: Arc<Table>) -> Plan {
    Plan::With {
        id: old_rows(&table),
        query: Box::new(Plan::Scan(TableScan::all(table))),
        body: Box::new(plan),
    }
}

/// How often a plan reads the WITH query with this number.
fn uses(plan: &mut Plan, id: usize) -> usize {
    match plan {
        Plan::Cte(found, _) => usize::from(*found == id),
        plan => inputs(plan).into_iter().map(|(input, _)| uses(input, id)).sum(),
    }
}

/// Puts a WITH query where it is read, so that it reads no more rows than needed. Not where it
/// would run several times. Returns whether it was possible.
fn put_in_place(plan: &mut Plan, id: usize, query: &mut Plan) -> bool {
    if matches!(plan, Plan::Cte(found, _) if *found == id) {
        std::mem::swap(plan, query);
        return true;
    }
    let places = inputs(plan).into_iter().filter(|(_, runs_once)| *runs_once);
    places
        .into_iter()
        .any(|(input, _)| put_in_place(input, id, query))
}

fn filter(plan: Plan, conditions: Vec<Expr>) -> Plan {
    match Expr::all(conditions) {
        None => plan,
        Some(condition) => Plan::Filter(Box::new(plan), condition),
    }
}

/// Separates the conditions that use only columns for which `fits` is true.
fn split(conditions: Vec<Expr>, fits: impl Fn(usize) -> bool) -> (Vec<Expr>, Vec<Expr>) {
    conditions
        .into_iter()
        .partition(|condition| condition.columns().into_iter().all(&fits))
}

/// Moves conditions to the inputs of a join, and finds its keys.
fn push_join(mut join: Join, conditions: Vec<Expr>) -> Plan {
    let width = join.left_width;
    let on = join.condition.take().map(Expr::conjuncts).unwrap_or_default();
    let mut above = Vec::new();
    let (mut left, mut right) = (Vec::new(), Vec::new());
    let both;
    let is_left = |place: usize| place < width;
    let is_right = |place: usize| place >= width;
    match join.kind {
        JoinKind::Inner => {
            let mut all = on;
            all.extend(conditions);
            let (only, rest) = split(all, is_left);
            left = only;
            (right, both) = split(rest, is_right);
        }
        JoinKind::Left => {
            (left, above) = split(conditions, is_left);
            // A condition without columns belongs to the join, because left rows stay without it.
            (right, both) = on.into_iter().partition(|condition| {
                let columns = condition.columns();
                !columns.is_empty() && columns.into_iter().all(is_right)
            });
        }
        JoinKind::Right => {
            (right, above) = split(conditions, is_right);
            (left, both) = on.into_iter().partition(|condition| {
                let columns = condition.columns();
                !columns.is_empty() && columns.into_iter().all(is_left)
            });
        }
        JoinKind::Full => {
            above = conditions;
            both = on;
        }
    }
    for condition in &mut right {
        to_right(condition, width, join.is_lateral);
    }
    join.left = push(join.left, left);
    join.right = push(join.right, right);
    let mut rest = Vec::new();
    for condition in both {
        match (join.is_lateral, key(condition, width)) {
            (false, Ok(key)) => join.keys.push(key),
            (true, Ok((left, mut right))) => {
                // Without a hash table it stays a condition.
                right.transform(&mut |part| {
                    if let Kind::Column(place) = &mut part.kind {
                        *place += width;
                    }
                });
                rest.push(equal(left, right));
            }
            (_, Err(condition)) => rest.push(condition),
        }
    }
    join.condition = Expr::all(rest);
    if matches!(join.kind, JoinKind::Inner | JoinKind::Left)
        && let Plan::Scan(scan) = &join.right
        && !join.keys.is_empty()
    {
        join.lookup = lookup(scan, &join.keys);
    }
    filter(Plan::Join(Box::new(join)), above)
}

/// Makes an expression over the joined row one over the right row.
fn to_right(expr: &mut Expr, width: usize, is_lateral: bool) {
    if is_lateral {
        shift_outer(expr, 0, 1);
    }
    expr.transform(&mut |part| {
        if let Kind::Column(place) = &mut part.kind {
            *place = place.saturating_sub(width);
        }
    });
}

/// The sides of a condition `left = right` that compares one input with the other.
fn key(condition: Expr, width: usize) -> Result<(Expr, Expr), Expr> {
    let Kind::Call { name: "=", args, .. } = &condition.kind else {
        return Err(condition);
    };
    let [a, b] = args.as_slice() else {
        return Err(condition);
    };
    // Values of type character are equal without being the same text.
    if a.ty.oid != b.ty.oid || a.ty.oid == Oid::BPCHAR {
        return Err(condition);
    }
    let side = |expr: &Expr| {
        let columns = expr.columns();
        match (
            columns.iter().all(|place| *place < width),
            columns.iter().all(|place| *place >= width),
        ) {
            (true, true) | (false, false) => None,
            (is_left, _) => Some(is_left),
        }
    };
    let (left, mut right) = match (side(a), side(b)) {
        (Some(true), Some(false)) => (a.clone(), b.clone()),
        (Some(false), Some(true)) => (b.clone(), a.clone()),
        _ => return Err(condition),
    };
    to_right(&mut right, width, false);
    Ok((left, right))
}

/// `left = right` for values of one type.
fn equal(left: Expr, right: Expr) -> Expr {
    let distinct = Expr {
        kind: Kind::IsDistinct(Box::new(left.clone()), Box::new(right.clone())),
        ty: Oid::BOOL.into(),
    };
    let is_null = |expr: Expr| Expr {
        kind: Kind::IsNull(Box::new(expr)),
        ty: Oid::BOOL.into(),
    };
    // NULL equals nothing, and two NULLs are not distinct.
    let differs = Expr {
        kind: Kind::Or(vec![distinct, is_null(left), is_null(right)]),
        ty: Oid::BOOL.into(),
    };
    Expr {
        kind: Kind::Not(Box::new(differs)),
        ty: Oid::BOOL.into(),
    }
}

/// The scan that finds the right rows for one left row through an index.
fn lookup(scan: &TableScan, keys: &[(Expr, Expr)]) -> Option<TableScan> {
    let mut best: Option<(usize, Vec<Expr>)> = None;
    for (place, index) in scan.table.indexes.iter().enumerate() {
        if !index.has_all_rows() {
            continue;
        }
        let mut equal = Vec::new();
        for part in &index.columns {
            let found = keys.iter().find(|(_, right)| {
                key_column(right).is_some_and(|column| {
                    scan.table
                        .columns
                        .get(column)
                        .is_some_and(|found| found.id == part.column)
                })
            });
            let Some((left, _)) = found else { break };
            let mut value = left.clone();
            lift(&mut value);
            equal.push(value);
        }
        let is_better = best.as_ref().is_none_or(|(_, known)| equal.len() > known.len());
        if !equal.is_empty() && is_better {
            best = Some((place, equal));
        }
    }
    let (index, equal) = best?;
    let mut filter = scan.filter.clone();
    if let Some(filter) = &mut filter {
        shift_outer(filter, 0, 1);
    }
    Some(TableScan {
        index,
        equal,
        filter,
        ..TableScan::all(scan.table.clone())
    })
}

/// The column that an expression compares as it is stored. Conversions that do not change the order
/// or equality of values are no obstacle.
fn key_column(expr: &Expr) -> Option<usize> {
    match &expr.kind {
        Kind::Column(place) => Some(*place),
        Kind::Cast { input, .. } => {
            let place = key_column(input)?;
            let is_integer = |oid: Oid| matches!(oid, Oid::INT2 | Oid::INT4 | Oid::INT8);
            let is_harmless = match (input.ty.oid, expr.ty.oid) {
                (Oid::VARCHAR | Oid::TEXT, Oid::TEXT | Oid::VARCHAR) => expr.ty.modifier == -1,
                (from, to) => is_integer(from) && is_integer(to),
            };
            is_harmless.then_some(place)
        }
        _ => None,
    }
}

/// What conditions say about one column.
#[derive(Default)]
struct Facts {
    equal: Option<Expr>,
    any: Option<Expr>,
    from: Option<(Expr, bool)>,
    to: Option<(Expr, bool)>,
}

/// Chooses the index for the conditions. All of them stay as the filter, because bounds may be
/// wider.
fn access_path(mut scan: TableScan, conditions: Vec<Expr>) -> TableScan {
    let table = scan.table.clone();
    let mut facts: Vec<Facts> = table.columns.iter().map(|_| Facts::default()).collect();
    for condition in &conditions {
        note(condition, &mut facts);
    }
    let mut best = 0;
    for (place, index) in table.indexes.iter().enumerate() {
        if !index.has_all_rows() {
            continue;
        }
        let mut path = TableScan::all(table.clone());
        path.index = place;
        let mut score = 0;
        for part in &index.columns {
            let column = table
                .columns
                .iter()
                .position(|column| part.column != 0 && column.id == part.column);
            let Some(facts) = column.and_then(|column| facts.get(column)) else {
                break;
            };
            if let Some(value) = &facts.equal {
                path.equal.push(value.clone());
                score += 10;
                continue;
            }
            if let (Some(values), true) = (&facts.any, path.equal.is_empty()) {
                path.any = Some(values.clone());
                score += 8;
            } else if facts.from.is_some() || facts.to.is_some() {
                path.from.clone_from(&facts.from);
                path.to.clone_from(&facts.to);
                score += if facts.from.is_some() && facts.to.is_some() {
                    5
                } else {
                    3
                };
            }
            break;
        }
        if index.is_unique && path.equal.len() == index.columns.len() {
            score += 100;
        }
        // At first come the rows themselves, which need no second read.
        score = score * 2 + usize::from(place == 0 && score > 0);
        if score > best {
            best = score;
            scan = path;
        }
    }
    scan.filter = Expr::all(conditions);
    scan
}

fn note(condition: &Expr, facts: &mut [Facts]) {
    match &condition.kind {
        Kind::Call { name, args, .. } => {
            let [a, b] = args.as_slice() else { return };
            let sides = if b.columns().is_empty() {
                key_column(a).map(|column| (column, b, *name))
            } else if a.columns().is_empty() {
                let mirrored = match *name {
                    "<" => ">",
                    "<=" => ">=",
                    ">" => "<",
                    ">=" => "<=",
                    other => other,
                };
                key_column(b).map(|column| (column, a, mirrored))
            } else {
                None
            };
            let Some((column, value, name)) = sides else {
                return;
            };
            let Some(facts) = facts.get_mut(column) else {
                return;
            };
            match name {
                "=" => facts.equal = Some(value.clone()),
                ">" | ">=" => facts.from = Some((value.clone(), name == ">=")),
                "<" | "<=" => facts.to = Some((value.clone(), name == "<=")),
                _ => {}
            }
        }
        Kind::Quantified {
            left,
            array,
            symbol: "=",
            is_all: false,
            ..
        } if array.columns().is_empty() => {
            if let Some(facts) = key_column(left).and_then(|column| facts.get_mut(column)) {
                facts.any = Some((**array).clone());
            }
        }
        Kind::Column(place) if condition.ty.oid == Oid::BOOL => {
            if let Some(facts) = facts.get_mut(*place) {
                facts.equal = Some(Expr::constant(Datum::Bool(true), Oid::BOOL));
            }
        }
        _ => {}
    }
}

/// Whether the plan returns its rows in this order, perhaps after choosing another index.
fn is_sorted(plan: &mut Plan, keys: &[SortKey]) -> bool {
    let columns = |width: usize| {
        let keys = keys.iter().map(|key| match key.expr.kind {
            Kind::Column(place) if place < width => Some(key.clone()),
            _ => None,
        });
        keys.collect::<Option<Vec<_>>>()
    };
    match plan {
        Plan::Project(input, exprs) => {
            let inner = keys.iter().map(|key| match key.expr.kind {
                Kind::Column(place) => Some(SortKey {
                    expr: exprs.get(place)?.clone(),
                    ..key.clone()
                }),
                _ => None,
            });
            let inner: Option<Vec<_>> = inner.collect();
            inner.is_some_and(|inner| is_sorted(input, &inner))
        }
        Plan::Filter(input, _) => is_sorted(input, keys),
        Plan::Apply(input, _) => columns(input.width()).is_some_and(|keys| is_sorted(input, &keys)),
        Plan::Scan(scan) => scan_in_order(scan, keys),
        _ => false,
    }
}

fn scan_in_order(scan: &mut TableScan, keys: &[SortKey]) -> bool {
    // The rows of several reads are not in one order.
    if scan.any.is_some() {
        return false;
    }
    let Some(first) = keys.first() else { return true };
    let is_reverse = first.is_descending;
    // NULLs are last in an index.
    if keys
        .iter()
        .any(|key| key.is_descending != is_reverse || key.nulls_first != is_reverse)
    {
        return false;
    }
    let mut wanted = Vec::new();
    for key in keys {
        let id = key_column(&key.expr).and_then(|place| scan.table.columns.get(place));
        match id {
            Some(column) => wanted.push(column.id),
            None => return false,
        }
    }
    let fits = |place: usize, fixed: usize| {
        let Some(index) = scan.table.indexes.get(place) else {
            return false;
        };
        if !index.has_all_rows() || index.columns.iter().any(|column| column.is_descending) {
            return false;
        }
        let mut columns = index.columns.iter().skip(fixed).map(|column| column.column);
        let fixed: Vec<u32> = index
            .columns
            .iter()
            .take(fixed)
            .map(|column| column.column)
            .collect();
        // Columns with one value do not matter for the order, and a unique index decides with its
        // last column, unless it has several rows with NULLs.
        let is_nullable = |id: u32| scan.table.column(id).is_none_or(|column| !column.not_null);
        let mut free = index.columns.iter().skip(fixed.len());
        let repeats_nulls = !index.nulls_not_distinct && free.any(|part| is_nullable(part.column));
        let mut wanted = wanted.iter().filter(|id| !fixed.contains(id));
        loop {
            match (wanted.next(), columns.next()) {
                (None, _) => return true,
                (Some(_), None) => return index.is_unique && !repeats_nulls,
                (Some(id), Some(column)) if *id != column => return false,
                _ => {}
            }
        }
    };
    let is_free = scan.equal.is_empty() && scan.from.is_none() && scan.to.is_none();
    let found = if fits(scan.index, scan.equal.len()) {
        Some(scan.index)
    } else if is_free {
        (0..scan.table.indexes.len()).find(|place| fits(*place, 0))
    } else {
        None
    };
    if let Some(index) = found {
        scan.index = index;
        scan.is_reverse = is_reverse;
    }
    found.is_some()
}

/// Tells a scan how many rows are needed, if nothing above it leaves rows out.
fn limit_scan(plan: &mut Plan, most: Vec<Expr>) {
    match plan {
        Plan::Project(input, _) | Plan::Apply(input, _) => limit_scan(input, most),
        Plan::Scan(scan) => scan.most = most,
        _ => {}
    }
}
