//! Who may copy a database, and which of its options the copy gets.

use meridian_sql_ir::catalog::Database;
use meridian_sql_ir::catalog::databases::Properties;
use meridian_sql_ir::privileges::{Protected, refusal};
use meridian_sql_types::{Context, SqlError, SqlResult};

/// The option TEMPLATE, if it names a database that may have objects.
pub struct Template {
    /// The name of that database.
    pub name: String,
    /// Whether the statement has ENCODING.
    pub(super) has_encoding: bool,
    /// Whether it has LOCALE_PROVIDER.
    pub(super) has_provider: bool,
    /// Whether it names a version of PostgreSQL.
    pub(super) has_version: bool,
}

impl Template {
    /// Gives a new database the encoding, locale and version of a source that the user may copy.
    /// Stored texts and indexes depend on them, so the statement must not ask for others.
    pub fn apply(&self, source: &Database, new: &mut Database, context: &Context) -> SqlResult<()> {
        if !source.properties.is_template && Protected::database(source).require_owner(context).is_err() {
            let what = format!("permission denied to copy database \"{}\"", self.name);
            return Err(refusal(context, what).hint("Its owner can allow that with IS_TEMPLATE."));
        }
        let (given, own) = (&new.properties, &source.properties);
        let provider = |of: &Properties| match (&of.icu_locale, &of.builtin_locale) {
            (Some(_), _) => "icu",
            (None, Some(_)) => "builtin",
            (None, None) => "libc",
        };
        let [asked, version] = [&*new, source].map(|of| of.postgres_version().major().to_string());
        require_same("version", self.has_version.then_some(asked.as_str()), &version)?;
        require_same(
            "builtin locale",
            given.builtin_locale.as_deref(),
            own.builtin_locale.as_deref().unwrap_or_default(),
        )?;
        let encoding = self.has_encoding.then(|| new.encoding().name());
        require_same("encoding", encoding, source.encoding().name())?;
        require_same(
            "collation",
            given.collate.as_deref(),
            own.collate.as_deref().unwrap_or("C"),
        )?;
        require_same(
            "LC_CTYPE",
            given.ctype.as_deref(),
            own.ctype.as_deref().unwrap_or("C.UTF-8"),
        )?;
        require_same(
            "locale provider",
            self.has_provider.then(|| provider(given)),
            provider(own),
        )?;
        require_same(
            "ICU locale",
            given.icu_locale.as_deref(),
            own.icu_locale.as_deref().unwrap_or_default(),
        )?;
        new.properties = Properties {
            is_template: given.is_template,
            settings: Vec::new(),
            comment: None,
            ..own.clone()
        };
        Ok(())
    }
}

/// Refuses an option that differs from the template's in more than its spelling.
fn require_same(option: &str, given: Option<&str>, own: &str) -> SqlResult<()> {
    let plain = |name: &str| {
        name.replace("POSIX", "C")
            .replace(['-', '_'], "")
            .to_ascii_lowercase()
    };
    let Some(given) = given.filter(|given| plain(given) != plain(own)) else {
        return Ok(());
    };
    let what =
        format!("new {option} ({given}) is incompatible with the {option} of the template database ({own})");
    Err(SqlError::invalid_value(what).hint(format!(
        "Use the same {option} as in the template database, or use template0 as template."
    )))
}
