//! Prints queries.

use std::fmt::{Formatter, Result};

use meridian_sql_types::stack::with_stack;

use super::{List, clause, either, flag, list, run};
use crate::ast::*;

display!(Query, |query, f| {
    with_stack(|| put!(f, clause("", &query.with), query.body))?;
    put!(f, list(" ORDER BY ", &query.order_by, ""))?;
    match &query.limit {
        Some(count) if query.with_ties => put!(f, " FETCH FIRST (", count, ") ROWS WITH TIES")?,
        limit => put!(f, clause(" LIMIT ", limit))?,
    }
    put!(f, clause(" OFFSET ", &query.offset), run(&query.locking))
});

display!(QueryBody, |body, f| match body {
    QueryBody::Select(select) => put!(f, select),
    QueryBody::Values(rows) => {
        let rows: Vec<_> = rows.iter().map(|row| list("(", row, ")")).collect();
        put!(f, list("VALUES ", &rows, ""))
    }
    QueryBody::SetOperation {
        operator,
        all,
        operands,
    } => {
        let keyword = operator.name();
        let separator = &format!(") {keyword}{} (", flag(*all, " ALL"));
        put!(
            f,
            List {
                separator,
                ..list("(", operands, ")")
            }
        )
    }
});

display!(Select, |select, f| {
    match &select.distinct {
        None => put!(f, "SELECT")?,
        Some(Distinct::Rows) => put!(f, "SELECT DISTINCT")?,
        Some(Distinct::On(keys)) => put!(f, list("SELECT DISTINCT ON (", keys, ")"))?,
    }
    put!(f, list(" ", &select.items, ""), clause(" INTO ", &select.into))?;
    put!(
        f,
        list(" FROM ", &select.from, ""),
        clause(" WHERE ", &select.filter)
    )?;
    let group_by = if select.group_distinct {
        " GROUP BY DISTINCT "
    } else {
        " GROUP BY "
    };
    put!(
        f,
        list(group_by, &select.group_by, ""),
        clause(" HAVING ", &select.having)
    )?;
    put!(f, list(" WINDOW ", &select.windows, ""))
});

display!(SelectItem, |SelectItem { expr, alias }, f| put!(
    f,
    expr,
    clause(" AS ", alias)
));

display!(SelectInto, |into, f| match into.persistence {
    Persistence::Permanent => put!(f, into.name),
    Persistence::Unlogged => put!(f, "UNLOGGED ", into.name),
    Persistence::Temporary => put!(f, "TEMPORARY ", into.name),
});

display!(GroupingElement, |element, f| match element {
    GroupingElement::Expr(expr) => put!(f, expr),
    GroupingElement::Empty => put!(f, "()"),
    GroupingElement::Rollup(keys) => put!(f, list("ROLLUP (", keys, ")")),
    GroupingElement::Cube(keys) => put!(f, list("CUBE (", keys, ")")),
    GroupingElement::Sets(sets) => put!(f, list("GROUPING SETS (", sets, ")")),
});

display!(NamedWindow, |NamedWindow { name, window }, f| put!(
    f, name, " AS ", window
));

display!(FromItem, |item, f| match item {
    FromItem::Table {
        relation,
        alias,
        sample,
    } => put!(
        f,
        relation,
        clause(" AS ", alias),
        clause(" TABLESAMPLE ", sample)
    ),
    FromItem::Subquery {
        lateral,
        query,
        alias,
    } => put!(
        f,
        flag(*lateral, "LATERAL "),
        "(",
        query,
        ")",
        clause(" AS ", alias)
    ),
    FromItem::Function(function) => put!(f, function),
    FromItem::Join(join) => with_stack(|| put!(f, "(", join, ")", clause(" AS ", &join.alias))),
});

display!(TableSample, |sample, f| {
    put!(f, sample.method, list(" (", &sample.arguments, ")"))?;
    put!(f, list(" REPEATABLE (", sample.repeatable.as_slice(), ")"))
});

display!(FromFunction, |item, f| {
    put!(
        f,
        flag(item.lateral, "LATERAL "),
        flag(item.rows_from, "ROWS FROM (")
    )?;
    put!(f, list("", &item.functions, flag(item.rows_from, ")")))?;
    put!(
        f,
        flag(item.with_ordinality, " WITH ORDINALITY"),
        clause(" AS ", &item.alias)
    )?;
    let before = if item.alias.is_some() { " (" } else { " AS (" };
    put!(f, list(before, &item.definitions, ")"))
});

display!(TableFunction, |function, f| put!(
    f,
    function.call,
    list(" AS (", &function.definitions, ")")
));

display!(TypedColumn, |column, f| put!(
    f,
    column.name,
    " ",
    column.type_name,
    clause(" COLLATE ", &column.collation)
));

display!(Join, |join, f| {
    let (left, right) = (&join.left, &join.right);
    let kind = match join.kind {
        JoinKind::Inner => " JOIN ",
        JoinKind::Left => " LEFT JOIN ",
        JoinKind::Right => " RIGHT JOIN ",
        JoinKind::Full => " FULL JOIN ",
    };
    match &join.condition {
        JoinCondition::Cross => put!(f, left, " CROSS", kind, right),
        JoinCondition::Natural => put!(f, left, " NATURAL", kind, right),
        JoinCondition::On(condition) => put!(f, left, kind, right, " ON ", condition),
        JoinCondition::Using { columns, alias } => put!(
            f,
            left,
            kind,
            right,
            list(" USING (", columns, ")"),
            clause(" AS ", alias)
        ),
    }
});

display!(Locking, |locking, f| {
    let strength = match locking.strength {
        LockStrength::KeyShare => "KEY SHARE",
        LockStrength::Share => "SHARE",
        LockStrength::NoKeyUpdate => "NO KEY UPDATE",
        LockStrength::Update => "UPDATE",
    };
    let wait = match locking.wait {
        LockWait::Wait => "",
        LockWait::Skip => " SKIP LOCKED",
        LockWait::Fail => " NOWAIT",
    };
    put!(f, " FOR ", strength, list(" OF ", &locking.of, ""), wait)
});

display!(With, |with, f| put!(
    f,
    "WITH ",
    flag(with.recursive, "RECURSIVE "),
    list("", &with.ctes, " ")
));

display!(Cte, |cte, f| {
    put!(f, cte.name, list(" (", &cte.columns, ")"), " AS ")?;
    put!(f, either(cte.materialized, "MATERIALIZED ", "NOT MATERIALIZED "))?;
    with_stack(|| put!(f, "(", cte.body, ")"))?;
    if let Some(search) = &cte.search {
        put!(
            f,
            " SEARCH ",
            if search.breadth_first { "BREADTH" } else { "DEPTH" }
        )?;
        put!(
            f,
            list(" FIRST BY ", &search.columns, " SET "),
            search.sequence_column
        )?;
    }
    let Some(cycle) = &cte.cycle else { return Ok(()) };
    put!(f, list(" CYCLE ", &cycle.columns, " SET "), cycle.mark_column)?;
    if let Some((marked, unmarked)) = &cycle.mark_values {
        put!(f, " TO ", marked, " DEFAULT ", unmarked)?;
    }
    put!(f, " USING ", cycle.path_column)
});
