//! The names that FROM introduces.

use std::sync::Arc;

use meridian_sql_ir::catalog::{Column, Table, View};
use meridian_sql_ir::expr::{ColumnId, Expr, Kind};
use meridian_sql_parser::ast;
use meridian_sql_types::error::state;
use meridian_sql_types::{Oid, SqlError, SqlResult};

use crate::access::Access;
use crate::xmin::Xmin;

/// The source of a column that comes from no relation.
pub(crate) const COMPUTED: (Oid, i16) = (Oid(0), 0);

/// Whether an expression is just this column.
pub(crate) fn is_column(expr: &Expr, id: ColumnId) -> bool {
    matches!(expr.kind, Kind::Var(found) if found == id)
}

/// A column that a name can refer to.
#[derive(Clone, Debug)]
pub(crate) struct ScopeColumn {
    pub(crate) name: String,
    /// Mostly a reference by id. USING and updatable views also put other expressions here.
    pub(crate) value: Expr,
    /// The relation that it comes from, and its attnum there.
    pub(crate) source: (Oid, i16),
    /// Whether `*` leaves it out.
    pub(crate) is_hidden: bool,
}

impl ScopeColumn {
    pub(crate) fn new(name: String, value: Expr) -> Self {
        Self {
            name,
            value,
            source: COMPUTED,
            is_hidden: false,
        }
    }

    /// A column of a table or a view.
    pub(crate) fn of(relation: Oid, column: &Column, value: Expr) -> Self {
        let source = (relation, i16::try_from(column.id).unwrap_or_default());
        Self {
            source,
            ..Self::new(column.name.clone(), value)
        }
    }
}

/// A range variable: a table, subquery, function or join in FROM.
#[derive(Clone, Debug, Default)]
pub(crate) struct Range {
    /// Tells it from the other ranges of the statement.
    pub(crate) id: usize,
    /// Its alias or its name; empty if it has neither.
    pub(crate) name: String,
    pub(crate) has_alias: bool,
    pub(crate) columns: Vec<ScopeColumn>,
    /// The table, view, sequence or system relation that it names.
    pub(crate) relation: Option<Oid>,
    /// The composite type of a function's results, if they are all its columns.
    pub(crate) result_type: Option<Oid>,
    /// The columns of those of its functions that return composite types.
    pub(crate) typed_results: Vec<TypedResult>,
    pub(crate) has_system_columns: bool,
    /// Whether the user may read only single columns. The system columns are not among them.
    pub(crate) has_unreadable: bool,
    /// The key under which a table stores the row.
    pub(crate) key: Vec<Expr>,
    pub(crate) xmin: Xmin,
    /// In RETURNING of INSERT, whether ON CONFLICT has updated the row.
    pub(crate) is_updated: Option<Expr>,
    /// Whether it is a function with one result, which its name then stands for.
    pub(crate) is_scalar: bool,
    /// Whether it is a join, whose row is made of its columns even if an outer join lacks it.
    pub(crate) is_join: bool,
    /// On the nullable side of an outer join: a value that is NULL just if the row is missing.
    pub(crate) marker: Option<Expr>,
    /// The target of a write needs SELECT only once a column is read. These are the checks.
    pub(crate) read_checks: Vec<Access>,
}

/// Adjacent columns of a range that are the attributes of a type.
#[derive(Clone, Debug)]
pub(crate) struct TypedResult {
    /// The relation or the composite type.
    pub(crate) definer: Oid,
    /// The position of the first column.
    pub(crate) start: usize,
    /// The id of each attribute.
    pub(crate) ids: Vec<u32>,
}

impl Range {
    /// The relations and composite types whose columns it has.
    pub(crate) fn definers(&self) -> impl Iterator<Item = Oid> {
        let types = self.typed_results.iter().map(|result| result.definer);
        self.relation.into_iter().chain(types)
    }

    /// The one that the column at a position belongs to, and its id there.
    pub(crate) fn source(&self, position: usize) -> Option<(Oid, u32)> {
        if let Some(relation) = self.relation {
            return Some((
                relation,
                u32::try_from(self.columns.get(position)?.source.1).ok()?,
            ));
        }
        let mut results = self.typed_results.iter();
        results.find_map(|result| {
            Some((
                result.definer,
                *result.ids.get(position.checked_sub(result.start)?)?,
            ))
        })
    }

    pub(crate) fn new(name: &str, columns: Vec<ScopeColumn>) -> Self {
        Self {
            name: name.to_owned(),
            columns,
            ..Self::default()
        }
    }

