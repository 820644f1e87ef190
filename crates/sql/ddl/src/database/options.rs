//! The options of CREATE DATABASE and ALTER DATABASE.

mod versions;

use std::collections::BTreeMap;

use meridian_sql_ir::catalog::Database;
use meridian_sql_ir::catalog::databases::{Properties, exists};
use meridian_sql_parser::ast::{self, Parameter};
use meridian_sql_pg_catalog::encodings;
use meridian_sql_types::charset::Charset;
use meridian_sql_types::collation::Collation;
use meridian_sql_types::error::state;
use meridian_sql_types::{Context, SqlError, SqlResult};

use super::Template;
use crate::grant::existing_role;

/// The empty databases that new ones are copies of in PostgreSQL.
const TEMPLATES: [&str; 2] = ["template0", "template1"];

/// The options that are not yet applied.
struct Options<'a>(BTreeMap<&'a str, &'a Parameter>);

impl<'a> Options<'a> {
    fn new(list: &'a [Parameter]) -> SqlResult<Self> {
        let options = Self(
            list.iter()
                .map(|option| (option.name.value.as_str(), option))
                .collect(),
        );
        match options.0.len() == list.len() {
            true => Ok(options),
            false => Err(SqlError::syntax("conflicting or redundant options")),
        }
    }

    /// `None` also for DEFAULT.
    fn take(&mut self, name: &str) -> Option<String> {
        self.0.remove(name)?.value.as_ref().map(ast::Value::text)
    }

    /// Applies those that can change later, and refuses all others.
    fn finish(self, database: &mut Database) -> SqlResult<()> {
        for (name, option) in self.0 {
            let is_default = option.value.is_none();
            match name {
                "allow_connections" => database.allows_connections = option.boolean()?,
                "is_template" => database.properties.is_template = !is_default && option.boolean()?,
                "connection_limit" => {
                    let limit = if is_default { -1 } else { option.integer()? };
                    if !(-1..=i32::MAX.into()).contains(&limit) {
                        return Err(SqlError::invalid_value(format!(
                            "invalid connection limit: {limit}"
                        )));
                    }
                    database.connection_limit = u32::try_from(limit).ok();
                }
                meridian_sql_types::version::OPTION => return Err(super::settings::version_is_fixed()),
                "tablespace" if is_default || option.text()? == "pg_default" => {}
                "tablespace" => {
                    return Err(SqlError::undefined_object("tablespace", option.text()?));
                }
                _ => {
                    return Err(SqlError::syntax(format!("option \"{name}\" not recognized")));
                }
            }
        }
        Ok(())
    }

    fn take_locale(&mut self) -> SqlResult<Properties> {
        let locale = self.take("locale");
        let collate = self.take("lc_collate").or_else(|| locale.clone());
        let ctype = self.take("lc_ctype").or(locale);
        ctype.as_deref().map(libc_collation).transpose()?;
        let libc = collate.as_deref().map(libc_collation).transpose()?;
        let icu_locale = self.take("icu_locale");
        let provider = self
            .take("locale_provider")
            .unwrap_or_else(|| "libc".to_owned())
            .to_lowercase();
        let invalid = |what: String| Err(SqlError::new(state::INVALID_OBJECT_DEFINITION, what));
        let collation = match (provider.as_str(), &icu_locale) {
            ("libc", None) => libc,
            ("libc", Some(_)) => return invalid("ICU_LOCALE needs LOCALE_PROVIDER icu".to_owned()),
            ("icu", None) => {
                return Err(SqlError::invalid_value("ICU locale must be specified"));
            }
            ("icu", Some(tag)) => {
                let bare = tag
                    .split('.')
                    .next()
                    .unwrap_or_default()
                    .trim_end_matches("-x-icu");
                let found = Collation::built_in(&format!("{}-x-icu", bare.replace('_', "-")));
                Some(found.ok_or_else(|| SqlError::unsupported(format!("the ICU locale \"{tag}\"")))?)
            }
            _ => return invalid(format!("unrecognized locale provider: {provider}")),
        };
        let collation = collation
            .filter(|found| !found.is_bytewise())
            .map(|found| found.name().into_owned());
        Ok(Properties {
            collate,
            ctype,
            icu_locale,
            collation,
            ..Properties::default()
        })
    }
}

