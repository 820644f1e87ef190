//! The arguments of `migrate`, and the addresses that follow from them.

use std::fmt;
use std::path::Path;

use clap::Args;
use meridian_sql_types::conninfo::{Conninfo, SslMode};

use crate::failure::Failure;
use crate::login::Credentials;

/// The arguments of `migrate`.
#[derive(Args)]
pub struct Migrate {
    /// The database in PostgreSQL: postgres://USER@HOST/DATABASE. Its password may be in
    /// PGPASSWORD.
    pub source: String,
    /// The empty database in Meridian. By default: `meridian`, at port 5433 of the endpoint's host.
    #[arg(long, value_name = "URL")]
    pub to: Option<String>,
    /// Only report what is unsupported or blocks the migration. Exit code 1 if the migration cannot
    /// begin.
    #[arg(long, group = "step")]
    pub check: bool,
    /// Finish, after you have stopped the source's writers: compare checksums, advance sequences,
    /// and stop following. Meanwhile the source's tables are locked against writes.
    #[arg(long, group = "step")]
    pub cutover: bool,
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
    /// The source as the SQL nodes reach it, if they need another address or other files.
    #[arg(long, value_name = "URL")]
    pub source_for_cluster: Option<String>,
}

/// The URLs may contain passwords.
impl fmt::Debug for Migrate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Migrate").finish_non_exhaustive()
    }
}

pub(super) struct Addresses {
    pub source: Conninfo,
    pub target: Conninfo,
    /// The connection string of the subscription, with the password.
    pub for_subscription: String,
}

impl Migrate {
    /// `password` is that of the source, for URLs without one. The credentials complete `--to`.
    pub(super) fn addresses(
        &self,
        password: Option<String>,
        endpoints: &[String],
        credentials: &Credentials,
    ) -> Result<Addresses, Failure> {
        let mut source = parse("the source", &self.source)?;
        if source.user.is_none() {
            return Err(Failure::usage("the source names no user").advise(FORM));
        }
        source.password = source.password.take().or(password);
        let mut for_cluster = match &self.source_for_cluster {
            Some(url) => parse("--source-for-cluster", url)?,
            None => source.clone(),
        };
        if for_cluster.user.is_none() || for_cluster.user == source.user {
            for_cluster.user.clone_from(&source.user);
            for_cluster.password = for_cluster.password.take().or_else(|| source.password.clone());
        }
        for_cluster.dbname = for_cluster.dbname.take().or_else(|| source.dbname.clone());
        let mut target = match &self.to {
            Some(url) => parse("--to", url)?,
            None => parse(
                "--endpoint",
                &default_target(endpoints.first().map_or("", String::as_str)),
            )?,
        };
        complete(&mut target, credentials);
        Ok(Addresses {
            source,
            target,
            for_subscription: with_password(&for_cluster),
        })
    }
}

const FORM: &str = "write postgres://USER@HOST:PORT/DATABASE, with the parameters of libpq after a ?";

fn parse(what: &str, url: &str) -> Result<Conninfo, Failure> {
    Conninfo::parse(url).map_err(|error| Failure::usage(format!("{what}: {}", error.message)).advise(FORM))
}

/// The first database, on the host of an endpoint.
fn default_target(endpoint: &str) -> String {
    let address = endpoint.rsplit("://").next().unwrap_or(endpoint);
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    format!("postgres://{host}:5433/meridian")
}

fn complete(target: &mut Conninfo, credentials: &Credentials) {
    let path = |path: &Path| path.display().to_string();
    if let Some(ca) = &credentials.ca
        && target.sslrootcert.is_none()
        && target.sslmode != SslMode::Disable
    {
        target.sslrootcert = Some(path(ca));
        if target.sslmode != SslMode::VerifyCa {
            target.sslmode = SslMode::VerifyFull;
        }
    }
    if target.user.is_none() || target.user == credentials.user {
        target.user.clone_from(&credentials.user);
        if let Some((_, password)) = &credentials.login {
            target.password.get_or_insert_with(|| password.clone());
        }
    }
    if let Some((certificate, key)) = &credentials.certificate
        && target.sslcert.is_none()
        && target.password.is_none()
    {
        target.sslcert = Some(path(certificate));
        target.sslkey = Some(path(key));
    }
    // Without TLS, any name will do.
    target.user.get_or_insert_with(|| "postgres".to_owned());
    target.dbname.get_or_insert_with(|| "meridian".to_owned());
}

fn with_password(address: &Conninfo) -> String {
    match &address.password {
        Some(password) => {
            let escaped = password.replace('\\', "\\\\").replace('\'', "\\'");
            format!("{address} password='{escaped}'")
        }
        None => address.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::args::{Action, Cli};

    fn addresses(words: &[&str], password: Option<&str>, credentials: &Credentials) -> Addresses {
        let cli = Cli::try_parse_from(["kv-cli", "migrate"].iter().chain(words)).unwrap();
        let Some(Action::Migrate(args)) = cli.action else {
            panic!("another command");
        };
        let endpoints = ["https://north:7400".to_owned()];
        args.addresses(password.map(str::to_owned), &endpoints, credentials)
            .unwrap()
    }

    #[test]
    fn the_subscription_gets_the_password_of_the_environment_at_its_own_address() {
        let words = [
            "postgres://ann@old/shop",
            "--source-for-cluster",
            "postgres://inner:6432",
        ];
        let found = addresses(&words, Some(r"it's \ odd"), &Credentials::default());
        let given = Conninfo::parse(&found.for_subscription).unwrap();
        assert_eq!((given.host.as_str(), given.port), ("inner", 6432));
        assert_eq!(given.user.as_deref(), Some("ann"));
        assert_eq!(given.dbname.as_deref(), Some("shop"));
        assert_eq!(given.password.as_deref(), Some(r"it's \ odd"));
        assert_eq!(found.target.password, None);
    }

    #[test]
    fn the_target_is_on_the_endpoints_host_and_a_password_goes_only_with_its_user() {
        let credentials = Credentials {
            ca: Some("ca.crt".into()),
            certificate: None,
            login: Some(("root".to_owned(), "secret".to_owned())),
            user: Some("root".to_owned()),
        };
        let target = addresses(&["postgres://ann@old/shop"], None, &credentials).target;
        assert_eq!((target.host.as_str(), target.port), ("north", 5433));
        assert_eq!(target.sslmode, SslMode::VerifyFull);
        assert_eq!(target.password.as_deref(), Some("secret"));
        let words = ["postgres://ann@old/shop", "--to", "postgres://bob@south/app"];
        assert_eq!(addresses(&words, None, &credentials).target.password, None);
    }
}
