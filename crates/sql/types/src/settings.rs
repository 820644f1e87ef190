//! The settings of a session: PostgreSQL's run-time parameters.
//!
//! They are part of the [`Context`], so a rollback, a replay or a nested statement that keeps a
//! context keeps its settings too. A value is stored in canonical form and in its base unit.

#![expect(
    clippy::mutable_key_type,
    reason = "the order of a `Text` ignores its memory account"
)]

mod definition;
mod server;
mod slots;
mod special;
mod table;
#[cfg(test)]
mod tests;
mod text;
mod units;

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

pub use self::definition::{Access, Effect, List, Setting, ValueType, boolean};
pub use self::slots::Generation;
use self::slots::Slots;
pub use self::table::{SETTINGS, find};
pub use self::text::Text;
pub use self::units::Unit;
use crate::error::state;
use crate::{Context, SqlError, SqlResult, interrupt};

/// The one setting whose default depends on another, [`READ_COMMITTED`].
const DEFAULT_ISOLATION: &str = "default_transaction_isolation";
const READ_COMMITTED: &str = "meridian.read_committed";
/// What RESET stores for [`DEFAULT_ISOLATION`], so that it follows [`READ_COMMITTED`] again.
const UNSET: &str = "";

/// Where the value comes from with which a session begins. Later ones take precedence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Source {
    /// The configuration of the process.
    Configuration,
    /// `ALTER ROLE ALL SET`
    AllRoles,
    /// `ALTER DATABASE … SET`
    Database,
    /// `ALTER ROLE … SET`
    Role,
    /// `ALTER ROLE … IN DATABASE … SET`
    RoleInDatabase,
    /// The startup message.
    Client,
}

impl Source {
    /// Its name in `pg_settings`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Configuration => "configuration file",
            Self::AllRoles => "global",
            Self::Database => "database",
            Self::Role => "user",
            Self::RoleInDatabase => "database user",
            Self::Client => "client",
        }
    }
}

/// A call of `set_config()`, which the session applies when it has control again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SettingRequest {
    /// The name of the setting, in lower case.
    pub name: Text,
    /// Its canonical value.
    pub value: Text,
    /// Whether the change ends with the transaction.
    pub is_local: bool,
}

/// The values of all settings. Cloning is cheap. Methods take names in lower case.
#[derive(Clone, Debug)]
pub struct Settings(Arc<Values>);

#[derive(Clone, Debug, Default)]
struct Values {
    /// Those that were set.
    current: BTreeMap<Text, Text>,
    /// Those that were set when the client connected. RESET returns to them.
    initial: Arc<BTreeMap<Text, Text>>,
    /// Where those come from.
    sources: Arc<BTreeMap<String, Source>>,
    /// The values that SET LOCAL hides until the end of the transaction.
    masked: BTreeMap<Text, Text>,
    search_path: Vec<String>,
    slots: Slots,
    /// The slots of `initial`. Each statement reads its login user there.
    initial_slots: Slots,
}

impl Values {
    fn set(&mut self, name: Text, value: Text) {
        self.slots.set(&name, &value);
        self.current.insert(name, value);
    }
}

impl Default for Settings {
    fn default() -> Self {
        static DEFAULTS: LazyLock<Values> = LazyLock::new(|| Values {
            search_path: special::identifiers(default_of("search_path")).unwrap_or_default(),
            ..Values::default()
        });
        Self(Arc::new(DEFAULTS.clone()))
    }
}

fn default_of(name: &str) -> &'static str {
    find(name).map_or("", |setting| setting.default)
}

/// The value of a setting in a map, or its default; possibly [`UNSET`].
fn stored<'a>(values: &'a BTreeMap<Text, Text>, name: &str) -> &'a str {
    match values.get(name) {
        Some(value) => value,
        None if name == DEFAULT_ISOLATION => UNSET,
        None => default_of(name),
    }
}

/// The same as a text of its own, which needs no further memory.
fn shared(values: &BTreeMap<Text, Text>, name: &str) -> Text {
    let value = values.get(name).cloned();
    value.unwrap_or_else(|| Text::uncounted(stored(values, name)))
}

