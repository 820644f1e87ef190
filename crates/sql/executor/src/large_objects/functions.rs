//! `lo_open` and its relatives. As in PostgreSQL, a descriptor's privileges are checked when it is
//! opened.

use std::future::ready;
use std::sync::Arc;

use bytes::Bytes;
use meridian_sql_ir::catalog::owned::Owned;
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::function::{self, Implementation};
use meridian_sql_ir::large_objects::{LargeObject, MAX_BYTES, missing};
use meridian_sql_ir::privileges::Privilege;
use meridian_sql_ir::store::{Transaction, Validation};
use meridian_sql_types::error::{Refusal, state};
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};

use super::descriptors::{Descriptor, Version};
use super::{LargeObjects, existing, find, with_rights};
use crate::ExecutionContext;
use crate::waiting::{WaitingFunction, declare, void};

/// The bits of the mode of `lo_open`.
const INV_WRITE: i64 = 0x2_0000;
const INV_READ: i64 = 0x4_0000;

const WRITING: [&str; 8] = [
    "lo_creat",
    "lo_create",
    "lo_from_bytea",
    "lo_put",
    "lo_truncate",
    "lo_truncate64",
    "lo_unlink",
    "lowrite",
];

/// Whether a call of this function makes its statement one that writes.
pub fn writes_large_objects(function: &function::Descriptor) -> bool {
    matches!(function.implementation, Implementation::Waiting(_)) && WRITING.contains(&function.name)
}

pub(crate) static FUNCTIONS: &[WaitingFunction] = &[
    WaitingFunction {
        // Its argument is a mode, which has no effect in PostgreSQL either.
        descriptor: declare("lo_creat", &[Oid::INT4], Oid::OID),
        call: |run, env, _| Box::pin(create(run, env, "lo_creat()", &[])),
    },
    WaitingFunction {
        descriptor: declare("lo_create", &[Oid::OID], Oid::OID),
        call: |run, env, args| Box::pin(create(run, env, "lo_create()", args)),
    },
    WaitingFunction {
        descriptor: declare("lo_from_bytea", &[Oid::OID, Oid::BYTEA], Oid::OID),
        call: |run, env, args| Box::pin(create(run, env, "lo_from_bytea()", args)),
    },
    WaitingFunction {
        descriptor: declare("lo_unlink", &[Oid::OID], Oid::INT4),
        call: |run, env, args| Box::pin(unlink(run, env, args)),
    },
    WaitingFunction {
        descriptor: declare("lo_get", &[Oid::OID], Oid::BYTEA),
        call: |run, env, args| Box::pin(get(run, env, args)),
    },
    WaitingFunction {
        descriptor: declare("lo_get", &[Oid::OID, Oid::INT8, Oid::INT4], Oid::BYTEA),
        call: |run, env, args| Box::pin(get(run, env, args)),
    },
    WaitingFunction {
        descriptor: declare("lo_put", &[Oid::OID, Oid::INT8, Oid::BYTEA], Oid::VOID),
        call: |run, env, args| Box::pin(put(run, env, args)),
    },
    WaitingFunction {
        descriptor: declare("lo_open", &[Oid::OID, Oid::INT4], Oid::INT4),
        call: |run, env, args| Box::pin(open(run, env, args)),
    },
    WaitingFunction {
        descriptor: declare("lo_close", &[Oid::INT4], Oid::INT4),
        call: |run, _, args| {
            let closed = run.transaction.descriptors.lock().close(number(args));
            Box::pin(ready(closed.map(|()| Datum::Int4(0))))
        },
    },
    WaitingFunction {
        descriptor: declare("loread", &[Oid::INT4, Oid::INT4], Oid::BYTEA),
        call: |run, _, args| Box::pin(read(run, args)),
    },
    WaitingFunction {
        descriptor: declare("lowrite", &[Oid::INT4, Oid::BYTEA], Oid::INT4),
        call: |run, env, args| Box::pin(write(run, env, args)),
    },
    WaitingFunction {
        descriptor: declare("lo_lseek", &[Oid::INT4, Oid::INT4, Oid::INT4], Oid::INT4),
        call: |run, _, args| Box::pin(async move { narrow("lo_lseek", args, seek(run, args).await?) }),
    },
    WaitingFunction {
        descriptor: declare("lo_lseek64", &[Oid::INT4, Oid::INT8, Oid::INT4], Oid::INT8),
        call: |run, _, args| Box::pin(async move { seek(run, args).await.map(Datum::Int8) }),
    },
    WaitingFunction {
        descriptor: declare("lo_tell", &[Oid::INT4], Oid::INT4),
        call: |run, _, args| {
            Box::pin(async move { narrow("lo_tell", args, descriptor(run, args)?.position) })
        },
    },
    WaitingFunction {
        descriptor: declare("lo_tell64", &[Oid::INT4], Oid::INT8),
        call: |run, _, args| {
            Box::pin(ready(
                descriptor(run, args).map(|open| Datum::Int8(open.position)),
            ))
        },
    },
    WaitingFunction {
        descriptor: declare("lo_truncate", &[Oid::INT4, Oid::INT4], Oid::INT4),
        call: |run, env, args| Box::pin(truncate(run, env, args)),
    },
    WaitingFunction {
        descriptor: declare("lo_truncate64", &[Oid::INT4, Oid::INT8], Oid::INT4),
        call: |run, env, args| Box::pin(truncate(run, env, args)),
    },
];

