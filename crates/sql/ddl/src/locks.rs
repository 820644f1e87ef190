//! Which locks on tables, views and sequences a schema change needs.
//!
//! They are PostgreSQL's, except that a table with a new version needs a mode that excludes its
//! writers, which check that version. Only CONCURRENTLY writes it beside them.
//! So is their order: the named relations come first, and then those that the change reaches.

mod partitions;
mod parts;

use std::collections::BTreeMap;

use meridian_sql_executor::{NEW_PARTITIONS, SchemaLock};
use meridian_sql_ir::LockMode::{
    self, AccessExclusive, AccessShare, Exclusive, Share, ShareRowExclusive, ShareUpdateExclusive,
};
use meridian_sql_ir::catalog::{Catalog, Column, ForeignKey, Object, Table, is_defined_alike};
use meridian_sql_ir::features::Feature;
use meridian_sql_parser::ast::{self, ColumnAction, CommentTarget, ConstraintKind, ObjectKind, TableAction};
use meridian_sql_types::error::state;
use meridian_sql_types::{Oid, SqlError, SqlResult};

use super::Ddl;

impl Ddl<'_> {
    /// Tells the transaction which locks the statement needs. It has run already.
    pub(super) fn note_locks(&self, statement: &ast::Ddl, named: Vec<(Oid, LockMode)>) {
        // On an older node, a new version also fails the holders of rows.
        let for_version = match Feature::WeakLocks.is_enabled(&*self.run.txn) {
            true if self.is_concurrent => ShareUpdateExclusive,
            true if self.tag == "ALTER DOMAIN" || named.iter().any(|(_, mode)| *mode == Share) => Share,
            true => ShareRowExclusive,
            false => Exclusive,
        };
        let (mut modes, mut order) = (BTreeMap::new(), Vec::new());
        let mut need = |(relation, mode): (Oid, LockMode)| {
            let known = modes.entry(relation).or_insert_with(|| {
                order.push(relation);
                mode
            });
            *known = mode.max(*known);
        };
        named.into_iter().for_each(&mut need);
        for old in self
            .before
            .differing(&self.catalog)
            .filter(|old| old.lock_id().is_some())
        {
            let new = self.catalog.object(old.oid());
            if new.is_some_and(|new| self.only_follows_roles(statement, old, new)) {
                // Not every change that commits later can follow the role's new name.
                if matches!(statement, ast::Ddl::Role(_)) {
                    need((old.oid(), ShareUpdateExclusive));
                }
                continue;
            }
            if new.is_none_or(|new| is_replaced(old, new)) && !self.refreshes_concurrently(statement) {
                need((old.oid(), AccessExclusive));
            }
            if let Some(mode) = mode_of_changed(statement, self.tag) {
                need((old.oid(), mode));
            }
        }
        for table in self.before.differing_tables(&self.catalog) {
            if self.followers.contains(&table.oid) {
                continue;
            }
            if self.has_begun_detach_of(table) {
                need((table.oid, ShareUpdateExclusive));
            } else if !self.spares_writers(statement, table.oid) {
                need((table.oid, for_version));
            } else if matches!(statement, ast::Ddl::Routine(_)) {
                // A rewritten default merges only with labels, such as privileges.
                need((table.oid, ShareUpdateExclusive));
            }
            let own = table.foreign_keys.iter().map(|key| (table, key));
            // A key of another table is among that table's own if anything else has changed it.
            let now = self.catalog.table(table.oid);
            let is_kept = |old: &Column| {
                now.and_then(|now| now.column(old.id))
                    .is_some_and(|new| new.ty == old.ty)
            };
            let unique = table.indexes.iter().filter(|index| index.is_unique);
            let mut keyed = unique
                .flat_map(|index| index.column_ids())
                .filter_map(|id| table.column(id));
            let referring = (!keyed.all(is_kept)).then(|| self.before.references_to(table.oid));
            for (child, key) in own.chain(referring.into_iter().flatten()) {
                if let Some(mode) = self.mode_of_key(child.oid, key) {
                    need((child.oid, mode));
                    need((key.to, mode));
                }
            }
        }
        for table in self.catalog.differing_tables(&self.before) {
            for key in &table.foreign_keys {
                let is_freed = |old: &Table| old.frees_key(table, key.oid);
                if key_in(&self.before, table.oid, key).is_none()
                    || self.before.table(table.oid).is_some_and(is_freed)
                {
                    need((key.to, for_version));
                    let below = self
                        .before
                        .table(key.to)
                        .map(|parent| self.before.descendants(parent));
                    below
                        .into_iter()
                        .flatten()
                        .for_each(|partition| need((partition.oid, for_version)));
                }
            }
        }
        // A sequence also follows its table to another schema or owner.
        for old in self.before.differing(&self.catalog) {
            if old.as_sequence().is_some()
                && !matches!(statement, ast::Ddl::Role(_))
                && self
                    .catalog
                    .object(old.oid())
                    .is_some_and(|new| is_replaced(old, new))
            {
                need((old.oid(), AccessExclusive));
            }
        }
        if matches!(statement, ast::Ddl::Publication(_)) {
            let is_online = Feature::OnlineChanges.is_enabled(&*self.run.txn);
            for table in self.before.republished_tables(&self.catalog) {
                if !(is_online && self.before.unsendable_commands(&self.catalog, table).is_empty()) {
                    need((table.oid, for_version));
                }
            }
        }
        if let ast::Ddl::CreateTable(create) = statement
            && create.partition_of.is_some()
            && self.has_stored
            && self.run.locking.is_read_committed
            && let Some(parent) = order.first()
        {
            self.lock_row(*parent, NEW_PARTITIONS.to_owned());
        }
        self.add_locks(&order, &modes);
        self.add_descriptor_locks(statement, &modes);
    }

    /// The same for a statement that has found violating rows, which a writer may be repairing.
    pub(super) fn note_locks_after_violation(&self, named: Vec<(Oid, LockMode)>) {
        let locks = &self.run.transaction.locks;
        for (relation, mode) in named {
            locks.add_schema_locks([SchemaLock::Relation(relation, mode)]);
        }
    }

    /// Remembers a relation for [`Self::note_causes`].
    pub(crate) fn reach(&self, relation: Oid, mode: LockMode) {
        self.reached.lock().insert((relation, mode));
    }

    /// Notes the relations whose open changes may remove the cause of an error. The modes stop no
    /// writer, since the statement may not have checked the user's rights yet.
    pub(super) fn note_causes(&self, statement: &ast::Ddl, named: &[(Oid, LockMode)], error: &SqlError) {
        // PostgreSQL checks these rights before it locks, and GRANT locks no relation.
        if error.code == state::INSUFFICIENT_PRIVILEGE || matches!(statement, ast::Ddl::Grant(_)) {
            return;
        }
        let named = named.iter().map(|&(oid, mode)| match mode {
            Share => (oid, LockMode::RowShare),
            _ => (oid, ShareUpdateExclusive),
        });
        let reached = self.reached.lock().clone();
        self.run.note_definitions(named.chain(reached), self.frame.env());
    }

    fn add_locks(&self, order: &[Oid], modes: &BTreeMap<Oid, LockMode>) {
        let locks = &self.run.transaction.locks;
        for (relation, mode) in order.iter().filter_map(|relation| modes.get_key_value(relation)) {
            locks.add_schema_locks([SchemaLock::Relation(*relation, *mode)]);
            if let Some(table) = self.before.table(*relation).filter(|_| *mode >= Share) {
                locks.use_table(table.storage, *mode, self.run.locking.since);
            }
        }
    }

    /// These locks order the changes that neither a relation's lock orders nor a merge joins.
    fn add_descriptor_locks(&self, statement: &ast::Ddl, modes: &BTreeMap<Oid, LockMode>) {
        let locks = &self.run.transaction.locks;
        for old in self.before.differing(&self.catalog) {
            let oid = old.oid();
            if self.followers.contains(&oid) {
                continue;
            }
            let is_ordered = modes.get(&oid).is_some_and(|mode| *mode >= ShareUpdateExclusive);
            let mergeable = self.catalog.object(oid).filter(|new| {
                let tables = old.as_table().zip(new.as_table());
                is_ordered || tables.is_none_or(|(old, new)| old.is_relabelled_as(new))
            });
            let mut mode = LockMode::ForKeyShare;
            if old.as_table().is_some() && !is_ordered {
                self.lock_existence(oid, LockMode::ForKeyShare);
            }
            match mergeable {
                Some(new) => self.lock_changed_parts(statement, old, new),
                // DROP VIEW must not wait for a rename that has only rewritten the view's query.
                None if old.as_view().is_some() => self.lock_all_privileges(oid),
                // A lock on the descriptor would hold up the commit of such a rename.
                None if old.as_table().is_some()
                    && is_ordered
                    && Feature::OnlineChanges.is_enabled(&*self.run.txn) =>
                {
                    self.lock_existence(oid, LockMode::ForUpdate)
                }
                None => mode = LockMode::ForUpdate,
            }
            if old.lock_id().is_some() {
                locks.add_schema_locks([SchemaLock::Descriptor(oid, mode)]);
            }
        }
    }

    /// Whether DROP OWNED or a role's rename has left a relation as its writers know it.
    fn only_follows_roles(&self, statement: &ast::Ddl, old: &Object, new: &Object) -> bool {
        let is_alike = match statement {
            ast::Ddl::DropOwned { .. } => is_defined_alike(old, new),
            // Under row-level security, a writer takes another name for a stricter policy.
            ast::Ddl::Role(_) => {
                is_defined_alike(old, new)
                    || old.as_table().is_none_or(|table| !table.row_security.is_enabled)
            }
            _ => false,
        };
        is_alike && Feature::OnlineChanges.is_enabled(&*self.run.txn)
    }

    /// Whether the statement admits ACCESS SHARE although it replaces the storage. The holders on
    /// an older node would be left without any lock.
    fn refreshes_concurrently(&self, statement: &ast::Ddl) -> bool {
        matches!(statement, ast::Ddl::Refresh(refresh) if refresh.concurrently)
            && Feature::OnlineChanges.is_enabled(&*self.run.txn)
    }

    /// Whether this is a table whose writers can ignore the statement, so that its version stays.
    /// Some statements store an unchanged descriptor in order to stop them, as ALTER DOMAIN does.
    pub(super) fn spares_writers(&self, statement: &ast::Ddl, oid: Oid) -> bool {
        let Some((old, new)) = self.before.table(oid).zip(self.catalog.table(oid)) else {
            return false;
        };
        let may_spare = match statement {
            _ if self.followers.contains(&oid) => return true,
            _ if !Feature::WeakLocks.is_enabled(&*self.run.txn) || self.has_begun_detach_of(old) => false,
            ast::Ddl::Role(_) | ast::Ddl::DropOwned { .. } => {
                let versions = self.before.object(oid).zip(self.catalog.object(oid));
                return versions.is_some_and(|(old, new)| self.only_follows_roles(statement, old, new));
            }
            // A writer on an older node takes any other rewritten text for a new rule or type.
            ast::Ddl::Routine(ast::RoutineStatement::Relocate { .. }) => {
                return old.is_written_like_but_for_defaults(new)
                    && self.before.has_same_types(&self.catalog, old);
            }
            ast::Ddl::AlterTable(alter) => alter.actions.iter().all(|action| mode_of_action(action) < Share),
            ast::Ddl::AlterObject(alter) => matches!(alter.kind, ObjectKind::Index | ObjectKind::Table),
            ast::Ddl::Comment(_) | ast::Ddl::CreateTable(_) | ast::Ddl::Grant(_) | ast::Ddl::Policy(_) => {
                true
            }
            _ => false,
        };
        may_spare && old.is_written_like(new)
    }

    /// The mode for both tables of a foreign key that was dropped, retyped or validated.
    fn mode_of_key(&self, table: Oid, old: &ForeignKey) -> Option<LockMode> {
        let is_retyped = |table: Oid, columns: &[u32]| {
            let ty = |catalog: &Catalog, id: u32| Some(catalog.table(table)?.column(id)?.ty);
            columns
                .iter()
                .any(|id| ty(&self.before, *id) != ty(&self.catalog, *id))
        };
        match key_in(&self.catalog, table, old) {
            Some(new) if !is_retyped(table, &old.columns) && !is_retyped(old.to, &old.to_columns) => {
                (new.is_unchecked != old.is_unchecked).then_some(LockMode::RowShare)
            }
            _ => Some(AccessExclusive),
        }
    }

    /// The locks on the relations that a statement names, and on the partitions that it concerns,
    /// even if it leaves them as they are.
    pub(super) fn named_locks(&self, statement: &ast::Ddl) -> SqlResult<Vec<(Oid, LockMode)>> {
        let mut locks = Vec::new();
        for (oid, mode) in self.named_relations(statement)? {
            locks.push((oid, mode));
            locks.extend(self.locks_below(statement, oid, mode));
        }
        Ok(locks)
    }

    fn named_relations(&self, statement: &ast::Ddl) -> SqlResult<Vec<(Oid, LockMode)>> {
        let for_index = |is_concurrent| {
            if is_concurrent {
                ShareUpdateExclusive
            } else {
                Share
            }
        };
        let for_removal =
            |name: &ast::QualifiedName| self.relation_named(name).map(|oid| (oid, AccessExclusive));
        let (name, mode) = match statement {
            ast::Ddl::Drop(drop) if matches!(drop.kind, ObjectKind::Table | ObjectKind::View) => {
                return Ok(drop.names.iter().flat_map(for_removal).collect());
            }
            ast::Ddl::Truncate(truncate) => {
                let names = truncate.tables.iter().map(|table| &table.name);
                return Ok(names.flat_map(for_removal).collect());
            }
            ast::Ddl::AlterTable(alter) => {
                let strongest = alter.actions.iter().map(mode_of_action).max();
                (&alter.relation.name, strongest.unwrap_or(AccessExclusive))
            }
            ast::Ddl::AlterObject(alter)
                if matches!(
                    alter.kind,
                    ObjectKind::Table | ObjectKind::View | ObjectKind::Sequence
                ) =>
            {
                (&alter.name, AccessExclusive)
            }
            ast::Ddl::CreateIndex(create) => (&create.table.name, for_index(create.concurrently)),
            ast::Ddl::CreateTrigger(create) => (&create.table, ShareRowExclusive),
            // PostgreSQL's ACCESS EXCLUSIVE would stop the writers of the other partitions.
            ast::Ddl::CreateTable(ast::CreateTable {
                partition_of: Some(of),
                ..
            }) => (&of.name, ShareUpdateExclusive),
            ast::Ddl::Reindex(reindex) => {
                let (is_concurrent, _) = self.reindex_options(&reindex.options)?;
                // A system table is no target.
                let (tables, _) = self
                    .reindex_targets(reindex.target, &reindex.name)
                    .unwrap_or_default();
                return Ok(tables
                    .iter()
                    .map(|table| (table.oid, for_index(is_concurrent)))
                    .collect());
            }
            _ => return Ok(Vec::new()),
        };
        // With IF EXISTS, the relation may be missing.
        Ok(Vec::from_iter(self.relation_named(name).map(|oid| (oid, mode))))
    }
}

