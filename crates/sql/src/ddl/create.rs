//! CREATE SCHEMA, SEQUENCE and VIEW.

use sqlparser::ast::{self, ObjectName, SchemaName, SequenceOptions};

use super::{Ddl, integer, shortened};
use meridian_sql_binder::{Checks, Names, ident, object_name};
use meridian_sql_ir::catalog::{Column, Object, Schema, Sequence, View};
use meridian_sql_types::error::state;
use meridian_sql_ir::privileges::{Acl, Privilege, require_member};
use crate::system::views;
use meridian_sql_types::{Oid, SqlError, SqlResult, Type};

impl Ddl<'_> {
    pub(super) async fn create_schema(
        &mut self,
        name: &SchemaName,
        if_not_exists: bool,
    ) -> SqlResult<&'static str> {
        let role = |user: &ast::Ident| self.role_named(&ident(user), user.quote_style.is_some());
        let (name, owner) = match name {
            SchemaName::Simple(name) => (object_name(name).1, self.context.user.clone()),
            SchemaName::UnnamedAuthorization(user) => (role(user)?, role(user)?),
            SchemaName::NamedAuthorization(name, user) => (object_name(name).1, role(user)?),
        };
        self.require_on_database(Privilege::Create)?;
        require_member(self.context, &owner)?;
        let name = shortened(&name);
        match self.check_schema_name(&name) {
            Err(error) if if_not_exists && error.code == state::DUPLICATE_SCHEMA => {
                self.notice(SqlError::new(error.code, format!("{}, skipping", error.message)));
                return Ok("CREATE SCHEMA");
            }
            checked => checked?,
        }
        let oid = self.oid().await?;
        self.put(Object::Schema(Schema {
            oid,
            name,
            owner,
            acl: Acl::default(),
            default_grants: Vec::new(),
            database_owner: None,
            comment: None,
        }));
        Ok("CREATE SCHEMA")
    }

    pub(super) async fn create_sequence(
        &mut self,
        name: &ObjectName,
        is_temporary: bool,
        if_not_exists: bool,
        options: &[SequenceOptions],
    ) -> SqlResult<&'static str> {
        let (schema, name, is_temporary) = self.placed(name, is_temporary).await?;
        if self.exists(schema, &name, if_not_exists)? {
            return Ok("CREATE SEQUENCE");
        }
        let sequence = self.sequence(schema, name, Oid::INT8.into(), options).await?;
        if is_temporary {
            self.temporary.push((sequence.oid, false));
        }
        self.put(Object::Sequence(sequence));
        Ok("CREATE SEQUENCE")
    }

    /// The descriptor of a sequence with these options.
    pub(super) async fn sequence(
        &mut self,
        schema: Oid,
        name: String,
        ty: Type,
        options: &[SequenceOptions],
    ) -> SqlResult<Sequence> {
        let (mut ty, mut increment, mut min, mut max, mut start) = (ty, 1, None, None, None);
        let (mut cache, mut cycles, mut owned_by) = (1, false, None);
        for option in options {
            match option {
                SequenceOptions::DataType(found) => ty = self.binder().data_type(found)?,
                SequenceOptions::IncrementBy(value, _) => increment = integer(value)?,
                SequenceOptions::MinValue(value) => min = value.as_ref().map(integer).transpose()?,
                SequenceOptions::MaxValue(value) => max = value.as_ref().map(integer).transpose()?,
                SequenceOptions::StartWith(value, _) => start = Some(integer(value)?),
                SequenceOptions::Cache(value) => cache = integer(value)?,
                SequenceOptions::Cycle(no) => cycles = !no,
                SequenceOptions::OwnedBy(Some(name)) => {
                    owned_by = self.sequence_owner(name, schema, &self.context.user)?;
                }
                SequenceOptions::OwnedBy(None) => {}
            }
        }
        let (least, most) = bounds(ty, increment)?;
        let min = min.unwrap_or(least);
        let max = max.unwrap_or(most);
        let start = start.unwrap_or(if increment > 0 { min } else { max });
        let oid = self.oid().await?;
        let sequence = check_sequence(Sequence {
            oid,
            schema,
            name,
            owner: self.context.user.clone(),
            ty,
            start,
            increment,
            min,
            max,
            cycles,
            cache,
            generation: 0,
            owned_by,
            needs_usage: true,
            acl: Acl::default(),
            comment: None,
        })?;
        self.run.pending_sequences.restart(&sequence, start);
        Ok(sequence)
    }

    /// The table and the column that OWNED BY names, for a sequence with this schema and owner.
    pub(super) fn sequence_owner(
        &self,
        name: &ObjectName,
        schema: Oid,
        owner: &str,
    ) -> SqlResult<Option<(Oid, u32)>> {
        let mut parts = name.0.clone();
        let column = object_name(name).1;
        parts.pop();
        if parts.is_empty() {
            return Err(SqlError::new(state::SYNTAX_ERROR, "invalid OWNED BY option")
                .hint("Specify OWNED BY table.column or OWNED BY NONE."));
        }
        let table = self.binder().table(&ObjectName(parts))?;
        let wrong = |what| Err(SqlError::new(state::OBJECT_NOT_IN_PREREQUISITE_STATE, what));
        if table.owner != owner && !self.context.roles.is_open() {
            return wrong("sequence must have same owner as table it is linked to");
        }
        if table.schema != schema {
            return wrong("sequence must be in same schema as table it is linked to");
        }
        let place = self.binder().place(&table, &column)?;
        Ok(table.columns.get(place).map(|column| (table.oid, column.id)))
    }

    pub(super) async fn create_view(&mut self, create: &ast::CreateView) -> SqlResult<&'static str> {
        if create.materialized {
            return Err(SqlError::unsupported("a materialized view").hint("Use CREATE TABLE AS."));
        }
        let (columns, uses, mentions) = {
            // The privileges for what it reads are checked whenever it is used.
            let mut binder = self.binder().checking(Checks::Names);
            binder.remember();
            let query = binder.query(&create.query)?;
            let mentions = binder.remembered();
            (query.columns, binder.uses, mentions)
        };
        // What a view reads must last as long as the view.
        let reads_temporary = uses.iter().any(|oid| self.is_temporary(*oid));
        let (schema, name, is_temporary) = self
            .placed(&create.name, create.temporary || reads_temporary)
            .await?;
        if is_temporary && !create.temporary {
            let what = format!("view \"{name}\" will be a temporary view");
            self.notice(SqlError::new("00000", what));
        }
        let old = self
            .catalog
            .relation_in(schema, &name)
            .and_then(|oid| self.catalog.object(oid).cloned());
        if let Some(old) = old.as_ref().filter(|_| create.or_replace) {
            self.require_owner(old.oid())?;
        }
        for column in &columns {
            self.require_type(column.ty.oid)?;
        }
        let old = match old.as_deref() {
            Some(Object::View(view)) if create.or_replace => Some(view.clone()),
            Some(_) if create.or_replace => {
                return Err(SqlError::new(
                    state::WRONG_OBJECT_TYPE,
                    format!("\"{name}\" is not a view"),
                ));
            }
            _ => {
                if self.exists(schema, &name, create.if_not_exists)? {
                    return Ok("CREATE VIEW");
                }
                None
            }
        };
        if create.columns.len() > columns.len() {
            return Err(SqlError::new(
                state::SYNTAX_ERROR,
                "CREATE VIEW specifies more column names than columns",
            ));
        }
        let names = create
            .columns
            .iter()
            .map(|column| Some(ident(&column.name)))
            .chain(std::iter::repeat(None));
        let columns: Vec<Column> = columns
            .into_iter()
            .zip(names)
            .zip(1..)
            .map(|((column, name), id)| Column::new(id, name.unwrap_or(column.name), column.ty))
            .collect();
        if let Some(old) = &old {
            let is_kept = old.columns.len() <= columns.len()
                && old
                    .columns
                    .iter()
                    .zip(&columns)
                    .all(|(old, new)| old.name == new.name && old.ty.oid == new.ty.oid);
            if !is_kept {
                return Err(
                    SqlError::new(state::INVALID_TABLE_DEFINITION, "cannot drop columns from view")
                        .hint("Drop the view first. A new definition can only add columns at the end."),
                );
            }
        }
        let mut query = (*create.query).clone();
        Names::new(&self.catalog, mentions, &|_| true).apply(&mut query);
        let names: Vec<&str> = columns.iter().map(|column| column.name.as_str()).collect();
        let query = views::named(query, &name, &names);
        let oid = match &old {
            Some(old) => old.oid,
            None => self.oid().await?,
        };
        if is_temporary {
            self.temporary.push((oid, false));
        }
        let mut view = View {
            oid,
            schema,
            name,
            owner: old.as_ref().map_or(&self.context.user, |old| &old.owner).clone(),
            columns,
            query,
            search_path: self.search_path.to_vec(),
            uses,
            options: Vec::new(),
            acl: old.as_ref().map(|old| old.acl.clone()).unwrap_or_default(),
            comment: old.and_then(|old| old.comment),
        };
        if let ast::CreateTableOptions::With(options) = &create.options {
            super::view_options::set_options(&mut view, options)?;
        }
        self.put(Object::View(view));
        Ok("CREATE VIEW")
    }
}