/// The collation of a locale like `de_CH.UTF-8`.
fn libc_collation(name: &str) -> SqlResult<Collation> {
    Collation::of_libc(name).ok_or_else(|| {
        SqlError::wrong_object(format!("invalid locale name: \"{name}\""))
            .hint("Use C, or a name like en_US.UTF-8.")
    })
}

/// Texts in SQL_ASCII are bytes, which no locale can order.
fn use_sql_ascii(properties: &mut Properties) -> SqlResult<()> {
    if properties.icu_locale.is_some() {
        return Err(SqlError::invalid_value(
            "encoding \"SQL_ASCII\" is not supported with ICU provider",
        ));
    }
    if properties.collation.is_some() {
        return Err(SqlError::unsupported("a database in SQL_ASCII with this locale").hint("Use LOCALE 'C'."));
    }
    properties.is_sql_ascii = true;
    Ok(())
}

/// The database that a statement describes, and its template unless that is an empty one.
pub fn new_database(
    create: &ast::CreateDatabase,
    context: &Context,
) -> SqlResult<(Database, Option<Template>)> {
    let ast::CreateDatabase { name, options } = create;
    let mut options = Options::new(options)?;
    let owner = existing_role(
        context,
        &options.take("owner").unwrap_or_else(|| context.user.clone()),
    )?;
    let mut database = Database::new(&name.value, &owner);
    let is_given = |name: &str| options.0.get(name).is_some_and(|option| option.value.is_some());
    let (has_encoding, has_provider) = (is_given("encoding"), is_given("locale_provider"));
    let has_version = is_given(meridian_sql_types::version::OPTION);
    database.properties = options.take_properties(context)?;
    if let Some(encoding) = options.take("encoding") {
        let number = encoding
            .parse()
            .ok()
            .filter(|number| encodings::name(*number).is_some());
        match number.or_else(|| encodings::named(&encoding)) {
            Some(encodings::UTF8) => {}
            Some(number) if number == Charset::SQL_ASCII.number() => use_sql_ascii(&mut database.properties)?,
            Some(_) => {
                return Err(
                    SqlError::unsupported(format!("a database with the encoding {encoding}"))
                        .hint("Use UTF8, or SQL_ASCII for any bytes."),
                );
            }
            None => {
                return Err(SqlError::new(
                    state::UNDEFINED_OBJECT,
                    format!("{encoding} is not a valid encoding name"),
                ));
            }
        }
    }
    // It says how PostgreSQL copies the files of the template.
    if let Some(strategy) = options.take("strategy")
        && !["wal_log", "file_copy"].contains(&strategy.to_lowercase().as_str())
    {
        return Err(SqlError::invalid_value(format!(
            "invalid create database strategy \"{strategy}\""
        )));
    }
    if let Some(name) = ["oid", "collation_version", "location"]
        .into_iter()
        .find(|name| options.take(name).is_some())
    {
        return Err(SqlError::unsupported(format!(
            "the option {name} of CREATE DATABASE"
        )));
    }
    let template = options
        .take("template")
        .filter(|name| !TEMPLATES.contains(&name.as_str()))
        .map(|name| Template {
            name,
            has_encoding,
            has_provider,
            has_version,
        });
    options.finish(&mut database)?;
    if TEMPLATES.contains(&name.value.as_str()) {
        return Err(exists(&name.value));
    }
    Ok((database, template))
}

/// Applies the options of ALTER DATABASE.
pub(super) fn alter(database: &mut Database, list: &[Parameter]) -> SqlResult<()> {
    Options::new(list)?.finish(database)
}
