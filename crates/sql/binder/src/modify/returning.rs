//! RETURNING, with `old`, `new` and `merge_action()`.

use std::sync::Arc;

use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::logical::{ColumnId, Operation};
use meridian_sql_parser::ast;
use meridian_sql_types::error::state;
use meridian_sql_types::{Oid, SqlError, SqlResult};

use super::target::Target;
use crate::expr::{null_when, text_constant};
use crate::scope::{Entry, Range, Visibility};
use crate::select_list::Item;
use crate::{Binder, Clause};

/// The rows that a statement can return.
pub(super) struct Versions {
    /// The columns of the row as it was written or deleted.
    written: Vec<ColumnId>,
    old: Old,
    is_deleted: bool,
    /// For MERGE, the name of the command.
    action: Option<Expr>,
}

enum Old {
    Missing,
    Columns(Vec<ColumnId>),
    /// ON CONFLICT DO UPDATE does not keep it.
    Lost,
}

impl Binder<'_> {
    /// `columns`: those that the operator returns, to which MERGE adds its action.
    pub(super) fn row_versions(&mut self, operation: &Operation, columns: &mut Vec<ColumnId>) -> Versions {
        let written = columns.clone();
        let action = matches!(operation, Operation::Merge { .. }).then(|| self.new_column());
        columns.extend(action);
        let old = match operation {
            Operation::Insert {
                conflict: Some(conflict),
                ..
            } if conflict.update.is_some() => Old::Lost,
            Operation::Insert { .. } => Old::Missing,
            Operation::Delete { .. } => Old::Columns(written.clone()),
            Operation::Update { old, .. } | Operation::Merge { old, .. } => Old::Columns(old.clone()),
        };
        Versions {
            written,
            old,
            is_deleted: matches!(operation, Operation::Delete { .. }),
            action: action.map(|id| Expr::var(id, Oid::TEXT)),
        }
    }

    /// Binds the list. `old` and `new` get their meaning only if a name has none otherwise, so they
    /// cost other statements nothing, and hide neither tables nor the variables of a trigger.
    pub(super) fn returned_items(
        &mut self,
        target: &Target,
        versions: &Versions,
        list: &[ast::SelectItem],
    ) -> SqlResult<Vec<Item>> {
        let outer = std::mem::replace(&mut self.exprs.merge_action, versions.action.clone());
        if versions.action.is_some() {
            // `*` begins with the columns of the source.
            self.level.scope.entries.rotate_left(1);
        }
        let bind = |binder: &mut Self| {
            binder.in_clause(Clause::Plain("RETURNING"), |binder| binder.select_list(list))
        };
        let mut items = bind(self);
        for (name, is_old) in [("old", true), ("new", false), ("old", true)] {
            let is_wanted = |error: &SqlError| {
                [state::UNDEFINED_TABLE, state::UNDEFINED_COLUMN].contains(&error.code)
                    && error.message.contains(&format!("\"{name}\""))
            };
            if items.as_ref().is_err_and(is_wanted)
                && self.level.scope.ranges().all(|range| range.name != name)
            {
                self.require_newer_sql("RETURNING old or new in a definition")?;
                let range = Range {
                    name: name.to_owned(),
                    has_alias: true,
                    ..self.row_version(target, versions, is_old)?
                };
                self.level.scope.entries.push(Entry {
                    range: Arc::new(range),
                    shows_columns: false,
                    is_joined: false,
                    visibility: Visibility::Everywhere,
                });
                items = bind(self);
            }
        }
        self.exprs.merge_action = outer;
        items
    }

    fn row_version(&mut self, target: &Target, versions: &Versions, is_old: bool) -> SqlResult<Range> {
        let ids = match &versions.old {
            _ if !is_old => (!versions.is_deleted).then_some(&versions.written),
            Old::Columns(ids) => Some(ids),
            Old::Missing => None,
            Old::Lost => {
                return Err(SqlError::unsupported("RETURNING old with ON CONFLICT DO UPDATE")
                    .hint("Use MERGE. To tell inserted rows, return xmax = 0."));
            }
        };
        // MERGE has no old row where it inserts, and no new one where it deletes.
        let absent = text_constant(if is_old { "INSERT" } else { "DELETE" });
        let is_absent = match (ids, &versions.action) {
            (None, _) => Some(Expr::boolean(true)),
            (_, Some(action)) => Some(self.operator("=", Some(action.clone()), absent)?),
            (_, None) => None,
        };
        let unless_absent = |value: Expr| match &is_absent {
            Some(is_absent) => null_when(is_absent.clone(), value),
            None => value,
        };
        let columns = target.table.columns.iter().zip(ids.unwrap_or(&versions.written));
        let values = columns
            .map(|(column, id)| unless_absent(Expr::var(*id, column.ty)))
            .collect();
        let (mut range, _) = self.target_row(target, Range::of_table(&target.table, values))?;
        // A view may compute a value from no column.
        for column in range
            .columns
            .iter_mut()
            .filter(|column| matches!(column.value.kind, Kind::Const(_)))
        {
            column.value = unless_absent(column.value.take());
        }
        range.marker = is_absent.is_some().then(|| unless_absent(Expr::boolean(true)));
        range.id = self.definitions.new_range();
        Ok(range)
    }
}
