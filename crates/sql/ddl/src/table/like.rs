//! `CREATE TABLE … (LIKE other INCLUDING …)`.

use meridian_sql_binder::{Checks, Found};
use meridian_sql_ir::catalog::{Check, Column, Index, Object, PartComment, Table};
use meridian_sql_ir::expr::Kind;
use meridian_sql_ir::privileges::Privilege;
use meridian_sql_parser::ast::{LikeOptions, QualifiedName, SequenceOption};
use meridian_sql_types::error::state;
use meridian_sql_types::{Oid, SqlError, SqlResult};

use super::constraints::check_inheritance;
use super::find_column;
use super::names::require_unused_constraint;
use crate::Ddl;

/// The table after LIKE, with only those constraints, indexes and comments that are included.
pub(super) struct Template(Table);

impl Template {
    /// Its indexes over the columns of the new table, without names.
    pub(super) fn indexes_for(&self, table: &Table) -> Vec<Index> {
        let source = &self.0;
        let primary = source.primary_key().map(|index| index.oid);
        let copy = |index: &Index| {
            let mut copy = Index {
                name: String::new(),
                is_primary: Some(index.oid) == primary,
                is_building: false,
                is_clustered: false,
                inherited_from: None,
                is_replica_identity: false,
                ..index.clone()
            };
            copy.columns
                .iter_mut()
                .for_each(|key| key.statistics_target = None);
            for id in copy
                .columns
                .iter_mut()
                .map(|key| &mut key.column)
                .chain(&mut copy.included)
            {
                let column = source
                    .column(*id)
                    .and_then(|column| find_column(table, &column.name));
                *id = column.map_or(0, |column| column.id);
            }
            copy
        };
        source
            .shown_indexes()
            .filter(|index| !index.is_building || source.is_partitioned())
            .map(copy)
            .collect()
    }

    /// Copies the comments on an index or a constraint.
    pub(super) fn copy_comments(&self, table: &mut Table, original: Oid, copy: Oid) {
        let comments = self
            .0
            .part_comments
            .iter()
            .filter(|comment| comment.oid == original);
        table.part_comments.extend(comments.map(|comment| PartComment {
            oid: copy,
            ..comment.clone()
        }));
    }
}