fn integer(args: &[Datum], position: usize) -> Option<i64> {
    args.get(position)?.as_int()
}

/// The first argument as an OID, or else 0.
fn oid(args: &[Datum]) -> Oid {
    Oid(integer(args, 0).unwrap_or_default() as u32)
}

/// The first argument as the number of a descriptor.
fn number(args: &[Datum]) -> i32 {
    integer(args, 0).unwrap_or_default() as i32
}

/// The last argument, if it is a `bytea`. Otherwise no bytes.
fn bytes(args: &[Datum]) -> Bytes {
    match args.last() {
        Some(Datum::Bytea(bytes)) => bytes.clone(),
        _ => Bytes::new(),
    }
}

fn descriptor(run: &ExecutionContext, args: &[Datum]) -> SqlResult<Descriptor> {
    run.transaction.descriptors.lock().get(number(args))
}

fn writing_descriptor(run: &ExecutionContext, args: &[Datum]) -> SqlResult<Descriptor> {
    let open = descriptor(run, args)?;
    if open.version.is_some() {
        let what = format!(
            "large object descriptor {} was not opened for writing",
            number(args)
        );
        return Err(SqlError::new(state::OBJECT_NOT_IN_PREREQUISITE_STATE, what));
    }
    Ok(open)
}

/// The object of a descriptor, and the transaction that has its pages. Under READ COMMITTED each
/// statement has a new snapshot, so a reader goes back to that of `lo_open` once another
/// transaction has changed the object.
async fn opened(run: &ExecutionContext, open: Descriptor) -> SqlResult<(LargeObject, Arc<dyn Transaction>)> {
    let found = find(&*run.txn, open.oid).await?;
    let (xmin, own) = (found.as_ref().map(|it| it.xmin), run.transaction.held.stamp.get());
    let is_own = xmin.is_some() && xmin == own;
    let Some(version) = open.version.filter(|it| !is_own && xmin != Some(it.xmin)) else {
        return Ok((found.ok_or_else(|| missing(open.oid))?, run.txn.clone()));
    };
    let earlier = run.session.routines.reader_at(version.snapshot).await?;
    // No snapshot has the writes of a transaction that began too early to have a stamp.
    let object = find(&*earlier, open.oid)
        .await?
        .filter(|it| it.xmin == version.xmin);
    Ok((object.ok_or_else(|| Refusal::Outdated.error())?, earlier))
}

fn require_offset(offset: i64) -> SqlResult<i64> {
    match (0..=MAX_BYTES).contains(&offset) {
        true => Ok(offset),
        false => Err(SqlError::invalid_value(format!(
            "invalid large object seek target: {offset}"
        ))),
    }
}

fn narrow(function: &str, args: &[Datum], position: i64) -> SqlResult<Datum> {
    i32::try_from(position).map(Datum::Int4).map_err(|_| {
        let what = format!(
            "{function} result out of range for large-object descriptor {}",
            number(args)
        );
        SqlError::out_of_range(what).hint(format!("Use {function}64."))
    })
}

async fn create(run: &ExecutionContext, env: &Env, what: &str, args: &[Datum]) -> SqlResult<Datum> {
    let mut all = LargeObjects::new(run, env, what)?;
    let object = all.create(oid(args)).await?;
    all.write(&object, 0, &bytes(args)).await?;
    Ok(Datum::Oid(object.oid))
}

