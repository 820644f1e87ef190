//! Turns the changes of published tables into records.

use bytes::{BufMut, Bytes};
use meridian_sql_types::error::state;
use meridian_sql_types::types::text;
use meridian_sql_types::{Datum, SqlError, SqlResult, Type};

use super::labels::{commands_of, label};
use super::{CASCADE, FORMAT, HAS_USER_TYPE, IS_KEY, RESTART_IDENTITY, Redescription, flag};
use crate::catalog::{Catalog, Column, Event, FIRST_OID, Publication, Table, Uncovered};
use crate::expr::{Env, Expr};

/// What the writers of a published table record.
#[derive(Clone, Debug, PartialEq)]
pub struct Published {
    /// The flags of the commands that any of its publications includes.
    commands: u8,
    has_identity: bool,
    /// The flags of the commands that a row filter or a column list forbids, each with the cause.
    uncovered: Vec<(u8, Uncovered)>,
    /// REPLICA IDENTITY FULL.
    is_full: bool,
    /// Whether a publication has a row filter for it.
    is_filtered: bool,
    /// The record that must precede its rows.
    pub description: Bytes,
    /// Its columns, without hidden and generated ones.
    pub columns: Vec<PublishedColumn>,
}

/// A column of such a table.
#[derive(Clone, Debug, PartialEq)]
pub struct PublishedColumn {
    /// Its position in the table's rows.
    pub position: usize,
    /// The type of its values.
    pub ty: Type,
    /// Whether it belongs to the replica identity.
    pub is_key: bool,
    /// What is recorded instead of its value. OIDs differ on a subscriber.
    pub shown: Option<Expr>,
}

