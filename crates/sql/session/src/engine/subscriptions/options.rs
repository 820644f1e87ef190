//! The options of the statements, and their lists of publications.

use meridian_sql_parser::ast::{Ident, MemberChange, Parameter};
use meridian_sql_types::error::state;
use meridian_sql_types::types::opaque::lsn::parse_lsn;
use meridian_sql_types::{SqlError, SqlResult};

/// The options that each statement takes.
pub(super) const CREATE: &str = "connect create_slot enabled slot_name copy_data synchronous_commit binary \
    streaming two_phase disable_on_error";
pub(super) const SET: &str = "slot_name synchronous_commit binary streaming disable_on_error";
pub(super) const PUBLICATIONS: &str = "refresh copy_data";
pub(super) const REFRESH: &str = "copy_data";
pub(super) const SKIP: &str = "lsn";

const SYNCHRONOUS_COMMIT: &str = "local remote_write remote_apply on off true false yes no 1 0";
const MAX_SLOT_NAME: usize = 63;

/// Those that were given.
#[derive(Debug, Default)]
pub(super) struct Options {
    pub(super) connect: Option<bool>,
    pub(super) create_slot: Option<bool>,
    pub(super) enabled: Option<bool>,
    pub(super) copy_data: Option<bool>,
    pub(super) refresh: Option<bool>,
    pub(super) disable_on_error: Option<bool>,
    /// With `None` for NONE.
    pub(super) slot_name: Option<Option<String>>,
    pub(super) synchronous_commit: Option<String>,
    /// With 0 for NONE.
    pub(super) lsn: Option<u64>,
}

impl Options {
    pub(super) fn new(given: &[Parameter], allowed: &str) -> SqlResult<Self> {
        let mut options = Self::default();
        for (at, option) in given.iter().enumerate() {
            let name = option.name.value.as_str();
            if option.namespace.is_some() || !allowed.split_whitespace().any(|known| known == name) {
                return Err(SqlError::syntax(format!(
                    "unrecognized subscription parameter: \"{name}\""
                )));
            }
            if given.iter().take(at).any(|earlier| earlier.name.value == name) {
                return Err(SqlError::syntax("conflicting or redundant options".to_owned()));
            }
            match name {
                "connect" => options.connect = Some(option.boolean()?),
                "create_slot" => options.create_slot = Some(option.boolean()?),
                "enabled" => options.enabled = Some(option.boolean()?),
                "copy_data" => options.copy_data = Some(option.boolean()?),
                "refresh" => options.refresh = Some(option.boolean()?),
                "disable_on_error" => options.disable_on_error = Some(option.boolean()?),
                "slot_name" => options.slot_name = Some(slot_name(option.text()?)?),
                "synchronous_commit" => {
                    options.synchronous_commit = Some(synchronous_commit(option.text()?)?)
                }
                "lsn" => options.lsn = Some(skipped_lsn(&option.text()?)?),
                _ if option.boolean()? => {
                    return Err(SqlError::unsupported(format!(
                        "a subscription with {name} = true"
                    )));
                }
                _ => {}
            }
        }
        Ok(options)
    }

    /// Refuses the combinations that CREATE does not take.
    pub(super) fn check_create(&self) -> SqlResult<()> {
        let exclusive = |first: &str, second: &str| {
            Err(SqlError::syntax(format!(
                "{first} and {second} = true are mutually exclusive options"
            )))
        };
        let all = [
            ("enabled", self.enabled),
            ("create_slot", self.create_slot),
            ("copy_data", self.copy_data),
        ];
        for (name, value) in all {
            let needs_slot = self.slot_name == Some(None) && name != "copy_data";
            match (value, self.connect) {
                (Some(true), Some(false)) => return exclusive("connect = false", name),
                (Some(true), _) if needs_slot => return exclusive("slot_name = NONE", name),
                (None, None | Some(true)) if needs_slot => {
                    let what = format!("subscription with slot_name = NONE must also set {name} = false");
                    return Err(SqlError::syntax(what));
                }
                _ => {}
            }
        }
        Ok(())
    }
}

pub(super) fn slot_name(name: String) -> SqlResult<Option<String>> {
    let is_valid = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'_';
    if !(1..=MAX_SLOT_NAME).contains(&name.len()) || !name.bytes().all(is_valid) {
        let what = format!("replication slot name \"{name}\" is not valid");
        return Err(SqlError::new(state::INVALID_NAME, what)
            .hint("Give a slot_name of up to 63 lower case letters, digits and underscores."));
    }
    Ok(Some(name).filter(|name| name != "none"))
}

fn synchronous_commit(value: String) -> SqlResult<String> {
    let mut known = SYNCHRONOUS_COMMIT.split(' ');
    if known.any(|known| known.eq_ignore_ascii_case(&value)) {
        return Ok(value);
    }
    let what = format!("invalid value for parameter \"synchronous_commit\": \"{value}\"");
    Err(SqlError::invalid_value(what).hint("Available values: local, remote_write, remote_apply, on, off."))
}

fn skipped_lsn(text: &str) -> SqlResult<u64> {
    if text == "none" {
        return Ok(0);
    }
    match parse_lsn(text)? {
        0 => Err(SqlError::invalid_value(format!(
            "invalid WAL location (LSN): {text}"
        ))),
        lsn => Ok(lsn),
    }
}

/// The publications of a subscription after a statement has named some.
pub(super) fn publications(old: &[String], edit: MemberChange, names: &[Ident]) -> SqlResult<Vec<String>> {
    let mut all = if edit == MemberChange::Set {
        Vec::new()
    } else {
        old.to_vec()
    };
    for (at, name) in names.iter().map(|name| &name.value).enumerate() {
        let error =
            |code: &'static str, what: &str| SqlError::new(code, format!("publication \"{name}\" {what}"));
        if names.iter().take(at).any(|earlier| earlier.value == *name) {
            return Err(error(state::DUPLICATE_OBJECT, "is named more than once"));
        }
        match (edit == MemberChange::Drop, all.contains(name)) {
            (false, false) => all.push(name.clone()),
            (false, true) => return Err(error(state::DUPLICATE_OBJECT, "is already in the subscription")),
            (true, true) => all.retain(|known| known != name),
            (true, false) => {
                return Err(error(
                    state::INVALID_OBJECT_DEFINITION,
                    "is not in the subscription",
                ));
            }
        }
    }
    if all.is_empty() {
        let what = "cannot drop all the publications from a subscription";
        return Err(SqlError::new(state::INVALID_OBJECT_DEFINITION, what));
    }
    Ok(all)
}
