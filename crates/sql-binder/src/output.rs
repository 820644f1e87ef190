//! The names of result columns.

use sqlparser::ast::{self, SelectItem, SetExpr};

use super::ident;
use super::names::object_name;

/// The name of a result column without an alias.
pub(crate) fn output_name(expr: &ast::Expr) -> Option<String> {
    named_by(expr).map(|(name, _)| name)
}

/// The name that an expression gives to its column, and whether it is a strong one. Conversions and
/// CASE replace a weak one.
fn named_by(expr: &ast::Expr) -> Option<(String, bool)> {
    use ast::Expr as E;
    let fixed = |name: &str| Some((name.to_owned(), true));
    match expr {
        E::Identifier(name) => Some((ident(name), true)),
        E::CompoundIdentifier(parts) => parts.last().map(|name| (ident(name), true)),
        E::CompoundFieldAccess { root, access_chain } => match access_chain.last() {
            Some(ast::AccessExpr::Dot(last)) => named_by(last),
            _ => named_by(root),
        },
        E::Nested(inner) | E::Collate { expr: inner, .. } => named_by(inner),
        E::Function(function) => Some((object_name(&function.name).1, true)),
        E::Cast { expr, data_type, .. } => named_by(expr)
            .filter(|(_, is_strong)| *is_strong)
            .or_else(|| Some((type_name(data_type)?, false))),
        E::TypedString(typed) => type_name(&typed.data_type).map(|name| (name, false)),
        E::Interval(_) => Some(("interval".to_owned(), false)),
        E::Case { else_result, .. } => else_result
            .as_deref()
            .and_then(named_by)
            .filter(|(_, is_strong)| *is_strong)
            .or_else(|| Some(("case".to_owned(), false))),
        E::Exists { .. } => fixed("exists"),
        E::Array(_) => fixed("array"),
        E::Tuple(_) => fixed("row"),
        E::Extract { .. } => fixed("extract"),
        E::Position { .. } => fixed("position"),
        E::Substring { shorthand: true, .. } => fixed("substr"),
        E::Substring { .. } => fixed("substring"),
        E::Overlay { .. } => fixed("overlay"),
        E::Ceil { .. } => fixed("ceil"),
        E::Floor { .. } => fixed("floor"),
        E::AtTimeZone { .. } => fixed("timezone"),
        E::BinaryOp {
            op: ast::BinaryOperator::Overlaps,
            ..
        } => fixed("overlaps"),
        E::Trim { trim_where, .. } => fixed(match trim_where {
            Some(ast::TrimWhereField::Leading) => "ltrim",
            Some(ast::TrimWhereField::Trailing) => "rtrim",
            _ => "btrim",
        }),
        E::Subquery(query) => match &*query.body {
            SetExpr::Select(select) => match select.projection.first()? {
                SelectItem::UnnamedExpr(expr) => {
                    let name = output_name(expr);
                    Some((name.unwrap_or_else(|| "?column?".to_owned()), true))
                }
                SelectItem::ExprWithAlias { alias, .. } => Some((ident(alias), true)),
                _ => None,
            },
            _ => None,
        },
        _ => None,
    }
}

/// The internal name of a type, which names the column of a conversion.
fn type_name(data_type: &ast::DataType) -> Option<String> {
    use ast::DataType as D;
    let name = match data_type {
        D::Bool | D::Boolean => "bool",
        D::SmallInt(_) | D::Int2(_) => "int2",
        D::Int(_) | D::Int4(_) | D::Integer(_) => "int4",
        D::BigInt(_) | D::Int8(_) => "int8",
        D::Real | D::Float4 => "float4",
        D::Float(ast::ExactNumberInfo::Precision(0..=24)) => "float4",
        D::Float8 | D::DoublePrecision | D::Double(_) | D::Float(_) => "float8",
        D::Numeric(_) | D::Decimal(_) | D::Dec(_) => "numeric",
        D::Varchar(_) | D::CharacterVarying(_) | D::CharVarying(_) => "varchar",
        D::Char(_) | D::Character(_) => "bpchar",
        D::Time(_, ast::TimezoneInfo::WithTimeZone | ast::TimezoneInfo::Tz) => "timetz",
        D::Time(..) => "time",
        D::Timestamp(_, ast::TimezoneInfo::WithTimeZone | ast::TimezoneInfo::Tz) => "timestamptz",
        D::Timestamp(..) => "timestamp",
        D::Interval { .. } => "interval",
        D::Array(ast::ArrayElemTypeDef::SquareBracket(element, _)) => return type_name(element),
        D::Custom(name, _) => return Some(object_name(name).1),
        other => return Some(other.to_string().to_lowercase()),
    };
    Some(name.to_owned())
}