impl Settings {
    /// The canonical value of a setting; empty if there is no such setting.
    #[inline]
    pub fn text(&self, name: &str) -> &str {
        let value = match self.0.slots.get(name) {
            Some((text, _)) => text.as_str(),
            None => stored(&self.0.current, name),
        };
        self.resolved(name, value)
    }

    /// The value for which a stored one stands.
    #[inline]
    fn resolved<'a>(&self, name: &str, value: &'a str) -> &'a str {
        match (name, value) {
            (DEFAULT_ISOLATION, UNSET) => self.unset_isolation(),
            _ => value,
        }
    }

    fn unset_isolation(&self) -> &'static str {
        static DEFAULT: LazyLock<&'static str> = LazyLock::new(|| default_of(DEFAULT_ISOLATION));
        if self.is_on(READ_COMMITTED) {
            return "read committed";
        }
        *DEFAULT
    }

    /// The value of a Boolean setting.
    #[inline]
    pub fn is_on(&self, name: &str) -> bool {
        self.text(name) == "on"
    }

    /// The value of an integer setting, in its base unit.
    #[inline]
    pub fn integer(&self, name: &str) -> i64 {
        match self.0.slots.get(name) {
            Some((_, integer)) => *integer,
            None => stored(&self.0.current, name).parse().unwrap_or(0),
        }
    }

    /// The names in `search_path`, which may include `$user` and `pg_temp`.
    pub fn search_path(&self) -> &[String] {
        &self.0.search_path
    }

    /// The value as SHOW prints it.
    pub fn show(&self, name: &str) -> SqlResult<String> {
        match find(name) {
            Some(setting) => Ok(setting.show(self.text(name))),
            None if server::is_absent(name) => {
                Err(SqlError::unsupported(format!("the parameter \"{name}\""))
                    .detail("It configures a part of PostgreSQL's server that Meridian does not have."))
            }
            None => self
                .0
                .current
                .get(name)
                .map(|value| value.to_string())
                .ok_or_else(|| unrecognized(name)),
        }
    }

    /// The value to which RESET returns.
    #[inline]
    pub fn reset_value(&self, name: &str) -> &str {
        let value = match self.0.initial_slots.get(name) {
            Some((text, _)) => text.as_str(),
            None => stored(&self.0.initial, name),
        };
        self.resolved(name, value)
    }

    /// Where that value comes from, unless it is the default.
    pub fn source(&self, name: &str) -> Option<Source> {
        self.0.sources.get(name).copied()
    }

    /// Whether nothing was set since one was cloned from the other.
    pub fn is_clone_of(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    /// A statement has the same plans under settings of equal generations.
    pub fn generation(&self) -> &Generation {
        &self.0.slots.generation
    }

    /// Whether SET LOCAL has changed something.
    pub fn has_local(&self) -> bool {
        !self.0.masked.is_empty()
    }

    /// Sets, without checks, a value that mirrors the state of the session, like `is_superuser`.
    pub fn publish(&mut self, name: &str, value: &str) {
        Arc::make_mut(&mut self.0).set(Text::uncounted(name), Text::uncounted(value));
    }

    /// About the memory of a changed copy, which shares the names and values.
    pub fn copy_bytes(&self) -> usize {
        let path = self
            .0
            .search_path
            .iter()
            .map(|name| size_of::<String>() + name.len());
        (self.0.current.len() + self.0.masked.len()) * 4 * size_of::<Text>() + path.sum::<usize>()
    }

    /// Lets RESET return to the present values.
    pub fn keep_as_initial(&mut self, sources: BTreeMap<String, Source>) {
        let values = Arc::make_mut(&mut self.0);
        values.sources = Arc::new(sources);
        values.initial_slots = values.slots.clone();
        values.initial = Arc::new(values.current.clone());
    }

    /// As in PostgreSQL, a custom setting stays defined, but empty, when its SET is rolled back.
    pub fn keep_custom_names(&mut self, undone: &Self) {
        for name in undone.0.current.keys() {
            if !self.0.current.contains_key(name) && find(name).is_none() {
                Arc::make_mut(&mut self.0)
                    .current
                    .insert(name.clone(), Text::uncounted(""));
            }
        }
    }
}

