//! Prints expressions.

use std::fmt::{Formatter, Result};

use meridian_sql_types::keywords::quote_identifier;
use meridian_sql_types::stack::with_stack;

use super::{List, clause, either, flag, list, qualifiers, run, string};
use crate::ast::*;

/// An expression beside an operator.
struct Operand<'a>(&'a Expr);

display!(Operand<'_>, |Operand(expr), f| {
    let is_atom = match &expr.kind {
        ExprKind::Literal(Literal::Integer(value)) => *value >= 0,
        ExprKind::Literal(Literal::Numeric(digits)) => !digits.starts_with('-'),
        ExprKind::Literal(_) | ExprKind::Parameter(_) | ExprKind::Column(_) => true,
        ExprKind::Cast { .. } | ExprKind::Subquery(_) | ExprKind::Row { .. } | ExprKind::Array(_) => true,
        ExprKind::Call(call) => !call.sql_syntax,
        _ => false,
    };
    put!(f, flag(!is_atom, "("), expr, flag(!is_atom, ")"))
});

display!(Expr, |expr, f| with_stack(|| write_expr(f, &expr.kind)));

fn write_expr(f: &mut Formatter<'_>, kind: &ExprKind) -> Result {
    use ExprKind as E;
    let not = |negated: &bool| flag(*negated, " NOT");
    match kind {
        E::Literal(value) => put!(f, value),
        E::Parameter(number) => put!(f, "$", number),
        E::Column(parts) => put!(f, qualifiers(parts).trim_end_matches('.')),
        E::Star(parts) => put!(f, qualifiers(parts), "*"),
        E::Default => put!(f, "DEFAULT"),
        E::Indirection { base, path } => put!(f, "(", base, ")", run(path)),
        E::Unary { operator, operand } => put!(f, operator, " ", Operand(operand)),
        E::Binary {
            left,
            operator,
            right,
        } => put!(f, Operand(left), " ", operator, " ", Operand(right)),
        E::And(operands) => write_chain(f, operands, " AND "),
        E::Or(operands) => write_chain(f, operands, " OR "),
        E::Not(operand) => put!(f, "NOT ", Operand(operand)),
        E::Is {
            operand,
            negated,
            test,
        } => put!(f, Operand(operand), " IS", not(negated), " ", test),
        E::IsDistinct { left, negated, right } => put!(
            f,
            Operand(left),
            " IS",
            not(negated),
            " DISTINCT FROM ",
            Operand(right)
        ),
        E::Between {
            operand,
            negated,
            symmetric,
            low,
            high,
        } => {
            put!(f, Operand(operand), not(negated), " BETWEEN ")?;
            put!(
                f,
                flag(*symmetric, "SYMMETRIC "),
                Operand(low),
                " AND ",
                Operand(high)
            )
        }
        E::InList {
            operand,
            negated,
            list: items,
        } => put!(f, Operand(operand), not(negated), list(" IN (", items, ")")),
        E::InSubquery {
            operand,
            negated,
            query,
        } => put!(f, Operand(operand), not(negated), " IN (", query, ")"),
        E::QuantifiedArray {
            left,
            operator,
            quantifier,
            array,
        } => put!(f, Operand(left), " ", operator, " ", quantifier, " (", array, ")"),
        E::QuantifiedSubquery {
            left,
            operator,
            quantifier,
            query,
        } => put!(f, Operand(left), " ", operator, " ", quantifier, " (", query, ")"),
        E::Exists(query) => put!(f, "EXISTS (", query, ")"),
        E::Subquery(query) => put!(f, "(", query, ")"),
        E::ArraySubquery(query) => put!(f, "ARRAY(", query, ")"),
        E::Array(elements) => put!(f, "ARRAY[", list("", elements, ""), "]"),
        E::Row { fields, explicit } => put!(f, flag(*explicit, "ROW"), "(", list("", fields, ""), ")"),
        E::Cast { operand, type_name } => put!(f, "CAST(", operand, " AS ", type_name, ")"),
        E::Collate { operand, collation } => put!(f, Operand(operand), " COLLATE ", collation),
        E::Case {
            operand,
            branches,
            otherwise,
        } => {
            put!(f, "CASE", clause(" ", operand), run(branches))?;
            put!(f, clause(" ELSE ", otherwise), " END")
        }
        E::Call(call) if call.sql_syntax => write_keyword_call(f, call),
        E::Call(call) => put!(f, call),
        E::Coalesce(arguments) => put!(f, list("COALESCE(", arguments, ")")),
        E::Greatest(arguments) => put!(f, list("GREATEST(", arguments, ")")),
        E::Least(arguments) => put!(f, list("LEAST(", arguments, ")")),
        E::NullIf(left, right) => put!(f, "NULLIF(", left, ", ", right, ")"),
        E::Grouping(arguments) => put!(f, list("GROUPING(", arguments, ")")),
        E::ValueFunction { function, precision } => {
            put!(f, function.name(), list("(", precision.as_slice(), ")"))
        }
        E::CurrentOf(cursor) => put!(f, "CURRENT OF ", cursor),
    }
}

fn write_chain(f: &mut Formatter<'_>, operands: &[Expr], separator: &str) -> Result {
    let operands: Vec<_> = operands.iter().map(Operand).collect();
    put!(
        f,
        List {
            separator,
            ..list("", &operands, "")
        }
    )
}