/// A change of one row.
#[derive(Clone, Copy, Debug)]
pub enum RowEvent<'a> {
    /// With the new row.
    Insert(&'a [Datum]),
    /// An update that a subscriber can apply as one.
    Update {
        /// The old row.
        old: &'a [Datum],
        /// The new one.
        new: &'a [Datum],
        /// The positions of the large values that it keeps. Unless it changes the replica identity,
        /// the rows may have placeholders there.
        unchanged: &'a [usize],
    },
    /// With the old row.
    Delete(&'a [Datum]),
    /// The first half of an update whose row takes a unique key that another row gives up only
    /// later in the statement. A subscriber checks each row immediately, so it gets a delete.
    Vacate(&'a [Datum]),
    /// The second half, when the key is free.
    Reinsert(&'a [Datum]),
}

impl RowEvent<'_> {
    /// The command that a publication must include to send it.
    pub fn command(self) -> Event {
        match self {
            Self::Insert(_) => Event::Insert,
            Self::Update { .. } | Self::Vacate(_) | Self::Reinsert(_) => Event::Update,
            Self::Delete(_) => Event::Delete,
        }
    }
}

fn put_name(name: &str, out: &mut Vec<u8>) {
    out.put_slice(name.as_bytes());
    out.put_u8(0);
}

fn length(bytes: usize) -> SqlResult<u32> {
    u32::try_from(bytes).map_err(|_| {
        let what = "a row of a published table has more than 4 GiB as text";
        SqlError::over_limit(what).hint("Divide its values among several rows.")
    })
}

/// Begins a record, and returns the position for [`end_record`].
pub(super) fn begin_record(letter: u8, out: &mut Vec<u8>) -> usize {
    out.put_u32(0);
    out.put_u8(letter);
    out.len() - 1
}

pub(super) fn end_record(start: usize, out: &mut [u8]) -> SqlResult<()> {
    let length = length(out.len() - start)?;
    out[start - 4..start].copy_from_slice(&length.to_be_bytes());
    Ok(())
}

/// The schema and the name of a type whose OID is not fixed.
fn user_type(catalog: &Catalog, column: &Column) -> Option<(String, String)> {
    let ty = column.ty.oid;
    if column.declared().oid.0 < FIRST_OID && ty.extension().is_none() {
        return None;
    }
    // As in PostgreSQL, a domain goes by the name of its base type.
    let (schema, name) = match catalog.element_type(ty) {
        Some(element) => catalog
            .type_name(element)
            .map(|(schema, name)| (schema, format!("_{name}")))?,
        None => catalog
            .type_name(ty)
            .map(|(schema, name)| (schema, name.to_owned()))?,
    };
    Some((catalog.schema_name(schema).to_owned(), name))
}

fn describe_column(catalog: &Catalog, column: &Column, is_key: bool, out: &mut Vec<u8>) {
    let (declared, user_type) = (column.declared(), user_type(catalog, column));
    put_name(&column.name, out);
    out.put_u32(declared.oid.0);
    out.put_i32(declared.modifier);
    let key_flag = if is_key { IS_KEY } else { 0 };
    match user_type {
        Some((schema, name)) => {
            out.put_u8(key_flag | HAS_USER_TYPE);
            put_name(&schema, out);
            put_name(&name, out);
        }
        None => out.put_u8(key_flag),
    }
}

/// Appends the body of an `R` record up to its labels, and returns the columns that it names.
pub(super) fn describe(
    catalog: &Catalog,
    table: &Table,
    out: &mut Vec<u8>,
) -> SqlResult<Vec<PublishedColumn>> {
    let key = table
        .identity_index()
        .map(|index| index.column_ids())
        .unwrap_or_default();
    let mut sent: Vec<(usize, &Column)> = table.columns.iter().enumerate().collect();
    sent.retain(|(_, column)| !column.is_hidden && column.generated.is_none());

    out.put_u32(table.oid.0);
    put_name(catalog.schema_name(table.schema), out);
    put_name(&table.name, out);
    out.put_u8(table.replica_identity.map_or(b'd', |letter| letter as u8));
    out.put_u32(length(sent.len())?);
    let mut columns = Vec::new();
    for (position, column) in sent {
        let is_key = table.replica_identity == Some('f') || key.contains(&column.id);
        describe_column(catalog, column, is_key, out);
        columns.push(PublishedColumn {
            position,
            ty: column.ty,
            is_key,
            shown: None,
        });
    }
    Ok(columns)
}

impl Published {
    /// `None`: no publication gets rows of the table.
    pub fn of(catalog: &Catalog, table: &Table) -> SqlResult<Option<Self>> {
        Self::in_publications(catalog, table, catalog.publications_of(table))
    }

    /// The same for TRUNCATE, which may also be sent for a partitioned table.
    pub fn of_truncated(catalog: &Catalog, table: &Table) -> SqlResult<Option<Self>> {
        let all = catalog.publications().iter();
        let sending = all.filter(|found| catalog.published_as(found, table).is_some());
        Self::in_publications(catalog, table, sending.collect())
    }

    fn in_publications(
        catalog: &Catalog,
        table: &Table,
        publications: Vec<&Publication>,
    ) -> SqlResult<Option<Self>> {
        if publications.is_empty() {
            return Ok(None);
        }
        let (mut out, mut commands) = (Vec::new(), 0);
        let (mut uncovered, mut is_filtered) = (Vec::new(), false);
        let start = begin_record(b'R', &mut out);
        let columns = describe(catalog, table, &mut out)?;
        for publication in publications {
            put_name(&publication.name, &mut out);
            out.put_slice(&label(catalog, publication, Some(table))?);
            commands |= commands_of(publication);
            let selection = catalog
                .published_as(publication, table)
                .and_then(|sent| publication.selection_for(sent));
            is_filtered |= selection.is_some_and(|selection| selection.filter.is_some());
            uncovered.extend(
                catalog
                    .uncovered(publication, table)
                    .map(|cause| (commands_of(publication), cause)),
            );
        }
        end_record(start, &mut out)?;
        Ok(Some(Self {
            commands,
            has_identity: table.has_replica_identity(),
            uncovered,
            is_full: table.replica_identity == Some('f'),
            is_filtered,
            description: out.into(),
            columns,
        }))
    }

    /// Whether a publication of the table includes this command.
    pub fn includes(&self, command: Event) -> bool {
        self.commands & flag(command) != 0
    }

    /// Whether a subscriber could apply the rows of this command.
    pub fn can_send(&self, command: Event) -> bool {
        self.has_identity || command == Event::Insert
    }

    /// Refuses a command whose rows a subscriber could not find.
    pub fn require_identity(&self, table: &Table, command: Event) -> SqlResult<()> {
        let (verb, noun, doing) = match command {
            Event::Insert | Event::Truncate => return Ok(()),
            Event::Update => ("update", "updates", "updating"),
            Event::Delete => ("delete from", "deletes", "deleting from"),
        };
        let mut uncovered = self.uncovered.iter();
        if let Some((_, cause)) = uncovered.find(|(commands, _)| commands & flag(command) != 0) {
            return Err(cause.error(verb, table));
        }
        if self.has_identity || !self.includes(command) {
            return Ok(());
        }
        let what = format!(
            "cannot {verb} table \"{}\" because it does not have a replica identity and publishes {noun}",
            table.name
        );
        let hint = format!("To enable {doing} the table, set REPLICA IDENTITY using ALTER TABLE.");
        Err(SqlError::new(state::OBJECT_NOT_IN_PREREQUISITE_STATE, what).hint(hint))
    }

    /// Appends the record of a change. `env` has the styles in which values are written.
    pub fn encode(&self, event: RowEvent<'_>, env: &Env, out: &mut Vec<u8>) -> SqlResult<()> {
        let letter = match event {
            RowEvent::Insert(_) => b'I',
            RowEvent::Update { .. } => b'K',
            RowEvent::Delete(_) => b'D',
            RowEvent::Vacate(_) => b'd',
            RowEvent::Reinsert(_) => b'i',
        };
        let start = begin_record(letter, out);
        match event {
            RowEvent::Insert(new) | RowEvent::Reinsert(new) => self.put_row(new, &[], env, out)?,
            RowEvent::Delete(old) | RowEvent::Vacate(old) => self.put_identity(old, env, out)?,
            RowEvent::Update {
                old,
                new,
                mut unchanged,
            } => {
                self.put_identity(old, env, out)?;
                if !self.is_full {
                    let mut identity = Vec::new();
                    self.put_identity(new, env, &mut identity)?;
                    if out[start + 1..] == identity[..] {
                        out.truncate(start);
                        out.put_u8(b'U');
                    } else if self.is_filtered {
                        // The row may enter a filter, and its insert needs all values.
                        unchanged = &[];
                    }
                }
                self.put_row(new, unchanged, env, out)?;
            }
        }
        end_record(start, out)
    }

    /// The form for older records. `missing`: the values of a row that is older than all columns.
    pub fn redescription(&self, missing: &[Datum], env: &Env) -> SqlResult<Redescription> {
        let mut columns = Vec::new();
        for column in &self.columns {
            let mut value = Vec::new();
            column.put_value(missing, env, &mut String::new(), &mut value)?;
            columns.push((column.is_key, value));
        }
        Ok(Redescription {
            dropped: Vec::new(),
            description: self.description.clone(),
            columns,
        })
    }

    fn put_row(&self, row: &[Datum], unchanged: &[usize], env: &Env, out: &mut Vec<u8>) -> SqlResult<()> {
        let mut scratch = String::new();
        for column in &self.columns {
            // Without the old identity, a subscriber finds the row by these values.
            match !column.is_key && unchanged.contains(&column.position) {
                true => out.put_u8(b'u'),
                false => column.put_value(row, env, &mut scratch, out)?,
            }
        }
        Ok(())
    }

    fn put_identity(&self, row: &[Datum], env: &Env, out: &mut Vec<u8>) -> SqlResult<()> {
        let mut scratch = String::new();
        for column in &self.columns {
            match column.is_key {
                true => column.put_value(row, env, &mut scratch, out)?,
                false => out.put_u8(b'n'),
            }
        }
        Ok(())
    }
}

impl PublishedColumn {
    fn put_value(&self, row: &[Datum], env: &Env, scratch: &mut String, out: &mut Vec<u8>) -> SqlResult<()> {
        let Some(value) = row.get(self.position).filter(|value| !value.is_null()) else {
            out.put_u8(b'n');
            return Ok(());
        };
        let shown = self.shown.as_ref().map(|expr| expr.eval(row, env)).transpose()?;
        scratch.clear();
        text::write(shown.as_ref().unwrap_or(value), self.ty, &env.context, scratch);
        out.put_u8(b't');
        out.put_u32(length(scratch.len())?);
        out.put_slice(scratch.as_bytes());
        Ok(())
    }
}

/// The record of TRUNCATE.
pub fn truncate_record(tables: &[Published], cascade: bool, restart_identity: bool) -> SqlResult<Vec<u8>> {
    let mut out = Vec::new();
    let start = begin_record(b'T', &mut out);
    let set = |is_set: bool, flag: u8| if is_set { flag } else { 0 };
    out.put_u8(set(cascade, CASCADE) | set(restart_identity, RESTART_IDENTITY));
    for table in tables {
        out.put_slice(&table.description);
    }
    end_record(start, &mut out)?;
    Ok(out)
}

/// The value of a transaction's key in the outbox. `number`: that of its staged parts, if it has
/// any. `last`: the bytes of its records that follow these.
pub fn outbox_value(number: u32, parts: u32, last: &[u8]) -> Bytes {
    [&[FORMAT][..], &number.to_be_bytes(), &parts.to_be_bytes(), last]
        .concat()
        .into()
}
