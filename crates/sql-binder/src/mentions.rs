//! What the names in a query or expression mean, by the places where they stand. It is remembered
//! only for those who write it down again, with the names that its objects have then.

use std::collections::HashMap;
use std::sync::{Arc, PoisonError};

use sqlparser::ast::{self, Ident, ObjectName, ObjectNamePart, SelectItem, Spanned};
use sqlparser::tokenizer::Location;

use super::{Binder, Scope, ScopeColumn};
use meridian_sql_types::Oid;
use meridian_sql_ir::expr::Expr;
use crate::syntax::quoted;

/// What the names mean. A name with several words has the place of its first one.
#[derive(Debug, Default)]
pub(crate) struct Mentions {
    /// Relations and types.
    pub(crate) objects: HashMap<Location, Oid>,
    /// The relations in FROM.
    pub(crate) relations: HashMap<Location, Relation>,
    /// The names of columns, without what stands before them.
    pub(crate) columns: HashMap<Location, Column>,
    /// The names of tables before those of columns, or instead of whole rows: where FROM names the
    /// table.
    pub(crate) tables: HashMap<Location, Location>,
    /// The columns for which `*` stands.
    pub(crate) stars: HashMap<Location, Vec<Column>>,
    /// The expressions, by the addresses of their syntax trees.
    pub(crate) bound: HashMap<usize, Bound>,
    /// Literals that name an object or the label of an enum.
    pub(crate) literals: HashMap<Location, Literal>,
}

/// An expression, with the names of what it can refer to.
#[derive(Clone, Debug)]
pub(crate) struct Bound {
    pub(crate) expr: Expr,
    /// The columns of its row.
    pub(crate) columns: Vec<String>,
    /// The columns of the rows around it, the nearest one last.
    pub(crate) outer: Vec<Vec<String>>,
}

/// A table or view in FROM.
#[derive(Clone, Debug)]
pub(crate) struct Relation {
    /// Whether it has an alias.
    pub(crate) has_alias: bool,
    /// The names of its columns in the query.
    pub(crate) columns: Vec<String>,
}

/// A column in a query.
#[derive(Clone, Debug)]
pub(crate) struct Column {
    /// The name or alias of its table.
    pub(crate) table: Option<String>,
    /// Its name.
    pub(crate) name: String,
    /// Its relation, and its number there.
    pub(crate) source: (Oid, i16),
    /// Where FROM names the relation that gives the column its name.
    pub(crate) place: Option<Location>,
}

/// What a literal names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Literal {
    /// A relation.
    Relation(Oid),
    /// A label of an enum, by its place there.
    Label(Oid, i64),
    /// A timestamptz, whose text may depend on the time zone of the session.
    Instant(i64),
    /// A timestamp, whose text may depend on the session's DateStyle.
    Timestamp(i64),
    /// The same for a date.
    Date(i32),
}

impl From<&ScopeColumn> for Column {
    fn from(column: &ScopeColumn) -> Self {
        Self {
            table: column.table.clone(),
            name: column.name.clone(),
            source: column.source,
            place: column.place,
        }
    }
}

/// Tells expressions of one syntax tree from each other.
pub(crate) fn address_of(expr: &ast::Expr) -> usize {
    std::ptr::from_ref(expr).addr()
}

/// The columns of a scope as SQL writes them.
fn names(scope: &Scope) -> Vec<String> {
    let name = |column: &ScopeColumn| match &column.table {
        Some(table) => format!("{}.{}", quoted(table), quoted(&column.name)),
        None => quoted(&column.name),
    };
    scope.columns.iter().map(name).collect()
}

/// The place of a name; `None` if it does not stand in the text.
pub(crate) fn place_of(name: &ObjectName) -> Option<Location> {
    match name.0.first()? {
        ObjectNamePart::Identifier(first) => placed(first),
        ObjectNamePart::Function(_) => None,
    }
}

fn placed(name: &Ident) -> Option<Location> {
    Some(name.span.start).filter(|place| place.line > 0)
}

