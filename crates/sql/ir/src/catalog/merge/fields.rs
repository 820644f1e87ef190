//! A three-way merge of descriptors in their stored form, field by field.
//!
//! Invariant: a value that one side has changed is in the result. If both have changed it, there is
//! no result. A list of privileges is one value, so a merge never brings back a revoked one.
//! Whether changes of different fields fit together is for the caller to decide.

use std::collections::BTreeSet;

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};

use crate::catalog::conversions::Conversion;

/// The descriptor with both changes. Fields that are not stored get their defaults.
pub(super) fn merge<T: Serialize + DeserializeOwned>(base: &T, ours: &T, theirs: &T) -> Option<T> {
    let [base, ours, theirs] = [base, ours, theirs].map(|version| serde_json::to_value(version).ok());
    let merged = merge_field("", [&base?, &ours?, &theirs?])?;
    T::deserialize(&merged).ok()
}

/// The version that has changed, unless both have.
pub(super) fn changed<T: PartialEq>([base, ours, theirs]: [T; 3]) -> Option<T> {
    match ours == base {
        true => Some(theirs),
        false => (theirs == base).then_some(ours),
    }
}

/// A missing field is null.
fn merge_field(name: &str, versions: [&Value; 3]) -> Option<Value> {
    if name == "conversions" {
        return Some(merge_conversions(versions));
    }
    if let Some(value) = changed(versions) {
        return Some(value.clone());
    }
    match name {
        // The columns of an index have no id.
        "columns" if versions[0][0]["id"].is_null() => merge_positions(versions),
        "columns" | "attributes" => merge_list(&["id"], versions),
        "indexes" | "checks" | "triggers" | "policies" | "extensions" | "publications" => {
            merge_list(&["oid"], versions)
        }
        "part_comments" => merge_list(&["oid", "is_constraint"], versions),
        "default_grants" => merge_list(&["owner", "kind"], versions),
        "granted" => None,
        // This map is missing while it is empty.
        "built_in_grants" => merge_record(versions),
        _ if versions.into_iter().all(Value::is_object) => merge_record(versions),
        _ => None,
    }
}

/// Those of both sides: one may have removed the last use of a conversion that the other's new
/// definition makes too. A side without a record may have added any.
fn merge_conversions([_, ours, theirs]: [&Value; 3]) -> Value {
    if ours.is_null() && theirs.is_null() {
        return Value::Null;
    }
    let lists = [ours, theirs].into_iter().filter_map(Value::as_array);
    let unknown = (ours.is_null() || theirs.is_null()).then(|| json!(Conversion::ANY));
    lists.flatten().cloned().chain(unknown).collect()
}

fn merge_record(versions: [&Value; 3]) -> Option<Value> {
    let records = versions.into_iter().filter_map(Value::as_object);
    let names: BTreeSet<&String> = records.flat_map(Map::keys).collect();
    let mut merged = Map::new();
    for name in names {
        let value = merge_field(name, versions.map(|record| &record[name]))?;
        if !value.is_null() {
            merged.insert(name.clone(), value);
        }
    }
    Some(Value::Object(merged))
}

fn merge_positions(versions: [&Value; 3]) -> Option<Value> {
    let [base, ours, theirs] = versions.map(|list| list.as_array().map(Vec::len));
    let count = base.filter(|_| ours == base && theirs == base)?;
    (0..count)
        .map(|position| merge_field("", versions.map(|list| &list[position])))
        .collect()
}

/// `identity`: the fields that tell a list's parts apart. Items that agree in them are one part.
fn merge_list(identity: &[&str], versions: [&Value; 3]) -> Option<Value> {
    let lists = versions.map(|list| list.as_array().map(Vec::as_slice).unwrap_or_default());
    let key_of = |item: &Value| Value::from_iter(identity.iter().map(|name| item[*name].clone())).to_string();
    let keys = lists.map(|list| list.iter().map(key_of).collect::<Vec<_>>());
    let [base, ours, theirs] = &keys;
    let (first, second) = if theirs == base {
        (ours, theirs)
    } else {
        (theirs, ours)
    };
    let (mut merged, mut seen) = (Vec::new(), BTreeSet::new());
    for key in first
        .iter()
        .chain(second)
        .chain(base)
        .filter(|key| seen.insert(*key))
    {
        let parts: [Vec<&Value>; 3] = std::array::from_fn(|side| {
            let items = lists[side].iter().zip(&keys[side]);
            items
                .filter(|(_, own)| *own == key)
                .map(|(item, _)| item)
                .collect()
        });
        match parts.each_ref().map(Vec::as_slice) {
            [[base], [ours], [theirs]] => merged.push(merge_field("", [*base, *ours, *theirs])?),
            parts => merged.extend(changed(parts)?.iter().copied().cloned()),
        }
    }
    Some(Value::Array(merged))
}
