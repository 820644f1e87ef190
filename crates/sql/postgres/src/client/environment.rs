//! Completes a connection string as libpq does: from its service, then from the environment, and
//! then from the files in the home directory.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use meridian_sql_publisher::conninfo::{Conninfo, SslMode};
use meridian_sql_types::{SqlError, SqlResult};

use super::refused;

/// Where the usual builds of PostgreSQL have their sockets.
pub(super) const SOCKET_DIRECTORIES: [&str; 2] = ["/var/run/postgresql", "/tmp"];
/// Where Debian's libpq has the service file of all users.
const SYSTEM_DIRECTORY: &str = "/etc/postgresql-common";
/// The parameters that name files, each with its default in the home directory.
const FILES: [(&str, &str); 5] = [
    ("passfile", ".pgpass"),
    ("sslrootcert", ".postgresql/root.crt"),
    ("sslcrl", ".postgresql/root.crl"),
    ("sslcert", ".postgresql/postgresql.crt"),
    ("sslkey", ".postgresql/postgresql.key"),
];

/// The surroundings of a command. Those of a SQL node never apply to its subscriptions.
#[derive(Default)]
pub struct Environment {
    /// The environment variables.
    pub variables: BTreeMap<String, String>,
    /// The user of the operating system.
    pub user: Option<String>,
    /// The home directory of that user.
    pub home: Option<PathBuf>,
}

impl Environment {
    /// Returns a connection string that means the same without this environment, and in any
    /// working directory.
    pub fn complete(&self, mut to: Conninfo) -> SqlResult<Conninfo> {
        if let Some(name) = to.get("service").or(self.variable("PGSERVICE")) {
            let service = self.service(name)?;
            to.inherit(&service);
        }
        for (name, variable) in Conninfo::variables().chain([("requiressl", "PGREQUIRESSL")]) {
            if let Some(value) = self.variable(variable) {
                to.set_default(name, value)
                    .map_err(|error| located(variable, error))?;
            }
        }
        to.remove("service");
        if let (None, Some(user)) = (to.get("user"), &self.user) {
            to.set("user", user)?;
        }
        if to.get("host").or(to.get("hostaddr")).is_none() {
            let [usual, other] = SOCKET_DIRECTORIES;
            to.set("host", if Path::new(usual).is_dir() { usual } else { other })?;
        }
        self.find_files(&mut to)?;
        Ok(to)
    }

    fn variable(&self, name: &str) -> Option<&str> {
        self.variables
            .get(name)
            .map(String::as_str)
            .filter(|value| !value.is_empty())
    }

    fn in_home(&self, file: &str) -> Option<PathBuf> {
        self.home.as_ref().map(|home| home.join(file))
    }

    fn find_files(&self, to: &mut Conninfo) -> SqlResult<()> {
        let absolute = |path: PathBuf| std::path::absolute(&path).unwrap_or(path).display().to_string();
        for (name, default) in FILES {
            let path = match (name, to.get(name)) {
                ("sslrootcert", Some("system")) => continue,
                (_, given) => given.map(PathBuf::from).or_else(|| self.in_home(default)),
            };
            // A file that does not exist counts as none, unless the login needs it. Unlike in
            // libpq, a mistyped name does not turn a check of the server off.
            let is_demanded = to.get(name).is_some() && to.sslmode() >= SslMode::Require;
            let is_needed = match name {
                "sslrootcert" => is_demanded || to.sslmode() >= SslMode::VerifyCa,
                "sslcrl" => is_demanded,
                "sslkey" => to.get("sslcert").is_some(),
                "passfile" => to.get(name).is_some(),
                _ => false,
            };
            match path.filter(|path| is_needed || path.exists()) {
                Some(path) => to.set(name, &absolute(path))?,
                None => to.remove(name),
            }
        }
        match to.get("sslcrldir").map(PathBuf::from) {
            Some(path) => to.set("sslcrldir", &absolute(path)),
            None => Ok(()),
        }
    }

    fn service(&self, name: &str) -> SqlResult<Conninfo> {
        let own = self.variable("PGSERVICEFILE").map(PathBuf::from);
        let own = own.or_else(|| self.in_home(".pg_service.conf").filter(|file| file.exists()));
        let shared =
            Path::new(self.variable("PGSYSCONFDIR").unwrap_or(SYSTEM_DIRECTORY)).join("pg_service.conf");
        for file in own.into_iter().chain(shared.exists().then_some(shared)) {
            let place = format!("the service file {}", file.display());
            let text =
                std::fs::read(&file).map_err(|error| refused(format!("{place} cannot be read: {error}")))?;
            if let Some(found) = section(&String::from_utf8_lossy(&text), name, &place)? {
                return Ok(found);
            }
        }
        Err(refused(format!("the service \"{name}\" is not defined"))
            .hint("Add it to ~/.pg_service.conf, or name its file in PGSERVICEFILE."))
    }
}

/// The parameters below `[name]`. Of two with the same name, the first counts.
fn section(text: &str, name: &str, place: &str) -> SqlResult<Option<Conninfo>> {
    let header = format!("[{name}]");
    let mut lines = text
        .trim_start_matches('\u{feff}')
        .lines()
        .map(str::trim)
        .zip(1..);
    if !lines.any(|(line, _)| line.starts_with(&header)) {
        return Ok(None);
    }
    let mut found = Conninfo::default();
    for (line, number) in lines.take_while(|(line, _)| !line.starts_with('[')) {
        let added = match line.split_once('=') {
            _ if line.is_empty() || line.starts_with('#') => continue,
            Some(("service", _)) => Err(refused("a service cannot name another one")),
            Some((name, value)) => found.set_default(name, value),
            None => Err(refused("\"=\" is missing")),
        };
        added.map_err(|error| located(&format!("{place}, line {number}"), error))?;
    }
    Ok(Some(found))
}

fn located(place: &str, mut error: SqlError) -> SqlError {
    error.message = format!("{place}: {}", error.message);
    error
}
