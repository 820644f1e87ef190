//! Locks on the parts of an object, where PostgreSQL waits for a row of its catalogs.
//!
//! Changes of different parts are merged. A statement that finds its value set already must lock
//! its part too, or an earlier, open change would win. No comparison shows that, so it asks itself.

use meridian_sql_executor::SchemaLock;
use meridian_sql_ir::LockMode;
use meridian_sql_ir::catalog::{Column, Object, Table, UserType};
use meridian_sql_parser::ast;
use meridian_sql_types::Oid;

use crate::Ddl;

impl Ddl<'_> {
    /// Orders the statements that set the comment or the hints of a part with an OID.
    pub(crate) fn lock_part(&self, object: Oid, part: Oid) {
        let locks = &self.run.transaction.locks;
        locks.add_schema_locks([SchemaLock::Part(object, part)]);
    }

    /// Orders the changes of a part without an OID.
    pub(crate) fn lock_row(&self, object: Oid, row: String) {
        let locks = &self.run.transaction.locks;
        locks.add_schema_locks([SchemaLock::Row(object, row, LockMode::ForUpdate)]);
    }

    /// The privileges for all columns of a relation. The changes for single columns share them.
    pub(crate) fn lock_column_privileges(&self, relation: Oid, mode: LockMode) {
        let locks = &self.run.transaction.locks;
        locks.add_schema_locks([SchemaLock::Row(relation, "privileges".to_owned(), mode)]);
    }

    /// Orders DROP TABLE and the changes that do not lock the table.
    pub(super) fn lock_existence(&self, table: Oid, mode: LockMode) {
        let locks = &self.run.transaction.locks;
        locks.add_schema_locks([SchemaLock::Row(table, "existence".to_owned(), mode)]);
    }

    pub(super) fn lock_all_privileges(&self, relation: Oid) {
        self.lock_own_row(relation);
        self.lock_column_privileges(relation, LockMode::ForUpdate);
    }

    /// The row with an object's name, owner and privileges, as in `pg_class` or `pg_type`.
    /// Nodes of 0.1.25 take the same turn for a relation's privileges, so its key must stay.
    pub(crate) fn lock_own_row(&self, object: Oid) {
        self.lock_part(object, object);
    }

    pub(crate) fn lock_column(&self, object: Oid, column: &Column) {
        self.lock_row(object, format!("column {}", column.id));
    }

    /// A composite type's attributes and their comments, which PostgreSQL locks as a relation.
    pub(crate) fn lock_attributes(&self, object: &Object) {
        if object.as_type().is_some() {
            self.lock_row(object.oid(), "attributes".to_owned());
        }
    }

    /// The schema, the owner and the column of a sequence. Nodes of 0.1.26 change these without
    /// the lock on the sequence.
    pub(crate) fn lock_attachment(&self, sequence: Oid) {
        self.lock_row(sequence, "attachment".to_owned());
    }

    /// The comment on an object. The lock on a table or view covers it already.
    pub(crate) fn lock_comment(&self, object: Oid) {
        if self
            .before
            .object(object)
            .is_some_and(|found| found.lock_id().is_none())
        {
            self.lock_row(object, "comment".to_owned());
        }
    }

    pub(super) fn lock_changed_parts(&self, statement: &ast::Ddl, old: &Object, new: &Object) {
        let oid = old.oid();
        match statement {
            // PostgreSQL takes the same lock for the labels of an enum.
            ast::Ddl::AlterEnum(_) if old.as_enum().is_some() => self.lock_comment(oid),
            ast::Ddl::Routine(_) if self.tag == "COMMENT" => self.lock_comment(oid),
            ast::Ddl::Routine(routine)
                if !matches!(routine, ast::RoutineStatement::Relocate { .. })
                    && old.as_routine().is_some() =>
            {
                self.lock_own_row(oid)
            }
            // DROP ROLE usually follows, which a GRANT for a column to that role must not pass.
            ast::Ddl::DropOwned { .. } if old.lock_id().is_some() => self.lock_all_privileges(oid),
            ast::Ddl::Role(_) | ast::Ddl::ReassignOwned { .. } if old.lock_id().is_some() => {
                self.lock_own_row(oid)
            }
            // PostgreSQL stores the OID of a role, so a new name changes no object.
            ast::Ddl::Role(_) => {}
            ast::Ddl::DropOwned { .. } if old.acl() != new.acl() => self.lock_own_row(oid),
            _ if changes_own_row(old, new) => self.lock_own_row(oid),
            _ => {}
        }
        for column in old.columns() {
            let kept = new.columns().find(|kept| kept.id == column.id);
            if kept.is_none_or(|kept| kept != column && attribute_row(kept) != attribute_row(column)) {
                self.lock_column(oid, column);
            }
        }
        if let Some((old, new)) = old.as_table().zip(new.as_table()) {
            self.lock_indexes(old, new);
        }
        if let Some((old, new)) = old.as_sequence().zip(new.as_sequence())
            && !old.is_attached_like(new)
            && !matches!(statement, ast::Ddl::Role(_))
        {
            self.lock_attachment(oid);
        }
        if old.all_columns() != new.all_columns() {
            self.lock_attributes(old);
        }
        if let Some((old, new)) = old.as_type().zip(new.as_type()) {
            self.lock_checks(old, new);
            self.lock_checks(new, old);
        }
    }

    /// Indexes share their table's storage, owner and schema. The last concerns only their names.
    fn lock_indexes(&self, old: &Table, new: &Table) {
        for index in &old.indexes {
            if old.storage != new.storage || old.owner != new.owner {
                self.lock_part(old.oid, index.oid);
            }
            let mut kept = new.indexes.iter().filter(|kept| kept.oid == index.oid);
            if old.schema != new.schema || kept.any(|kept| kept.name != index.name) {
                self.lock_row(old.oid, format!("index {}", index.name));
            }
        }
    }

    /// Locks the constraints of a domain that its other version lacks, or has in another state.
    fn lock_checks(&self, domain: &UserType, other: &UserType) {
        for check in domain.checks() {
            let kept = other.checks().iter().find(|kept| kept.oid == check.oid);
            if kept.is_none() {
                self.lock_part(domain.oid, check.oid);
            }
            if kept.is_none_or(|kept| kept.name != check.name || kept.is_unchecked != check.is_unchecked) {
                self.lock_row(domain.oid, format!("constraint {}", check.name));
            }
        }
    }
}

/// Whether an object has another storage, schema or owner.
fn is_moved(old: &Object, new: &Object) -> bool {
    (old.lock_id(), old.schema(), old.owner()) != (new.lock_id(), new.schema(), new.owner())
}

/// Whether PostgreSQL would update the row for which a GRANT on the whole object waits.
fn changes_own_row(old: &Object, new: &Object) -> bool {
    let is_redefined = match (old, new) {
        (Object::Table(old), Object::Table(new)) => {
            (old.next_column, &old.options) != (new.next_column, &new.options)
                || old.checks.len() != new.checks.len()
                || old.row_security.is_enabled != new.row_security.is_enabled
                || old.row_security.is_forced != new.row_security.is_forced
        }
        (Object::View(old), Object::View(new)) => old.columns.len() != new.columns.len(),
        _ => false,
    };
    is_redefined || is_moved(old, new) || old.name() != new.name()
}

/// What `pg_attribute` holds of a column: no comment, and of an expression only that it exists.
fn attribute_row(column: &Column) -> Column {
    Column {
        comment: None,
        default: column.default.as_ref().map(|_| String::new()),
        generated: column.generated.as_ref().map(|_| String::new()),
        ..column.clone()
    }
}
