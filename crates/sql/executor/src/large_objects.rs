//! Reads and writes [large objects](meridian_sql_ir::large_objects).
//!
//! | module | purpose |
//! |---|---|
//! | `contents` | their pages |
//! | `descriptors` | those that a transaction has open |
//! | `functions` | `lo_open` and its relatives |
//! | `catalogs` | what the system catalogs show of them |

pub(crate) mod catalogs;
mod contents;
mod descriptors;
mod functions;

use std::sync::Arc;

use bytes::Bytes;
use meridian_sql_ir::catalog::owned::Owned;
use meridian_sql_ir::catalog::{Table, keys};
use meridian_sql_ir::expr::{Env, Expr};
use meridian_sql_ir::features::Feature;
use meridian_sql_ir::large_objects::{
    LargeObject, MAX_TEXT_BYTES, Rights, RoleNames, comments, damaged, missing, objects,
};
use meridian_sql_ir::plan::TableRules;
use meridian_sql_ir::privileges::PUBLIC;
use meridian_sql_ir::store::Transaction;
use meridian_sql_types::error::Refusal;
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};

pub use self::descriptors::Descriptors;
pub(crate) use self::functions::FUNCTIONS;
pub use self::functions::writes_large_objects;
use crate::rows::{Entry, encode, row_key};
use crate::sequence::large_object_ids::FIRST;
use crate::{Acting, ExecutionContext, Writer};

/// The positions of the columns of an object's row that can change.
const CHANGING: [usize; 3] = [1, 2, 3];

/// The object with this OID.
async fn find(txn: &dyn Transaction, oid: Oid) -> SqlResult<Option<LargeObject>> {
    let key = row_key(objects(), &[Datum::Oid(oid)]);
    let stored = txn.get(vec![key], false).await?.pop().flatten();
    stored.as_deref().map(LargeObject::decode).transpose()
}

/// The same for one that must exist.
async fn existing(txn: &dyn Transaction, oid: Oid) -> SqlResult<LargeObject> {
    find(txn, oid).await?.ok_or_else(|| missing(oid))
}

/// The same, with its rights.
async fn with_rights(txn: &dyn Transaction, oid: Oid) -> SqlResult<(LargeObject, Rights)> {
    let object = existing(txn, oid).await?;
    let rights = RoleNames::load(txn).await?.rights(&object)?;
    Ok((object, rights))
}

/// The entry for a row whose first values are its key. Without further values, to delete it.
fn entry(table: &Table, row: &[Datum]) -> Entry {
    Entry {
        index: 0,
        key: row_key(table, row),
        value: encode(table, row),
        is_unique: true,
    }
}

/// Changes large objects. It checks no privileges.
pub struct LargeObjects {
    run: Box<ExecutionContext>,
    env: Acting,
    names: Option<RoleNames>,
}

impl LargeObjects {
    /// For a statement, whose scans see none of these changes. `what`: the function or command.
    pub fn new(run: &ExecutionContext, env: &Env, what: &str) -> SqlResult<Self> {
        if run.is_read_only {
            return Err(SqlError::read_only(what));
        }
        run.require_feature(Feature::LargeObjects, "large objects")?;
        if env.context.is_template {
            return Err(SqlError::unsupported("large objects in template1")
                .hint("Connect to the database that needs them."));
        }
        run.freeze()?;
        Ok(Self {
            run: Box::new(run.nested()),
            env: Acting::caller(Arc::new(env.clone())),
            names: None,
        })
    }

    /// An object that must exist, with its rights.
    pub async fn get(&self, oid: Oid) -> SqlResult<(LargeObject, Rights)> {
        with_rights(&*self.run.txn, oid).await
    }

