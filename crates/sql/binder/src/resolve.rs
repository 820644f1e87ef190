//! Name resolution for columns and range variables, from the innermost query level outwards.

use std::sync::Arc;

use meridian_sql_functions::fuzzystrmatch::edit_distance;
use meridian_sql_ir::catalog::stored_name;
use meridian_sql_ir::privileges::Privilege;
use meridian_sql_types::error::state;
use meridian_sql_types::interrupt::tick;
use meridian_sql_types::{SqlError, SqlResult};

use crate::Binder;
use crate::level::Level;
use crate::scope::{Entry, Range, ScopeColumn, Visibility};

/// The columns that PostgreSQL adds to every table.
pub(crate) const SYSTEM_COLUMNS: [&str; 6] = ["ctid", "tableoid", "xmin", "xmax", "cmin", "cmax"];

/// What the name in a column reference means.
pub(crate) enum Resolved {
    Column(ScopeColumn),
    /// The whole row of a range.
    Row(Arc<Range>),
    /// The system column of that name.
    System(Arc<Range>),
}

impl Binder<'_> {
    /// Resolves `[[[database.]schema.]table.]column`.
    pub(crate) fn resolve_column(&self, parts: &[String]) -> SqlResult<Resolved> {
        let Some((name, table)) = parts.split_last() else {
            return Err(SqlError::internal("a column without a name"));
        };
        if let Some(shown) = table.last() {
            let range = self.qualifier(table, name)?;
            return column_of(&range, name)?.ok_or_else(|| self.undefined_column(Some(shown), name));
        }
        for level in self.visible_levels() {
            if let Some(found) = self.column_in(level, name)? {
                return Ok(found);
            }
        }
        let range = self.find_range(name, &|range| range.name == *name)?;
        let range = range.ok_or_else(|| self.undefined_column(None, name))?;
        Ok(match range.columns.first().filter(|_| range.is_scalar) {
            Some(result) => Resolved::Column(result.clone()),
            None => Resolved::Row(range),
        })
    }

    /// Resolves what stands before `.*`.
    pub(crate) fn resolve_range(&self, parts: &[String]) -> SqlResult<Arc<Range>> {
        self.qualifier(parts, "*")
    }

    /// The column of one query level that an unqualified name means.
    pub(crate) fn column_in(&self, level: &Level, name: &str) -> SqlResult<Option<Resolved>> {
        let mut found = None;
        for entry in level.entries().filter(|entry| entry.shows_columns) {
            if let Some(column) = column_of(&entry.range, name)?
                && !(entry.is_joined && matches!(column, Resolved::System(_)))
            {
                if found.replace(column).is_some() {
                    return Err(ambiguous_column(name));
                }
                self.check_reference(entry)?;
            }
        }
        Ok(found)
    }

    fn qualifier(&self, parts: &[String], column: &str) -> SqlResult<Arc<Range>> {
        let whole = || format!("{}.{column}", parts.join("."));
        let (schema, name) = match parts {
            [name] => (None, name),
            [schema, name] => (Some(schema), name),
            [database, schema, name] if self.is_own_database(database) => (Some(schema), name),
            [_, _, _] => {
                let what = format!("cross-database references are not implemented: {}", whole());
                return Err(SqlError::no_feature(what));
            }
            _ => {
                let what = format!("improper qualified name (too many dotted names): {}", whole());
                return Err(SqlError::syntax(what));
            }
        };
        let schema = schema.map(String::as_str).filter(|_| !self.is_lenient());
        let found = match schema {
            None => self.find_range(name, &|range| range.name == *name)?,
            Some(_) => {
                let oid = self.relation_oid(schema, name);
                self.find_range(name, &|range| {
                    oid.is_some() && range.relation == oid && !range.has_alias
                })?
            }
        };
        found.ok_or_else(|| self.undefined_range(schema, name))
    }

    fn find_range(&self, name: &str, is_it: &dyn Fn(&Range) -> bool) -> SqlResult<Option<Arc<Range>>> {
        for level in self.visible_levels() {
            let mut found = level.entries().filter(|entry| is_it(&entry.range));
            let Some(entry) = found.next() else { continue };
            if found.next().is_some() {
                let what = format!("table reference \"{name}\" is ambiguous");
                return Err(SqlError::new(state::AMBIGUOUS_ALIAS, what));
            }
            self.check_reference(entry)?;
            return Ok(Some(entry.range.clone()));
        }
        Ok(None)
    }

    /// Refuses to read a range from where that is not allowed, or without the privilege.
    pub(crate) fn check_reference(&self, entry: &Entry) -> SqlResult<()> {
        let name = &entry.range.name;
        let invalid = || SqlError::new(state::INVALID_COLUMN_REFERENCE, invalid_reference(name));
        match entry.visibility {
            Visibility::Everywhere | Visibility::Lateral => {
                self.require_all(&entry.range.read_checks, Privilege::Select)
            }
            Visibility::NullableSide => {
                Err(invalid()
                    .detail("The combining JOIN type must be INNER or LEFT for a LATERAL reference."))
            }
            Visibility::Target => Err(invalid().hint(out_of_reach(name))),
        }
    }

    /// All ranges of the statement so far, also those that are out of reach.
    fn known_ranges(&self) -> impl Iterator<Item = &Arc<Range>> {
        self.visible_levels().flat_map(|level| &level.ranges)
    }

    fn undefined_range(&self, schema: Option<&str>, name: &str) -> SqlError {
        let oid = self.relation_oid(schema, name);
        let known = self
            .known_ranges()
            .find(|range| range.name == name || (oid.is_some() && range.relation == oid));
        let Some(known) = known else {
            let what = format!("missing FROM-clause entry for table \"{name}\"");
            return SqlError::new(state::UNDEFINED_TABLE, what);
        };
        let mut in_reach = self.visible_levels().flat_map(Level::entries);
        let hint = match known.name != name && in_reach.any(|entry| entry.range.name == known.name) {
            true => format!(
                "Perhaps you meant to reference the table alias \"{}\".",
                known.name
            ),
            false => out_of_reach(&known.name),
        };
        SqlError::new(state::UNDEFINED_TABLE, invalid_reference(name)).hint(hint)
    }

    fn undefined_column(&self, table: Option<&str>, name: &str) -> SqlError {
        let what = match table {
            Some(table) => format!("column {table}.{name} does not exist"),
            None => format!("column \"{name}\" does not exist"),
        };
        let error = SqlError::new(state::UNDEFINED_COLUMN, what);
        let mut candidates = Vec::new();
        for range in self.known_ranges() {
            let penalty = table.map_or(0, |table| edit_distance(table, &range.name, [1; 3]));
            for column in &range.columns {
                tick(name.len() * column.name.len());
                let distance = edit_distance(name, &column.name, [1; 3]);
                if distance <= name.len() as i64 / 2 && distance + penalty <= 3 {
                    candidates.push((distance + penalty, &range.name, &column.name));
                }
            }
        }
        let best = candidates.iter().map(|candidate| candidate.0).min();
        candidates.retain(|candidate| Some(candidate.0) == best);
        let perhaps = "Perhaps you meant to reference the column";
        match candidates.as_slice() {
            [(0, table, _), ..] => error.hint(format!(
                "There is a column named \"{name}\" in table \"{table}\", but it cannot be referenced from this part of the query."
            )),
            [(_, table, column)] => error.hint(format!("{perhaps} \"{table}.{column}\".")),
            [(_, table, column), (_, other_table, other)] => {
                error.hint(format!("{perhaps} \"{table}.{column}\" or the column \"{other_table}.{other}\"."))
            }
            _ => error,
        }
    }
}

fn column_of(range: &Arc<Range>, name: &str) -> SqlResult<Option<Resolved>> {
    tick(2 * range.columns.len());
    let name = stored_name(name, range.columns.iter().map(|column| column.name.as_str()));
    let mut found = range.columns.iter().filter(|column| column.name == name);
    match (found.next(), found.next()) {
        (Some(_), Some(_)) => Err(ambiguous_column(name)),
        (Some(column), None) => Ok(Some(Resolved::Column(column.clone()))),
        (None, _) => {
            let is_system = range.has_system_columns && SYSTEM_COLUMNS.contains(&name);
            Ok(is_system.then(|| Resolved::System(range.clone())))
        }
    }
}

fn ambiguous_column(name: &str) -> SqlError {
    SqlError::new(
        state::AMBIGUOUS_COLUMN,
        format!("column reference \"{name}\" is ambiguous"),
    )
}

fn invalid_reference(table: &str) -> String {
    format!("invalid reference to FROM-clause entry for table \"{table}\"")
}

fn out_of_reach(table: &str) -> String {
    format!(
        "There is an entry for table \"{table}\", but it cannot be referenced from this part of the query."
    )
}
