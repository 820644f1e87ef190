//! The owners, privileges and comments of large objects. These are rows, not descriptors. The
//! catalog only knows whether there are comments.

use std::collections::BTreeSet;

use meridian_sql_executor::{LargeObjects, pause};
use meridian_sql_ir::catalog::owned::{Owned, REMOVED_SUFFIX};
use meridian_sql_ir::catalog::{Object, PG_CATALOG, keys};
use meridian_sql_ir::large_objects::{self, LargeObject, RoleNames, objects};
use meridian_sql_ir::privileges::{Class, require_member};
use meridian_sql_parser::ast::{Role, Value};
use meridian_sql_transaction::covers_any;
use meridian_sql_types::error::Refusal;
use meridian_sql_types::types::text;
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};

use crate::Ddl;
use crate::grant::{Change, invalid};

/// How many objects an error lists.
const LISTED: usize = 100;

impl Ddl<'_> {
    fn large_objects(&self) -> SqlResult<LargeObjects> {
        LargeObjects::new(self.run, self.frame.env(), self.tag)
    }

    fn large_object_oid(&self, written: &Value) -> SqlResult<Oid> {
        let digits = match written {
            Value::Integer(number) => number.to_string(),
            Value::Numeric(digits) => digits.clone(),
            _ => String::new(),
        };
        match text::parse(&digits, Oid::OID.into(), self.context)? {
            Datum::Oid(oid) => Ok(oid),
            _ => Err(SqlError::internal("the number of a large object is no OID")),
        }
    }

    pub(super) async fn alter_large_object(&mut self, object: &Value, owner: &Role) -> SqlResult<()> {
        let (owner, mut all) = (self.role_named(owner)?, self.large_objects()?);
        let (object, mut rights) = all.get(self.large_object_oid(object)?).await?;
        if rights.owner == owner {
            return Ok(());
        }
        rights.protected().require_owner(self.context)?;
        require_member(self.context, &owner)?;
        rights.reassign(owner);
        all.set_rights(&object, &rights).await
    }

    pub(super) async fn comment_on_large_object(
        &mut self,
        object: &Value,
        text: Option<&str>,
    ) -> SqlResult<()> {
        let all = self.large_objects()?;
        let (object, rights) = all.get(self.large_object_oid(object)?).await?;
        rights.protected().require_owner(self.context)?;
        all.set_comment(&object, text).await?;
        if text.is_some() && !self.catalog.has_large_object_comments() {
            self.change(PG_CATALOG, |object| {
                if let Object::Schema(schema) = object {
                    schema.has_large_object_comments = true;
                }
            });
        }
        Ok(())
    }

    pub(super) async fn grant_on_large_objects(&mut self, named: &[Value], change: &Change) -> SqlResult<()> {
        if !change.columns.is_empty() {
            return Err(invalid("column privileges are only valid for relations"));
        }
        let mut all = self.large_objects()?;
        for written in named {
            let (object, mut rights) = all.get(self.large_object_oid(written)?).await?;
            // PostgreSQL's warnings name it like this.
            let name = format!("large object {}", object.oid);
            let mut protected = rights.protected();
            protected.name = &name;
            rights.acl = self.changed_acl(protected, change, change.asked(Class::LargeObject)?)?;
            all.set_rights(&object, &rights).await?;
        }
        Ok(())
    }

    /// REASSIGN OWNED, or without an heir DROP OWNED.
    pub(super) async fn give_up_large_objects(
        &mut self,
        roles: &BTreeSet<String>,
        heir: Option<&str>,
    ) -> SqlResult<()> {
        let txn = &*self.run.txn;
        let names = RoleNames::load(txn).await?;
        if roles.iter().all(|role| names.number(role).is_none()) {
            return Ok(());
        }
        let (mut all, mut found) = (
            self.large_objects()?,
            large_objects::scan(txn, objects(), (0, 0)).await?,
        );
        while let stored = found.next().await?
            && !stored.is_empty()
        {
            for (_, row) in stored {
                let object = LargeObject::decode(&row)?;
                let rights = names.rights(&object)?;
                if heir.is_none() && roles.contains(&rights.owner) {
                    all.unlink(&object).await?;
                } else if let Some(changed) = self.given_up(&rights, roles, heir) {
                    all.set_rights(&object, &changed).await?;
                }
            }
            pause().await;
        }
        Ok(())
    }

    /// For DROP ROLE: how the large objects of a database name a role. The role's numbers are
    /// retired, so that a later one does not inherit what an open transaction gives to this one.
    pub(super) async fn end_large_object_uses(
        &self,
        role: &str,
        (number, name): (u32, &str),
    ) -> SqlResult<Vec<String>> {
        let (txn, current) = (&*self.run.txn, self.catalog.database.number);
        let mut names = RoleNames::for_update(txn, current, number).await?;
        let (mut lines, mut count) = (Vec::new(), 0_usize);
        if names.number(role).is_none() {
            return Ok(lines);
        }
        if number != current {
            // Another database is read without its layers, so it would show the earlier owners.
            let list = keys::across(current, number, &keys::layers());
            let layers = txn.get(vec![list], false).await?.pop().flatten();
            if covers_any(layers.as_ref(), || vec![keys::table(objects().storage).0]) {
                let what = format!("many large objects of database \"{name}\" are being changed");
                return Err(Refusal::Outdated
                    .with_message(what)
                    .hint("Run the transaction again."));
            }
        }
        let mut found = large_objects::scan(txn, objects(), (current, number)).await?;
        while let stored = found.next().await?
            && !stored.is_empty()
        {
            for (_, row) in stored {
                let object = LargeObject::decode(&row)?;
                let rights = names.rights(&object)?;
                if !rights.names(role) {
                    continue;
                }
                count += 1;
                if number == current && count <= LISTED {
                    let how = if rights.owner == role {
                        "owner of"
                    } else {
                        "privileges for"
                    };
                    lines.push(format!("{how} large object {}", object.oid));
                }
            }
            pause().await;
        }
        match count - lines.len() {
            0 if count == 0 => {
                names
                    .rename(txn, role, &format!("{role}{REMOVED_SUFFIX}"))
                    .await?
            }
            0 => {}
            others if number == current => lines.push(format!("and {others} other large objects")),
            1 => lines.push(format!("1 object in database {name}")),
            others => lines.push(format!("{others} objects in database {name}")),
        }
        Ok(lines)
    }
}
