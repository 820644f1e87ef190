//! The options of views.

use super::View;
use meridian_sql_types::settings::boolean;
use meridian_sql_types::{SqlError, SqlResult};

const BARRIER: &str = "security_barrier";
const INVOKER: &str = "security_invoker";
const CHECK_OPTION: &str = "check_option";

impl View {
    /// Gives an option a value, in lower case.
    pub fn set_option(&mut self, name: String, value: String) -> SqlResult<()> {
        let wrong = match name.as_str() {
            BARRIER | INVOKER if boolean(&value).is_none() => {
                format!("invalid value for boolean option \"{name}\": {value}")
            }
            CHECK_OPTION if !["local", "cascaded"].contains(&value.as_str()) => {
                format!("invalid value for enum option \"{name}\": {value}")
            }
            BARRIER | INVOKER | CHECK_OPTION => {
                self.options.retain(|(known, _)| *known != name);
                self.options.push((name, value));
                return Ok(());
            }
            _ => format!("unrecognized parameter \"{name}\""),
        };
        Err(SqlError::invalid_value(wrong))
    }

    fn option(&self, name: &str) -> Option<&str> {
        let found = self.options.iter().find(|(known, _)| known == name);
        found.map(|(_, value)| value.as_str())
    }

    /// Whether predicates of queries must not see the rows that it leaves out.
    pub fn is_security_barrier(&self) -> bool {
        self.option(BARRIER).and_then(boolean) == Some(true)
    }

    /// Whether its query needs the privileges of the session's user instead of its owner's.
    pub fn is_security_invoker(&self) -> bool {
        self.option(INVOKER).and_then(boolean) == Some(true)
    }

    /// WITH CHECK OPTION: `local` or `cascaded`.
    pub fn check_option(&self) -> Option<&str> {
        self.option(CHECK_OPTION)
    }
}
