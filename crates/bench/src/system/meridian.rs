//! Meridian in three server processes: two active nodes with all roles and a witness with a journal
//! node, configured like `deploy/regions/cluster.toml`. The active nodes own the ranges in turn.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use futures::FutureExt;
use futures::future::BoxFuture;
use rustix::process::Signal;

use super::api::{Client, ClientOptions, MeridianOptions, StartOptions, System};
use super::kind::SystemKind;
use super::meridian_client;
use super::process::{Process, output_of, wait_until_ready};
use super::region::{Region, Regions};
use super::routes::{Routes, free_addresses};
use crate::error::{Error, Result};

pub(super) struct Servers {
    kind: SystemKind,
    processes: Vec<Process>,
    routes: Routes,
    /// The certificates, if clients use TLS.
    certificates: Option<PathBuf>,
    /// Where the active nodes serve PostgreSQL clients.
    sql: BTreeMap<Region, SocketAddr>,
}

/// The addresses of the nodes.
struct Addresses {
    nodes: BTreeMap<Region, SocketAddr>,
    /// Where the active nodes serve PostgreSQL clients. Empty if they do not.
    sql: BTreeMap<Region, SocketAddr>,
}

impl Addresses {
    /// Chooses free ports of this machine.
    fn new(serves_sql: bool) -> Result<Self> {
        let mut free = free_addresses(Region::ALL.len() + Region::ACTIVE.len())?;
        let sql = free.split_off(Region::ALL.len());
        Ok(Self {
            nodes: Region::ALL.into_iter().zip(free).collect(),
            sql: Region::ACTIVE
                .into_iter()
                .zip(sql)
                .filter(|_| serves_sql)
                .collect(),
        })
    }
}

impl Servers {
    /// `kind` decides about TLS.
    pub(super) async fn start(kind: SystemKind, options: StartOptions) -> Result<Self> {
        let program = options.programs.meridian()?;
        let addresses = Addresses::new(options.meridian.serves_sql)?;
        let routes = Routes::start(&options.regions, &addresses.nodes).await?;
        let configs = configure(kind, &options, &program, &addresses, &routes).await?;
        let mut processes = Vec::new();
        for (region, config) in &configs {
            let mut command = Command::new(&program);
            command.arg("serve").arg("--config").arg(config);
            command.args(["--node", region.name(), "--log", "warn"]);
            command.args(
                options
                    .meridian
                    .threads
                    .map(|threads| format!("--threads={threads}")),
            );
            // A server that counts for profile-guided optimisation writes its counts when it ends.
            processes.push(Process::start(
                region.name(),
                command,
                &options.dir,
                Signal::TERM,
            )?);
        }
        for (region, config) in &configs {
            let check = || async {
                let mut command = Command::new(&program);
                command.arg("health").arg("--config").arg(config);
                output_of(with(command, &["--node", region.name()]))
                    .await
                    .map(drop)
            };
            wait_until_ready(&mut processes, "meridian", check).await?;
        }
        let is_secure = kind == SystemKind::MeridianTls;
        Ok(Self {
            kind,
            processes,
            routes,
            certificates: is_secure.then(|| options.dir.join("certs")),
            sql: addresses.sql,
        })
    }

    /// An instance of the client library that prefers the node of region `near` and knows the other
    /// one.
    fn client(
        &self,
        options: ClientOptions,
        near: Region,
        instances: usize,
    ) -> Result<::meridian_client::Client> {
        let mut builder = meridian_client::builder(options, instances)
            .endpoint(self.routes.address(near, near)?.to_string());
        if let Some(certificates) = &self.certificates {
            let admin = |ending: &str| certificates.join(format!("users/admin.{ending}"));
            builder = builder
                .tls(certificates.join("ca.crt"))
                .certificate(admin("crt"), admin("key"));
        }
        for other in Region::ACTIVE.into_iter().filter(|region| *region != near) {
            let address = self.routes.address(near, other)?.to_string();
            builder = match options.region {
                Some(_) => builder.far_endpoint(address),
                // The library prefers the first endpoint.
                None => builder.endpoint(address),
            };
        }
        builder
            .connect_lazy()
            .map_err(Error::system("meridian", "cannot create a client"))
    }
}

