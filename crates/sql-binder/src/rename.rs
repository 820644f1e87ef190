//! Writes bound SQL with the names that its objects have in a catalogue, which may be a later one
//! than that with which it was bound.
//!
//! ```text
//! SELECT * FROM t WHERE a > 1       -- a is renamed to b, and t to s
//! SELECT s.b AS a, s.c FROM public.s WHERE s.b > 1
//! ```
//! The results keep their names, because those who use them may name them.

use std::collections::HashSet;
use std::ops::ControlFlow;

use sqlparser::ast::{
    CastKind, DataType, Expr, Ident, JoinConstraint, JoinOperator, ObjectName, ObjectNamePart, Query, Select,
    SelectItem, SelectItemQualifiedWildcardKind, Spanned, TableAlias, TableAliasColumnDef, TableFactor,
    TableWithJoins, Value, ValueWithSpan, VisitMut, VisitorMut,
};
use sqlparser::tokenizer::Location;

use super::mentions::{Column, Literal, place_of};
use super::{Mentions, ident, output_name};
use meridian_sql_ir::catalog::{Catalog, Object};
use crate::syntax::{quoted, text_of};
use meridian_sql_types::{Context, Datum, Oid};

/// Gives names to what SQL mentions.
pub(crate) struct Names<'a> {
    catalog: &'a Catalog,
    mentions: Mentions,
    /// Whether an object needs its schema before its name.
    needs_schema: &'a dyn Fn(Oid) -> bool,
    /// Whether relations in literals are named, instead of being found under any name.
    names_literals: bool,
    /// Whether columns get their tables before their names.
    has_tables: bool,
    /// Relations that keep their old names in the query, as aliases.
    frozen: HashSet<Location>,
    /// All words of the query.
    words: HashSet<String>,
}

/// A name as an identifier, in quotes if it needs them.
pub(crate) fn written(name: &str) -> Ident {
    match quoted(name).starts_with('"') {
        true => Ident::with_quote('"', name),
        false => Ident::new(name),
    }
}

struct Words<'a>(&'a mut HashSet<String>);

impl sqlparser::ast::Visitor for Words<'_> {
    type Break = ();

    fn pre_visit_ident(&mut self, name: &Ident) -> ControlFlow<()> {
        self.0.insert(ident(name));
        ControlFlow::Continue(())
    }
}

impl<'a> Names<'a> {
    /// The names of this catalogue.
    pub(crate) fn new(
        catalog: &'a Catalog,
        mentions: Mentions,
        needs_schema: &'a dyn Fn(Oid) -> bool,
    ) -> Self {
        Self {
            catalog,
            mentions,
            needs_schema,
            names_literals: false,
            has_tables: true,
            frozen: HashSet::new(),
            words: HashSet::new(),
        }
    }

    /// For readers instead of the catalogue.
    pub(crate) fn for_readers(mut self) -> Self {
        self.names_literals = true;
        self
    }

    /// Writes the names into a query.
    pub(crate) fn apply(mut self, query: &mut Query) {
        let _ = sqlparser::ast::Visit::visit(&*query, &mut Words(&mut self.words));
        let _ = query.visit(&mut self);
    }

    /// Writes the names into an expression over the columns of one table.
    pub(crate) fn apply_to_expression(mut self, expr: &mut Expr) {
        self.has_tables = false;
        let _ = expr.visit(&mut self);
    }

    fn object_name(&self, oid: Oid, prefix: &str) -> Option<ObjectName> {
        let object = self.catalog.object(oid)?;
        let name = ObjectNamePart::Identifier(written(&format!("{prefix}{}", object.name())));
        if !(self.needs_schema)(oid) {
            return Some(ObjectName(vec![name]));
        }
        let schema = written(self.catalog.schema_name(object.schema()));
        Some(ObjectName(vec![ObjectNamePart::Identifier(schema), name]))
    }

    /// The name of a relation in the query.
    fn table(&self, place: Location, known: &str) -> String {
        let relation = self.mentions.relations.get(&place);
        let object = self.mentions.objects.get(&place);
        let object = object.and_then(|oid| self.catalog.object(*oid));
        match (relation, object) {
            (Some(relation), Some(object)) if !relation.has_alias && !self.frozen.contains(&place) => {
                object.name().to_owned()
            }
            _ => known.to_owned(),
        }
    }

    /// The name of a column in the query.
    fn column(&self, column: &Column) -> String {
        let is_frozen = column.place.is_none_or(|place| self.frozen.contains(&place));
        let known = || column.name.clone();
        match self.own_name(column.source) {
            Some(name) if !is_frozen => name,
            _ => known(),
        }
    }

