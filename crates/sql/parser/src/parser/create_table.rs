//! `CREATE TABLE` and `CREATE INDEX`.

use meridian_sql_types::SqlResult;

use super::Parser;
use crate::ast::*;

impl Parser<'_> {
    pub(super) fn create_table(&mut self, persistence: Persistence) -> SqlResult<Ddl> {
        self.expect("table")?;
        let if_not_exists = self.eat_phrase("if not exists");
        let name = self.qualified_name()?;
        let of_type = self.after("of", Self::qualified_name)?;
        let (mut partition_of, mut inherits) = (None, false);
        let elements;
        if of_type.is_some() {
            elements = self.optional_tuple(Self::typed_table_element)?;
        } else if self.eat_phrase("partition of") {
            let parent = self.qualified_name()?;
            elements = self.optional_tuple(Self::typed_table_element)?;
            partition_of = Some(Box::new(self.bound_table(parent)?));
        } else if !self.at("(") || self.is_name(1) && matches!(self.peek(2), "," | ")") {
            return self.create_table_as(name, persistence, if_not_exists);
        } else {
            self.advance();
            elements = self.list_until(")", Self::table_element)?;
            inherits = !self.tuple_after("inherits", Self::qualified_name)?.is_empty();
        }
        let partition_by = self.after("partition by", Self::partition_by)?;
        let options = self.table_options()?;
        Ok(Ddl::CreateTable(CreateTable {
            name,
            persistence,
            if_not_exists,
            elements,
            options,
            of_type,
            partition_of,
            partition_by,
            inherits,
        }))
    }

    fn create_table_as(
        &mut self,
        name: QualifiedName,
        persistence: Persistence,
        if_not_exists: bool,
    ) -> SqlResult<Ddl> {
        let columns = self.optional_tuple(Self::name)?;
        let options = self.table_options()?;
        self.expect("as")?;
        let source = if self.at("execute") {
            TableSource::Execute(self.execute()?)
        } else {
            TableSource::Query(Box::new(self.query()?))
        };
        let with_data = self.with_data();
        Ok(Ddl::CreateTableAs(CreateTableAs {
            name,
            persistence,
            if_not_exists,
            columns,
            options,
            source,
            with_data,
        }))
    }

    pub(super) fn create_materialized_view(&mut self, persistence: Persistence) -> SqlResult<Ddl> {
        self.expect("materialized view")?;
        Ok(Ddl::CreateMaterializedView(CreateTableAs {
            persistence,
            if_not_exists: self.eat_phrase("if not exists"),
            name: self.qualified_name()?,
            columns: self.optional_tuple(Self::name)?,
            options: TableOptions {
                access_method: self.after("using", Self::name)?,
                parameters: self.storage_parameters()?,
                on_commit: None,
                tablespace: self.after("tablespace", Self::name)?,
            },
            source: TableSource::Query(Box::new(self.expect("as").and_then(|()| self.query())?)),
            with_data: self.with_data(),
        }))
    }

    pub(super) fn refresh(&mut self) -> SqlResult<Ddl> {
        self.expect("refresh materialized view")?;
        Ok(Ddl::Refresh(Refresh {
            concurrently: self.eat("concurrently"),
            name: self.qualified_name()?,
            with_data: self.with_data(),
        }))
    }

    fn with_data(&mut self) -> bool {
        self.eat_phrase("with data") || !self.eat_phrase("with no data")
    }

    fn table_options(&mut self) -> SqlResult<TableOptions> {
        Ok(TableOptions {
            access_method: self.after("using", Self::name)?,
            parameters: if self.eat_phrase("without oids") {
                Vec::new()
            } else {
                self.storage_parameters()?
            },
            on_commit: self.choice(&[
                ("on commit drop", OnCommit::Drop),
                ("on commit delete rows", OnCommit::DeleteRows),
                ("on commit preserve rows", OnCommit::PreserveRows),
            ]),
            tablespace: self.after("tablespace", Self::name)?,
        })
    }

    fn table_element(&mut self) -> SqlResult<TableElement> {
        Ok(if self.eat("like") {
            TableElement::Like {
                table: self.qualified_name()?,
                including: self.like_options()?,
            }
        } else if self.at_table_constraint() {
            TableElement::Constraint(self.table_constraint()?)
        } else {
            TableElement::Column(self.column_definition()?)
        })
    }

    fn typed_table_element(&mut self) -> SqlResult<TableElement> {
        if self.at_table_constraint() {
            return self.table_constraint().map(TableElement::Constraint);
        }
        let name = self.name()?;
        self.eat_phrase("with options");
        let type_name = TypeName::new(QualifiedName::new(Some("pg_catalog"), "unknown"));
        self.column_clauses(name, type_name, None)
            .map(TableElement::Column)
    }

    fn like_options(&mut self) -> SqlResult<LikeOptions> {
        let mut options = LikeOptions::default();
        while let Some(is_included) = self.choice(&[("including", true), ("excluding", false)]) {
            let flags = [
                ("comments", &mut options.comments),
                ("compression", &mut options.compression),
                ("constraints", &mut options.constraints),
                ("defaults", &mut options.defaults),
                ("generated", &mut options.generated),
                ("identity", &mut options.identity),
                ("indexes", &mut options.indexes),
                ("statistics", &mut options.statistics),
                ("storage", &mut options.storage),
            ];
            let is_meant = |name: &str| self.at(name) || self.at("all");
            self.require(flags.iter().any(|(name, _)| is_meant(name)))?;
            for (_, flag) in flags.into_iter().filter(|(name, _)| is_meant(name)) {
                *flag = is_included;
            }
            self.advance();
        }
        Ok(options)
    }

    pub(super) fn create_index(&mut self) -> SqlResult<Ddl> {
        let unique = self.eat("unique");
        self.expect("index")?;
        let concurrently = self.eat("concurrently");
        let is_async = !concurrently && self.at_plain_word("async");
        if is_async {
            self.advance();
        }
        let if_not_exists = self.eat_phrase("if not exists");
        let name = self.when(if_not_exists || !self.at("on"), Self::name)?;
        self.expect("on")?;
        Ok(Ddl::CreateIndex(CreateIndex {
            name,
            unique,
            concurrently,
            is_async,
            if_not_exists,
            table: self.relation()?,
            access_method: self.after("using", Self::name)?,
            elements: self.tuple(Self::index_element)?,
            include: self.tuple_after("include", Self::index_element)?,
            nulls_not_distinct: self.nulls_not_distinct(),
            parameters: self.storage_parameters()?,
            tablespace: self.after("tablespace", Self::name)?,
            predicate: self.after("where", Self::expr)?,
        }))
    }

    pub(super) fn nulls_not_distinct(&mut self) -> bool {
        !self.eat_phrase("nulls distinct") && self.eat_phrase("nulls not distinct")
    }

    pub(super) fn index_element(&mut self) -> SqlResult<IndexElement> {
        let element = self.partition_key()?;
        Ok(IndexElement {
            operator_class_parameters: match element.operator_class {
                Some(_) => self.optional_tuple(Self::storage_parameter)?,
                None => Vec::new(),
            },
            descending: self.descending(),
            nulls_first: self.nulls_first(),
            ..element
        })
    }
}
