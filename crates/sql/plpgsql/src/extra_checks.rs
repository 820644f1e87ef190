//! What `plpgsql.extra_warnings` and `plpgsql.extra_errors` ask for.

use meridian_sql_types::session::Notice;
use meridian_sql_types::{Context, SqlError, SqlResult};

use super::locals::Locals;
use super::spi::Spi;

fn asks_for(context: &Context, setting: &str, check: &str) -> bool {
    let list = context.settings.text(setting);
    list.split(',').any(|word| {
        [check, "all"]
            .iter()
            .any(|name| word.trim().eq_ignore_ascii_case(name))
    })
}

/// Fails with a finding, returns it as a warning, or ignores it.
pub(super) fn judged(context: &Context, check: &str, finding: SqlError) -> SqlResult<Option<SqlError>> {
    match asks_for(context, "plpgsql.extra_errors", check) {
        true => Err(finding),
        false => Ok(asks_for(context, "plpgsql.extra_warnings", check).then_some(finding)),
    }
}

impl<S: Spi> Locals<'_, S> {
    /// Whether a check is on.
    pub(super) fn checks(&self, check: &str) -> bool {
        let settings = ["plpgsql.extra_errors", "plpgsql.extra_warnings"];
        settings
            .iter()
            .any(|setting| asks_for(&self.env.context, setting, check))
    }

    pub(super) fn report(&self, check: &str, finding: SqlError) -> SqlResult<()> {
        if let Some(error) = judged(&self.env.context, check, finding)? {
            self.spi.notice(Notice::warning(error));
        }
        Ok(())
    }
}