fn wrong(what: impl Into<String>) -> SqlError {
    SqlError::new(state::INVALID_PARAMETER_VALUE, what)
}

/// The smallest and the largest value of a sequence that does not say them.
pub(super) fn bounds(ty: Type, increment: i64) -> SqlResult<(i64, i64)> {
    let (least, most) = match ty.oid {
        Oid::INT2 => (i64::from(i16::MIN), i64::from(i16::MAX)),
        Oid::INT4 => (i64::from(i32::MIN), i64::from(i32::MAX)),
        Oid::INT8 => (i64::MIN, i64::MAX),
        _ => return Err(wrong("sequence type must be smallint, integer, or bigint")),
    };
    Ok(if increment > 0 { (1, most) } else { (least, -1) })
}

/// Refuses a sequence whose options contradict each other.
pub(super) fn check_sequence(sequence: Sequence) -> SqlResult<Sequence> {
    let Sequence {
        start,
        min,
        max,
        cache,
        increment,
        ..
    } = sequence;
    if increment == 0 {
        return Err(wrong("INCREMENT must not be zero"));
    }
    if min >= max {
        return Err(wrong(format!(
            "MINVALUE ({min}) must be less than MAXVALUE ({max})"
        )));
    }
    if start < min {
        return Err(wrong(format!(
            "START value ({start}) cannot be less than MINVALUE ({min})"
        )));
    }
    if start > max {
        return Err(wrong(format!(
            "START value ({start}) cannot be greater than MAXVALUE ({max})"
        )));
    }
    if cache < 1 {
        return Err(wrong(format!("CACHE ({cache}) must be greater than zero")));
    }
    Ok(sequence)
}