impl Ddl<'_> {
    /// Adds the columns of a relation to a new table. Returns what else there is to copy.
    pub(super) async fn copy_columns(
        &mut self,
        table: &mut Table,
        name: &QualifiedName,
        including: LikeOptions,
    ) -> SqlResult<Template> {
        let LikeOptions {
            comments,
            compression,
            constraints,
            defaults,
            generated,
            identity,
            indexes,
            // There is no CREATE STATISTICS, so no table has any.
            statistics: _,
            storage,
        } = including;
        let mut source = self.template(name, table)?;
        for column in source.visible() {
            let mut copy = self.new_column(table, &column.name, column.declared())?;
            copy.not_null = column.refuses_null();
            if let Some(known) = &column.not_null_constraint
                && table.constraint_named(&known.name).is_none()
            {
                let mut own = self.new_not_null(known.name.clone()).await?;
                own.is_no_inherit = known.is_no_inherit;
                copy.not_null_constraint = Some(own);
            }
            copy.is_virtual = column.is_virtual && generated;
            copy.collation.clone_from(&column.collation);
            copy.generated = column.generated.clone().filter(|_| generated);
            copy.comment = column.comment.clone().filter(|_| comments);
            copy.compression = column.compression.filter(|_| compression);
            copy.storage = column.storage.filter(|_| storage);
            if column.identity.is_none() {
                copy.default = column.default.clone().filter(|_| defaults);
                if source.owner != table.owner {
                    self.refuse_default_with_subquery(&source, &copy)?;
                }
            } else if identity {
                self.copy_identity(table, &mut copy, &source, column).await?;
            }
            table.columns.push(copy);
        }
        source.checks.retain(|_| constraints);
        source.indexes.retain(|_| indexes);
        source.part_comments.retain(|_| comments);
        self.refuse_whole_rows(&source)?;
        Ok(Template(source))
    }

    fn refuse_whole_rows(&self, source: &Table) -> SqlResult<()> {
        let of_indexes = source.indexes.iter().flat_map(Index::expressions);
        let mut all = source
            .checks
            .iter()
            .map(|check| &check.condition)
            .chain(of_indexes);
        all.try_for_each(|text| self.refuse_whole_row(source, text))
    }

    /// Refuses an expression that another table is to share. The rows of that have another type.
    pub(super) fn refuse_whole_row(&self, source: &Table, text: &str) -> SqlResult<()> {
        match self
            .binder()
            .expression_definition(text, Some(source), None)?
            .0
            .uses_whole_row()
        {
            true => Err(SqlError::no_feature("cannot convert whole-row table reference")),
            false => Ok(()),
        }
    }

    /// The relation after LIKE, in the form of a table.
    fn template(&self, name: &QualifiedName, new: &Table) -> SqlResult<Table> {
        let with_columns = |columns, owner: &str| Table {
            columns,
            ..Table::new(new.oid, new.schema, name.name.clone(), owner.to_owned())
        };
        let object = match self.binder().existing_relation(name)? {
            Found::Object(object) => object,
            Found::System(relation) => {
                let columns = relation.columns.iter().zip(1..);
                let columns =
                    columns.map(|((name, ty), id)| Column::new(id, (*name).to_owned(), (*ty).into()));
                return Ok(with_columns(columns.collect(), &new.owner));
            }
        };
        let table = match &*object {
            Object::Table(table) => table.clone(),
            Object::View(view) => with_columns(view.columns.clone(), &view.owner),
            Object::Type(found) => {
                self.require_type(found.ty())?;
                return Ok(with_columns(found.attributes().to_vec(), &found.owner));
            }
            _ => {
                let what = format!("relation \"{}\" is invalid in LIKE clause", name.name);
                return Err(self
                    .error_at(state::WRONG_OBJECT_TYPE, what, name.location)
                    .detail("This operation is not supported for sequences."));
            }
        };
        self.require(object.oid(), Privilege::Select)?;
        Ok(table)
    }

    /// A stored default may have one. Its copy would run with the privileges of the new owner.
    fn refuse_default_with_subquery(&self, source: &Table, column: &Column) -> SqlResult<()> {
        let mut has_subquery = false;
        let default = self.binder().checking(Checks::Names).default(source, column)?;
        default.walk(&mut |part| has_subquery |= matches!(part.kind, Kind::Subquery(_)));
        match has_subquery {
            true => Err(SqlError::no_feature("cannot use subquery in DEFAULT expression")),
            false => Ok(()),
        }
    }

    /// Gives a column a new sequence with the options of the original's.
    async fn copy_identity(
        &mut self,
        table: &Table,
        copy: &mut Column,
        source: &Table,
        original: &Column,
    ) -> SqlResult<()> {
        let sequence = self.identity_sequence(source, original)?;
        let options = [
            SequenceOption::Increment(sequence.increment),
            SequenceOption::MinValue(Some(sequence.min)),
            SequenceOption::MaxValue(Some(sequence.max)),
            SequenceOption::Start(sequence.start),
            SequenceOption::Cache(sequence.cache),
            SequenceOption::Cycle(sequence.cycles),
        ];
        copy.identity = original.identity;
        self.add_sequence(table, copy, &options).await
    }

    pub(super) async fn copy_checks(&mut self, table: &mut Table, source: &Template) -> SqlResult<()> {
        for check in &source.0.checks {
            require_unused_constraint(table, &check.name)?;
            check_inheritance(table, check.is_no_inherit)?;
            let oid = self.oid().await?;
            table.checks.push(Check {
                oid,
                is_unchecked: check.is_not_enforced,
                ..check.clone()
            });
            source.copy_comments(table, check.oid, oid);
        }
        Ok(())
    }
}
