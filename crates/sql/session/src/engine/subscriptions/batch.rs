//! Writes the publisher's changes to the tables of the same names.
//!
//! Foreign keys do not apply on a replica, so only triggers could see the order between tables.
//! Without them, the changes of each table are written together, which takes fewer round trips.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use meridian_sql_executor::{Replica, RowChange, Tuple};
use meridian_sql_ir::catalog::{Catalog, Table};
use meridian_sql_replication::subscriber::pgoutput::{Change, Relation, Value, violation};
use meridian_sql_replication::subscriber::source::quoted;
use meridian_sql_types::error::state;
use meridian_sql_types::session::{Session, Statement};
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult, Type};

use crate::engine::Frame;
use crate::engine::client::EngineSession;
use crate::syntax;

/// So many changes, or messages with so many bytes, are written as one batch, and then committed at
/// the next end of a transaction. With a few indexes they still fit into one commit of the store.
const BATCH_CHANGES: usize = 1_000;
const BATCH_BYTES: usize = 2 << 20;

/// A change that is not written yet.
pub(super) struct Pending {
    pub(super) relation: Arc<Relation>,
    /// The LSN of its commit.
    pub(super) commit: u64,
    pub(super) change: Change,
}

pub(super) struct Batch {
    /// The subscribed tables, each with the LSN below which its copy has all commits.
    since: BTreeMap<Oid, u64>,
    /// The publisher's generated columns, with the OIDs of their relations.
    generated: BTreeSet<(u32, String)>,
    changes: Vec<Pending>,
    /// The size of their messages.
    bytes: usize,
}

/// A table, for the changes that one description of a relation applies to.
struct Target {
    relation: Arc<Relation>,
    table: Oid,
    /// For each of the relation's columns, the type of the table's. `None`: both sides generate
    /// the column, so its value is computed here.
    types: Vec<Option<Type>>,
    replica: Replica,
}

/// The table that stands for one of the publisher.
pub(super) fn target_table<'a>(catalog: &'a Catalog, schema: &str, name: &str) -> SqlResult<&'a Table> {
    let oid = catalog
        .schema(schema)
        .ok()
        .and_then(|schema| catalog.relation_in(schema, name));
    let error = |code: &'static str, what: &str| {
        SqlError::new(
            code,
            format!("logical replication target relation \"{schema}.{name}\" {what}"),
        )
    };
    let oid = oid.ok_or_else(|| {
        error(state::UNDEFINED_TABLE, "does not exist")
            .hint("Create it. If it is a partition, you can instead publish its table with publish_via_partition_root = true.")
    })?;
    let table = catalog.table(oid).filter(|table| table.materialized.is_none());
    table.ok_or_else(|| error(state::WRONG_OBJECT_TYPE, "is not a table"))
}

impl Batch {
    pub(super) fn new(since: BTreeMap<Oid, u64>, generated: BTreeSet<(u32, String)>) -> Self {
        Self {
            since,
            generated,
            changes: Vec::new(),
            bytes: 0,
        }
    }

    pub(super) fn push(&mut self, change: Pending, bytes: usize) {
        self.changes.push(change);
        self.bytes += bytes;
    }

    pub(super) fn is_full(&self) -> bool {
        self.changes.len() >= BATCH_CHANGES || self.bytes >= BATCH_BYTES
    }