fn with(mut command: Command, args: &[&str]) -> Command {
    command.args(args);
    command
}

/// Writes the configuration and creates the cluster. Returns the configuration file of each node:
/// they differ only in the addresses of the other nodes.
async fn configure(
    kind: SystemKind,
    options: &StartOptions,
    program: &Path,
    addresses: &Addresses,
    routes: &Routes,
) -> Result<BTreeMap<Region, PathBuf>> {
    let write = |path: &Path, text: &str| {
        std::fs::write(path, text).map_err(Error::io("write the configuration", path))
    };
    let first = options.dir.join("cluster.toml");
    write(
        &first,
        &configuration(&options.regions, &options.meridian, addresses),
    )?;
    let mut init = Command::new(program);
    init.arg("init").arg("--config").arg(&first);
    if kind == SystemKind::MeridianTls {
        init.arg("--secure");
    }
    output_of(init).await?;
    let text = std::fs::read_to_string(&first).map_err(Error::io("read the configuration", &first))?;
    let mut files = BTreeMap::new();
    for from in Region::ALL {
        let mut own = text.clone();
        for (to, address) in &addresses.nodes {
            let route = routes.address(from, *to)?;
            own = own.replace(&format!("\"{address}\""), &format!("\"{route}\""));
        }
        let path = options.dir.join(format!("{from}.toml"));
        write(&path, &own)?;
        files.insert(from, path);
    }
    Ok(files)
}

/// The prefix of settings that belong to the cluster and not to each node.
const CLUSTER_SETTING: &str = "cluster.";
/// The prefix, after that, of the defaults of SQL settings.
const SQL_SETTING: &str = "sql.";

/// The settings of the cluster.
fn cluster_settings(regions: &Regions, options: &MeridianOptions) -> BTreeMap<String, String> {
    let mut settings = BTreeMap::new();
    if regions.have_delays() {
        // The same as in the embedded cluster: a lead that keeps reads in both regions local, and a
        // lease of at least four round trips.
        let lease_ms = (regions.longest_round_trip().as_millis() * 4).max(1_000);
        let lead = "{ auto = { floor_ms = 0, ceiling_ms = 250 } }";
        settings.insert("lead".to_owned(), lead.to_owned());
        settings.insert("lease_ms".to_owned(), lease_ms.to_string());
    }
    let given = options
        .settings
        .iter()
        .filter_map(|setting| setting.strip_prefix(CLUSTER_SETTING)?.split_once('='));
    settings.extend(given.map(|(name, value)| (name.trim().to_owned(), value.trim().to_owned())));
    settings
}

