//! libpq's connection strings: `host=… port=…`, and `postgres://…`.
//!
//! They name one server that is reached by TCP. Neither the environment nor default files add to
//! them. No error and no text form shows the password.

use std::fmt;

use crate::error::state;
use crate::{SqlError, SqlResult};

const DEFAULT_PORT: u16 = 5432;

/// The other parameters of libpq.
const UNSUPPORTED: &str = "channel_binding client_encoding fallback_application_name gssencmode gsslib \
    keepalives keepalives_count keepalives_idle keepalives_interval krbsrvname passfile replication \
    requirepeer service ssl_max_protocol_version ssl_min_protocol_version sslcompression sslcrl \
    sslcrldir sslpassword sslsni target_session_attrs tcp_user_timeout";

/// Whether a connection is encrypted, and how the server is verified.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SslMode {
    /// Never encrypted.
    Disable,
    /// Encrypted if the server can.
    #[default]
    Prefer,
    /// Encrypted. With `sslrootcert`, like `VerifyCa`.
    Require,
    /// A CA in `sslrootcert` has signed the server's certificate.
    VerifyCa,
    /// That certificate also names the host.
    VerifyFull,
}

const SSL_MODES: [(&str, SslMode); 5] = [
    ("disable", SslMode::Disable),
    ("prefer", SslMode::Prefer),
    ("require", SslMode::Require),
    ("verify-ca", SslMode::VerifyCa),
    ("verify-full", SslMode::VerifyFull),
];

/// How to reach a server. The fields are libpq's parameters.
#[allow(missing_docs)]
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Conninfo {
    /// Empty if none was given.
    pub host: String,
    pub hostaddr: Option<String>,
    pub port: u16,
    pub dbname: Option<String>,
    pub user: Option<String>,
    pub password: Option<String>,
    pub options: Option<String>,
    pub application_name: Option<String>,
    /// In seconds; 0: none.
    pub connect_timeout: Option<u32>,
    pub sslmode: SslMode,
    pub sslrootcert: Option<String>,
    pub sslcert: Option<String>,
    pub sslkey: Option<String>,
}

impl Conninfo {
    /// Reads either form.
    pub fn parse(text: &str) -> SqlResult<Self> {
        let uri = text
            .strip_prefix("postgres://")
            .or_else(|| text.strip_prefix("postgresql://"));
        let mut parsed = Self {
            port: DEFAULT_PORT,
            ..Self::default()
        };
        for (name, value) in uri.map_or_else(|| pairs(text), uri_pairs)? {
            parsed.set(&name, value)?;
        }
        Ok(parsed)
    }

    fn set(&mut self, name: &str, value: String) -> SqlResult<()> {
        let invalid = || malformed(&format!("invalid value for \"{name}\""));
        let slot = match name {
            "host" | "hostaddr" | "port" if value.contains(',') => {
                return Err(SqlError::unsupported("a connection string with several hosts"));
            }
            "host" if value.starts_with(['/', '@']) => {
                return Err(SqlError::unsupported("a connection through a Unix socket").hint("Use TCP."));
            }
            "host" => {
                self.host = value;
                return Ok(());
            }
            "port" if value.is_empty() => return Ok(()),
            "port" => {
                self.port = value.parse().map_err(|_| invalid())?;
                return Ok(());
            }
            "connect_timeout" => {
                self.connect_timeout = Some(value.parse().map_err(|_| invalid())?);
                return Ok(());
            }
            "sslmode" if value == "allow" => return Err(SqlError::unsupported("sslmode=allow")),
            "sslmode" => {
                let found = SSL_MODES.into_iter().find(|(known, _)| *known == value);
                self.sslmode = found.ok_or_else(invalid)?.1;
                return Ok(());
            }
            "hostaddr" => &mut self.hostaddr,
            "dbname" => &mut self.dbname,
            "user" => &mut self.user,
            "password" => &mut self.password,
            "options" => &mut self.options,
            "application_name" => &mut self.application_name,
            "sslrootcert" => &mut self.sslrootcert,
            "sslcert" => &mut self.sslcert,
            "sslkey" => &mut self.sslkey,
            _ if UNSUPPORTED.split_whitespace().any(|known| known == name) => {
                return Err(SqlError::unsupported(format!("the connection option \"{name}\"")));
            }
            // Its name may be the rest of a password that lacks quotes.
            _ => return Err(malformed("it has an unknown option")),
        };
        *slot = Some(value).filter(|value| !value.is_empty());
        Ok(())
    }
}