    /// The table of a relation, unless it is not subscribed, or its copy has this commit already.
    fn table<'a>(
        &self,
        catalog: &'a Catalog,
        relation: &Relation,
        commit: u64,
    ) -> SqlResult<Option<&'a Table>> {
        let table = target_table(catalog, &relation.schema, &relation.name)?;
        let is_needed = self.since.get(&table.oid).is_some_and(|since| *since <= commit);
        Ok(is_needed.then_some(table))
    }

    /// Writes all changes, as one statement of the session's transaction.
    pub(super) async fn write(&mut self, session: &mut EngineSession) -> SqlResult<()> {
        if self.changes.is_empty() {
            return Ok(());
        }
        let prepared = syntax::undescribed(Arc::new(Statement::empty("")));
        session.begin_statement().await?;
        let frame = session.frame(&prepared, Vec::new()).await?;
        // The texts, and the values that are made of them.
        let mut held = frame.run.memory.hold();
        held.add(2 * std::mem::take(&mut self.bytes))?;
        let (targets, changes) = self.take(&frame)?;
        let mut changes = changes.into_iter().peekable();
        while let Some((at, first)) = changes.next() {
            let mut run = vec![first];
            while let Some((_, next)) = changes.next_if(|(other, _)| *other == at) {
                run.push(next);
            }
            if let Some(target) = targets.get(at) {
                let applied = target.replica.apply(&frame.run, run).await;
                applied.map_err(|error| target.locate(error))?;
            }
        }
        frame.run.release_unreported().await?;
        session.take_notices();
        session.apply_requested_settings()
    }

    /// The changes in the order in which they are written, each with the position of its target.
    #[allow(clippy::type_complexity)]
    fn take(&mut self, frame: &Frame) -> SqlResult<(Vec<Target>, Vec<(usize, RowChange)>)> {
        let (mut targets, mut changes) = (Vec::<Target>::new(), Vec::new());
        for pending in std::mem::take(&mut self.changes) {
            let Some(table) = self.table(&frame.env.catalog, &pending.relation, pending.commit)? else {
                continue;
            };
            let known = targets
                .iter()
                .position(|target| Arc::ptr_eq(&target.relation, &pending.relation));
            let at = known.unwrap_or(targets.len());
            if known.is_none() {
                targets.push(Target::new(frame, pending.relation, table, &self.generated)?);
            }
            if let Some(target) = targets.get(at) {
                let change = target.read(frame, pending.change);
                changes.push((at, change.map_err(|error| target.locate(error))?));
            }
        }
        // A partition may also get changes through its ancestor.
        let is_shared = |target: &Target| {
            let catalog = &frame.env.catalog;
            let mut above = catalog
                .table(target.table)
                .into_iter()
                .flat_map(|table| catalog.ancestors(table));
            above.any(|table| self.since.contains_key(&table.oid))
        };
        if !targets
            .iter()
            .any(|target| target.replica.has_triggers() || is_shared(target))
        {
            changes.sort_by_key(|(at, _)| targets.get(*at).map(|target| target.table));
        }
        Ok((targets, changes))
    }

    /// As in PostgreSQL, it does not cascade: the publisher names all tables that it has emptied.
    pub(super) async fn truncate(
        &self,
        session: &mut EngineSession,
        relations: &[Arc<Relation>],
        commit: u64,
        restarts_identity: bool,
    ) -> SqlResult<()> {
        let (catalog, mut names) = (session.transaction().await?.catalog.clone(), Vec::new());
        let mut has_triggers = false;
        for relation in relations {
            if let Some(table) = self.table(&catalog, relation, commit)? {
                has_triggers |= Replica::fires_triggers(&catalog, table);
                names.push(format!("{}.{}", quoted(&relation.schema), quoted(&relation.name)));
            }
        }
        if names.is_empty() {
            return Ok(());
        }
        // TRUNCATE refuses a table whose triggers are deferred.
        if has_triggers {
            session.set_constraints(&[], false).await?;
            session.set_constraints(&[], true).await?;
        }
        let identity = if restarts_identity { "RESTART" } else { "CONTINUE" };
        let text = format!("TRUNCATE {} {identity} IDENTITY", names.join(", "));
        session.run_text(&text).await
    }
}

impl Target {
    fn new(
        frame: &Frame,
        relation: Arc<Relation>,
        table: &Table,
        generated: &BTreeSet<(u32, String)>,
    ) -> SqlResult<Self> {
        let (mut columns, mut types) = (Vec::new(), Vec::new());
        for (name, is_key) in &relation.columns {
            let found = table
                .named(name)
                .and_then(|at| Some((at, table.columns.get(at)?)));
            if found.is_some_and(|(_, column)| column.generated.is_some())
                && generated.contains(&(relation.oid, name.clone()))
            {
                types.push(None);
                continue;
            }
            let Some((at, column)) = found.filter(|(_, column)| column.generated.is_none()) else {
                let what = format!(
                    "logical replication target relation \"{}.{}\" is missing replicated column: \"{name}\"",
                    relation.schema, relation.name
                );
                return Err(SqlError::new(state::OBJECT_NOT_IN_PREREQUISITE_STATE, what)
                    .hint("Add it, as a column that is not generated."));
            };
            columns.push((at, *is_key));
            types.push(Some(column.ty));
        }
        Ok(Self {
            replica: Replica::new(&frame.run, &frame.env, table, &columns, relation.is_full)?,
            table: table.oid,
            relation,
            types,
        })
    }

    fn locate(&self, error: SqlError) -> SqlError {
        error.within(&format!(
            "table \"{}.{}\"",
            self.relation.schema, self.relation.name
        ))
    }

    fn read(&self, frame: &Frame, change: Change) -> SqlResult<RowChange> {
        let tuple = |values: Vec<Value>| self.tuple(frame, values);
        Ok(match change {
            Change::Insert(new) if new.contains(&Value::Unchanged) => {
                let what = "the publisher has sent a new row without one of its large values";
                return Err(SqlError::new(state::OBJECT_NOT_IN_PREREQUISITE_STATE, what)
                    .hint("A table with a row filter needs REPLICA IDENTITY FULL there."));
            }
            Change::Insert(new) => RowChange::Insert(tuple(new)?),
            Change::Update(old, new) => RowChange::Update(old.map(tuple).transpose()?, tuple(new)?),
            Change::Delete(old) => RowChange::Delete(tuple(old)?),
        })
    }

    fn tuple(&self, frame: &Frame, values: Vec<Value>) -> SqlResult<Tuple> {
        if values.len() != self.types.len() {
            return Err(violation("a row has another number of columns than its relation"));
        }
        let read = |(value, ty): (Value, &Type)| match value {
            Value::Unchanged => Ok(None),
            Value::Null => Ok(Some(Datum::Null)),
            Value::Text(text) => frame.read_text(&text, *ty).map(Some),
        };
        let typed = values.into_iter().zip(&self.types);
        typed
            .filter_map(|(value, ty)| Some(read((value, ty.as_ref()?))))
            .collect()
    }
}
