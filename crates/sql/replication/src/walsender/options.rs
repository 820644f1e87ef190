//! The options of `pgoutput`.

use meridian_sql_types::error::state;
use meridian_sql_types::{SqlError, SqlResult};

use super::command::{Options, is_on, names};

/// What a consumer wants to be sent.
#[derive(Debug)]
pub struct Output {
    pub(super) publications: Vec<String>,
    pub(super) is_binary: bool,
}

impl Output {
    /// Checks the options.
    pub fn of(options: &Options) -> SqlResult<Self> {
        let invalid = |what: &str| SqlError::new(state::INVALID_PARAMETER_VALUE, what);
        let (mut version, mut publications) = (0, None);
        let mut is_binary = false;
        for (name, value) in options {
            match (name.as_str(), value.as_deref()) {
                ("proto_version", value) => {
                    let number = value.and_then(|value| value.parse::<u32>().ok());
                    version = number.ok_or_else(|| invalid("invalid proto_version"))?;
                }
                ("publication_names", value) => {
                    let read = names(value.unwrap_or_default());
                    publications = Some(read.map_err(|_| invalid("invalid publication_names syntax"))?);
                }
                // They allow messages for which there is no cause: transactions are read only
                // after their commit, and `pg_logical_emit_message` does not exist.
                ("streaming", Some("parallel")) => {}
                ("streaming" | "messages", value) => _ = is_on(name, value)?,
                ("binary", value) => is_binary = is_on(name, value)?,
                ("two_phase", value) if !is_on(name, value)? => {}
                ("origin", Some("any")) => {}
                ("two_phase" | "origin", _) => {
                    let error = SqlError::unsupported(format!("the pgoutput option {name}"));
                    return Err(error.hint("Leave it at its default."));
                }
                _ => return Err(invalid(&format!("unrecognized pgoutput option: {name}"))),
            }
        }
        // The later versions only add such messages.
        if !(1..=4).contains(&version) {
            let what = format!("client sent proto_version={version} but we only support protocols 1 to 4");
            return Err(SqlError::new(state::FEATURE_NOT_SUPPORTED, what));
        }
        let publications = publications.ok_or_else(|| invalid("publication_names parameter missing"))?;
        Ok(Self {
            publications,
            is_binary,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with(name: &str, value: &str) -> SqlResult<Vec<String>> {
        let all = [
            ("proto_version", "3"),
            ("publication_names", "a,\"B\""),
            (name, value),
        ];
        let all = all.map(|(name, value)| (name.to_owned(), Some(value.to_owned())));
        Output::of(&all.to_vec()).map(|output| output.publications)
    }

    #[test]
    fn options_without_their_effect_are_refused() {
        assert_eq!(with("binary", "false").unwrap(), ["a", "B"]);
        assert!(with("streaming", "on").is_ok());
        assert!(with("streaming", "parallel").is_ok());
        assert!(with("proto_version", "4").is_ok());
        for (name, value, code) in [
            ("two_phase", "true", "0A000"),
            ("origin", "none", "0A000"),
            ("proto_version", "5", "0A000"),
            ("publication_names", "", "22023"),
            ("other", "1", "22023"),
        ] {
            assert_eq!(with(name, value).unwrap_err().code, code, "{name}");
        }
    }
}