    /// The name of a column in its relation.
    fn own_name(&self, (relation, id): (Oid, i16)) -> Option<String> {
        let id = u32::try_from(id).ok()?;
        let columns = match &**self.catalog.object(relation)? {
            Object::Table(table) => &table.columns,
            Object::View(view) => &view.columns,
            _ => return None,
        };
        let column = columns.iter().find(|column| column.id == id)?;
        Some(column.name.clone())
    }

    /// A column with its table.
    fn full(&self, column: &Column) -> Expr {
        let name = written(&self.column(column));
        let table = column.table.as_ref().filter(|_| self.has_tables);
        let table = table.map(|table| match column.place {
            Some(place) => self.table(place, table),
            None => table.clone(),
        });
        match table {
            Some(table) => Expr::CompoundIdentifier(vec![written(&table), name]),
            None => Expr::Identifier(name),
        }
    }

    /// Relations whose columns are joined by their names keep all of them.
    fn freeze(&mut self, from: &mut TableWithJoins) {
        let is_named = from.joins.iter().any(|join| {
            let (JoinOperator::Join(on)
            | JoinOperator::Inner(on)
            | JoinOperator::CrossJoin(on)
            | JoinOperator::Left(on)
            | JoinOperator::LeftOuter(on)
            | JoinOperator::Right(on)
            | JoinOperator::RightOuter(on)
            | JoinOperator::FullOuter(on)) = &join.join_operator
            else {
                return false;
            };
            !matches!(on, JoinConstraint::On(_) | JoinConstraint::None)
        });
        let joined = from.joins.iter_mut().map(|join| &mut join.relation);
        for factor in std::iter::once(&mut from.relation).chain(joined) {
            match factor {
                TableFactor::NestedJoin { table_with_joins, .. } => self.freeze(table_with_joins),
                TableFactor::Table { name, alias, .. } => self.freeze_relation(name, alias, is_named),
                _ => {}
            }
        }
    }

    fn freeze_relation(&mut self, name: &ObjectName, alias: &mut Option<TableAlias>, is_named: bool) {
        let Some(place) = place_of(name) else { return };
        let Some(relation) = self.mentions.relations.get(&place).cloned() else {
            return;
        };
        let Some(oid) = self.mentions.objects.get(&place).copied() else {
            return;
        };
        let Some(object) = self.catalog.object(oid) else {
            return;
        };
        let columns = match &**object {
            Object::Table(table) => &table.columns,
            Object::View(view) => &view.columns,
            _ => return,
        };
        let old = name.0.last().map(|name| match name {
            ObjectNamePart::Identifier(name) => ident(name),
            ObjectNamePart::Function(_) => String::new(),
        });
        let old = old.unwrap_or_default();
        // Another table of the query has the new name, perhaps.
        let is_taken = !relation.has_alias && old != object.name() && self.words.contains(object.name());
        let visible = columns.iter().filter(|column| !column.is_hidden);
        let names: Vec<&String> = visible
            .map(|column| &column.name)
            .take(relation.columns.len())
            .collect();
        let keeps_columns = is_named && !names.into_iter().eq(relation.columns.iter());
        if !is_taken && !keeps_columns {
            return;
        }
        self.frozen.insert(place);
        let alias = alias.get_or_insert_with(|| TableAlias {
            explicit: true,
            name: written(&old),
            columns: Vec::new(),
            at: None,
        });
        if keeps_columns || is_taken {
            let column = |name: &String| TableAliasColumnDef {
                name: written(name),
                data_type: None,
            };
            alias.columns = relation.columns.iter().map(column).collect();
        }
    }

    fn rename_type(&self, ty: &mut DataType) {
        match ty {
            DataType::Custom(name, _) => {
                let oid = place_of(name).and_then(|place| self.mentions.objects.get(&place));
                let is_array = name
                    .0
                    .last()
                    .is_some_and(|last| last.to_string().starts_with('_'));
                if let Some(new) = oid.and_then(|oid| self.object_name(*oid, if is_array { "_" } else { "" }))
                {
                    *name = new;
                }
            }
            DataType::Array(
                sqlparser::ast::ArrayElemTypeDef::SquareBracket(element, _)
                | sqlparser::ast::ArrayElemTypeDef::AngleBracket(element),
            ) => self.rename_type(element),
            _ => {}
        }
    }