/// `name=value`, without the password.
impl fmt::Display for Conninfo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mode = SSL_MODES
            .into_iter()
            .find(|(_, mode)| *mode == self.sslmode && *mode != SslMode::default());
        let all = [
            ("host", Some(self.host.clone()).filter(|host| !host.is_empty())),
            ("hostaddr", self.hostaddr.clone()),
            ("port", (self.port != DEFAULT_PORT).then(|| self.port.to_string())),
            ("dbname", self.dbname.clone()),
            ("user", self.user.clone()),
            ("options", self.options.clone()),
            ("application_name", self.application_name.clone()),
            (
                "connect_timeout",
                self.connect_timeout.map(|time| time.to_string()),
            ),
            ("sslmode", mode.map(|(name, _)| name.to_owned())),
            ("sslrootcert", self.sslrootcert.clone()),
            ("sslcert", self.sslcert.clone()),
            ("sslkey", self.sslkey.clone()),
        ];
        let shown = all.into_iter().filter_map(|(name, value)| {
            let value = value?;
            Some(
                match value.contains(|c: char| c.is_whitespace() || c == '\\' || c == '\'') {
                    true => format!("{name}='{}'", value.replace('\\', "\\\\").replace('\'', "\\'")),
                    false => format!("{name}={value}"),
                },
            )
        });
        f.write_str(&shown.collect::<Vec<_>>().join(" "))
    }
}

impl fmt::Debug for Conninfo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

fn malformed(what: &str) -> SqlError {
    SqlError::new(
        state::SYNTAX_ERROR,
        format!("invalid connection string syntax: {what}"),
    )
    .hint("Write host=… port=… dbname=… user=… password=…, or postgres://user:password@host:port/dbname.")
}

fn pairs(text: &str) -> SqlResult<Vec<(String, String)>> {
    let (mut all, mut rest) = (Vec::new(), text.trim_start());
    while !rest.is_empty() {
        let (name, after) = rest
            .split_once('=')
            .ok_or_else(|| malformed("\"=\" is missing"))?;
        let after = after.trim_start();
        let quoted = after.strip_prefix('\'');
        let (mut value, mut chars) = (String::new(), quoted.unwrap_or(after).chars());
        loop {
            match chars.next() {
                None if quoted.is_some() => return Err(malformed("a quote is not closed")),
                None => break,
                Some('\'') if quoted.is_some() => break,
                Some(c) if c.is_ascii_whitespace() && quoted.is_none() => break,
                Some('\\') => value.extend(chars.next()),
                Some(c) => value.push(c),
            }
        }
        all.push((name.trim_end().to_owned(), value));
        rest = chars.as_str().trim_start();
    }
    Ok(all)
}

/// `[user[:password]@][host][:port][/dbname][?name=value[&…]]`
fn uri_pairs(text: &str) -> SqlResult<Vec<(String, String)>> {
    let (login, rest) = match text.split_once('@') {
        Some((login, rest)) if !login.contains('/') => (login, rest),
        _ => ("", text),
    };
    let (user, password) = login.split_once(':').unwrap_or((login, ""));
    let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
    let (address, dbname) = rest.split_once('/').unwrap_or((rest, ""));
    let (host, port) = match address.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        Some((host, port)) => (host, port.trim_start_matches(':')),
        None => address.split_once(':').unwrap_or((address, "")),
    };
    let mut all = vec![
        ("user", user),
        ("password", password),
        ("host", host),
        ("port", port),
        ("dbname", dbname),
    ];
    for pair in query.split('&').filter(|pair| !pair.is_empty()) {
        all.push(
            pair.split_once('=')
                .ok_or_else(|| malformed("\"=\" is missing"))?,
        );
    }
    all.into_iter()
        .map(|(name, value)| Ok((name.to_owned(), percent_decoded(value)?)))
        .collect()
}

fn percent_decoded(text: &str) -> SqlResult<String> {
    let invalid = || malformed("a percent-encoded character is not valid");
    let mut parts = text.split('%');
    let mut bytes = parts.next().unwrap_or_default().as_bytes().to_vec();
    for part in parts {
        let (digits, rest) = part.split_at_checked(2).ok_or_else(invalid)?;
        bytes.push(u8::from_str_radix(digits, 16).map_err(|_| invalid())?);
        bytes.extend_from_slice(rest.as_bytes());
    }
    String::from_utf8(bytes).map_err(|_| invalid())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_forms_are_read_and_shown_without_the_password() -> SqlResult<()> {
        let forms = [
            r"host = ::1 port=7 dbname='a b' user=o\'x password='s3 \\' sslmode=require",
            "postgres://o'x:s3%20%5c@[::1]:7/a%20b?sslmode=require",
        ];
        for text in forms {
            let parsed = Conninfo::parse(text)?;
            assert_eq!(parsed.password.as_deref(), Some(r"s3 \"));
            let shown = format!("{parsed:?}");
            assert_eq!(shown, r"host=::1 port=7 dbname='a b' user='o\'x' sslmode=require");
            let without = Conninfo {
                password: None,
                ..parsed
            };
            assert_eq!(Conninfo::parse(&shown)?, without);
        }
        Ok(())
    }

    #[test]
    fn errors_do_not_show_the_password() {
        let cases = [
            ("password=my secret", "42601"),
            ("password=my secret=1", "42601"),
            ("password='secret", "42601"),
            ("postgres://u:secret/@h", "42601"),
            ("postgres://u:secret%@h", "42601"),
            ("password=secret host=a,b", "0A000"),
            ("password=secret host=/run", "0A000"),
            ("sslpassword=secret", "0A000"),
        ];
        for (text, code) in cases {
            let error = Conninfo::parse(text).err();
            assert_eq!(error.as_ref().map(|error| error.code), Some(code), "{text}");
            assert!(!format!("{error:?}").contains("secret"), "{text}");
        }
    }
}