    async fn writer(&self, table: &Arc<Table>) -> SqlResult<Writer<'_>> {
        let parts = table.primary().map_or(0, |index| index.columns.len());
        let key = table.columns.iter().enumerate().take(parts);
        let rules = TableRules {
            indexes: vec![(
                key.map(|(at, column)| Expr::column(at, column.ty)).collect(),
                None,
            )],
            ..TableRules::default()
        };
        Writer::new(&self.run, self.env.clone(), table.clone(), Arc::new(rules)).await
    }

    /// Creates an empty object of the current user. The OID 0 stands for any that is free.
    async fn create(&mut self, mut oid: Oid) -> SqlResult<LargeObject> {
        if oid.0 == 0 {
            oid = self.run.next_large_object().await?;
            // A restored dump may have taken millions of the next ones too.
            while find(&*self.run.txn, oid).await?.is_some() {
                oid = Oid(FIRST + u32::from_le_bytes(self.env.context.random.bytes()) % FIRST);
            }
        }
        let user = self.env.context.user.clone();
        let object = LargeObject::new(oid, self.number_of(&user).await?);
        let mut writer = self.writer(objects()).await?;
        Box::pin(writer.load(vec![object.row()])).await?;
        Ok(object)
    }

    /// Writes the row of an object, and so locks it.
    async fn replace(&self, old: &LargeObject, new: &LargeObject) -> SqlResult<()> {
        let (mut writer, change) = (self.writer(objects()).await?, [(old.row(), new.row())]);
        Box::pin(writer.update(&change, &CHANGING, false)).await
    }

    /// Deletes an object with its contents and its comment, and closes its descriptors.
    pub async fn unlink(&self, object: &LargeObject) -> SqlResult<()> {
        self.remove_pages(object.oid, 0).await?;
        let comment = entry(comments(), &[Datum::Oid(object.oid)]);
        self.writer(comments()).await?.remove(comment).await?;
        self.run.transaction.descriptors.lock().close_all_of(object.oid);
        let (mut writer, rows) = (self.writer(objects()).await?, [object.row()]);
        Box::pin(writer.delete(&rows)).await
    }

    /// Sets or removes the comment on an object.
    pub async fn set_comment(&self, object: &LargeObject, text: Option<&str>) -> SqlResult<()> {
        if text.is_some_and(|text| text.len() > MAX_TEXT_BYTES) {
            let what = format!("a comment on a large object can have at most {MAX_TEXT_BYTES} bytes");
            return Err(SqlError::over_limit(what).hint("Keep longer texts in a table."));
        }
        let row = [Datum::Oid(object.oid), text.map_or(Datum::Null, Datum::text)];
        let (writer, comment) = (self.writer(comments()).await?, entry(comments(), &row));
        match text {
            Some(_) => writer.put(comment, false).await?,
            None => writer.remove(comment).await?,
        }
        self.replace(object, object).await
    }

    /// Gives an object another owner or other privileges.
    pub async fn set_rights(&mut self, object: &LargeObject, rights: &Rights) -> SqlResult<()> {
        let roles = Vec::from_iter(rights.roles().filter(|role| *role != PUBLIC));
        for role in roles {
            self.number_of(role).await?;
        }
        let new = self.names.get_or_insert_default().with_rights(object, rights)?;
        self.replace(object, &new).await
    }

    /// The number of a role, which gets one if it has none.
    async fn number_of(&mut self, role: &str) -> SqlResult<u32> {
        let txn = &*self.run.txn;
        if self.names.is_none() {
            self.names = Some(RoleNames::load(txn).await?);
        }
        let names = self.names.get_or_insert_default();
        if let Some(number) = names.number(role) {
            return Ok(number);
        }
        // A removal renames only the numbers that it finds. A later role must not inherit this one.
        let applied: Option<Bytes> = txn
            .get(vec![keys::applied_removal()], true)
            .await?
            .pop()
            .flatten();
        let applied = applied.map_or(Ok([0; 8]), |time| time.as_ref().try_into().map_err(|_| damaged()))?;
        if u64::from_be_bytes(applied) > self.env.context.roles.last_removal() {
            let what = format!("role \"{role}\" may have been concurrently dropped");
            return Err(Refusal::Outdated
                .with_message(what)
                .hint("Run the transaction again."));
        }
        names.add(txn, role).await
    }
}