    /// The items of a select list without `*`.
    fn items(&self, item: SelectItem) -> Vec<SelectItem> {
        let is_star = matches!(
            item,
            SelectItem::Wildcard(_)
                | SelectItem::QualifiedWildcard(SelectItemQualifiedWildcardKind::ObjectName(_), _)
        );
        match item {
            // Their names must stay.
            SelectItem::UnnamedExpr(expr) => vec![match output_name(&expr) {
                Some(name) => SelectItem::ExprWithAlias {
                    expr,
                    alias: written(&name),
                },
                None => SelectItem::UnnamedExpr(expr),
            }],
            _ if is_star => match self.mentions.stars.get(&item.span().start) {
                Some(columns) => {
                    let item = |column: &Column| SelectItem::ExprWithAlias {
                        expr: self.full(column),
                        alias: written(&column.name),
                    };
                    columns.iter().map(item).collect()
                }
                None => vec![item],
            },
            _ => vec![item],
        }
    }
}

impl VisitorMut for Names<'_> {
    type Break = ();

    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<()> {
        for from in &mut select.from {
            self.freeze(from);
        }
        let items = std::mem::take(&mut select.projection).into_iter();
        select.projection = items.flat_map(|item| self.items(item)).collect();
        ControlFlow::Continue(())
    }

    fn post_visit_select(&mut self, select: &mut Select) -> ControlFlow<()> {
        for item in &mut select.projection {
            if let SelectItem::ExprWithAlias { expr, alias } = item
                && matches!(expr, Expr::Identifier(_) | Expr::CompoundIdentifier(_))
                && output_name(expr) == Some(ident(alias))
            {
                *item = SelectItem::UnnamedExpr(expr.clone());
            }
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_relation(&mut self, name: &mut ObjectName) -> ControlFlow<()> {
        let oid = place_of(name).and_then(|place| self.mentions.objects.get(&place));
        if let Some(new) = oid.and_then(|oid| self.object_name(*oid, "")) {
            *name = new;
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_ident(&mut self, name: &mut Ident) -> ControlFlow<()> {
        let new = match self.mentions.tables.get(&name.span.start) {
            Some(place) => Some(self.table(*place, &ident(name))),
            None => {
                let column = self.mentions.columns.get(&name.span.start);
                column.map(|column| self.column(column))
            }
        };
        if let Some(new) = new {
            let span = name.span;
            *name = written(&new);
            name.span = span;
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        match expr {
            Expr::Cast { data_type, .. } => self.rename_type(data_type),
            Expr::TypedString(typed) => self.rename_type(&mut typed.data_type),
            _ => {}
        }
        ControlFlow::Continue(())
    }

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        let name = match expr {
            Expr::Identifier(name) => Some(name),
            Expr::CompoundIdentifier(parts) => parts.last_mut(),
            Expr::Value(value) => {
                if let Some(Literal::Relation(oid)) = self.mentions.literals.get(&value.span.start) {
                    let name = self.object_name(*oid, "").filter(|_| self.names_literals);
                    let text = name.map_or_else(|| oid.0.to_string(), |name| text_of(&name));
                    *expr = regclass(Expr::Value(Value::SingleQuotedString(text).into()));
                }
                return ControlFlow::Continue(());
            }
            Expr::Cast {
                expr: inner,
                data_type: DataType::Regclass,
                ..
            } if matches!(
                **inner,
                Expr::Cast {
                    data_type: DataType::Regclass,
                    ..
                }
            ) =>
            {
                *expr = (**inner).clone();
                return ControlFlow::Continue(());
            }
            _ => None,
        };
        let column = name.and_then(|name| self.mentions.columns.get(&name.span.start));
        if let Some(column) = column {
            *expr = self.full(column);
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_value(&mut self, value: &mut ValueWithSpan) -> ControlFlow<()> {
        let moment = match self.mentions.literals.get(&value.span.start) {
            Some(Literal::Instant(at)) => Some(Datum::TimestampTz(*at)),
            Some(Literal::Timestamp(at)) => Some(Datum::Timestamp(*at)),
            Some(Literal::Date(day)) => Some(Datum::Date(*day)),
            _ => None,
        };
        if let Some(moment) = moment {
            let mut text = String::new();
            meridian_sql_types::types::datetime::write(&moment, &Context::default(), &mut text);
            value.value = Value::SingleQuotedString(text);
        }
        if let Some(Literal::Label(oid, place)) = self.mentions.literals.get(&value.span.start)
            && let Some(found) = self.catalog.enum_type(*oid)
            && let Some((_, label)) = found.labels.iter().find(|(known, _)| known == place)
        {
            value.value = Value::SingleQuotedString(label.clone());
        }
        ControlFlow::Continue(())
    }
}

fn regclass(expr: Expr) -> Expr {
    Expr::Cast {
        kind: CastKind::DoubleColon,
        expr: Box::new(expr),
        data_type: DataType::Regclass,
        format: None,
    }
}