impl Context {
    /// Whether it has the user and the settings of another, and no `set_config()` overrides them.
    pub fn has_state_of(&self, other: &Self) -> bool {
        let (ours, theirs) = (&self.settings, &other.settings);
        self.user == other.user
            && (ours.is_clone_of(theirs) || ours.0.current == theirs.0.current)
            && !self.requests.is_used_and(|pending| !pending.is_empty())
    }

    /// Whether the user has the privilege for a setting. `name`: in lower case.
    pub fn may_set(&self, name: &str) -> bool {
        find(name).is_none_or(|setting| setting.access == Access::User) || self.roles.is_superuser(&self.user)
    }

    /// Checks that the user may give this value to a setting, and returns it in canonical form.
    /// `None` stands for the value of RESET. `name`: in lower case.
    pub fn check_setting(&self, name: &str, value: Option<&str>) -> SqlResult<String> {
        let reset_value = || stored(&self.settings.0.initial, name);
        let Some(setting) = find(name) else {
            check_custom_name(name)?;
            return Ok(value.unwrap_or_else(reset_value).to_owned());
        };
        match setting.access {
            Access::Internal => return Err(cannot_change(setting.name)),
            Access::Superuser if !self.may_set(name) => {
                let what = format!("permission denied to set parameter \"{}\"", setting.name);
                self.refused(&what);
                return Err(SqlError::new(state::INSUFFICIENT_PRIVILEGE, what));
            }
            Access::Superuser | Access::User => {}
        }
        self.check_may_change_user(name)?;
        let Some(value) = value else {
            return Ok(reset_value().to_owned());
        };
        let value = special::canonical(self, setting, setting.parse(value)?)?;
        if setting.effect == Effect::DefaultOnly && value != setting.default {
            return Err(SqlError::unsupported(format!("{} = {value}", setting.name))
                .hint(format!("The only possible value is \"{}\".", setting.default)));
        }
        Ok(value)
    }

    /// Gives a setting a value that [`Self::check_setting`] has returned. `is_local`: only until
    /// [`Self::end_local_settings`].
    pub fn assign_setting(&mut self, name: &str, value: &str, is_local: bool) -> SqlResult<()> {
        self.apply_request(&self.new_request(name, value, is_local)?)
    }

    /// A change to a value that [`Self::check_setting`] has returned; 53200 without memory for it.
    pub fn new_request(&self, name: &str, value: &str, is_local: bool) -> SqlResult<SettingRequest> {
        Ok(SettingRequest {
            name: self.setting_name(name, 0)?,
            value: Text::value(value, &self.memory)?,
            is_local,
        })
    }

    /// `pending`: how many settings have been requested and not applied yet.
    fn setting_name(&self, name: &str, pending: usize) -> SqlResult<Text> {
        let current = &self.settings.0.current;
        match current.get_key_value(name) {
            Some((known, _)) => Ok(known.clone()),
            None if find(name).is_some() => Ok(Text::uncounted(name)),
            None => Text::name(name, current.len() + pending, &self.memory),
        }
    }

    /// Makes a change. Its memory is counted already.
    pub fn apply_request(&mut self, request: &SettingRequest) -> SqlResult<()> {
        let SettingRequest {
            name,
            value,
            is_local,
        } = request;
        special::apply(self, name, value)?;
        let values = Arc::make_mut(&mut self.settings.0);
        if *is_local {
            values
                .masked
                .entry(name.clone())
                .or_insert_with(|| shared(&values.current, name));
        } else {
            values.masked.remove(name);
        }
        if name.as_str() == "search_path" {
            values.search_path = special::identifiers(value).unwrap_or_default();
        }
        values.set(name.clone(), value.clone());
        self.follow_user(name);
        self.backend.follow_setting(name, value);
        Ok(())
    }

