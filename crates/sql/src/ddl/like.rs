//! `CREATE TABLE … (LIKE other INCLUDING …)`.

use sqlparser::ast::{ColumnDef, ColumnOption, ObjectName};

use super::Ddl;
use meridian_sql_ir::catalog::{Check, Column, Index, Object, Sequence, Table};
use meridian_sql_types::error::state;
use meridian_sql_ir::privileges::Privilege;
use crate::syntax::adapt::LIKE;
use meridian_sql_types::{SqlError, SqlResult};

/// A LIKE clause.
pub(super) struct Like<'a> {
    source: &'a ObjectName,
    /// Pairs such as `INCLUDING ALL`.
    options: Vec<&'a str>,
}

impl<'a> Like<'a> {
    /// The clause that `adapt` has turned into this column.
    pub(super) fn of(definition: &'a ColumnDef) -> Option<Self> {
        let options = definition.name.value.strip_prefix(LIKE)?;
        let ColumnOption::ForeignKey(key) = &definition.options.first()?.option else {
            return None;
        };
        Some(Self {
            source: &key.foreign_table,
            options: options.split_whitespace().collect(),
        })
    }

    /// The last option that names something decides.
    fn includes(&self, what: &str) -> bool {
        let mut pairs = self.options.rchunks(2);
        let last = pairs.find(|pair| matches!(pair, [_, name] if *name == what || *name == "ALL"));
        matches!(last, Some(["INCLUDING", _]))
    }
}

impl Ddl<'_> {
    /// Adds the columns of the source to a new table, and what else is included. Returns whether
    /// that was a primary key.
    pub(super) async fn add_like(&mut self, table: &mut Table, like: &Like<'_>) -> SqlResult<bool> {
        let source = self.binder().table(like.source)?;
        self.require(source.oid, Privilege::Select)?;
        for column in source.visible() {
            if table.named(&column.name).is_some() {
                let what = format!("column \"{}\" specified more than once", column.name);
                return Err(SqlError::new(state::DUPLICATE_COLUMN, what));
            }
            self.require_type(column.ty.oid)?;
            let mut copy = Column::new(table.next_column, column.name.clone(), column.ty);
            table.next_column += 1;
            copy.not_null = column.not_null;
            copy.generated = column.generated.clone().filter(|_| like.includes("GENERATED"));
            copy.comment = column.comment.clone().filter(|_| like.includes("COMMENTS"));
            if column.identity.is_none() {
                copy.default = column.default.clone().filter(|_| like.includes("DEFAULTS"));
                // A stored subquery would get the privileges of another owner.
                if let Some(text) = copy.default.as_ref().filter(|_| source.owner != table.owner) {
                    self.check_default(&crate::syntax::expression(text)?, &copy)?;
                }
            } else if like.includes("IDENTITY") {
                self.copy_identity(table, &mut copy, &source, column).await?;
            }
            table.columns.push(copy);
        }
        for check in source.checks.iter().filter(|_| like.includes("CONSTRAINTS")) {
            table.checks.push(Check {
                oid: self.oid().await?,
                is_unchecked: false,
                ..check.clone()
            });
        }
        if !like.includes("INDEXES") {
            return Ok(false);
        }
        let primary = source.primary_key().map(|index| index.oid);
        for (place, index) in source.indexes.iter().enumerate() {
            let is_primary = Some(index.oid) == primary;
            // Otherwise the first index is the hidden key.
            if is_primary || place > 0 && !index.is_building {
                self.copy_index(table, &source, index, is_primary).await?;
            }
        }
        Ok(primary.is_some())
    }

    /// Gives a column a new sequence with the options of the old column's.
    async fn copy_identity(
        &mut self,
        table: &Table,
        copy: &mut Column,
        source: &Table,
        column: &Column,
    ) -> SqlResult<()> {
        self.add_sequence(table, copy, &[]).await?;
        copy.identity = column.identity;
        let owned_by = |owner| {
            self.catalog.objects().find_map(|object| match &**object {
                Object::Sequence(found) if found.owned_by == Some(owner) => Some(found.clone()),
                _ => None,
            })
        };
        if let Some((old, new)) = owned_by((source.oid, column.id)).zip(owned_by((table.oid, copy.id))) {
            let Sequence {
                start,
                increment,
                min,
                max,
                cycles,
                cache,
                ..
            } = old;
            let new = Sequence {
                start,
                increment,
                min,
                max,
                cycles,
                cache,
                ..new
            };
            self.run.pending_sequences.restart(&new, start);
            self.put(Object::Sequence(new));
        }
        Ok(())
    }

    async fn copy_index(
        &mut self,
        table: &mut Table,
        source: &Table,
        index: &Index,
        is_primary: bool,
    ) -> SqlResult<()> {
        let mut copy = index.clone();
        let mut names = Vec::new();
        for part in &copy.columns {
            names.push(match &part.expression {
                Some(text) => meridian_sql_binder::output_name(&crate::syntax::expression(text)?),
                None => source.column(part.column).map(|column| column.name.clone()),
            });
        }
        names.extend(
            copy.included
                .iter()
                .map(|id| Some(source.column(*id)?.name.clone())),
        );
        let names: Vec<String> = names
            .into_iter()
            .map(|name| name.unwrap_or_else(|| "expr".to_owned()))
            .collect();
        for id in copy
            .columns
            .iter_mut()
            .map(|part| &mut part.column)
            .chain(&mut copy.included)
        {
            let place = source.column(*id).and_then(|column| table.named(&column.name));
            *id = place
                .and_then(|place| table.columns.get(place))
                .map_or(0, |column| column.id);
        }
        copy.name = match (is_primary, index.is_constraint) {
            (true, _) => self.free_name(table, &[], "pkey"),
            (_, true) => self.free_name(table, &names, "key"),
            _ => self.free_name(table, &names, "idx"),
        };
        (copy.oid, copy.id, copy.is_primary) = (self.oid().await?, table.next_index, false);
        table.next_index += 1;
        let place = if is_primary { 0 } else { table.indexes.len() };
        table.indexes.insert(place, copy);
        Ok(())
    }
}