fn configuration(regions: &Regions, options: &MeridianOptions, addresses: &Addresses) -> String {
    let mut text = "[cluster]\n".to_owned();
    // Writing to a string does not fail.
    for region in Region::ALL {
        let kind = if region == Region::W { "witness" } else { "active" };
        let _ = write!(
            text,
            "[[cluster.region]]\nname = \"{region}\"\nkind = \"{kind}\"\n"
        );
    }
    let starts = std::iter::once("").chain(options.range_starts.iter().copied());
    for (start, region) in starts.zip(Region::ACTIVE.into_iter().cycle()) {
        let _ = write!(
            text,
            "[[cluster.range]]\nstart = \"{start}\"\nregion = \"{region}\"\n"
        );
    }
    text.push_str("[cluster.settings]\n");
    let mut sql = String::new();
    for (name, value) in cluster_settings(regions, options) {
        let _ = match name.strip_prefix(SQL_SETTING) {
            Some(name) => writeln!(sql, "{name} = \"{}\"", value.trim_matches(['"', '\''])),
            None => writeln!(text, "{name} = {value}"),
        };
    }
    if !sql.is_empty() {
        let _ = write!(text, "[cluster.sql]\n{sql}");
    }
    let engine = options.engine.as_ref();
    let engine = engine.map(|engine| format!("settings.storage.engine = \"{engine}\"\n"));
    let of_nodes = options
        .settings
        .iter()
        .filter(|setting| !setting.starts_with(CLUSTER_SETTING));
    let settings = of_nodes.map(|setting| format!("settings.{setting}\n"));
    let settings: String = engine.into_iter().chain(settings).collect();
    for (region, address) in &addresses.nodes {
        let roles = match region {
            Region::W => r#""journal""#,
            Region::A | Region::B => r#""journal", "adjudicator", "storage", "query", "router""#,
        };
        let (sql_role, sql_address) = match addresses.sql.get(region) {
            Some(address) => (r#", "sql""#, format!("postgres = \"{address}\"\n")),
            None => ("", String::new()),
        };
        // All nodes read the clock of this machine.
        let _ = write!(
            text,
            "[[node]]\nname = \"{region}\"\nregion = \"{region}\"\naddress = \"{address}\"\nroles = [{roles}{sql_role}]\n{sql_address}\
             data_dir = \"{region}\"\nclock = {{ source = \"fixed\", bound_us = 50 }}\n{settings}"
        );
    }
    text
}

impl System for Servers {
    fn kind(&self) -> SystemKind {
        self.kind
    }

    fn pids(&self) -> Vec<u32> {
        self.processes.iter().map(Process::pid).collect()
    }

    fn grpc_address(&self) -> Option<SocketAddr> {
        self.routes.address(Region::A, Region::A).ok()
    }

    fn sql_addresses(&self, region: Option<Region>) -> Result<Vec<SocketAddr>> {
        let near = self.sql.iter();
        let near = near.filter(|(own, _)| region.is_none_or(|region| region == **own));
        Ok(near.map(|(_, address)| *address).collect())
    }

    fn connect(&self, options: ClientOptions) -> BoxFuture<'_, Result<Vec<Arc<dyn Client>>>> {
        async move {
            let regions = match options.region {
                Some(region) => vec![region],
                None => Region::ACTIVE.to_vec(),
            };
            let instances = regions.len();
            let clients: Result<Vec<_>> = regions
                .into_iter()
                .map(|near| self.client(options, near, instances))
                .collect();
            Ok(meridian_client::share(&clients?, options.count))
        }
        .boxed()
    }

    fn maintain(&self) -> BoxFuture<'_, Result<()>> {
        async { Ok(()) }.boxed()
    }

    fn stop(self: Box<Self>) -> BoxFuture<'static, ()> {
        async { drop(self) }.boxed()
    }
}

#[cfg(test)]
mod tests {
    use meridian::config::File;

    use super::*;

    #[test]
    fn meridian_accepts_the_configuration() {
        let divided = MeridianOptions {
            range_starts: &["m", "user", "user8"],
            engine: Some("sled".to_owned()),
            settings: vec![
                "query.page_bytes = 4096".to_owned(),
                "cluster.lease_ms = 2000".to_owned(),
            ],
            serves_sql: true,
            threads: None,
        };
        for (regions, options) in [
            (Regions::default(), MeridianOptions::default()),
            (Regions::new(true, Vec::new()).unwrap(), divided),
        ] {
            let addresses = Addresses::new(options.serves_sql).unwrap();
            let text = configuration(&regions, &options, &addresses);
            let file = File::parse(&text).unwrap();
            let problems = meridian::config::check::check(&file, &text);
            let errors: Vec<_> = problems.iter().filter(|problem| problem.is_error).collect();
            assert!(errors.is_empty(), "{errors:?}\n{text}");
            assert_eq!(file.cluster.ranges.len(), 1 + options.range_starts.len());
        }
    }
}
