//! CREATE COLLATION, and what other statements need to know about collations.

use std::collections::BTreeMap;

use meridian_sql_ir::catalog::{Object, UserCollation};
use meridian_sql_ir::features::Feature;
use meridian_sql_ir::privileges::Acl;
use meridian_sql_parser::ast::{self, Parameter, QualifiedName};
use meridian_sql_pg_catalog::collations;
use meridian_sql_types::collation::Collation;
use meridian_sql_types::error::state;
use meridian_sql_types::{Oid, SqlError, SqlResult};

use super::Ddl;

const OPTIONS: [&str; 7] = [
    "deterministic",
    "lc_collate",
    "lc_ctype",
    "locale",
    "provider",
    "rules",
    "version",
];
/// ICU has the same limit.
const MAX_LOCALE_BYTES: usize = 157;

/// What a collation does, and the names of its locale and of its LC_CTYPE.
type Definition = (Collation, String, Option<String>);

impl Ddl<'_> {
    pub(super) async fn create_collation(&mut self, create: &ast::CreateCollation) -> SqlResult<()> {
        let ast::CreateCollation {
            name,
            if_not_exists,
            from,
            options,
        } = create;
        let schema = self.schema_of_new(name, false).await?;
        self.run
            .require_feature(Feature::Collations, "CREATE COLLATION")?;
        if self.catalog.is_temporary_schema(schema) {
            return Err(SqlError::unsupported("a temporary collation"));
        }
        let (rules, locale, ctype) = match from {
            Some(_) if !options.is_empty() => {
                return Err(conflict().detail("FROM cannot be specified together with any other options."));
            }
            Some(from) => self.copied_collation(from)?,
            None => definition(options)?,
        };
        if !rules.is_bytewise() && self.catalog.database.properties.is_sql_ascii {
            return Err(SqlError::no_feature(
                "current database's encoding is not supported with this provider",
            ));
        }
        collations::check(rules)?;
        if self.catalog.collation_in(schema, &name.name).is_some() {
            let error = self.duplicate_collation(schema, &name.name, "");
            return self.skip_duplicate(error, *if_not_exists);
        }
        let oid = self.oid().await?;
        self.put(Object::Collation(UserCollation {
            oid,
            schema,
            name: name.name.clone(),
            owner: self.context.user.clone(),
            rules: rules.with_oid(oid),
            locale,
            ctype,
            acl: Acl::default(),
            comment: None,
        }));
        Ok(())
    }

    fn copied_collation(&self, name: &QualifiedName) -> SqlResult<Definition> {
        let rules = self.binder().collation_named(name)?;
        let Some((locale, ctype)) = collations::locales(&self.catalog, rules) else {
            return Err(invalid("collation \"default\" cannot be copied"));
        };
        Ok((rules, locale.to_owned(), ctype.map(str::to_owned)))
    }

    /// The collation with this name, which the user must own.
    pub(super) fn owned_collation(&self, name: &QualifiedName) -> SqlResult<Oid> {
        let found = self.binder().collation_named(name)?;
        match found.is_built_in() {
            true => Err(SqlError::unsupported(format!(
                "{} for a built-in collation",
                self.tag
            ))),
            false => self.require_owner(found.oid()).map(|()| found.oid()),
        }
    }

    /// No release changes the order of a collation, so there is nothing to refresh.
    pub(super) fn refresh_collation(&mut self, name: &QualifiedName) -> SqlResult<()> {
        let found = self.binder().collation_named(name)?;
        if !found.is_built_in() {
            self.require_owner(found.oid())?;
        }
        self.notice("version has not changed");
        Ok(())
    }

    /// Refuses to give a collation a name that is taken.
    pub(super) fn check_collation_name(&self, schema: Oid, name: &str) -> SqlResult<()> {
        if self.catalog.collation_in(schema, name).is_none() {
            return Ok(());
        }
        let place = format!(" in schema \"{}\"", self.catalog.schema_name(schema));
        Err(self.duplicate_collation(schema, name, &place))
    }

    fn duplicate_collation(&self, schema: Oid, name: &str, place: &str) -> SqlError {
        let encoding = match self
            .catalog
            .collation_in(schema, name)
            .is_some_and(Collation::is_icu)
        {
            true => String::new(),
            false => format!(" for encoding \"{}\"", self.catalog.database.encoding().name()),
        };
        SqlError::new(
            state::DUPLICATE_OBJECT,
            format!("collation \"{name}\"{encoding} already exists{place}"),
        )
    }
}

fn conflict() -> SqlError {
    SqlError::syntax("conflicting or redundant options")
}

fn invalid(what: impl Into<String>) -> SqlError {
    SqlError::new(state::INVALID_OBJECT_DEFINITION, what.into())
}

fn definition(list: &[Parameter]) -> SqlResult<Definition> {
    let mut options = BTreeMap::new();
    for option in list {
        let name = option.name.value.as_str();
        if !OPTIONS.contains(&name) || option.namespace.is_some() {
            return Err(SqlError::syntax(format!(
                "collation attribute \"{name}\" not recognized"
            )));
        }
        if matches!(name, "rules" | "version") {
            return Err(SqlError::unsupported(format!(
                "the option {name} of CREATE COLLATION"
            )));
        }
        if options.insert(name, option).is_some() {
            return Err(conflict());
        }
    }
    let text = |name: &str| options.get(name).map(|option| option.text()).transpose();
    let required = |name: &str| {
        let given = text("locale")?.or(text(name)?);
        match given.ok_or_else(|| invalid(format!("parameter \"{name}\" must be specified")))? {
            long if long.len() > MAX_LOCALE_BYTES => Err(SqlError::invalid_value(format!(
                "the name of a locale can have at most {MAX_LOCALE_BYTES} bytes"
            ))),
            given => Ok(given),
        }
    };
    if options.contains_key("locale")
        && (options.contains_key("lc_collate") || options.contains_key("lc_ctype"))
    {
        return Err(conflict().detail("LOCALE cannot be specified together with LC_COLLATE or LC_CTYPE."));
    }
    let is_deterministic = options
        .get("deterministic")
        .map_or(Ok(true), |option| option.boolean())?;
    let provider = text("provider")?.unwrap_or_else(|| "libc".to_owned());
    if provider.eq_ignore_ascii_case("icu") {
        let locale = required("locale")?;
        return Ok((Collation::of_icu(&locale, is_deterministic)?, locale, None));
    }
    if !provider.eq_ignore_ascii_case("libc") {
        return Err(invalid(format!("unrecognized collation provider: {provider}")));
    }
    let (collate, ctype) = (required("lc_collate")?, required("lc_ctype")?);
    if !is_deterministic {
        return Err(SqlError::no_feature(
            "nondeterministic collations not supported with this provider",
        ));
    }
    let rules = |locale: &str| {
        Collation::of_libc(locale).ok_or_else(|| {
            SqlError::invalid_value(format!(
                "could not create locale \"{locale}\": No such file or directory"
            ))
            .hint("Use C, or a name like en_US.UTF-8.")
        })
    };
    Ok((
        rules(&collate)?.with_case_of(rules(&ctype)?),
        collate,
        Some(ctype),
    ))
}
