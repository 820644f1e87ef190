//! libpq's connection strings: `host=… port=…`, and `postgres://…`.
//!
//! Nothing here reads the environment or a file. No error and no text form shows the password.

mod parameters;

use std::collections::BTreeMap;
use std::fmt;

use meridian_sql_types::{SqlError, SqlResult};

use self::parameters::PARAMETERS;

const DEFAULT_PORT: u16 = 5432;
const MAX_HOSTS: usize = 100;

/// Whether a connection is encrypted, and how the server is verified. Later modes are stricter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SslMode {
    /// Never encrypted.
    Disable,
    /// Encrypted if the server insists.
    Allow,
    /// Encrypted if the server can.
    Prefer,
    /// Encrypted. With `sslrootcert`, like `VerifyCa`.
    Require,
    /// A CA in `sslrootcert` has signed the server's certificate.
    VerifyCa,
    /// That certificate also names the host.
    VerifyFull,
}

/// How to reach a server: those of libpq's parameters that were given, with valid values. An empty
/// value means none, and keeps a default from applying.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Conninfo(BTreeMap<&'static str, String>);

impl Conninfo {
    /// Reads either form.
    pub fn parse(text: &str) -> SqlResult<Self> {
        let uri = text
            .strip_prefix("postgres://")
            .or_else(|| text.strip_prefix("postgresql://"));
        let mut parsed = Self::default();
        for (name, value) in uri.map_or_else(|| pairs(text), uri_pairs)? {
            parsed.set(&name, &value)?;
        }
        Ok(parsed)
    }

    /// The parameters that have an environment variable, each with that.
    pub fn variables() -> impl Iterator<Item = (&'static str, &'static str)> {
        let all = PARAMETERS.iter().map(|(name, variable, _)| (*name, *variable));
        all.filter(|(_, variable)| !variable.is_empty())
    }

    /// The value of a parameter.
    pub fn get(&self, name: &str) -> Option<&str> {
        debug_assert!(PARAMETERS.iter().any(|(known, ..)| *known == name));
        self.0
            .get(name)
            .map(String::as_str)
            .filter(|value| !value.is_empty())
    }

    /// The value of a numeric parameter. A negative one counts as 0.
    pub fn number(&self, name: &str) -> Option<u32> {
        self.get(name).map(|value| value.trim().parse().unwrap_or(0))
    }

    /// The port, if there is only one host.
    pub fn port(&self) -> u16 {
        self.get("port")
            .and_then(|port| port.trim().parse().ok())
            .unwrap_or(DEFAULT_PORT)
    }

    /// `sslmode`, or its default.
    pub fn sslmode(&self) -> SslMode {
        match self.get("sslmode") {
            None if self.get("sslrootcert") == Some("system") => SslMode::VerifyFull,
            Some("disable") => SslMode::Disable,
            Some("allow") => SslMode::Allow,
            Some("prefer") | None => SslMode::Prefer,
            Some("require") => SslMode::Require,
            Some("verify-ca") => SslMode::VerifyCa,
            Some(_) => SslMode::VerifyFull,
        }
    }

    /// Gives a parameter a value, if it takes that.
    pub fn set(&mut self, name: &str, value: &str) -> SqlResult<()> {
        let (name, value) = match (name, value) {
            ("requiressl", "1") | ("ssl", "true") => ("sslmode", "require"),
            ("requiressl", "0") => ("sslmode", "prefer"),
            _ => parameters::checked(name, value)?,
        };
        self.0.insert(name, value.to_owned());
        Ok(())
    }

    /// Sets a parameter unless it was given.
    pub fn set_default(&mut self, name: &str, value: &str) -> SqlResult<()> {
        if !self.0.contains_key(name) {
            // An old name stands for another parameter, which may have been given.
            let mut default = Self::default();
            default.set(name, value)?;
            self.inherit(&default);
        }
        Ok(())
    }

    /// Takes the parameters that were not given from another string.
    pub fn inherit(&mut self, defaults: &Self) {
        for (name, value) in &defaults.0 {
            self.0.entry(name).or_insert_with(|| value.clone());
        }
    }

