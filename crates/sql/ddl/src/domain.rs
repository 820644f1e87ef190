//! CREATE DOMAIN and ALTER DOMAIN.
//!
//! A new constraint is safe against concurrent writers as one of a table is: the commit fails if
//! they have written first, and otherwise theirs does, because the descriptors of all tables that
//! hold the domain are stored again. NOT VALID promises nothing about rows, so that is left to
//! VALIDATE CONSTRAINT.

use meridian_sql_binder::DomainConstraints;
use meridian_sql_ir::catalog::{Domain, DomainCheck, Object, Table, TypeDefinition, UserType};
use meridian_sql_ir::features::Feature;
use meridian_sql_parser::ast::{
    self, ColumnDefinition, ColumnProperty, Constraint, ConstraintKind, DomainAction, ObjectKind,
    QualifiedName,
};
use meridian_sql_types::error::state;
use meridian_sql_types::types::Category;
use meridian_sql_types::{SqlError, SqlResult};

use super::Ddl;
use super::table::generate_name;

impl Ddl<'_> {
    pub(super) async fn create_domain(
        &mut self,
        name: &QualifiedName,
        written: &ColumnDefinition,
    ) -> SqlResult<()> {
        // The statement has the same name, with its schema.
        let ColumnDefinition {
            name: _,
            type_name,
            compression,
            storage,
            collation,
            properties,
            constraints,
        } = written;
        let over = self.column_type(&name.name, type_name)?;
        if matches!(
            over.oid.element().unwrap_or(over.oid).category(),
            Category::Pseudo | Category::Unknown
        ) {
            let what = format!(
                "\"{}\" is not a valid base type for a domain",
                self.binder().type_name(over.oid)
            );
            return Err(SqlError::type_mismatch(what));
        }
        if storage.is_some() {
            return Err(SqlError::syntax("storage is not possible for domains"));
        }
        if compression.is_some() {
            return Err(SqlError::syntax("compression is not possible for domains"));
        }
        self.require_type(over.oid)?;
        let mut domain = Domain {
            array: self.oid().await?,
            over,
            not_null: false,
            not_null_constraint: None,
            default: self
                .catalog
                .domain(over.oid)
                .and_then(|base| base.default.clone()),
            collation: self.column_collation(collation.as_ref(), over.oid)?,
            checks: Vec::new(),
        };
        let (mut not_null, mut default) = (None, None);
        for (property, _) in properties {
            match property {
                ColumnProperty::Null | ColumnProperty::NotNull => {
                    domain.not_null = *property == ColumnProperty::NotNull;
                    if not_null.replace(domain.not_null) == Some(!domain.not_null) {
                        return Err(SqlError::syntax("conflicting NULL/NOT NULL constraints"));
                    }
                }
                ColumnProperty::Default(value) => {
                    if default.replace(value).is_some() {
                        return Err(SqlError::syntax("multiple default expressions"));
                    }
                    domain.default = self.domain_default(&name.name, &domain, value)?;
                }
                ColumnProperty::Generated(_) | ColumnProperty::Virtual(_) | ColumnProperty::Identity(_) => {
                    return Err(SqlError::syntax("GENERATED is not possible for domains"));
                }
            }
        }
        let new = self
            .new_type(name, TypeDefinition::Domain(domain.clone()))
            .await?;
        for constraint in constraints {
            self.add_domain_check(&new, &mut domain, constraint).await?;
        }
        self.put_domain(new, domain);
        Ok(())
    }

    fn put_domain(&mut self, found: UserType, mut domain: Domain) {
        domain.checks.sort_by(|a, b| a.name.cmp(&b.name));
        let definition = TypeDefinition::Domain(domain);
        self.put(Object::Type(UserType { definition, ..found }));
    }

    fn domain_default(&self, name: &str, domain: &Domain, value: &ast::Expr) -> SqlResult<Option<String>> {
        self.stored_default(
            value,
            &self.catalog.declare_column(1, name.to_owned(), domain.over),
        )
    }

    /// Returns the constraint unless it is NOT VALID.
    async fn add_domain_check(
        &mut self,
        of: &UserType,
        domain: &mut Domain,
        constraint: &Constraint,
    ) -> SqlResult<Option<DomainConstraints>> {
        // The parser refuses deferrable CHECK constraints.
        let Constraint {
            name,
            kind,
            deferrable: _,
            initially_deferred: _,
            not_valid,
            not_enforced,
            location: _,
        } = constraint;
        if *not_enforced {
            return Err(SqlError::no_feature(
                "constraints of domains cannot be marked NOT ENFORCED",
            ));
        }
        if let ConstraintKind::NotNull {
            column: _,
            no_inherit,
        } = kind
        {
            if *no_inherit || *not_valid {
                return Err(SqlError::no_feature(
                    "NOT NULL of a domain cannot be NO INHERIT or NOT VALID",
                ));
            }
            if let Some(name) = name.as_ref().filter(|_| domain.not_null_constraint.is_none())
                && self.catalog.postgres_version().is_18()
            {
                let name = require_free(of, domain, &name.value)?;
                domain.not_null_constraint = Some(self.new_not_null(name).await?);
            }
            let is_new = !std::mem::replace(&mut domain.not_null, true);
            return Ok(is_new.then_some(DomainConstraints::NotNull(of.oid)));
        }
        let ConstraintKind::Check { expr, no_inherit } = kind else {
            let kind = match kind {
                ConstraintKind::ForeignKey(_) => "foreign key",
                ConstraintKind::Exclusion(_) => "exclusion",
                ConstraintKind::Key(key) if key.primary => "primary key",
                _ => "unique",
            };
            return Err(SqlError::syntax(format!(
                "{kind} constraints not possible for domains"
            )));
        };
        if *no_inherit {
            let what = "check constraints for domains cannot be marked NO INHERIT";
            return Err(SqlError::new(state::INVALID_OBJECT_DEFINITION, what));
        }
        let name = match name {
            Some(name) => require_free(of, domain, &name.value)?,
            None => generate_name(&of.name, "", "check", &|name| {
                require_free(of, domain, name).is_err()
            }),
        };
        let table = self
            .catalog
            .value_table(of)
            .ok_or_else(|| SqlError::internal("a domain is missing"))?;
        let (condition, oid) = (self.stored_check(expr, &table)?, self.oid().await?);
        domain.checks.push(DomainCheck {
            oid,
            name,
            condition,
            is_unchecked: *not_valid,
            comment: None,
        });
        Ok((!not_valid).then_some(DomainConstraints::Check(oid)))
    }

    fn owned_domain(&self, name: &QualifiedName) -> SqlResult<(UserType, Domain)> {
        let object = self.catalog.object(self.owned_type(name, ObjectKind::Domain)?);
        let found = object.and_then(|object| object.as_type());
        let found = found.and_then(|found| Some((found.clone(), found.as_domain()?.clone())));
        found.ok_or_else(|| SqlError::internal("a domain is missing"))
    }

    pub(super) async fn alter_domain(
        &mut self,
        name: &QualifiedName,
        action: &DomainAction,
    ) -> SqlResult<()> {
        let (found, mut domain) = self.owned_domain(name)?;
        let (oid, mut validated) = (found.oid, None);
        if matches!(action, DomainAction::Default(_))
            || matches!(action, DomainAction::NotNull(not_null) if *not_null != domain.not_null)
        {
            self.lock_own_row(oid);
        }
        let not_null = domain
            .not_null_constraint
            .as_ref()
            .map(|found| found.name.clone());
        let is_not_null = |name: &ast::Ident| not_null.as_ref() == Some(&name.value);
        match action {
            DomainAction::DropConstraint { name, .. } if is_not_null(name) => {
                self.lock_own_row(oid);
                domain.not_null = false;
            }
            DomainAction::RenameConstraint { from, to } if is_not_null(from) => {
                let name = require_free(&found, &domain, &to.value)?;
                domain
                    .not_null_constraint
                    .iter_mut()
                    .for_each(|found| found.name.clone_from(&name));
            }
            DomainAction::Default(None) => domain.default = None,
            DomainAction::Default(Some(value)) => {
                domain.default = self.domain_default(&found.name, &domain, value)?
            }
            DomainAction::NotNull(not_null) => {
                validated = (*not_null && !domain.not_null).then_some(DomainConstraints::NotNull(oid));
                domain.not_null = *not_null;
            }
            DomainAction::AddConstraint(constraint) => {
                validated = self.add_domain_check(&found, &mut domain, constraint).await?;
            }
            DomainAction::DropConstraint { name, if_exists } => {
                return match check_named(&found, &mut domain, &name.value).map(|check| check.oid) {
                    Ok(check) => {
                        self.drop_all(&[super::drop::Target::Constraint(oid, check)], false)
                            .await
                    }
                    Err(error) => self.skip_missing(error, *if_exists),
                };
            }
            DomainAction::RenameConstraint { from, to } => {
                check_named(&found, &mut domain, &from.value)?;
                let name = require_free(&found, &domain, &to.value)?;
                check_named(&found, &mut domain, &from.value)?.name = name;
            }
            DomainAction::ValidateConstraint(name) => {
                let check = check_named(&found, &mut domain, &name.value)?;
                check.is_unchecked = false;
                validated = Some(DomainConstraints::Check(check.oid));
            }
        }
        self.put_domain(found, domain);
        // The writers on older nodes apply even a NOT VALID check to their earlier rows.
        let stops_writers = matches!(action, DomainAction::AddConstraint(_))
            && !Feature::OnlineChanges.is_enabled(&*self.run.txn);
        if validated.is_none() && !stops_writers {
            return Ok(());
        }
        let mut tables: Vec<&Table> = self
            .catalog
            .columns_holding(oid)
            .map(|(table, _)| table)
            .collect();
        tables.dedup_by_key(|table| table.oid);
        for table in tables.into_iter().cloned().collect::<Vec<_>>() {
            if let Some(which) = validated
                && !self.catalog.is_of_other_session(table.schema, self.context)
            {
                self.validate_domains(&table, which, &|_| true).await?;
            }
            self.put(Object::Table(table));
        }
        Ok(())
    }

    pub(super) fn comment_on_domain_check(
        &mut self,
        domain: &QualifiedName,
        name: &str,
        text: Option<String>,
    ) -> SqlResult<()> {
        let (found, mut domain) = self.owned_domain(domain)?;
        let check = check_named(&found, &mut domain, name)?;
        check.comment = text;
        self.lock_part(found.oid, check.oid);
        self.put_domain(found, domain);
        Ok(())
    }
}

fn require_free(of: &UserType, domain: &Domain, name: &str) -> SqlResult<String> {
    let not_null = domain.not_null_constraint.iter().map(|found| &found.name);
    if domain
        .checks
        .iter()
        .map(|check| &check.name)
        .chain(not_null)
        .any(|known| known == name)
    {
        let what = format!("constraint \"{name}\" for domain \"{}\" already exists", of.name);
        return Err(SqlError::new(state::DUPLICATE_OBJECT, what));
    }
    Ok(name.to_owned())
}

fn check_named<'d>(of: &UserType, domain: &'d mut Domain, name: &str) -> SqlResult<&'d mut DomainCheck> {
    domain
        .checks
        .iter_mut()
        .find(|check| check.name == name)
        .ok_or_else(|| {
            let what = format!("constraint \"{name}\" of domain \"{}\" does not exist", of.name);
            SqlError::new(state::UNDEFINED_OBJECT, what)
        })
}
