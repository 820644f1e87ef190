//! Locations, names and type names.

use std::fmt::{self, Display, Formatter};

use meridian_sql_types::keywords::quote_identifier;
use meridian_sql_types::{SqlError, SqlResult};

use super::Expr;

/// A byte offset in the text that was parsed. All locations are equal, so that trees compare by
/// their structure.
#[derive(Debug, Clone, Copy)]
pub struct Location(pub u32);

impl Location {
    /// For nodes that come from no text.
    pub const NONE: Self = Self(u32::MAX);

    /// The position for `SqlError::at`, in characters from 1. It takes linear time.
    pub fn position(self, text: &str) -> Option<u32> {
        let before = text.get(..self.0 as usize)?;
        u32::try_from(before.chars().count() + 1).ok()
    }
}

impl Default for Location {
    fn default() -> Self {
        Self::NONE
    }
}

impl PartialEq for Location {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

/// An identifier. `Display` quotes it where necessary.
#[derive(Debug, Clone, PartialEq)]
pub struct Ident {
    pub value: String,
    pub location: Location,
}

impl Ident {
    pub fn new(value: impl Into<String>) -> Self {
        Self {
            value: value.into(),
            location: Location::NONE,
        }
    }
}

impl Display for Ident {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str(&quote_identifier(&self.value))
    }
}

/// `[[database.]schema.]name`. `Display` quotes the parts where necessary.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct QualifiedName {
    pub database: Option<String>,
    pub schema: Option<String>,
    pub name: String,
    pub location: Location,
}

impl QualifiedName {
    pub fn new(schema: Option<&str>, name: impl Into<String>) -> Self {
        Self {
            database: None,
            schema: schema.map(str::to_owned),
            name: name.into(),
            location: Location::NONE,
        }
    }

    /// The name with these parts, of which there may be three.
    pub fn of_parts(mut parts: Vec<String>) -> SqlResult<Self> {
        if parts.len() > 3 {
            let what = format!(
                "improper qualified name (too many dotted names): {}",
                parts.join(".")
            );
            return Err(SqlError::syntax(what));
        }
        Ok(Self {
            name: parts.pop().unwrap_or_default(),
            schema: parts.pop(),
            database: parts.pop(),
            location: Location::NONE,
        })
    }

    /// The parts joined by dots and without quotes, as messages show them.
    pub fn dotted(&self) -> String {
        let parts = [self.database.as_deref(), self.schema.as_deref(), Some(&self.name)];
        parts.into_iter().flatten().collect::<Vec<_>>().join(".")
    }
}

impl Display for QualifiedName {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        for part in self.database.iter().chain(&self.schema) {
            write!(f, "{}.", quote_identifier(part))?;
        }
        f.write_str(&quote_identifier(&self.name))
    }
}

/// `[ONLY] name [*]`
#[derive(Debug, Clone, PartialEq)]
pub struct Relation {
    pub name: QualifiedName,
    pub only: bool,
}

/// `AS name [(columns)]`
#[derive(Debug, Clone, PartialEq)]
pub struct Alias {
    pub name: Ident,
    pub columns: Vec<Ident>,
}

/// The name of a type. The standard's spellings become names in `pg_catalog`: `integer` is
/// `pg_catalog.int4`, `float(10)` is `pg_catalog.float4`, and `char` is `pg_catalog.bpchar(1)`.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct TypeName {
    pub name: QualifiedName,
    /// The type modifiers in parentheses. For an interval, the precision of its seconds.
    pub modifiers: Vec<Expr>,
    /// The first and the last field of an interval, which are the same in `INTERVAL DAY`.
    pub interval_fields: Option<(IntervalField, IntervalField)>,
    /// One entry for each `[]` or `[n]`.
    pub array_bounds: Vec<Option<i32>>,
    pub setof: bool,
}

impl TypeName {
    pub fn new(name: QualifiedName) -> Self {
        Self {
            name,
            ..Self::default()
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum IntervalField {
    Year,
    Month,
    Day,
    Hour,
    Minute,
    Second,
}

impl Display for IntervalField {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Year => "YEAR",
            Self::Month => "MONTH",
            Self::Day => "DAY",
            Self::Hour => "HOUR",
            Self::Minute => "MINUTE",
            Self::Second => "SECOND",
        })
    }
}
