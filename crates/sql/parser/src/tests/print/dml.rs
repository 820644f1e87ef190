//! Prints `INSERT`, `UPDATE`, `DELETE` and `MERGE`.

use std::fmt::{Formatter, Result};

use super::{clause, either, flag, list, qualifiers, run, string};
use crate::ast::*;

display!(Dml, |statement, f| match statement {
    Dml::Query(query) => put!(f, query),
    Dml::Insert(insert) => put!(f, insert),
    Dml::Update(update) => put!(f, update),
    Dml::Delete(delete) => put!(f, delete),
    Dml::Merge(merge) => put!(f, merge),
});

display!(Insert, |insert, f| {
    put!(f, clause("", &insert.with), "INSERT INTO ", insert.table)?;
    put!(f, clause(" AS ", &insert.alias), list(" (", &insert.columns, ")"))?;
    put!(f, clause(" ", &insert.overriding))?;
    match &insert.source {
        Some(query) => put!(f, " ", query)?,
        None => put!(f, " DEFAULT VALUES")?,
    }
    put!(f, clause(" ON CONFLICT", &insert.on_conflict))?;
    put!(f, list(" RETURNING ", &insert.returning, ""))
});

display!(OnConflict, |conflict, f| {
    match &conflict.target {
        Some(ConflictTarget::Index { elements, predicate }) => {
            put!(f, list(" (", elements, ")"), clause(" WHERE ", predicate))?
        }
        Some(ConflictTarget::Constraint(name)) => put!(f, " ON CONSTRAINT ", name)?,
        None => {}
    }
    match &conflict.action {
        ConflictAction::Nothing => put!(f, " DO NOTHING"),
        ConflictAction::Update { assignments, filter } => put!(
            f,
            list(" DO UPDATE SET ", assignments, ""),
            clause(" WHERE ", filter)
        ),
    }
});

display!(IndexElement, |element, f| {
    match &element.key {
        IndexKey::Column(name) => put!(f, name)?,
        IndexKey::Expr(expr) => put!(f, "(", expr, ")")?,
    }
    put!(f, clause(" COLLATE ", &element.collation))?;
    put!(f, clause(" ", &element.operator_class))?;
    put!(f, list(" (", &element.operator_class_parameters, ")"))?;
    put!(f, either(element.descending, " DESC", " ASC"))?;
    put!(f, either(element.nulls_first, " NULLS FIRST", " NULLS LAST"))
});

display!(Parameter, |parameter, f| {
    put!(f, qualifiers(parameter.namespace.as_slice()), parameter.name)?;
    match &parameter.value {
        Some(Value::String(text)) => put!(f, " = ", string(text)),
        Some(other) => put!(f, " = ", other.text()),
        None => Ok(()),
    }
});

display!(Target, |Target { column, path }, f| put!(f, column, run(path)));

display!(Assignment, |assignment, f| match assignment {
    Assignment::Single { target, value } => put!(f, target, " = ", value),
    Assignment::Multiple { targets, source } => put!(f, list("(", targets, ") = "), source),
});

display!(Update, |update, f| {
    put!(f, clause("", &update.with), "UPDATE ", update.table)?;
    put!(
        f,
        clause(" AS ", &update.alias),
        list(" SET ", &update.assignments, "")
    )?;
    put!(
        f,
        list(" FROM ", &update.from, ""),
        clause(" WHERE ", &update.filter)
    )?;
    put!(f, list(" RETURNING ", &update.returning, ""))
});

display!(Delete, |delete, f| {
    put!(f, clause("", &delete.with), "DELETE FROM ", delete.table)?;
    put!(
        f,
        clause(" AS ", &delete.alias),
        list(" USING ", &delete.using, "")
    )?;
    put!(
        f,
        clause(" WHERE ", &delete.filter),
        list(" RETURNING ", &delete.returning, "")
    )
});

display!(Overriding, |overriding, f| f.write_str(match overriding {
    Overriding::SystemValue => "OVERRIDING SYSTEM VALUE",
    Overriding::UserValue => "OVERRIDING USER VALUE",
}));

display!(Merge, |merge, f| {
    put!(f, clause("", &merge.with), "MERGE INTO ", merge.table)?;
    put!(f, clause(" AS ", &merge.alias), " USING ", merge.source)?;
    put!(f, " ON ", merge.condition, run(&merge.clauses))
});

display!(MergeClause, |when, f| {
    put!(f, " WHEN ", flag(!when.matched, "NOT "), "MATCHED")?;
    put!(f, clause(" AND ", &when.condition), " THEN ")?;
    match &when.action {
        MergeAction::Insert {
            columns,
            overriding,
            values,
        } => {
            put!(f, "INSERT", list(" (", columns, ")"), clause(" ", overriding))?;
            put!(
                f,
                flag(values.is_empty(), " DEFAULT"),
                " VALUES",
                list(" (", values, ")")
            )
        }
        MergeAction::Update(assignments) => put!(f, list("UPDATE SET ", assignments, "")),
        MergeAction::Delete => put!(f, "DELETE"),
        MergeAction::Nothing => put!(f, "DO NOTHING"),
    }
});