impl Binder<'_> {
    /// Begins to remember what names mean.
    pub(crate) fn remember(&mut self) {
        *self.mentions.get_mut().unwrap_or_else(PoisonError::into_inner) = Some(Mentions::default());
    }

    /// What the names mean that were bound since [`Self::remember`].
    pub(crate) fn remembered(&mut self) -> Mentions {
        let mentions = self.mentions.get_mut().unwrap_or_else(PoisonError::into_inner);
        mentions.take().unwrap_or_default()
    }

    fn note(&self, note: impl FnOnce(&mut Mentions)) {
        let mut mentions = self.mentions.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(mentions) = &mut *mentions {
            note(mentions);
        }
    }

    /// Remembers an expression.
    pub(super) fn mention_expression(&mut self, written: &ast::Expr, bound: &Expr, scope: &Scope) {
        let mentions = self.mentions.get_mut().unwrap_or_else(PoisonError::into_inner);
        if let Some(mentions) = mentions {
            let bound = Bound {
                expr: bound.clone(),
                columns: names(scope),
                outer: self.outer.iter().map(names).collect(),
            };
            mentions.bound.insert(address_of(written), bound);
        }
    }

    /// Remembers what a name means, and returns its place.
    pub(super) fn mention_object(&self, name: &ObjectName, oid: Oid) -> Option<Location> {
        let place = place_of(name)?;
        self.note(|mentions| {
            mentions.objects.insert(place, oid);
        });
        Some(place)
    }

    /// Remembers a relation of FROM.
    pub(super) fn mention_relation(&self, name: &ObjectName, scope: &Scope, has_alias: bool) {
        self.note(|mentions| {
            if let Some(place) = place_of(name) {
                let columns = scope.columns.iter().filter(|column| !column.is_hidden);
                let columns = columns.map(|column| column.name.clone()).collect();
                mentions.relations.insert(place, Relation { has_alias, columns });
            }
        });
    }

    /// Remembers a column that is named with these words.
    pub(super) fn mention_column(&self, parts: &[Ident], column: &ScopeColumn) {
        self.note(|mentions| {
            let [before @ .., name] = parts else { return };
            if let Some(place) = placed(name) {
                mentions.columns.insert(place, column.into());
            }
            let table = before.last().and_then(placed);
            if let Some((place, relation)) = table.zip(column.place) {
                mentions.tables.insert(place, relation);
            }
        });
    }

    /// Remembers the name of a table that stands for its row.
    pub(super) fn mention_table(&self, name: &Ident, scope: &Scope) {
        self.note(|mentions| {
            let shown = super::ident(name);
            let mut columns = scope.columns.iter();
            let column = columns.find(|column| column.table.as_ref() == Some(&shown));
            if let Some((place, relation)) = placed(name).zip(column.and_then(|column| column.place)) {
                mentions.tables.insert(place, relation);
            }
        });
    }

    /// Remembers the columns for which `*` stands.
    pub(super) fn mention_star(&self, item: &SelectItem, table: Option<&str>, scope: &Scope) {
        self.note(|mentions| {
            let columns = scope.star(table).into_iter();
            let columns = columns
                .filter_map(|place| scope.columns.get(place))
                .map(Column::from);
            mentions.stars.insert(item.span().start, columns.collect());
        });
    }

    /// Remembers what a literal names, now that its type is known.
    pub(super) fn mention_literal(&self, text: &Arc<str>, value: Literal) {
        let mut literals = self.literals.iter();
        if let Some((_, span)) = literals.find(|(known, _)| Arc::ptr_eq(known, text)) {
            self.note(|mentions| {
                mentions.literals.insert(span.start, value);
            });
        }
    }

    /// The same for a label of an enum.
    pub(super) fn mention_label(&self, text: &Arc<str>, ty: Oid) {
        if let Some(found) = self.catalog.enum_type(ty)
            && let Some((place, _)) = found.labels.iter().find(|(_, label)| **label == **text)
        {
            self.mention_literal(text, Literal::Label(ty, *place));
        }
    }
}