async fn unlink(run: &ExecutionContext, env: &Env, args: &[Datum]) -> SqlResult<Datum> {
    let all = LargeObjects::new(run, env, "lo_unlink()")?;
    let (object, rights) = all.get(oid(args)).await?;
    rights.protected().require_owner(&env.context)?;
    all.unlink(&object).await.map(|()| Datum::Int4(1))
}

async fn get(run: &ExecutionContext, env: &Env, args: &[Datum]) -> SqlResult<Datum> {
    let length = integer(args, 2).unwrap_or(i64::MAX);
    if length < 0 {
        return Err(SqlError::invalid_value("requested length cannot be negative"));
    }
    let (object, rights) = with_rights(&*run.txn, oid(args)).await?;
    rights.protected().require(&env.context, Privilege::Select)?;
    let offset = require_offset(integer(args, 1).unwrap_or_default())?;
    let contents = run.read_contents(&*run.txn, &object, offset, length);
    contents.await.map(Datum::Bytea)
}

async fn put(run: &ExecutionContext, env: &Env, args: &[Datum]) -> SqlResult<Datum> {
    let all = LargeObjects::new(run, env, "lo_put()")?;
    let (object, rights) = all.get(oid(args)).await?;
    rights.protected().require(&env.context, Privilege::Select)?;
    rights.protected().require(&env.context, Privilege::Update)?;
    let offset = require_offset(integer(args, 1).unwrap_or_default())?;
    all.write(&object, offset, &bytes(args)).await.map(|()| void())
}

async fn open(run: &ExecutionContext, env: &Env, args: &[Datum]) -> SqlResult<Datum> {
    let mode = integer(args, 1).unwrap_or_default();
    if mode & (INV_READ | INV_WRITE) == 0 {
        let what = format!("invalid flags for opening a large object: {mode}");
        return Err(SqlError::invalid_value(what));
    }
    let (object, rights) = with_rights(&*run.txn, oid(args)).await?;
    // A descriptor for writing can read too.
    rights.protected().require(&env.context, Privilege::Select)?;
    let may_write = mode & INV_WRITE != 0;
    if may_write {
        rights.protected().require(&env.context, Privilege::Update)?;
    }
    let snapshot = run.txn.validation().and_then(Validation::snapshot);
    let version = Version {
        xmin: object.xmin,
        snapshot: snapshot.unwrap_or_default(),
    };
    let new = Descriptor {
        oid: object.oid,
        position: 0,
        version: (!may_write).then_some(version),
    };
    run.transaction.descriptors.lock().open(new).map(Datum::Int4)
}

async fn read(run: &ExecutionContext, args: &[Datum]) -> SqlResult<Datum> {
    let (open, length) = (descriptor(run, args)?, integer(args, 1).unwrap_or_default());
    let (object, txn) = opened(run, open).await?;
    let contents = run.read_contents(&*txn, &object, open.position, length).await?;
    let position = open.position + contents.len() as i64;
    run.transaction.descriptors.lock().seek(number(args), position);
    Ok(Datum::Bytea(contents))
}

async fn write(run: &ExecutionContext, env: &Env, args: &[Datum]) -> SqlResult<Datum> {
    let all = LargeObjects::new(run, env, "lowrite()")?;
    let (open, contents) = (writing_descriptor(run, args)?, bytes(args));
    let object = existing(&*run.txn, open.oid).await?;
    all.write(&object, open.position, &contents).await?;
    let position = open.position + contents.len() as i64;
    run.transaction.descriptors.lock().seek(number(args), position);
    Ok(Datum::Int4(contents.len() as i32))
}

async fn seek(run: &ExecutionContext, args: &[Datum]) -> SqlResult<i64> {
    let open = descriptor(run, args)?;
    let origin = match integer(args, 2).unwrap_or_default() {
        0 => 0,
        1 => open.position,
        2 => opened(run, open).await?.0.size,
        other => {
            return Err(SqlError::invalid_value(format!(
                "invalid whence setting: {other}"
            )));
        }
    };
    let position = require_offset(origin.wrapping_add(integer(args, 1).unwrap_or_default()))?;
    run.transaction.descriptors.lock().seek(number(args), position);
    Ok(position)
}

async fn truncate(run: &ExecutionContext, env: &Env, args: &[Datum]) -> SqlResult<Datum> {
    let all = LargeObjects::new(run, env, "lo_truncate()")?;
    let object = existing(&*run.txn, writing_descriptor(run, args)?.oid).await?;
    let size = integer(args, 1).unwrap_or_default();
    all.truncate(&object, size).await.map(|()| Datum::Int4(0))
}
