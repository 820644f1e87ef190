//! The options of CREATE DATABASE that concern PostgreSQL 16 to 18.

use meridian_sql_ir::catalog::databases::Properties;
use meridian_sql_types::error::state;
use meridian_sql_types::version::{self, PostgresVersion};
use meridian_sql_types::{Context, SqlError, SqlResult};

use super::{Options, libc_collation};

impl Options<'_> {
    /// The version of the new database, and its locale.
    pub(super) fn take_properties(&mut self, context: &Context) -> SqlResult<Properties> {
        let given = self.take(version::OPTION);
        let default = context.settings.text(version::DEFAULT_SETTING);
        let version = PostgresVersion::parse(given.as_deref().unwrap_or(default))?;
        if self.take("icu_rules").is_some() {
            return Err(SqlError::unsupported("the option icu_rules of CREATE DATABASE"));
        }
        let provider = self
            .0
            .get("locale_provider")
            .and_then(|option| option.text().ok());
        let locale = match provider.is_some_and(|provider| provider.eq_ignore_ascii_case("builtin")) {
            true => self.take_builtin_locale(version)?,
            false if self.0.contains_key("builtin_locale") => {
                return Err(invalid(
                    "BUILTIN_LOCALE cannot be specified unless locale provider is builtin",
                ));
            }
            false => self.take_locale()?,
        };
        Ok(Properties {
            postgres_version: version.is_18().then_some(version.major()),
            ..locale
        })
    }

    /// The built-in provider orders by code points, whatever LC_COLLATE says.
    fn take_builtin_locale(&mut self, version: PostgresVersion) -> SqlResult<Properties> {
        self.take("locale_provider");
        if self.take("icu_locale").is_some() {
            return Err(invalid(
                "ICU locale cannot be specified unless locale provider is ICU",
            ));
        }
        let locale = self.take("locale");
        let builtin = match self.take("builtin_locale").or_else(|| locale.clone()).as_deref() {
            Some("C") => "C",
            Some("C.UTF-8" | "C.UTF8") => "C.UTF-8",
            Some("PG_UNICODE_FAST") => {
                return Err(SqlError::unsupported("the locale PG_UNICODE_FAST").hint("Use C.UTF-8."));
            }
            Some(other) => {
                let what = format!("invalid locale name \"{other}\" for builtin provider");
                return Err(SqlError::wrong_object(what));
            }
            None => {
                return Err(SqlError::invalid_value(
                    "LOCALE or BUILTIN_LOCALE must be specified",
                ));
            }
        };
        let [collate, ctype] =
            ["lc_collate", "lc_ctype"].map(|name| self.take(name).or_else(|| locale.clone()));
        for name in collate.iter().chain(&ctype) {
            libc_collation(name)?;
        }
        Ok(match version {
            // Its catalog lacks the provider, so it gets the locales of libc that behave alike.
            PostgresVersion::V15 => Properties {
                ctype: Some(builtin.to_owned()),
                ..Properties::default()
            },
            PostgresVersion::V18 => Properties {
                collate,
                ctype,
                builtin_locale: Some(builtin.to_owned()),
                ..Properties::default()
            },
        })
    }
}

fn invalid(what: &str) -> SqlError {
    SqlError::new(state::INVALID_OBJECT_DEFINITION, what)
}