    /// A row of a table, with a value for each column including the hidden ones.
    pub(crate) fn of_table(table: &Table, values: Vec<Expr>) -> Self {
        let parts = table.primary().into_iter().flat_map(|index| &index.columns);
        let key = parts
            .filter_map(|part| values.get(table.position(part.column)?).cloned())
            .collect();
        let visible = table
            .columns
            .iter()
            .zip(values)
            .filter(|(column, _)| !column.is_hidden);
        let columns = visible.map(|(column, value)| ScopeColumn::of(table.oid, column, value));
        Self {
            relation: Some(table.oid),
            has_system_columns: true,
            key,
            ..Self::new(&table.name, columns.collect())
        }
    }

    /// A row of a view, with a value for each column.
    pub(crate) fn of_view(view: &View, values: Vec<Expr>) -> Self {
        let columns = view
            .columns
            .iter()
            .zip(values)
            .map(|(column, value)| ScopeColumn::of(view.oid, column, value));
        Self {
            relation: Some(view.oid),
            ..Self::new(&view.name, columns.collect())
        }
    }

    /// The columns for which `*` stands.
    pub(crate) fn star(&self) -> impl Iterator<Item = &ScopeColumn> {
        self.columns.iter().filter(|column| !column.is_hidden)
    }

    /// Applies `AS name`.
    pub(crate) fn named(mut self, alias: Option<&ast::Ident>) -> Self {
        if let Some(alias) = alias {
            self.name.clone_from(&alias.value);
            self.has_alias = true;
        }
        self
    }

    /// Applies `AS name (columns)`. `kind`: what errors call the range.
    pub(crate) fn aliased(mut self, alias: Option<&ast::Alias>, kind: &str) -> SqlResult<Self> {
        let Some(ast::Alias { name, columns }) = alias else {
            return Ok(self);
        };
        if columns.len() > self.columns.len() {
            let (name, available, specified) = (&name.value, self.columns.len(), columns.len());
            let what = format!(
                "{kind} \"{name}\" has {available} columns available but {specified} columns specified"
            );
            return Err(SqlError::new(state::INVALID_COLUMN_REFERENCE, what));
        }
        for (column, name) in self.columns.iter_mut().zip(columns) {
            column.name.clone_from(&name.value);
        }
        Ok(self.named(Some(name)))
    }
}

/// From where a range can be referred to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Visibility {
    Everywhere,
    /// FROM is still being bound, so only from a LATERAL item.
    Lateral,
    /// A LATERAL item finds it and must not use it: the left side of a RIGHT or FULL JOIN.
    NullableSide,
    /// Likewise the target of UPDATE or DELETE.
    Target,
}

/// A range in a scope.
#[derive(Clone, Debug)]
pub(crate) struct Entry {
    pub(crate) range: Arc<Range>,
    /// Whether `*` and unqualified names find its columns. A join with USING takes that over.
    pub(crate) shows_columns: bool,
    /// Within a join, its system columns need its name.
    pub(crate) is_joined: bool,
    pub(crate) visibility: Visibility,
}

/// The ranges that names can refer to.
#[derive(Clone, Debug, Default)]
pub(crate) struct Scope {
    pub(crate) entries: Vec<Entry>,
}

impl Scope {
    pub(crate) fn of(range: Range) -> Self {
        let entry = Entry {
            range: Arc::new(range),
            shows_columns: true,
            is_joined: false,
            visibility: Visibility::Everywhere,
        };
        Self { entries: vec![entry] }
    }

    pub(crate) fn ranges(&self) -> impl Iterator<Item = &Arc<Range>> {
        self.entries.iter().map(|entry| &entry.range)
    }

    /// The columns for which `*` stands.
    pub(crate) fn star(&self) -> impl Iterator<Item = &ScopeColumn> {
        let shown = self.entries.iter().filter(|entry| entry.shows_columns);
        shown.flat_map(|entry| entry.range.star())
    }

    pub(crate) fn set_visibility(&mut self, visibility: Visibility) {
        for entry in &mut self.entries {
            entry.visibility = visibility;
        }
    }

    /// Leaves the columns to qualified names.
    pub(crate) fn hide_columns(&mut self) {
        for entry in &mut self.entries {
            entry.shows_columns = false;
        }
    }

    /// Adds ranges, whose names must be new. Only tables of different schemas may share one.
    pub(crate) fn append(&mut self, mut other: Self) -> SqlResult<()> {
        let own_relation = |range: &Range| range.relation.filter(|_| !range.has_alias);
        for new in other.ranges().filter(|range| !range.name.is_empty()) {
            let mut namesakes = self.ranges().filter(|known| known.name == new.name);
            if namesakes.any(|known| {
                own_relation(known)
                    .zip(own_relation(new))
                    .is_none_or(|(a, b)| a == b)
            }) {
                let what = format!("table name \"{}\" specified more than once", new.name);
                return Err(SqlError::new(state::DUPLICATE_ALIAS, what));
            }
        }
        self.entries.append(&mut other.entries);
        Ok(())
    }
}
