//! What statements of missing features do.

use meridian_sql_types::error::state;
use meridian_sql_types::{SqlError, SqlResult};

use super::{Unsupported, UnsupportedObject};

impl Unsupported {
    /// The command tag and a notice if `IF EXISTS` lets the statement do nothing, and otherwise its
    /// error.
    pub fn outcome(&self) -> SqlResult<(String, SqlError)> {
        let Some(UnsupportedObject {
            kind,
            name,
            table,
            if_exists,
        }) = &self.object
        else {
            return Err(SqlError::unsupported(&self.tag));
        };
        let name = format!("\"{name}\"");
        let code = match *kind {
            "foreign table" => state::UNDEFINED_TABLE,
            _ => state::UNDEFINED_OBJECT,
        };
        if self.tag.starts_with("CREATE") {
            return Err(SqlError::unsupported(format!("the {kind} {name}")));
        }
        let message = match table {
            Some(table) if *kind == "rule" => format!("rule {name} for relation \"{table}\" does not exist"),
            Some(table) => format!("{kind} {name} for table \"{table}\" does not exist"),
            None => format!("{kind} {name} does not exist"),
        };
        if !if_exists {
            return Err(SqlError::new(code, message));
        }
        Ok((
            self.tag.clone(),
            SqlError::new("00000", format!("{message}, skipping")),
        ))
    }
}
