//! The arguments of `migrate`, and the addresses that follow from them.

use std::fmt;
use std::path::Path;

use clap::Args;
use meridian_postgres::client::Environment;
use meridian_sql_publisher::conninfo::{Conninfo, SslMode};
use meridian_sql_types::{SqlError, SqlResult};

use crate::failure::Failure;
use crate::login::Credentials;

/// The arguments of `migrate`.
#[derive(Args)]
pub struct Migrate {
    /// The database in PostgreSQL: postgres://USER@HOST/DATABASE. As for psql, the PG… variables
    /// and the password and service files complete it.
    pub source: String,
    /// The empty database in Meridian. By default: `meridian`, at port 5433 of the endpoint's host.
    #[arg(long, value_name = "URL")]
    pub to: Option<String>,
    /// Only report what is unsupported or blocks the migration. Exit code 1 if the migration cannot
    /// begin.
    #[arg(long, group = "step")]
    pub check: bool,
    /// Finish, after you have stopped the source's writers: compare definitions and rows, advance
    /// sequences, and stop following. Meanwhile the source's tables are locked against writes.
    #[arg(long, group = "step")]
    pub cutover: bool,
    /// Let the cutover go on although definitions or privileges have come to differ.
    #[arg(long, requires = "cutover")]
    pub accept_definitions: bool,
    /// Give up: drop the subscription, and the source's slot and publication. Copied tables stay.
    #[arg(long, group = "step")]
    pub abandon: bool,
    /// Go on without what the report calls unsupported.
    #[arg(long)]
    pub skip_unsupported: bool,
    /// Copy neither owners nor privileges.
    #[arg(long)]
    pub no_owner: bool,
    /// Copy no schema, but fill the empty tables that you have created.
    #[arg(long, conflicts_with = "no_owner")]
    pub data_only: bool,
    /// The source as the SQL nodes reach it, if they need another address or other files. Further
    /// parameters, such as sslmode, are those of the source.
    #[arg(long, value_name = "URL")]
    pub source_for_cluster: Option<String>,
}

/// The URLs may contain passwords.
impl fmt::Debug for Migrate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Migrate").finish_non_exhaustive()
    }
}

pub struct Addresses {
    pub source: Conninfo,
    pub target: Conninfo,
    for_cluster: Conninfo,
}

impl Addresses {
    /// The connection string of the subscription, with the password. `reached`: that of this run's
    /// connection to the source, whose demands it keeps unless the user has replaced them.
    pub fn for_subscription(&self, reached: &Conninfo) -> String {
        let mut address = self.for_cluster.clone();
        let mut defaults = reached.clone();
        defaults.remove("passfile");
        if address.get("host").is_some() {
            defaults.remove("hostaddr");
            defaults.remove("port");
        }
        if address
            .get("user")
            .is_some_and(|user| Some(user) != reached.get("user"))
        {
            ["password", "sslcert", "sslkey"]
                .into_iter()
                .for_each(|name| defaults.remove(name));
        }
        if address.get("passfile").is_some() {
            defaults.remove("password");
        }
        // The system's authorities imply this mode, but a file that replaces them does not.
        let mode = if reached.sslmode() == SslMode::VerifyFull {
            "sslmode=verify-full "
        } else {
            ""
        };
        address.inherit(&defaults);
        // Of two values for one parameter, the later counts.
        format!("{mode}{}", with_password(&address))
    }
}

impl Migrate {
    /// The environment completes the source, and the credentials complete `--to`.
    pub fn addresses(
        &self,
        environment: &Environment,
        endpoints: &[String],
        credentials: &Credentials,
    ) -> Result<Addresses, Failure> {
        let source = environment.complete(parse("the source", &self.source)?);
        let mut target = match &self.to {
            Some(url) => parse("--to", url)?,
            None => parse(
                "--endpoint",
                &default_target(endpoints.first().map_or("", String::as_str)),
            )?,
        };
        complete(&mut target, credentials).map_err(|error| misuse("--to", error))?;
        Ok(Addresses {
            source: source.map_err(|error| misuse("the source", error))?,
            target,
            for_cluster: parse(
                "--source-for-cluster",
                self.source_for_cluster.as_deref().unwrap_or_default(),
            )?,
        })
    }
}

fn parse(what: &str, url: &str) -> Result<Conninfo, Failure> {
    // As for psql, a bare word names a database.
    let is_name = !url.is_empty() && !url.contains(['=', ':', '@']);
    let mut named = Conninfo::default();
    let parsed = if is_name {
        named.set("dbname", url).map(|()| named)
    } else {
        Conninfo::parse(url)
    };
    parsed.map_err(|error| misuse(what, error))
}

fn misuse(what: &str, error: SqlError) -> Failure {
    let failure = Failure::usage(format!("{what}: {}", error.message));
    error
        .into_fields()
        .hint
        .into_iter()
        .fold(failure, Failure::advise)
}

/// The first database, on the host of an endpoint.
fn default_target(endpoint: &str) -> String {
    let address = endpoint.rsplit("://").next().unwrap_or(endpoint);
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    format!("postgres://{host}:5433/meridian")
}

fn complete(target: &mut Conninfo, credentials: &Credentials) -> SqlResult<()> {
    let path = |path: &Path| path.display().to_string();
    if let Some(ca) = &credentials.ca
        && target.get("sslrootcert").is_none()
        && target.sslmode() != SslMode::Disable
    {
        target.set("sslrootcert", &path(ca))?;
        if target.sslmode() != SslMode::VerifyCa {
            target.set("sslmode", "verify-full")?;
        }
    }
    if target
        .get("user")
        .is_none_or(|user| Some(user) == credentials.user.as_deref())
        && let Some((_, password)) = &credentials.login
    {
        target.set_default("password", password)?;
    }
    if let Some((certificate, key)) = &credentials.certificate
        && target.get("sslcert").is_none()
        && target.get("password").is_none()
    {
        target.set("sslcert", &path(certificate))?;
        target.set("sslkey", &path(key))?;
    }
    // Without TLS, any name will do.
    target.set_default("user", credentials.user.as_deref().unwrap_or("postgres"))?;
    target.set_default("dbname", "meridian")
}

fn with_password(address: &Conninfo) -> String {
    match address.get("password") {
        Some(password) => {
            let escaped = password.replace('\\', "\\\\").replace('\'', "\\'");
            format!("{address} password='{escaped}'")
        }
        None => address.to_string(),
    }
}
