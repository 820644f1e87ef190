//! The settings with which a session begins.

use std::collections::BTreeMap;

use meridian_sql_ir::catalog::Database;
use meridian_sql_ir::catalog::role_settings::{ALL_ROLES, RoleSettings};
use meridian_sql_types::charset::Charset;
use meridian_sql_types::context::Clock;
use meridian_sql_types::error::state;
use meridian_sql_types::roles::Roles;
use meridian_sql_types::session::Notice;
use meridian_sql_types::settings::Source;
use meridian_sql_types::{Context, SqlError, SqlResult, random};

use super::Engine;

type Assignment = (String, String);

/// The settings of a new session, besides those of its database. The engine's own sessions have
/// none.
#[derive(Default)]
pub(super) struct Startup<'a> {
    configured: &'a [Assignment],
    /// Those of the user and of all roles.
    roles: &'a [RoleSettings],
    client: &'a [Assignment],
}

impl<'a> Startup<'a> {
    pub(super) fn of_client(engine: &'a Engine, roles: &'a [RoleSettings], client: &'a [Assignment]) -> Self {
        Self {
            configured: &engine.options.settings,
            roles,
            client,
        }
    }

    /// All but those of the client, in ascending precedence.
    fn defaults(&self, database: &'a Database, roles: &Roles) -> Vec<(Source, &'a [Assignment])> {
        let mut all = vec![
            (Source::Configuration, self.configured),
            (Source::Database, database.properties.settings.as_slice()),
        ];
        for record in self.roles.iter().filter(|record| record.applies(roles)) {
            let source = match record.role.as_str() {
                ALL_ROLES => Source::AllRoles,
                _ => Source::Role,
            };
            all.push((source, &record.everywhere));
            let here = record.in_database.get(&database.number);
            all.extend(here.map(|settings| (Source::RoleInDatabase, settings.as_slice())));
        }
        all.sort_by_key(|(source, _)| *source);
        all
    }
}

/// The context of a new session, with warnings for stored settings that are not valid.
pub(super) fn initial_context(
    engine: &Engine,
    database: &Database,
    user: &str,
    address: &str,
    given: &Startup<'_>,
) -> SqlResult<(Context, Vec<Notice>)> {
    let now = (engine.clock)();
    let session_id = engine.monitor.new_session_id();
    let mut context = Context {
        session_id,
        progress: engine.presence.sessions.add(session_id, user),
        tally: engine.statistics.tally.session(session_id),
        user: user.to_owned(),
        client_address: address.to_owned(),
        directory: engine.directory.clone(),
        database: engine.options.database.clone(),
        postgres_version: engine.known_catalog().postgres_version(),
        clock: Clock::new(engine.clock.clone()),
        transaction_time: now,
        statement_time: now,
        memory: engine.budget.clone(),
        ..Context::default()
    };
    if let Some(fill) = engine.options.random_bytes {
        context.random = random::Random::new(context.session_id, fill);
    }
    // The engine's own sessions get another `database`, but evaluate the same expressions.
    if engine.known_catalog().database.properties.is_sql_ascii {
        let name = Charset::SQL_ASCII.name();
        context.client_encoding = Charset::SQL_ASCII.unconverted_if(true);
        context.settings.publish("client_encoding", name);
        context.settings.publish("server_encoding", name);
    }
    let mut sources = BTreeMap::new();
    let mut set = |context: &mut Context, source: Source, (name, value): &Assignment| -> SqlResult<()> {
        let name = name.to_ascii_lowercase();
        // As in PostgreSQL, every session begins as the user who has logged in.
        if name == "session_authorization" && value != user {
            let what = "a session cannot begin with another session authorization";
            return Err(SqlError::new(state::CANT_CHANGE_RUNTIME_PARAM, what).hint("Set role instead."));
        }
        context.assign_setting(&name, &context.check_setting(&name, Some(value))?, false)?;
        sources.insert(name, source);
        Ok(())
    };
    let roles = engine.directory.0.roles().as_of(engine.removals.applied());
    context.settings.publish("session_authorization", user);
    let defaults = given.defaults(database, &roles);
    let mut warnings = Vec::new();
    let is_about_user = |(name, _): &&Assignment| ["role", "session_authorization"].contains(&name.as_str());
    // The privileges for settings were checked when they were stored, so they come before the
    // roles. Which user the session may be is decided now.
    for is_checked in [false, true] {
        if is_checked {
            context.roles = roles.clone();
        }
        for (source, settings) in &defaults {
            let settings = settings
                .iter()
                .filter(|setting| is_about_user(setting) == is_checked);
            let errors = settings.filter_map(|setting| set(&mut context, *source, setting).err());
            warnings.extend(errors.map(Notice::warning));
        }
    }
    for setting in given.client {
        set(&mut context, Source::Client, setting)?;
    }
    context.publish_superuser();
    let properties = &database.properties;
    let settings = &mut context.settings;
    for (name, locale) in [
        ("lc_collate", &properties.collate),
        ("lc_ctype", &properties.ctype),
    ] {
        locale.iter().for_each(|locale| settings.publish(name, locale));
    }
    if context.postgres_version.is_18() {
        settings.publish("server_version", "18.0");
        settings.publish("server_version_num", "180000");
    }
    settings.keep_as_initial(sources);
    // From here on, the limits of the tenant are fixed.
    context.memory = engine
        .budget
        .of_session(user, &context.database, &context.settings);
    Ok((context, warnings))
}
