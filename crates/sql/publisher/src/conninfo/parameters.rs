//! The parameters of libpq 18, and the values that each takes.

use meridian_sql_types::{SqlError, SqlResult};

use super::malformed;

/// The methods that `require_auth` can name.
const METHODS: &str = "password md5 gss sspi scram-sha-256 oauth none";
const TLS_VERSIONS: Values = Values::Choice("TLSv1 TLSv1.1 TLSv1.2 TLSv1.3");
const PROTOCOL_VERSIONS: Values = Values::Choice("3.0 3.2 latest");
const PREFERENCE: Values = Values::Choice("disable prefer require");

#[derive(Clone, Copy)]
pub(super) enum Values {
    Text,
    Integer,
    Ports,
    Methods,
    /// One of these words.
    Choice(&'static str),
    Unsupported,
}

/// Each name with its environment variable, in the order in which they are shown.
#[rustfmt::skip]
pub(super) const PARAMETERS: &[(&str, &str, Values)] = &[
    ("host", "PGHOST", Values::Text),
    ("hostaddr", "PGHOSTADDR", Values::Text),
    ("port", "PGPORT", Values::Ports),
    ("dbname", "PGDATABASE", Values::Text),
    ("user", "PGUSER", Values::Text),
    ("password", "PGPASSWORD", Values::Text),
    ("passfile", "PGPASSFILE", Values::Text),
    ("service", "PGSERVICE", Values::Text),
    ("options", "PGOPTIONS", Values::Text),
    ("application_name", "PGAPPNAME", Values::Text),
    ("fallback_application_name", "", Values::Text),
    ("connect_timeout", "PGCONNECT_TIMEOUT", Values::Integer),
    ("sslmode", "PGSSLMODE", Values::Choice("disable allow prefer require verify-ca verify-full")),
    ("sslrootcert", "PGSSLROOTCERT", Values::Text),
    ("sslcert", "PGSSLCERT", Values::Text),
    ("sslkey", "PGSSLKEY", Values::Text),
    ("sslcertmode", "PGSSLCERTMODE", Values::Choice("disable allow require")),
    ("sslcrl", "PGSSLCRL", Values::Text),
    ("sslcrldir", "PGSSLCRLDIR", Values::Text),
    ("sslsni", "PGSSLSNI", Values::Integer),
    ("sslnegotiation", "PGSSLNEGOTIATION", Values::Choice("postgres direct")),
    ("ssl_min_protocol_version", "PGSSLMINPROTOCOLVERSION", TLS_VERSIONS),
    ("ssl_max_protocol_version", "PGSSLMAXPROTOCOLVERSION", TLS_VERSIONS),
    ("channel_binding", "PGCHANNELBINDING", PREFERENCE),
    ("require_auth", "PGREQUIREAUTH", Values::Methods),
    ("target_session_attrs", "PGTARGETSESSIONATTRS",
        Values::Choice("any read-write read-only primary standby prefer-standby")),
    ("load_balance_hosts", "PGLOADBALANCEHOSTS", Values::Choice("disable random")),
    ("keepalives", "", Values::Integer),
    ("keepalives_idle", "", Values::Integer),
    ("keepalives_interval", "", Values::Integer),
    ("keepalives_count", "", Values::Integer),
    ("tcp_user_timeout", "", Values::Integer),
    ("min_protocol_version", "PGMINPROTOCOLVERSION", PROTOCOL_VERSIONS),
    ("max_protocol_version", "PGMAXPROTOCOLVERSION", PROTOCOL_VERSIONS),
    ("gssencmode", "PGGSSENCMODE", PREFERENCE),
    // A subscription chooses the next two itself, as in PostgreSQL.
    ("client_encoding", "", Values::Text),
    ("replication", "", Values::Text),
    // The next four only tune what is never negotiated: compression and GSSAPI.
    ("sslcompression", "", Values::Integer),
    ("krbsrvname", "", Values::Text),
    ("gsslib", "", Values::Text),
    ("gssdelegation", "", Values::Integer),
    ("requirepeer", "PGREQUIREPEER", Values::Unsupported),
    ("sslpassword", "", Values::Unsupported),
    ("sslkeylogfile", "", Values::Unsupported),
    ("scram_client_key", "", Values::Unsupported),
    ("scram_server_key", "", Values::Unsupported),
    ("oauth_issuer", "", Values::Unsupported),
    ("oauth_client_id", "", Values::Unsupported),
    ("oauth_client_secret", "", Values::Unsupported),
    ("oauth_scope", "", Values::Unsupported),
];

/// The name and the value as they are stored, if the parameter takes that value.
pub(super) fn checked<'v>(name: &str, value: &'v str) -> SqlResult<(&'static str, &'v str)> {
    // An unknown name may be the rest of a password that lacks quotes.
    let found = PARAMETERS.iter().find(|(known, ..)| *known == name);
    let &(name, _, values) = found.ok_or_else(|| malformed("it has an unknown option"))?;
    let invalid = || malformed(&format!("invalid value for \"{name}\""));
    let is_valid = match values {
        Values::Choice(words) => {
            let word = words.split(' ').find(|word| word.eq_ignore_ascii_case(value));
            let word = word.ok_or_else(|| invalid().hint(format!("Use one of: {words}.")))?;
            return match (name, word) {
                ("gssencmode", "require")
                | ("min_protocol_version", "3.2" | "latest")
                | ("ssl_max_protocol_version", "TLSv1" | "TLSv1.1") => {
                    Err(unsupported(&format!("{name}={word}")))
                }
                _ => Ok((name, word)),
            };
        }
        _ if value.is_empty() => true,
        Values::Text => !value.contains('\0'),
        Values::Integer => value.trim().parse::<i32>().is_ok(),
        Values::Ports => value
            .split(',')
            .all(|port| port.is_empty() || port.trim().parse::<u16>().is_ok()),
        Values::Methods => value.split(',').all(|method| {
            let bare = method.strip_prefix('!').unwrap_or(method);
            method.starts_with('!') == value.starts_with('!') && METHODS.split(' ').any(|known| known == bare)
        }),
        Values::Unsupported => return Err(unsupported(name)),
    };
    is_valid.then_some((name, value)).ok_or_else(invalid)
}

fn unsupported(option: &str) -> SqlError {
    SqlError::unsupported(format!("the connection option \"{option}\""))
        .hint("Leave it out. Use TLS 1.2 or later, with a password or a key without a passphrase.")
}
