//! CREATE, ALTER and DROP PUBLICATION.
//!
//! The commit writes the version of every table whose events change, so that its writers notice.

mod selection;

use std::collections::{BTreeMap, BTreeSet};

use meridian_sql_executor::SchemaLock;
use meridian_sql_ir::LockMode;
use meridian_sql_ir::catalog::{Event, Object, PG_CATALOG, Publication, Table, unknown_publication};
use meridian_sql_ir::features::Feature;
use meridian_sql_ir::privileges::{Privilege, Protected, refusal, require_member};
use meridian_sql_parser::ast::{
    MemberChange, Parameter, PublicationAction, PublicationObject, PublicationStatement, PublishedTable,
    QualifiedName, Relation, Role,
};
use meridian_sql_types::error::state;
use meridian_sql_types::{Oid, SqlError, SqlResult};

use super::Ddl;

impl Ddl<'_> {
    pub(super) async fn publication(&mut self, statement: &PublicationStatement) -> SqlResult<()> {
        match statement {
            PublicationStatement::Create {
                name,
                has_all_tables,
                objects,
                options,
            } => {
                let mut new = self.new_publication(&name.value, *has_all_tables).await?;
                set_options(&mut new, options)?;
                if has_schemas(objects) {
                    self.require_superuser_to("create FOR TABLES IN SCHEMA publication")?;
                }
                self.change_members(&mut new, MemberChange::Add, objects).await?;
                self.put_publication(new);
            }
            PublicationStatement::Alter { name, action } => {
                let mut publication = self.owned_publication(&name.value)?;
                self.alter_publication(&mut publication, action).await?;
                self.put_publication(publication);
            }
            PublicationStatement::Drop { names, if_exists } => {
                let mut dropped = BTreeSet::new();
                for name in names {
                    match self.owned_publication(&name.value) {
                        Ok(found) => _ = dropped.insert(found.oid),
                        Err(error) => self.skip_missing(error, *if_exists)?,
                    }
                }
                self.drop_publications(&dropped);
            }
            PublicationStatement::Comment { name, text } => {
                let mut publication = self.owned_publication(&name.value)?;
                self.lock_members(publication.oid);
                publication.comment = text.clone().filter(|text| !text.is_empty());
                self.put_publication(publication);
            }
        }
        Ok(())
    }

    async fn new_publication(&mut self, name: &str, has_all_tables: bool) -> SqlResult<Publication> {
        // Older nodes would record no events.
        self.run
            .require_feature(Feature::Replication, "CREATE PUBLICATION")?;
        self.require_on_database(Privilege::Create)?;
        if has_all_tables {
            self.require_superuser_to("create FOR ALL TABLES publication")?;
        }
        self.check_publication_name(name)?;
        let oid = self.oid().await?;
        Ok(Publication {
            has_all_tables,
            ..Publication::new(oid, name.to_owned(), self.context.user.clone())
        })
    }

    async fn alter_publication(
        &mut self,
        publication: &mut Publication,
        action: &PublicationAction,
    ) -> SqlResult<()> {
        if matches!(
            action,
            PublicationAction::Members(..) | PublicationAction::Rename(_)
        ) {
            self.lock_members(publication.oid);
        }
        if !matches!(action, PublicationAction::Members(..)) {
            self.lock_options(publication.oid);
        }
        match action {
            PublicationAction::Options(options) => {
                set_options(publication, options)?;
                self.check_selections(publication, true)
            }
            PublicationAction::Owner(role) => self.give_publication(publication, role),
            PublicationAction::Rename(new) => {
                self.check_publication_name(&new.value)?;
                Box::pin(self.require_no_slot(&publication.name)).await?;
                publication.name.clone_from(&new.value);
                Ok(())
            }
            PublicationAction::Members(change, objects) => {
                if has_schemas(objects) && *change != MemberChange::Drop {
                    self.require_superuser_to("add or set schemas")?;
                }
                if publication.has_all_tables {
                    let kind = if has_schemas(objects) { "Schemas" } else { "Tables" };
                    let what = format!(
                        "publication \"{}\" is defined as FOR ALL TABLES",
                        publication.name
                    );
                    let detail =
                        format!("{kind} cannot be added to or dropped from FOR ALL TABLES publications.");
                    return Err(SqlError::new(state::OBJECT_NOT_IN_PREREQUISITE_STATE, what).detail(detail));
                }
                self.change_members(publication, *change, objects).await
            }
        }
    }

    /// Events name their publications, so a consumer would silently miss those that were recorded
    /// under the other name.
    async fn require_no_slot(&self, renamed: &str) -> SqlResult<()> {
        let Some(listing) = self.run.session.locks.slots.listing().await? else {
            return Ok(());
        };
        let database = self.catalog.database.number;
        let mut slots = listing.slots.iter();
        let Some(slot) =
            slots.find(|slot| slot.database == database && !slot.is_lost && listing.exists(slot))
        else {
            return Ok(());
        };
        let what = format!(
            "cannot rename publication \"{renamed}\" while replication slot \"{}\" exists",
            slot.name
        );
        Err(SqlError::new(state::OBJECT_IN_USE, what).hint(
            "Create a publication with the new name, and let consumers read both until they have caught up.",
        ))
    }

    async fn change_members(
        &mut self,
        publication: &mut Publication,
        change: MemberChange,
        objects: &[PublicationObject],
    ) -> SqlResult<()> {
        let catalog = &self.catalog;
        publication
            .members
            .retain(|(member, _)| catalog.object(*member).is_some());
        publication
            .selections
            .retain(|selection| catalog.table(selection.table).is_some());
        let mut named = BTreeMap::new();
        for object in objects {
            let (oid, name) = self.member_named(object, change != MemberChange::Drop)?;
            match (named.insert(oid, object), object) {
                (Some(PublicationObject::Table(first)), PublicationObject::Table(second)) => {
                    selection::refuse_conflict(first, second)?;
                    continue;
                }
                (Some(_), _) => continue,
                (None, PublicationObject::Table(member)) if change == MemberChange::Drop => {
                    selection::refuse_in_drop(member)?;
                }
                (None, PublicationObject::Table(member)) => {
                    publication.selections.retain(|known| known.table != oid);
                    publication.selections.extend(self.selection(oid, member)?);
                }
                (None, PublicationObject::Schema(_)) => {}
            }
            self.lock_member(oid);
            let is_table = matches!(object, PublicationObject::Table(_));
            match (change, publication.position(oid)) {
                (MemberChange::Add | MemberChange::Set, Err(position)) => {
                    let own = self.oid().await?;
                    publication.members.insert(position, (oid, own));
                }
                (MemberChange::Set, Ok(_)) => {}
                (MemberChange::Drop, Ok(_)) => publication.remove(oid),
                (MemberChange::Add, Ok(_)) => {
                    let kind = if is_table { "relation" } else { "schema" };
                    let what = format!(
                        "{kind} \"{name}\" is already member of publication \"{}\"",
                        publication.name
                    );
                    return Err(SqlError::new(state::DUPLICATE_OBJECT, what));
                }
                (MemberChange::Drop, Err(_)) => {
                    let what = match is_table {
                        true => format!("relation \"{name}\" is not part of the publication"),
                        false => format!("tables from schema \"{name}\" are not part of the publication"),
                    };
                    return Err(SqlError::new(state::UNDEFINED_OBJECT, what));
                }
            }
        }
        if change == MemberChange::Set {
            for (member, _) in &publication.members {
                self.lock_member(*member);
            }
            publication
                .members
                .retain(|(member, _)| named.contains_key(member));
            publication
                .selections
                .retain(|selection| named.contains_key(&selection.table));
        }
        publication.selections.sort_by_key(|selection| selection.table);
        self.check_selections(publication, false)
    }

    /// Takes a table out of the publication in which it has this membership.
    pub(super) fn unpublish(&mut self, table: Oid, membership: Oid) {
        let found = self
            .catalog
            .selections_of(table)
            .find(|(_, member, _)| *member == membership);
        if let Some(mut publication) = found.map(|(publication, ..)| publication.clone()) {
            self.lock_members(publication.oid);
            publication.remove(table);
            self.put_publication(publication);
        }
    }

    /// The events of a partition depend on the schemas, names and replica identities of its
    /// ancestors, but its writers check only its own version. So it gets a new revision with them,
    /// even without a publication, which may commit first.
    pub(super) async fn republish_partitions(&mut self) -> SqlResult<()> {
        if self.changed.is_empty() {
            return Ok(());
        }
        let sent = |table: &Table| {
            let key = table.identity_index().map(|index| index.column_ids());
            (table.schema, table.name.clone(), table.replica_identity, key)
        };
        let (before, catalog, mut leaves) = (&self.before, &self.catalog, BTreeSet::new());
        for new in catalog
            .differing_tables(before)
            .filter(|table| table.is_partitioned())
        {
            if before.table(new.oid).is_some_and(|old| sent(old) != sent(new)) {
                leaves.extend(catalog.leaves(new).into_iter().map(|leaf| leaf.oid));
            }
        }
        for leaf in leaves {
            let revision = self.oid().await?.0;
            self.revise_leaf(leaf, revision);
        }
        Ok(())
    }

    fn lock_member(&self, member: Oid) {
        if self.catalog.table(member).is_some() {
            let lock = SchemaLock::Relation(member, LockMode::ShareUpdateExclusive);
            self.run.transaction.locks.add_schema_locks([lock]);
        }
    }

    /// A publication's members and comment, for which PostgreSQL locks it as an object.
    fn lock_members(&self, publication: Oid) {
        self.lock_row(PG_CATALOG, format!("members of {}", publication.0));
    }

    /// Its row of `pg_publication`, with its options and its owner.
    pub(super) fn lock_options(&self, publication: Oid) {
        self.lock_row(PG_CATALOG, format!("options of {}", publication.0));
    }

    /// The OID and the name of a table or schema. `is_added`: it must be able to be a member.
    fn member_named(&self, object: &PublicationObject, is_added: bool) -> SqlResult<(Oid, String)> {
        let schema = match object {
            // ONLY leaves out child tables, but not partitions, and there is no inheritance.
            PublicationObject::Table(PublishedTable {
                relation: Relation { name, only: _ },
                ..
            }) => {
                let oid = self.relation_named(name)?;
                if is_added {
                    self.check_publishable(oid, name)?;
                }
                return Ok((oid, name.name.clone()));
            }
            PublicationObject::Schema(Some(name)) => {
                Some(self.catalog.schema_for(&name.value, self.context)?)
            }
            PublicationObject::Schema(None) => self.default_schema()?,
        };
        let name = schema.map_or("pg_temp", |oid| self.catalog.schema_name(oid));
        let kind = match schema {
            Some(PG_CATALOG) if is_added => "This operation is not supported for system schemas.",
            Some(oid) if !(is_added && self.catalog.is_temporary_schema(oid)) => {
                return Ok((oid, name.to_owned()));
            }
            _ => "Temporary schemas cannot be replicated.",
        };
        let what = format!("cannot add schema \"{name}\" to publication");
        Err(SqlError::invalid_value(what).detail(kind))
    }

    fn check_publishable(&self, oid: Oid, name: &QualifiedName) -> SqlResult<()> {
        if self.catalog.index(oid).is_some() {
            let what = format!("\"{}\" is an index", name.name);
            return Err(SqlError::wrong_object(what));
        }
        let kind = match self.catalog.object(oid) {
            None => "system table",
            Some(object) => {
                self.require_owner(oid)?;
                match object.as_table() {
                    Some(table) if self.catalog.is_publishable(table) => return Ok(()),
                    Some(table) if self.catalog.is_temporary_schema(table.schema) => "temporary table",
                    Some(table) if table.is_unlogged => "unlogged table",
                    _ => object.kind(),
                }
            }
        };
        let what = format!("cannot add relation \"{}\" to publication", name.name);
        Err(SqlError::invalid_value(what).detail(format!("This operation is not supported for {kind}s.")))
    }

    /// Unless the user is a superuser, the new owner must be able to create the publication.
    fn give_publication(&self, publication: &mut Publication, role: &Role) -> SqlResult<()> {
        let (owner, roles) = (self.role_named(role)?, &self.context.roles);
        if owner != publication.owner && !roles.is_superuser(&self.context.user) {
            require_member(self.context, &owner)?;
            if !roles.is_superuser(&owner) {
                let database = Protected::database(&self.catalog.database);
                if !database.held(roles, &owner).0.has(Privilege::Create) {
                    return Err(database.denied(self.context, Privilege::Create));
                }
                let members = publication.members.iter();
                let mut members = members.filter_map(|(member, _)| self.catalog.object(*member));
                let has_schema = members.any(|member| member.as_schema().is_some());
                if publication.has_all_tables || has_schema {
                    let what = format!(
                        "permission denied to change owner of publication \"{}\"",
                        publication.name
                    );
                    return Err(refusal(self.context, what).hint(
                        "The owner of a publication of all tables or of schemas must be a superuser.",
                    ));
                }
            }
        }
        publication.owner = owner;
        Ok(())
    }

    fn require_superuser_to(&self, what: &str) -> SqlResult<()> {
        match self.context.roles.is_superuser(&self.context.user) {
            true => Ok(()),
            false => Err(refusal(self.context, format!("must be superuser to {what}"))),
        }
    }

    fn check_publication_name(&self, name: &str) -> SqlResult<()> {
        if self.catalog.publication(name).is_none() {
            return Ok(());
        }
        Err(SqlError::duplicate_object("publication", name))
    }

    /// The publication with this name, which the user must own.
    fn owned_publication(&self, name: &str) -> SqlResult<Publication> {
        let found = self.catalog.publication(name);
        let found = found.ok_or_else(|| unknown_publication(name))?;
        self.require_owning_role(&found.owner, "publication", name)?;
        Ok(found.clone())
    }

    fn put_publication(&mut self, publication: Publication) {
        let mut all = self.catalog.publications().to_vec();
        all.retain(|known| known.oid != publication.oid);
        all.push(publication);
        all.sort_by_key(|known| known.oid);
        self.store_publications(all);
    }

    pub(super) fn drop_publications(&mut self, dropped: &BTreeSet<Oid>) {
        for publication in dropped {
            self.lock_members(*publication);
            self.lock_options(*publication);
        }
        let mut all = self.catalog.publications().to_vec();
        all.retain(|known| !dropped.contains(&known.oid));
        self.store_publications(all);
    }

    fn store_publications(&mut self, all: Vec<Publication>) {
        if all == self.catalog.publications() {
            return;
        }
        self.change(PG_CATALOG, |object| {
            if let Object::Schema(schema) = object {
                schema.publications = all;
            }
        });
    }
}

