//! What a setting is, and which values its type allows.

use super::units::{self, Unit};
use crate::{SqlError, SqlResult};

/// The definition of a setting.
#[derive(Clone, Copy)]
pub struct Setting {
    /// Its name as it is shown.
    pub name: &'static str,
    /// Its canonical value in a new session.
    pub default: &'static str,
    /// The values that it can have.
    pub ty: ValueType,
    /// The unit of a number.
    pub unit: Option<Unit>,
    /// Who may change it.
    pub access: Access,
    /// What a change does.
    pub effect: Effect,
    /// Whether clients are told about changes.
    pub is_reported: bool,
    /// Whether SHOW ALL and `pg_settings` omit it.
    pub is_hidden: bool,
}

/// The values of a setting.
#[derive(Clone, Copy, PartialEq)]
pub enum ValueType {
    /// `on` or `off`
    Bool,
    /// An integer within these bounds.
    Integer(i32, i32),
    /// A number within these bounds.
    Real(f64, f64),
    /// One of these words.
    Enum(&'static [&'static str]),
    /// A text, which SET may compose of several arguments.
    Text(Option<List>),
}

/// How SET joins several arguments.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum List {
    /// As they are.
    Words,
    /// Quoted where necessary.
    Identifiers,
}

/// Who may change a setting.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// Everyone.
    User,
    /// Superusers.
    Superuser,
    /// Nobody.
    Internal,
}

/// What a change of a setting does.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    /// The same as in PostgreSQL.
    Applied,
    /// Nothing: it tunes performance, or concerns only features that are refused themselves.
    Hint,
    /// It is refused, because the engine always behaves as with the default.
    DefaultOnly,
}

impl Setting {
    /// What SHOW ALL and `pg_settings` say about it.
    pub fn description(&self) -> &'static str {
        match (self.access, self.effect) {
            (Access::Internal, _) => "Cannot be changed.",
            (_, Effect::Applied) => "Takes effect.",
            (_, Effect::Hint) => "Is checked, and has no effect.",
            (_, Effect::DefaultOnly) => "Accepts only its default.",
        }
    }

    /// Whether it mirrors a mode of the current transaction.
    pub fn is_transaction_mode(&self) -> bool {
        matches!(
            self.name,
            "transaction_isolation" | "transaction_read_only" | "transaction_deferrable"
        )
    }

    pub(super) fn is_reset_with_all(&self) -> bool {
        self.access != Access::Internal && !self.is_hidden && !self.is_transaction_mode()
    }

    /// A canonical value as SHOW prints it: in the largest unit that leaves a whole number.
    pub fn show(&self, value: &str) -> String {
        match (self.unit, value.parse::<f64>()) {
            _ if self.name == "seed" => "unavailable".to_owned(),
            (Some(unit), Ok(number)) if number > 0.0 => unit.show(number),
            _ => value.to_owned(),
        }
    }

    /// The minimum and maximum of a number.
    pub fn bounds(&self) -> Option<(String, String)> {
        match self.ty {
            ValueType::Integer(min, max) => Some((min.to_string(), max.to_string())),
            ValueType::Real(min, max) => Some((units::show_real(min), units::show_real(max))),
            ValueType::Bool | ValueType::Enum(_) | ValueType::Text(_) => None,
        }
    }

    /// Checks a value against the type, and returns its canonical form.
    pub(super) fn parse(&self, value: &str) -> SqlResult<String> {
        let switch = || boolean(value).map(|is_on| if is_on { "on" } else { "off" });
        match self.ty {
            ValueType::Bool => switch().map(str::to_owned).ok_or_else(|| {
                let what = format!("parameter \"{}\" requires a Boolean value", self.name);
                SqlError::invalid_value(what)
            }),
            ValueType::Integer(min, max) => {
                // Adding zero turns -0 into 0.
                let number = self.number(value, true)?.round_ties_even() + 0.0;
                self.within(number, min.into(), max.into())
                    .map(|()| number.to_string())
            }
            ValueType::Real(min, max) => {
                let number = self.number(value, false)?;
                self.within(number, min, max).map(|()| units::show_real(number))
            }
            ValueType::Enum(words) => {
                let lower = value.to_ascii_lowercase();
                let word = match lower.as_str() {
                    "true" | "false" | "yes" | "no" | "1" | "0" => switch().unwrap_or_default(),
                    "debug" => "debug2",
                    "info" if self.name == "client_min_messages" => return Ok(lower),
                    "fatal" | "panic" if self.name == "client_min_messages" => "error",
                    word => word,
                };
                match words.contains(&word) {
                    true => Ok(word.to_owned()),
                    false => Err(self
                        .invalid(value)
                        .hint(format!("Available values: {}.", words.join(", ")))),
                }
            }
            ValueType::Text(_) => Ok(value.to_owned()),
        }
    }

    fn number(&self, value: &str, is_integer: bool) -> SqlResult<f64> {
        let (number, suffix) = units::split(value, is_integer).ok_or_else(|| self.invalid(value))?;
        match (suffix, self.unit) {
            ("", _) => Ok(number),
            (_, None) => Err(self.invalid(value)),
            (_, Some(unit)) => unit.convert(number, suffix).ok_or_else(|| {
                self.invalid(value)
                    .hint(format!("Use one of these units: {}.", unit.suffixes()))
            }),
        }
    }

    fn within(&self, number: f64, min: f64, max: f64) -> SqlResult<()> {
        if (min..=max).contains(&number) {
            return Ok(());
        }
        let (min, max) = self.bounds().unwrap_or_default();
        let unit = self
            .unit
            .map(|unit| format!(" {}", unit.name()))
            .unwrap_or_default();
        let name = self.name;
        let what =
            format!("{number}{unit} is outside the valid range for parameter \"{name}\" ({min} .. {max})");
        Err(SqlError::invalid_value(what))
    }

    pub(super) fn invalid(&self, value: &str) -> SqlError {
        let what = format!("invalid value for parameter \"{}\": \"{value}\"", self.name);
        SqlError::invalid_value(what)
    }
}

/// The value of a word that means true or false, or of an unambiguous prefix of one.
pub fn boolean(value: &str) -> Option<bool> {
    let value = value.to_ascii_lowercase();
    let begins = |words: [&str; 4]| words.iter().any(|word| word.starts_with(&value));
    let is_true = begins(["on", "true", "yes", "1"]);
    (is_true != begins(["off", "false", "no", "0"])).then_some(is_true)
}
