//! Turns a JSON object into a record.

use super::columns::{self, REST, means_key, means_value, named};
use super::members::{self, Members};
use super::problem::{Place, Problem, excerpt, listed};
use super::{Notes, Options, Record, from_base64};

/// The names of the fields with keys and values.
pub(super) struct Fields {
    key: String,
    value: String,
}

/// Whether there is a field of this name, plain or encoded.
pub(super) fn has(names: &[String], name: &str) -> bool {
    !named(names, name).is_empty() || names.contains(&format!("{name}_base64"))
}

impl Fields {
    /// Chooses among the names of the first record.
    pub(super) fn choose(
        names: &[String],
        options: &Options,
        place: Place,
        notes: &mut Notes,
    ) -> Result<Self, Problem> {
        let (key, value) = (options.key_name(), options.value_name());
        // Unlike a header, a record may lack a field. Then no other field must take its place.
        let is_settled = match (has(names, key), value == REST || has(names, value)) {
            (true, true) => true,
            _ if names.len() < 2 || options.key.is_some() && options.value.is_some() => true,
            _ if options.key.is_some() || options.value.is_some() => false,
            (true, false) => !names.iter().any(|name| means_value(name)),
            (false, true) => !names
                .iter()
                .any(|name| means_key(name) || name.eq_ignore_ascii_case("name")),
            (false, false) => false,
        };
        if is_settled {
            return Ok(Self {
                key: key.to_owned(),
                value: value.to_owned(),
            });
        }
        let chosen = columns::choose(names, options, place, notes)?;
        let (key, value) = (
            names[chosen.key].as_str(),
            chosen.value.map_or(REST, |at| &names[at]),
        );
        // The order of fields means nothing: many programs sort them.
        if options.key.is_none() && options.value.is_none() && !means_key(key) && !means_value(value) {
            notes.take();
            return Err(Problem::new(
                place,
                format!("either field may hold the keys: {}", listed(names)),
            )
            .remedy("if it is the first", &[("--key", key), ("--value", value)])
            .remedy("if it is the second", &[("--key", value), ("--value", key)]));
        }
        Ok(Self {
            key: key.to_owned(),
            value: value.to_owned(),
        })
    }

    /// The record at the start of a text and its size, if it is as `export` writes it. Most are,
    /// and this parses them in one pass instead of three.
    pub(super) fn exported(&self, text: &[u8]) -> Option<(Record, usize)> {
        #[derive(serde::Deserialize)]
        #[serde(deny_unknown_fields)]
        struct Exported {
            key: String,
            value: String,
        }
        if self.key != "key" || self.value != "value" || !text.starts_with(b"{") {
            return None;
        }
        let mut values = serde_json::Deserializer::from_slice(text).into_iter();
        let Exported { key, value } = values.next()?.ok()?;
        Some((
            Record::checked(key.into(), value.into()).ok()?,
            values.byte_offset(),
        ))
    }

    pub(super) fn record(&self, members: &Members<'_>, notes: &mut Notes) -> Result<Record, String> {
        let (key_at, key) = field(members, &self.key, "--key")?;
        let others = (0..members.names.len()).filter(|at| *at != key_at);
        if self.value == REST {
            let rest = others.map(|at| (&members.names[at], members::compact(members.values[at])));
            return Record::checked(key, members::object(rest).into_bytes());
        }
        let (value_at, value) = field(members, &self.value, "--value")?;
        for at in others.filter(|at| *at != value_at && members.values[*at] != "null") {
            let name = excerpt(&members.names[at]);
            notes.once(&name, || {
                format!("ignored field: {name} (--value '*' stores all)")
            });
        }
        Record::checked(key, value)
    }
}

/// The position and the content of a field. `null` counts as no value.
fn field(members: &Members<'_>, name: &str, option: &str) -> Result<(usize, Vec<u8>), String> {
    let Members { names, values } = members;
    let is_set = |at: &usize| values[*at] != "null";
    let present = named(names, name);
    let encoded = (0..names.len()).filter(|at| names[*at].strip_suffix("_base64") == Some(name));
    let mut found = present.iter().copied().chain(encoded).filter(is_set);
    match (found.next(), found.next()) {
        (Some(at), None) if present.contains(&at) => Ok((at, members::stored(values[at])?.into_bytes())),
        (Some(at), None) => Ok((at, from_base64(name, &members::stored(values[at])?)?)),
        (Some(first), Some(second)) => Err(format!(
            "the record has both {} and {}",
            names[first], names[second]
        )),
        (None, _) if !present.is_empty() => Err(format!("the field {name} is null")),
        (None, _) if names.len() < 2 => Err(format!("the record has no field {name}")),
        (None, _) => Err(format!(
            "the record has no field {name}; {option} chooses another of: {}",
            listed(names)
        )),
    }
}
