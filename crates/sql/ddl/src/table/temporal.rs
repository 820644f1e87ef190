//! PRIMARY KEY and UNIQUE with WITHOUT OVERLAPS. Each is an exclusion constraint, and a check that
//! its range is not empty.

use meridian_sql_ir::catalog::{Check, Index, Table};
use meridian_sql_parser::ast::{self, Ident};
use meridian_sql_types::types::Category;
use meridian_sql_types::{SqlError, SqlResult};

use super::constraints::Attributes;
use super::index::indexed_column;
use crate::Ddl;

impl Ddl<'_> {
    pub(super) fn temporal_index(
        &self,
        table: &Table,
        attributes: Attributes<'_>,
        key: &ast::Key,
    ) -> SqlResult<Index> {
        self.catalog.postgres_version().require_18("WITHOUT OVERLAPS")?;
        if key.nulls_not_distinct {
            return Err(SqlError::unsupported("NULLS NOT DISTINCT with WITHOUT OVERLAPS"));
        }
        let Some((range, equal)) = key.columns.split_last().filter(|(_, equal)| !equal.is_empty()) else {
            return Err(SqlError::syntax(
                "constraint using WITHOUT OVERLAPS needs at least two columns",
            ));
        };
        let column = indexed_column(table, &range.value, "named in key does not exist")?;
        if column.ty.oid.category() != Category::Range {
            let what = format!(
                "column \"{}\" in WITHOUT OVERLAPS is not a range or multirange type",
                column.name
            );
            return Err(SqlError::type_mismatch(what));
        }
        let element = |name: &Ident, operator: &str| {
            let element = ast::IndexElement {
                key: ast::IndexKey::Column(name.clone()),
                collation: None,
                operator_class: None,
                operator_class_parameters: Vec::new(),
                descending: None,
                nulls_first: None,
            };
            (element, ast::Operator::new(operator))
        };
        let exclusion = ast::Exclusion {
            access_method: Some(Ident::new("gist")),
            elements: equal
                .iter()
                .map(|name| element(name, "="))
                .chain([element(range, "&&")])
                .collect(),
            include: key.include.clone(),
            parameters: key.parameters.clone(),
            tablespace: key.tablespace.clone(),
            predicate: None,
        };
        Ok(Index {
            is_temporal: true,
            is_primary: key.primary,
            ..self.exclusion_index(table, attributes, &exclusion)?
        })
    }

    /// Refuses the rows whose range is empty. The rules of a table have that check under the name
    /// of the key.
    pub(super) async fn validate_ranges(&self, table: &Table, key: &Index) -> SqlResult<()> {
        let check = Check {
            oid: key.oid,
            name: key.name.clone(),
            condition: String::new(),
            is_unchecked: false,
            is_no_inherit: false,
            is_not_enforced: false,
        };
        self.validate_check(table, &check, true).await
    }
}
