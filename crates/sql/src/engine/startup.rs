//! The settings with which a session begins.

use meridian_sql_ir::catalog::Database;
use meridian_sql_types::context::Clock;
use meridian_sql_types::session::Notice;
use meridian_sql_types::{Context, SqlResult};

use super::Engine;
use super::modes::on_or_off;

/// The context of a new session, with warnings for settings of the database that are not valid.
pub(super) fn initial_context(
    engine: &Engine,
    database: &Database,
    user: &str,
    address: &str,
    given: &[(String, String)],
) -> SqlResult<(Context, Vec<Notice>)> {
    let now = (engine.clock)();
    let mut context = Context {
        user: user.to_owned(),
        client_address: address.to_owned(),
        directory: engine.directory.clone(),
        database: engine.options.database.clone(),
        clock: Clock::new(engine.clock.clone()),
        transaction_time: now,
        statement_time: now,
        memory: engine.budget.clone(),
        ..Context::default()
    };
    let set = |context: &mut Context, (name, value): &(String, String)| {
        let name = name.to_ascii_lowercase();
        context.assign_setting(&name, &context.check_setting(&name, Some(value))?, false)
    };
    // ALTER DATABASE has checked the privileges for these, so they come before the roles.
    let properties = &database.properties;
    let errors = properties
        .settings
        .iter()
        .filter_map(|setting| set(&mut context, setting).err());
    let warnings = errors
        .map(|error| Notice {
            severity: "WARNING",
            error,
        })
        .collect();
    context.roles = engine.directory.0.roles().as_of(engine.removals.applied());
    given.iter().try_for_each(|setting| set(&mut context, setting))?;
    let settings = &mut context.settings;
    settings.publish("session_authorization", user);
    settings.publish("is_superuser", on_or_off(context.roles.is_superuser(user)));
    for (name, locale) in [
        ("lc_collate", &properties.collate),
        ("lc_ctype", &properties.ctype),
    ] {
        locale.iter().for_each(|locale| settings.publish(name, locale));
    }
    settings.keep_as_initial();
    Ok((context, warnings))
}