/// The mode for all relations that a statement changes, also by a cascade.
fn mode_of_changed(statement: &ast::Ddl, tag: &str) -> Option<LockMode> {
    match statement {
        ast::Ddl::Comment(comment) => match comment.target {
            CommentTarget::Object {
                kind: ObjectKind::Index,
                ..
            } => None,
            CommentTarget::Object { .. } | CommentTarget::Column { .. } => Some(ShareUpdateExclusive),
            _ => Some(AccessShare),
        },
        _ if tag == "COMMENT" => Some(AccessShare),
        ast::Ddl::Refresh(_) => Some(Exclusive),
        ast::Ddl::Drop(drop) if drop.concurrently => Some(ShareUpdateExclusive),
        ast::Ddl::CreateView(_)
        | ast::Ddl::Policy(_)
        | ast::Ddl::RenameTrigger { .. }
        | ast::Ddl::Truncate(_) => Some(AccessExclusive),
        _ => tag.starts_with("DROP").then_some(AccessExclusive),
    }
}

fn mode_of_action(action: &TableAction) -> LockMode {
    match action {
        TableAction::SetParameters(parameters) | TableAction::ResetParameters(parameters) => {
            let strong = [
                "user_catalog_table",
                "check_option",
                "security_barrier",
                "security_invoker",
            ];
            if parameters
                .iter()
                .any(|parameter| strong.contains(&parameter.name.value.as_str()))
            {
                AccessExclusive
            } else {
                ShareUpdateExclusive
            }
        }
        TableAction::AlterColumn {
            name: _,
            action:
                ColumnAction::SetStatistics(_) | ColumnAction::SetParameters(_) | ColumnAction::ResetParameters(_),
        }
        | TableAction::ValidateConstraint(_)
        | TableAction::AttachIndex(_)
        | TableAction::AttachPartition(_)
        | TableAction::DetachPartition(_, ast::DetachMode::Concurrently | ast::DetachMode::Finalize)
        | TableAction::ClusterOn(_) => ShareUpdateExclusive,
        TableAction::AddConstraint(added) if matches!(added.kind, ConstraintKind::ForeignKey(_)) => {
            ShareRowExclusive
        }
        TableAction::Trigger { .. } => ShareRowExclusive,
        _ => AccessExclusive,
    }
}

/// Whether readers would not find a relation as they know it. Locks do not follow a table to a new
/// storage id either.
fn is_replaced(old: &Object, new: &Object) -> bool {
    let shape = |column: &Column| (column.name.clone(), column.ty);
    old.lock_id() != new.lock_id()
        || old.name() != new.name()
        || old.schema() != new.schema()
        || old.owner() != new.owner()
        || old.as_table().map(Table::listed_parent) != new.as_table().map(Table::listed_parent)
        || old.columns().map(shape).ne(new.columns().map(shape))
}

/// The same foreign key in another version of the catalog.
fn key_in<'a>(catalog: &'a Catalog, table: Oid, key: &ForeignKey) -> Option<&'a ForeignKey> {
    catalog
        .table(table)?
        .foreign_keys
        .iter()
        .find(|known| known.oid == key.oid)
}
