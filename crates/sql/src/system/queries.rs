//! Queries as PostgreSQL writes them: one clause a line, and every column with its table.
//!
//! ```text
//!  SELECT o.id,
//!     p.name
//!    FROM o
//!      JOIN p ON p.id = o.person
//!   WHERE o.amount > 0::numeric;
//! ```
//! A query with a part that is not written here is `None`.

use sqlparser::ast::{
    self, Expr as Tree, FunctionArg, FunctionArgExpr, FunctionArgumentClause, FunctionArguments, InTarget,
    JoinConstraint, JoinOperator, LimitClause, OrderByExpr, OrderByKind, OrderBySort, Query, Select,
    SelectItem, SelectItemQualifiedWildcardKind, SetExpr, SetOperator, SetQuantifier, Spanned, TableAlias,
    TableFactor, TableWithJoins, Value,
};

use super::expressions::{Class, Part, Writer};
use meridian_sql_types::Oid;
use meridian_sql_binder::{Bound, Mentions, address_of, ident, object_name, output_name, place_of};
use meridian_sql_ir::expr::{Env, Kind, Slot};
use crate::syntax::{quoted, text_of};

/// How far each level of subqueries is moved to the right.
const STEP: usize = 8;

/// Writes a query that was bound.
#[derive(Clone, Copy)]
pub(super) struct Printer<'a> {
    pub(super) env: &'a Env,
    /// What its names and expressions mean.
    pub(super) mentions: &'a Mentions,
    pub(super) needs_schema: &'a dyn Fn(Oid) -> bool,
    pub(super) is_short: bool,
    /// How many queries are around this one.
    pub(super) depth: usize,
}

type Slots = Vec<((Slot, usize), Part)>;