    /// Undoes SET LOCAL.
    pub fn end_local_settings(&mut self) -> SqlResult<()> {
        let masked = std::mem::take(&mut Arc::make_mut(&mut self.settings.0).masked);
        masked.into_iter().try_for_each(|(name, value)| {
            self.apply_request(&SettingRequest {
                name,
                value,
                is_local: false,
            })
        })
    }

    /// RESET ALL
    pub fn reset_settings(&mut self) -> SqlResult<()> {
        let before = self.settings.clone();
        for name in before.0.current.keys() {
            if find(name).is_none_or(Setting::is_reset_with_all) {
                self.apply_request(&SettingRequest {
                    name: name.clone(),
                    value: shared(&before.0.initial, name),
                    is_local: false,
                })?;
            }
        }
        Ok(())
    }

    /// `current_setting()`, which sees what `set_config()` has done earlier in the statement.
    pub fn current_setting(&self, name: &str) -> SqlResult<String> {
        let name = name.to_ascii_lowercase();
        let requests = self.requests.lock();
        match requests.iter().rfind(|request| *request.name == name) {
            Some(SettingRequest { value, .. }) => {
                let value = self.settings.resolved(&name, value);
                Ok(find(&name).map_or_else(|| value.to_owned(), |setting| setting.show(value)))
            }
            None => self.settings.show(&name),
        }
    }

    /// `set_config()`. Returns the new value as SHOW prints it.
    pub fn set_config(&self, name: &str, value: Option<&str>, is_local: bool) -> SqlResult<String> {
        let key = name.to_ascii_lowercase();
        let value = self.check_setting(&key, value)?;
        let ends_role = key == "session_authorization";
        let pending = self.requests.lock().len();
        interrupt::spend(pending)?;
        self.request(SettingRequest {
            name: self.setting_name(&key, pending)?,
            value: Text::value(&value, &self.memory)?,
            is_local,
        });
        if ends_role {
            self.set_config("role", Some("none"), is_local)?;
        }
        self.current_setting(name)
    }

    /// Asks the session for a change that has been checked.
    pub fn request(&self, request: SettingRequest) {
        let mut requests = self.requests.lock();
        // A call for each row of a large table must not accumulate.
        requests.retain(|earlier| earlier.name != request.name || request.is_local && !earlier.is_local);
        requests.push(request);
    }
}

/// Checks a value with which all sessions of a process are to begin.
pub fn check_default(name: &str, value: &str) -> SqlResult<()> {
    let name = name.to_ascii_lowercase();
    match find(&name) {
        Some(setting) if !setting.is_reset_with_all() => Err(cannot_change(setting.name)),
        // A misspelt name would pass as a custom setting.
        None if name.starts_with("meridian.") => Err(unrecognized(&name)),
        _ => Context::default().check_setting(&name, Some(value)).map(drop),
    }
}

/// Custom settings are named by two or more identifiers joined by dots.
fn check_custom_name(name: &str) -> SqlResult<()> {
    if server::is_absent(name) {
        return Err(cannot_change(name));
    }
    if !name.contains('.') {
        return Err(unrecognized(name));
    }
    let is_start = |c: char| c.is_ascii_alphabetic() || c == '_' || !c.is_ascii();
    let is_identifier = |part: &str| {
        part.starts_with(is_start)
            && part
                .chars()
                .all(|c| is_start(c) || c.is_ascii_digit() || c == '$')
    };
    if name.split('.').all(is_identifier) {
        return Ok(());
    }
    Err(SqlError::new(
        state::INVALID_NAME,
        format!("invalid configuration parameter name \"{name}\""),
    )
    .hint("Join simple identifiers with dots, as in app.tenant_id."))
}

fn cannot_change(name: &str) -> SqlError {
    SqlError::new(
        state::CANT_CHANGE_RUNTIME_PARAM,
        format!("parameter \"{name}\" cannot be changed"),
    )
}

fn unrecognized(name: &str) -> SqlError {
    SqlError::new(
        state::UNDEFINED_OBJECT,
        format!("unrecognized configuration parameter \"{name}\""),
    )
}