fn write_keyword_call(f: &mut Formatter<'_>, call: &Call) -> Result {
    let arguments: Vec<_> = call
        .arguments
        .iter()
        .map(|argument| Operand(&argument.value))
        .collect();
    let form = |before, form: &[Operand<'_>]| list(before, form, "").to_string().replace('\'', "");
    match (call.name.name.as_str(), arguments.as_slice()) {
        ("extract", [field, a]) => put!(f, "EXTRACT(", field, " FROM ", a, ")"),
        ("position", [a, b]) => put!(f, "POSITION(", b, " IN ", a, ")"),
        ("substring", [a, b, c @ ..]) => put!(f, "SUBSTRING(", a, " FROM ", b, list(" FOR ", c, ""), ")"),
        ("overlay", [a, b, c, d @ ..]) => {
            write!(f, "OVERLAY({a} PLACING {b} FROM {c}{})", list(" FOR ", d, ""))
        }
        ("btrim", all) => put!(f, list("TRIM(BOTH FROM ", all, ")")),
        ("ltrim", all) => put!(f, list("TRIM(LEADING FROM ", all, ")")),
        ("rtrim", all) => put!(f, list("TRIM(TRAILING FROM ", all, ")")),
        ("timezone", [zone, a]) => put!(f, a, " AT TIME ZONE ", zone),
        ("overlaps", [a, b, c, d]) => write!(f, "({a}, {b}) OVERLAPS ({c}, {d})"),
        ("normalize", [a, rest @ ..]) => put!(f, "NORMALIZE(", a, form(", ", rest), ")"),
        ("is_normalized", [a, rest @ ..]) => put!(f, a, " IS", form(" ", rest), " NORMALIZED"),
        ("pg_collation_for", [a]) => put!(f, "COLLATION FOR (", a, ")"),
        _ => put!(f, call),
    }
}

display!(Call, |call, f| {
    put!(
        f,
        call.name,
        "(",
        flag(call.star, "*"),
        flag(call.distinct, "DISTINCT ")
    )?;
    if let Some((last, others)) = call.arguments.split_last() {
        put!(f, list("", others, ", "), flag(call.variadic, "VARIADIC "), last)?;
    }
    let order = if call.within_group {
        ") WITHIN GROUP (ORDER BY "
    } else {
        " ORDER BY "
    };
    put!(f, list(order, &call.order_by, ""), ")")?;
    put!(f, list(" FILTER (WHERE ", call.filter.as_slice(), ")"))?;
    match &call.over {
        Some(Over::Named(name)) => put!(f, " OVER ", name),
        Some(Over::Window(window)) => put!(f, " OVER ", window),
        None => Ok(()),
    }
});

display!(Argument, |Argument { name, value }, f| put!(
    f,
    list("", name.as_slice(), " => "),
    value
));

display!(Literal, |literal, f| match literal {
    Literal::Null => put!(f, "NULL"),
    Literal::Boolean(value) => put!(f, value),
    Literal::Integer(value) => put!(f, value),
    Literal::Numeric(digits) => put!(f, digits),
    Literal::String(value) => put!(f, string(value)),
    Literal::BitString(value) => {
        let (prefix, digits) = value.split_at_checked(1).unwrap_or_default();
        put!(f, prefix, string(digits))
    }
});

display!(Operator, |Operator { schema, name }, f| match schema {
    Some(schema) => put!(f, "OPERATOR(", quote_identifier(schema), ".", name, ")"),
    None => put!(f, name),
});

display!(Indirection, |step, f| match step {
    Indirection::Field(name) => put!(f, ".", name),
    Indirection::Star => put!(f, ".*"),
    Indirection::Index(index) => put!(f, "[", index, "]"),
    Indirection::Slice { lower, upper } => put!(f, "[", clause("", lower), ":", clause("", upper), "]"),
});

display!(IsTest, |test, f| f.write_str(match test {
    IsTest::Null => "NULL",
    IsTest::True => "TRUE",
    IsTest::False => "FALSE",
    IsTest::Unknown => "UNKNOWN",
}));

display!(Quantifier, |quantifier, f| f.write_str(match quantifier {
    Quantifier::Any => "ANY",
    Quantifier::All => "ALL",
}));

display!(When, |When { condition, result }, f| put!(
    f, " WHEN ", condition, " THEN ", result
));

display!(OrderBy, |key, f| {
    match &key.direction {
        Some(SortDirection::Ascending) => put!(f, key.expr, " ASC")?,
        Some(SortDirection::Descending) => put!(f, key.expr, " DESC")?,
        Some(SortDirection::Using(operator)) => put!(f, key.expr, " USING ", operator)?,
        None => put!(f, key.expr)?,
    }
    put!(f, either(key.nulls_first, " NULLS FIRST", " NULLS LAST"))
});

display!(Window, |window, f| {
    put!(
        f,
        "(",
        clause("", &window.base),
        list(" PARTITION BY ", &window.partition_by, "")
    )?;
    put!(
        f,
        list(" ORDER BY ", &window.order_by, ""),
        clause(" ", &window.frame),
        ")"
    )
});

display!(Frame, |frame, f| {
    put!(f, frame.units.name(), " ")?;
    put!(
        f,
        flag(frame.end.is_some(), "BETWEEN "),
        frame.start,
        clause(" AND ", &frame.end)
    )?;
    f.write_str(match frame.exclusion {
        None => "",
        Some(Exclude::Current) => " EXCLUDE CURRENT ROW",
        Some(Exclude::Group) => " EXCLUDE GROUP",
        Some(Exclude::Ties) => " EXCLUDE TIES",
    })
});

display!(FrameBound, |bound, f| match bound {
    FrameBound::UnboundedPreceding => put!(f, "UNBOUNDED PRECEDING"),
    FrameBound::Preceding(offset) => put!(f, "(", offset, ") PRECEDING"),
    FrameBound::CurrentRow => put!(f, "CURRENT ROW"),
    FrameBound::Following(offset) => put!(f, "(", offset, ") FOLLOWING"),
    FrameBound::UnboundedFollowing => put!(f, "UNBOUNDED FOLLOWING"),
});
