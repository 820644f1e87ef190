//! What `pg_largeobject_metadata`, `pg_description` and `obj_description` show of large objects.

use std::sync::OnceLock;

use meridian_sql_ir::catalog::owned::Owned;
use meridian_sql_ir::expr::{Env, Row};
use meridian_sql_ir::large_objects::{self, LargeObject, PG_LARGEOBJECT, RoleNames, comments, values};
use meridian_sql_ir::privileges::inquiry::{role_oid, shown_owner};
use meridian_sql_ir::store::pause;
use meridian_sql_types::memory::Held;
use meridian_sql_types::{Datum, Oid, SqlResult};

use crate::ExecutionContext;
use crate::batches::Fetch;
use crate::rows::row_key;
use crate::waiting::{WaitingFunction, declare};

/// The type `aclitem[]`.
const ACL: Oid = Oid(1034);

pub(crate) static FUNCTIONS: &[WaitingFunction] = &[
    WaitingFunction {
        descriptor: declare("large object owner", &[Oid::OID], Oid::OID)
            .stable()
            .internal(),
        call: |run, env, args| Box::pin(owner(run, env, args)),
    },
    WaitingFunction {
        descriptor: declare("large object acl", &[Oid::OID, Oid::TEXT], ACL)
            .stable()
            .internal(),
        call: |run, env, args| Box::pin(acl(run, env, args)),
    },
    WaitingFunction {
        descriptor: declare("large object comment", &[Oid::OID], Oid::TEXT)
            .stable()
            .internal(),
        call: |run, env, args| Box::pin(comment(run, env, args)),
    },
];

/// What a statement reads only once.
#[derive(Default)]
pub(crate) struct Shown {
    names: OnceLock<RoleNames>,
    comments: OnceLock<(Vec<Row>, Held)>,
}

impl ExecutionContext {
    async fn large_object_roles(&self) -> SqlResult<&RoleNames> {
        let known = &self.large_objects.get_or_init(Box::default).names;
        if let Some(names) = known.get() {
            return Ok(names);
        }
        let names = RoleNames::load(self.reader()).await?;
        Ok(known.get_or_init(|| names))
    }

    /// The comments on all large objects, as rows of `pg_description` in the order of their OIDs.
    pub(crate) async fn large_object_comments(&self) -> SqlResult<&[Row]> {
        let known = &self.large_objects.get_or_init(Box::default).comments;
        if let Some((rows, _)) = known.get() {
            return Ok(rows);
        }
        let (mut rows, mut held) = (Vec::new(), self.memory.hold());
        let mut found = large_objects::scan(self.reader(), comments(), (0, 0)).await?;
        while let stored = found.next().await?
            && !stored.is_empty()
        {
            for (_, comment) in stored {
                let row = description(&comment)?;
                held.add_row(&row, 0)?;
                rows.push(row);
            }
            pause().await;
        }
        Ok(&known.get_or_init(|| (rows, held)).0)
    }

    /// The same for some of them.
    pub(crate) async fn comments_on_large_objects(&self, oids: Vec<Oid>) -> SqlResult<Vec<Row>> {
        let keys = Vec::from_iter(
            oids.into_iter()
                .map(|oid| row_key(comments(), &[Datum::Oid(oid)])),
        );
        let (mut rows, mut held) = (Vec::new(), self.memory.hold());
        let (mut rest, mut fetch) = (keys.as_slice(), Fetch::new());
        while let Some(keys) = fetch.next(&mut rest) {
            let found = self.reader().get(keys.to_vec(), false).await?;
            fetch.learn(found.iter().flatten());
            for comment in found.iter().flatten() {
                let row = description(comment)?;
                held.add_row(&row, 0)?;
                rows.push(row);
            }
        }
        Ok(rows)
    }
}

/// The row of `pg_description` for a stored comment.
fn description(stored: &[u8]) -> SqlResult<Row> {
    let [oid, text] = values::<2>(stored)?;
    Ok(vec![oid, Datum::Oid(PG_LARGEOBJECT), Datum::Int4(0), text])
}

/// The first argument, the number of a role.
fn role(args: &[Datum]) -> u32 {
    args.first().and_then(Datum::as_int).unwrap_or_default() as u32
}

async fn owner(run: &ExecutionContext, env: &Env, args: &[Datum]) -> SqlResult<Datum> {
    let name = run.large_object_roles().await?.name(role(args))?;
    Ok(Datum::Oid(role_oid(
        &env.context,
        shown_owner(&env.context, name),
    )))
}

async fn acl(run: &ExecutionContext, env: &Env, args: &[Datum]) -> SqlResult<Datum> {
    let object = LargeObject {
        acl: args.get(1).and_then(Datum::as_text).map(Into::into),
        ..LargeObject::new(Oid(0), role(args))
    };
    let rights = run.large_object_roles().await?.rights(&object)?;
    let listed = rights.protected().listed();
    let listed = listed.renamed(&rights.owner, shown_owner(&env.context, &rights.owner));
    let items = listed.0.iter().map(|entry| Datum::text(entry.to_string()));
    Ok(Datum::array(Oid::ACLITEM, items.collect()))
}

async fn comment(run: &ExecutionContext, env: &Env, args: &[Datum]) -> SqlResult<Datum> {
    if !env.catalog.has_large_object_comments() {
        return Ok(Datum::Null);
    }
    let found = run.reader().get(vec![row_key(comments(), args)], false).await?;
    match found.into_iter().flatten().next() {
        Some(stored) => values::<2>(&stored).map(|[_, text]| text),
        None => Ok(Datum::Null),
    }
}