fn has_schemas(objects: &[PublicationObject]) -> bool {
    let is_schema = |object: &PublicationObject| matches!(object, PublicationObject::Schema(_));
    objects.iter().any(is_schema)
}

fn set_options(publication: &mut Publication, options: &[Parameter]) -> SqlResult<()> {
    let mut seen = BTreeSet::new();
    for option in options {
        let name = option.name.value.as_str();
        if !seen.insert(name) {
            let what = "conflicting or redundant options";
            return Err(SqlError::syntax(what));
        }
        match (&option.namespace, name) {
            (None, "publish") => publication.events = published_events(&option.text()?)?,
            (None, "publish_via_partition_root") => publication.is_via_root = option.boolean()?,
            _ => {
                let what = format!("unrecognized publication parameter: \"{name}\"");
                return Err(
                    SqlError::syntax(what).hint("The parameters are publish and publish_via_partition_root.")
                );
            }
        }
    }
    Ok(())
}

/// Reads the value of the parameter `publish`.
fn published_events(list: &str) -> SqlResult<Vec<Event>> {
    if list.trim().is_empty() {
        return Ok(Vec::new());
    }
    let mut events = BTreeSet::new();
    for item in list.split(',').map(str::trim) {
        let quoted = item.strip_prefix('"').and_then(|rest| rest.strip_suffix('"'));
        let word = quoted.map_or_else(|| item.to_ascii_lowercase(), str::to_owned);
        events.insert(match word.as_str() {
            "insert" => Event::Insert,
            "update" => Event::Update,
            "delete" => Event::Delete,
            "truncate" => Event::Truncate,
            other => {
                let what = match other {
                    "" => "invalid list syntax in parameter \"publish\"".to_owned(),
                    _ => format!("unrecognized value for publication option \"publish\": \"{other}\""),
                };
                return Err(SqlError::syntax(what).hint("List any of insert, update, delete and truncate."));
            }
        });
    }
    Ok(events.into_iter().collect())
}