    /// Forgets a parameter.
    pub fn remove(&mut self, name: &str) {
        self.0.remove(name);
    }

    /// A string for each of its hosts. Fails if its parameters do not fit together.
    pub fn hosts(&self) -> SqlResult<Vec<Self>> {
        if self.get("service").is_some() {
            return Err(SqlError::unsupported("a service file on a SQL node")
                .hint("Write its parameters into the connection string."));
        }
        if self.get("sslrootcert") == Some("system") && self.sslmode() < SslMode::VerifyFull {
            return Err(malformed("sslrootcert=system needs sslmode=verify-full"));
        }
        if self.get("sslnegotiation") == Some("direct") && self.sslmode() < SslMode::Require {
            return Err(malformed("sslnegotiation=direct needs at least sslmode=require"));
        }
        let list = |name| self.get(name).into_iter().flat_map(|list| list.split(','));
        let count = list("host").count().max(list("hostaddr").count()).max(1);
        if count > MAX_HOSTS {
            return Err(malformed(&format!("it has more than {MAX_HOSTS} hosts")));
        }
        let mut hosts = vec![self.clone(); count];
        for name in ["host", "hostaddr", "port"] {
            let values = list(name).count();
            if values != count && values > usize::from(name == "port") {
                return Err(malformed(&format!(
                    "\"{name}\" has {values} values for {count} hosts"
                )));
            }
            for (host, value) in hosts.iter_mut().zip(list(name)) {
                host.0.insert(name, value.to_owned());
            }
        }
        Ok(hosts)
    }
}

/// `name=value`, without the password.
impl fmt::Display for Conninfo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shown = PARAMETERS.iter().filter_map(|(name, ..)| {
            let value = self.0.get(name).filter(|_| *name != "password")?;
            if value.is_empty() || value.contains(|c: char| c.is_whitespace() || c == '\\' || c == '\'') {
                return Some(format!(
                    "{name}='{}'",
                    value.replace('\\', "\\\\").replace('\'', "\\'")
                ));
            }
            Some(format!("{name}={value}"))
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
    SqlError::syntax(format!("invalid connection string syntax: {what}"))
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

/// `[user[:password]@][host][:port][,…][/dbname][?name=value[&…]]`
fn uri_pairs(text: &str) -> SqlResult<Vec<(String, String)>> {
    let (login, rest) = match text.split_once('@') {
        Some((login, rest)) if !login.contains('/') => (login, rest),
        _ => ("", text),
    };
    let (user, password) = login.split_once(':').unwrap_or((login, ""));
    let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
    let (address, dbname) = rest.split_once('/').unwrap_or((rest, ""));
    let (hosts, ports): (Vec<&str>, Vec<&str>) = address.split(',').map(host_and_port).unzip();
    let hosts = hosts.join(",");
    let ports = ports.join(",");
    let mut all = vec![
        ("user", user),
        ("password", password),
        ("host", &hosts),
        ("port", &ports),
        ("dbname", dbname),
    ];
    all.retain(|(_, value)| !value.is_empty());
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

fn host_and_port(address: &str) -> (&str, &str) {
    match address.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        Some((host, port)) => (host, port.trim_start_matches(':')),
        None => address.split_once(':').unwrap_or((address, "")),
    }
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
            let mut parsed = Conninfo::parse(text)?;
            assert_eq!(parsed.get("password"), Some(r"s3 \"));
            let shown = format!("{parsed:?}");
            assert_eq!(shown, r"host=::1 port=7 dbname='a b' user='o\'x' sslmode=require");
            parsed.remove("password");
            assert_eq!(Conninfo::parse(&shown)?, parsed);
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
            ("password=secret sslmode=verify", "42601"),
            ("password=secret gssencmode=require", "0A000"),
            ("sslpassword=secret", "0A000"),
        ];
        for (text, code) in cases {
            let error = Conninfo::parse(text).err();
            assert_eq!(error.as_ref().map(|error| error.code), Some(code), "{text}");
            assert!(!format!("{error:?}").contains("secret"), "{text}");
        }
    }
}