impl Printer<'_> {
    fn deeper(&self) -> Self {
        Self {
            depth: self.depth + 1,
            ..*self
        }
    }

    /// The beginning of a line.
    fn line(&self) -> String {
        format!("\n{}", " ".repeat(STEP * self.depth))
    }

    /// A query, beginning with a space. `names`: those of its results, if others than the query's.
    /// `shows_names`: whether results without a name of their own show one.
    pub(super) fn query(&self, query: &Query, names: &[&str], shows_names: bool) -> Option<String> {
        if query.fetch.is_some() || !query.locks.is_empty() {
            return None;
        }
        let line = self.line();
        let mut text = String::new();
        if let Some(with) = &query.with {
            let mut word = if with.recursive {
                " WITH RECURSIVE "
            } else {
                " WITH "
            };
            for cte in &with.cte_tables {
                if cte.materialized.is_some() {
                    return None;
                }
                let inner = self.deeper();
                let body = inner.query(&cte.query, &[], true)?;
                text += &format!(
                    "{word}{} AS ({}{body}{line}        )",
                    alias(&cte.alias),
                    inner.line()
                );
                word = ", ";
            }
            text += &line;
        }
        text += &self.body(&query.body, names, shows_names)?;
        let select = match &*query.body {
            SetExpr::Select(select) => Some(&**select),
            _ => None,
        };
        if let Some(order) = &query.order_by {
            let OrderByKind::Expressions(keys) = &order.kind else {
                return None;
            };
            text += &format!("{line}  ORDER BY {}", self.keys(keys, select)?);
        }
        match &query.limit_clause {
            None => {}
            Some(LimitClause::LimitOffset { limit, offset, .. }) => {
                if let Some(offset) = offset {
                    text += &format!("{line} OFFSET {}", self.text(&offset.value)?);
                }
                if let Some(limit) = limit {
                    text += &format!("{line} LIMIT {}", self.text(limit)?);
                }
            }
            Some(LimitClause::OffsetCommaLimit { .. }) => return None,
        }
        Some(text)
    }

    fn body(&self, body: &SetExpr, names: &[&str], shows_names: bool) -> Option<String> {
        match body {
            SetExpr::Select(select) => self.select(select, names, shows_names),
            SetExpr::SetOperation {
                op,
                set_quantifier,
                left,
                right,
            } => {
                // Others need parentheses.
                let is_plain = match &**left {
                    SetExpr::Select(_) => true,
                    SetExpr::SetOperation { op: inner, .. } => inner == op && *op == SetOperator::Union,
                    _ => false,
                };
                if !is_plain || !matches!(**right, SetExpr::Select(_)) {
                    return None;
                }
                let all = match set_quantifier {
                    SetQuantifier::All => " ALL",
                    SetQuantifier::None | SetQuantifier::Distinct => "",
                    _ => return None,
                };
                let (left, right) = (
                    self.body(left, names, shows_names)?,
                    self.body(right, names, shows_names)?,
                );
                let line = self.line();
                Some(format!("{left}{line}{op}{all}{line}{right}"))
            }
            _ => None,
        }
    }

    fn select(&self, select: &Select, names: &[&str], shows_names: bool) -> Option<String> {
        if !select.named_window.is_empty() {
            return None;
        }
        let line = self.line();
        let mut text = " SELECT ".to_owned();
        match &select.distinct {
            None => {}
            Some(ast::Distinct::Distinct) => text += "DISTINCT ",
            Some(ast::Distinct::On(keys)) => {
                let keys = keys.iter().map(|key| self.key(key, Some(select)));
                let keys = keys.collect::<Option<Vec<_>>>()?.join(", ");
                text += &format!("DISTINCT ON ({keys}) ");
            }
            Some(_) => return None,
        }
        let mut items = Vec::new();
        for item in &select.projection {
            self.item(item, names, shows_names, &mut items)?;
        }
        for (place, item) in items.iter().enumerate() {
            // CASE begins a line of its own.
            let begins_line = item.starts_with('\n');
            match place {
                0 if begins_line => text.truncate(text.trim_end_matches(' ').len()),
                0 => {}
                _ if begins_line => text.push(','),
                _ => text += &format!(",{line}    "),
            }
            text += item;
        }
        if !select.from.is_empty() {
            let from = select.from.iter().map(|from| self.from(from));
            let from = from.collect::<Option<Vec<_>>>()?;
            text += &format!("{line}   FROM {}", from.join(&format!(",{line}    ")));
        }
        if let Some(condition) = &select.selection {
            text += &format!("{line}  WHERE {}", self.text(condition)?);
        }
        let ast::GroupByExpr::Expressions(groups, modifiers) = &select.group_by else {
            return None;
        };
        if !modifiers.is_empty() {
            return None;
        }
        if !groups.is_empty() {
            let groups = groups.iter().map(|group| self.key(group, Some(select)));
            text += &format!(
                "{line}  GROUP BY {}",
                groups.collect::<Option<Vec<_>>>()?.join(", ")
            );
        }
        if let Some(having) = &select.having {
            text += &format!("{line} HAVING {}", self.text(having)?);
        }
        Some(text)
    }

    /// Adds an item of a select list, or the columns for which it stands.
    fn item(
        &self,
        item: &SelectItem,
        names: &[&str],
        shows_names: bool,
        out: &mut Vec<String>,
    ) -> Option<()> {
        let with_name = |text: String, own: Option<&str>, given: Option<String>, place: usize| {
            let given = names.get(place).map(|name| (*name).to_owned()).or(given);
            match given {
                Some(name) if own != Some(name.as_str()) => format!("{text} AS {}", quoted(&name)),
                _ => text,
            }
        };
        let (expr, given) = match item {
            SelectItem::UnnamedExpr(expr) => {
                let name = output_name(expr).unwrap_or_else(|| "?column?".to_owned());
                (expr, shows_names.then_some(name))
            }
            SelectItem::ExprWithAlias { expr, alias } => (expr, Some(ident(alias))),
            SelectItem::Wildcard(_)
            | SelectItem::QualifiedWildcard(SelectItemQualifiedWildcardKind::ObjectName(_), _) => {
                for column in self.mentions.stars.get(&item.span().start)? {
                    let text = match &column.table {
                        Some(table) => format!("{}.{}", quoted(table), quoted(&column.name)),
                        None => quoted(&column.name),
                    };
                    out.push(with_name(text, Some(&column.name), None, out.len()));
                }
                return Some(());
            }
            _ => return None,
        };
        let own = match expr {
            Tree::Identifier(name) => Some(ident(name)),
            Tree::CompoundIdentifier(parts) => parts.last().map(ident),
            _ => None,
        };
        let text = self.text(expr)?;
        out.push(with_name(text, own.as_deref(), given, out.len()));
        Some(())
    }

    fn from(&self, from: &TableWithJoins) -> Option<String> {
        let mut text = self.factor(&from.relation)?;
        for join in &from.joins {
            let (word, on) = match &join.join_operator {
                JoinOperator::CrossJoin(_) => ("CROSS JOIN", &JoinConstraint::None),
                JoinOperator::Join(on) | JoinOperator::Inner(on) => ("JOIN", on),
                JoinOperator::Left(on) | JoinOperator::LeftOuter(on) => ("LEFT JOIN", on),
                JoinOperator::Right(on) | JoinOperator::RightOuter(on) => ("RIGHT JOIN", on),
                JoinOperator::FullOuter(on) => ("FULL JOIN", on),
                _ => return None,
            };
            let mut right = self.factor(&join.relation)?;
            if self.is_short && matches!(join.relation, TableFactor::NestedJoin { .. }) {
                right = format!("({right})");
            }
            let on = match on {
                JoinConstraint::None => String::new(),
                JoinConstraint::On(condition) if self.is_short => format!(" ON {}", self.text(condition)?),
                JoinConstraint::On(condition) => format!(" ON ({})", self.text(condition)?),
                JoinConstraint::Using(columns) => {
                    let columns = columns.iter().map(|column| quoted(&object_name(column).1));
                    format!(" USING ({})", columns.collect::<Vec<_>>().join(", "))
                }
                _ => return None,
            };
            text = format!("{text}{}     {word} {right}{on}", self.line());
            if !self.is_short {
                text = format!("({text})");
            }
        }
        Some(text)
    }

    fn factor(&self, factor: &TableFactor) -> Option<String> {
        let (text, named) = match factor {
            // The long form has parentheses around all joins.
            TableFactor::NestedJoin {
                table_with_joins,
                alias: None,
            } => return self.from(table_with_joins),
            TableFactor::Table {
                name,
                alias,
                args: None,
                ..
            } => {
                let object = place_of(name).and_then(|place| self.mentions.objects.get(&place));
                let text = match object {
                    Some(oid) => {
                        let object = self.env.catalog.object(*oid)?;
                        let schema = quoted(self.env.catalog.schema_name(object.schema()));
                        match (self.needs_schema)(*oid) {
                            true => format!("{schema}.{}", quoted(object.name())),
                            false => quoted(object.name()),
                        }
                    }
                    None => text_of(name),
                };
                (text, alias)
            }
            TableFactor::Derived {
                lateral,
                subquery,
                alias,
                ..
            } => {
                let word = if *lateral { "LATERAL " } else { "" };
                (
                    format!("{word}({})", self.deeper().query(subquery, &[], true)?),
                    alias,
                )
            }
            _ => return None,
        };
        Some(match named {
            Some(named) => format!("{text} {}", alias(named)),
            None => text,
        })
    }

    fn keys(&self, keys: &[OrderByExpr], select: Option<&Select>) -> Option<String> {
        let key = |key: &OrderByExpr| {
            let mut text = self.key(&key.expr, select)?;
            let is_descending = match &key.options.sort {
                None | Some(OrderBySort::Asc) => false,
                Some(OrderBySort::Desc) => true,
                Some(OrderBySort::Using(_)) => return None,
            };
            if is_descending {
                text += " DESC";
            }
            match key.options.nulls_first {
                Some(true) if !is_descending => text += " NULLS FIRST",
                Some(false) if is_descending => text += " NULLS LAST",
                _ => {}
            }
            Some(text)
        };
        Some(keys.iter().map(key).collect::<Option<Vec<_>>>()?.join(", "))
    }

    /// A key of ORDER BY or GROUP BY, which may be the number or name of a result.
    fn key(&self, key: &Tree, select: Option<&Select>) -> Option<String> {
        let items = select.map(|select| select.projection.as_slice());
        let meant = match (key, items) {
            (Tree::Value(value), Some(items)) => match &value.value {
                Value::Number(number, _) => {
                    let place = number.parse::<usize>().ok()?.checked_sub(1)?;
                    Some(items.get(place)?)
                }
                _ => None,
            },
            // Those of set operations have no tables.
            (Tree::Value(_) | Tree::Identifier(_), None) if self.bound(key).is_none() => {
                return Some(text_of(key));
            }
            (Tree::Identifier(name), Some(items)) if self.bound(key).is_none() => {
                let name = Some(ident(name));
                let mut items = items.iter();
                Some(items.find(|item| match item {
                    SelectItem::UnnamedExpr(expr) => output_name(expr) == name,
                    SelectItem::ExprWithAlias { alias, .. } => Some(ident(alias)) == name,
                    _ => false,
                })?)
            }
            _ => None,
        };
        let expr = match meant {
            Some(SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. }) => expr,
            Some(_) => return None,
            None => key,
        };
        let part = self.part(expr)?;
        Some(match self.bound(expr)?.expr.kind {
            Kind::Column(_) | Kind::Outer(..) => part.text,
            _ => format!("({})", part.text),
        })
    }

    fn bound(&self, expr: &Tree) -> Option<&Bound> {
        self.mentions.bound.get(&address_of(expr))
    }

    fn text(&self, expr: &Tree) -> Option<String> {
        let part = self.part(expr)?;
        Some(match self.is_short || part.class == Class::Simple {
            true => part.text,
            false => format!("({})", part.text),
        })
    }

    fn part(&self, expr: &Tree) -> Option<Part> {
        let bound = self.bound(expr)?;
        let mut slots = Vec::new();
        self.slots(expr, &mut slots)?;
        let writer = Writer {
            env: self.env,
            columns: &bound.columns,
            outer: &bound.outer,
            slots: &slots,
            is_short: self.is_short,
            indent: STEP * (self.depth + 1),
        };
        writer.part(&bound.expr, false)
    }

    /// Writes the subqueries and aggregates in an expression.
    fn slots(&self, expr: &Tree, out: &mut Slots) -> Option<()> {
        let kind = self.bound(expr).map(|bound| &bound.expr.kind);
        let slot = match kind {
            Some(Kind::Slot(slot, number)) => Some((*slot, *number)),
            Some(Kind::Not(inner)) => match inner.kind {
                Kind::Slot(slot, number) if matches!(expr, Tree::In { .. } | Tree::Exists { .. }) => {
                    Some((slot, number))
                }
                _ => None,
            },
            _ => None,
        };
        if let Some(slot) = slot {
            out.push((slot, self.slot(expr)?));
            return Some(());
        }
        match expr {
            Tree::BinaryOp { left, right, .. } => {
                self.slots(left, out)?;
                self.slots(right, out)
            }
            Tree::Nested(inner)
            | Tree::UnaryOp { expr: inner, .. }
            | Tree::Cast { expr: inner, .. }
            | Tree::IsNull(inner)
            | Tree::IsNotNull(inner)
            | Tree::IsTrue(inner)
            | Tree::IsFalse(inner) => self.slots(inner, out),
            Tree::Case {
                conditions,
                else_result,
                ..
            } => {
                for when in conditions {
                    self.slots(&when.condition, out)?;
                    self.slots(&when.result, out)?;
                }
                else_result.iter().try_for_each(|result| self.slots(result, out))
            }
            Tree::Function(function) => {
                let FunctionArguments::List(list) = &function.args else {
                    return Some(());
                };
                for arg in &list.args {
                    if let FunctionArg::Unnamed(FunctionArgExpr::Expr(arg)) = arg {
                        self.slots(arg, out)?;
                    }
                }
                Some(())
            }
            // If there are any in it, the writer does not find them.
            _ => Some(()),
        }
    }

    /// A subquery or an aggregate.
    fn slot(&self, expr: &Tree) -> Option<Part> {
        let query = |query: &Query, shows_names| self.deeper().query(query, &[], shows_names);
        let quantified = |text: String| Part::simple(format!("({text})"));
        match expr {
            Tree::Nested(inner) => self.slot(inner),
            Tree::Subquery(inner) => Part::simple(format!("({})", query(inner, true)?)),
            Tree::Exists { subquery, .. } => quantified(format!("EXISTS ({})", query(subquery, false)?)),
            Tree::In {
                expr,
                target: InTarget::Subquery(inner),
                ..
            } => {
                let left = self.text(expr)?;
                quantified(format!("{left} IN ({})", query(inner, false)?))
            }
            Tree::Function(function) => self.aggregate(function),
            _ => None,
        }
    }

    fn aggregate(&self, function: &ast::Function) -> Option<Part> {
        if function.over.is_some() || !function.within_group.is_empty() {
            return None;
        }
        let FunctionArguments::List(list) = &function.args else {
            return None;
        };
        let mut args = Vec::new();
        for arg in &list.args {
            args.push(match arg {
                FunctionArg::Unnamed(FunctionArgExpr::Expr(arg)) => {
                    let is_varchar = self.bound(arg)?.expr.ty.oid == Oid::VARCHAR;
                    let text = self.text(arg)?;
                    match (is_varchar, self.is_short) {
                        (false, _) => text,
                        (true, true) => format!("{text}::text"),
                        (true, false) => format!("({text})::text"),
                    }
                }
                FunctionArg::Unnamed(FunctionArgExpr::Wildcard) => "*".to_owned(),
                _ => return None,
            });
        }
        let distinct = match list.duplicate_treatment {
            Some(ast::DuplicateTreatment::Distinct) => "DISTINCT ",
            _ => "",
        };
        let mut args = format!("{distinct}{}", args.join(", "));
        for clause in &list.clauses {
            let FunctionArgumentClause::OrderBy(keys) = clause else {
                return None;
            };
            args += &format!(" ORDER BY {}", self.keys(keys, None)?);
        }
        let mut text = format!("{}({args})", quoted(&object_name(&function.name).1));
        if let Some(filter) = &function.filter {
            text += &format!(" FILTER (WHERE {})", self.text(filter)?);
        }
        Part::simple(text)
    }
}

/// The alias of a table, with those of its columns.
fn alias(alias: &TableAlias) -> String {
    let name = quoted(&ident(&alias.name));
    if alias.columns.is_empty() {
        return name;
    }
    let columns = alias.columns.iter().map(|column| quoted(&ident(&column.name)));
    format!("{name}({})", columns.collect::<Vec<_>>().join(", "))
}
