//! `[cluster.sql]`: the defaults of SQL settings.

use serde::de::Error;
use serde::{Deserialize, Deserializer};
use toml::{Table, Value};

/// Reads the section, and checks each value as `SET` does.
pub(super) fn settings<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Vec<(String, String)>, D::Error> {
    let mut all = Vec::new();
    flatten("", Table::deserialize(deserializer)?, &mut all).map_err(D::Error::custom)?;
    Ok(all)
}

/// TOML reads a name with a dot as a nested table.
fn flatten(prefix: &str, table: Table, all: &mut Vec<(String, String)>) -> Result<(), String> {
    for (key, value) in table {
        let name = format!("{prefix}{key}");
        let value = match value {
            Value::Table(inner) => {
                flatten(&format!("{name}."), inner, all)?;
                continue;
            }
            Value::String(text) => text,
            Value::Boolean(is_on) => is_on.to_string(),
            Value::Integer(number) => number.to_string(),
            Value::Float(number) => number.to_string(),
            Value::Array(_) | Value::Datetime(_) => {
                return Err(format!("{name}: write the value as one text in quotes"));
            }
        };
        meridian_sql_gateway::check_default(&name, &value).map_err(|error| error.message.clone())?;
        all.push((name, value));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::config::File;

    fn read(lines: &str) -> Result<Vec<String>, String> {
        let settings = File::parse(&format!("[cluster.sql]\n{lines}"))?.cluster.sql;
        Ok(settings
            .iter()
            .map(|(name, value)| format!("{name}={value}"))
            .collect())
    }

    #[test]
    fn names_may_have_dots_and_values_any_simple_type() {
        let lines = "'app.tenant' = 'a'\nlock_timeout = 500\nmeridian.read_committed = true";
        let expected = ["app.tenant=a", "lock_timeout=500", "meridian.read_committed=true"];
        assert_eq!(read(lines).unwrap(), expected);
    }

    #[test]
    fn mistakes_name_the_setting() {
        for (line, named) in [
            ("meridian.read_commited = true", "meridian.read_commited"),
            ("lock_timeout = 'soon'", "lock_timeout"),
            ("search_path = ['a', 'b']", "search_path"),
        ] {
            let said = read(line).unwrap_err();
            assert!(said.lines().last().unwrap().contains(named), "{said}");
        }
    }
}
