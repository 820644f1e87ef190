//! Meridian in three server processes: two active nodes with all roles and a witness with a journal
//! node, configured like `deploy/regions/cluster.toml`. The active nodes own the ranges in turn.
//! Alternatively, three nodes with all roles form one region.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use rustix::process::Signal;

use super::api::{Client, ClientOptions, MeridianOptions, StartOptions, System};
use super::kind::SystemKind;
use super::meridian_client;
use super::nodes::Nodes;
use super::process::{output_of, wait_until_ready};
use super::region::{Region, Regions};
use super::routes::{Routes, address_per_region, free_address};
use crate::error::{Error, Result};

const CONFIG: &str = "cluster.toml";
const ACTIVE_ROLES: &str = r#""journal", "adjudicator", "storage", "query", "router""#;

pub(crate) struct Servers {
    kind: SystemKind,
    options: StartOptions,
    pub(crate) nodes: Nodes,
    /// For clients, which do not pass the firewall.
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
    fn new(options: &MeridianOptions) -> Result<Self> {
        let mut sql = address_per_region()?;
        sql.retain(|region, _| options.serves_sql && region_of(*region, options) != Region::W);
        Ok(Self {
            nodes: address_per_region()?,
            sql,
        })
    }
}

impl Servers {
    /// `kind` decides about TLS.
    pub(crate) async fn start(kind: SystemKind, options: StartOptions) -> Result<Self> {
        let is_secure = kind == SystemKind::MeridianTls;
        let addresses = Addresses::new(&options.meridian)?;
        let config = options.dir.join(CONFIG);
        write(
            &config,
            &configuration(&options.regions, &options.meridian, &addresses),
        )?;
        let mut init = command(&options.programs.meridian()?, "init", &config);
        init.args(is_secure.then_some("--secure"));
        output_of(init).await?;
        let mut nodes = Nodes::new(&options)?;
        let mut listening = BTreeMap::new();
        for (region, address) in addresses.nodes {
            listening.insert(region, nodes.place(region.node(), region, address).await?);
        }
        let mut servers = Self {
            kind,
            nodes,
            routes: Routes::start(&options.regions, &listening).await?,
            certificates: is_secure.then(|| options.dir.join("certs")),
            sql: addresses.sql,
            options,
        };
        for (region, address) in listening {
            servers.serve(region.node(), &config, address, &[])?;
        }
        for region in Region::ALL {
            servers.until_ready(region.node(), &config).await?;
        }
        Ok(servers)
    }

    /// Lets another node join region `a`, and waits until it is ready. Not with TLS.
    pub(crate) async fn join(&mut self, name: &str) -> Result<()> {
        self.join_with(name, ACTIVE_ROLES, Some(free_address()?)).await
    }

    /// The same with only these roles, as a configuration lists them.
    pub(crate) async fn join_as(&mut self, name: &str, roles: &str) -> Result<()> {
        self.join_with(name, roles, None).await
    }

    async fn join_with(&mut self, name: &str, roles: &str, sql: Option<SocketAddr>) -> Result<()> {
        let first = self.options.dir.join(CONFIG);
        let text = std::fs::read_to_string(&first).map_err(Error::io("read the configuration", &first))?;
        let shared = text.split("[[node]]").next().unwrap_or_default();
        let address = free_address()?;
        let own = node_section(name, Region::A, roles, address, sql, &self.options.meridian);
        let config = self.options.dir.join(format!("{name}.toml"));
        write(&config, &format!("{shared}{own}"))?;
        let listening = self.nodes.place(name, Region::A, address).await?;
        self.serve(name, &config, listening, &["--join", &self.endpoint(Region::A)?])?;
        self.until_ready(name, &config).await
    }

    fn serve(&mut self, name: &str, config: &Path, listening: SocketAddr, more: &[&str]) -> Result<()> {
        // A server that counts for profile-guided optimisation writes its counts after SIGTERM.
        let (log, stop_signal) = if self.options.has_faults {
            ("info", Signal::KILL)
        } else {
            ("warn", Signal::TERM)
        };
        let mut serve = command(&self.options.programs.meridian()?, "serve", config);
        serve.args(["--node", name, "--log", log, "--listen", &listening.to_string()]);
        let threads = self.options.meridian.threads;
        serve.args(threads.map(|threads| format!("--threads={threads}")));
        serve.args(more);
        self.nodes.start(name, serve, stop_signal)
    }

    async fn until_ready(&mut self, name: &str, config: &Path) -> Result<()> {
        let check = || async {
            let mut health = command(&self.options.programs.meridian()?, "health", config);
            health.args(["--node", name]);
            output_of(health).await.map(drop)
        };
        wait_until_ready(self.nodes.processes(), "meridian", check).await
    }

    /// Where the clients beside a node reach it.
    pub(crate) fn endpoint(&self, region: Region) -> Result<String> {
        Ok(self.routes.address(region, region)?.to_string())
    }

    /// An instance of the client library that prefers the node of region `near` and knows the other
    /// one.
    fn client(
        &self,
        options: ClientOptions,
        near: Region,
        instances: usize,
    ) -> Result<::meridian_client::Client> {
        let mut builder = meridian_client::builder(options, instances).endpoint(self.endpoint(near)?);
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

/// Creates a cluster of one node that serves SQL at this address. Returns the command that runs it.
pub(super) async fn create_single(options: &StartOptions, sql: SocketAddr) -> Result<Command> {
    let addresses = Addresses {
        nodes: BTreeMap::from([(Region::A, free_address()?)]),
        sql: BTreeMap::from([(Region::A, sql)]),
    };
    let meridian = MeridianOptions {
        is_one_region: true,
        ..options.meridian.clone()
    };
    let (program, config) = (options.programs.meridian()?, options.dir.join(CONFIG));
    write(&config, &configuration(&options.regions, &meridian, &addresses))?;
    output_of(command(&program, "init", &config)).await?;
    let mut serve = command(&program, "serve", &config);
    serve.args(["--node", Region::A.node(), "--log", "warn"]);
    Ok(serve)
}

/// A command of the program `meridian`.
pub(crate) fn command(program: &Path, what: &str, config: &Path) -> Command {
    let mut command = Command::new(program);
    command.arg(what).arg("--config").arg(config);
    command
}

fn write(config: &Path, text: &str) -> Result<()> {
    std::fs::write(config, text).map_err(Error::io("write the configuration", config))
}

/// The region that the configuration gives the node of `zone`.
fn region_of(zone: Region, options: &MeridianOptions) -> Region {
    if options.is_one_region { Region::A } else { zone }
}

/// The prefix of settings that belong to the cluster and not to each node.
const CLUSTER_SETTING: &str = "cluster.";
/// The prefix, after that, of the defaults of SQL settings.
const SQL_SETTING: &str = "sql.";

/// The settings of the cluster.
fn cluster_settings(regions: &Regions, options: &MeridianOptions) -> BTreeMap<String, String> {
    let mut settings = BTreeMap::new();
    if regions.have_delays() {
        // As in the embedded cluster, a lease lasts at least four round trips.
        let lease_ms = (regions.longest_round_trip().as_millis() * 4).max(1_000);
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
    for region in Region::ALL
        .into_iter()
        .filter(|zone| region_of(*zone, options) == *zone)
    {
        let kind = if region == Region::W { "witness" } else { "active" };
        let _ = write!(
            text,
            "[[cluster.region]]\nname = \"{region}\"\nkind = \"{kind}\"\n"
        );
    }
    let starts = std::iter::once("").chain(options.range_starts.iter().copied());
    for (start, zone) in starts.zip(Region::ACTIVE.into_iter().cycle()) {
        let region = region_of(zone, options);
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
    for (zone, address) in &addresses.nodes {
        let sql = addresses.sql.get(zone).copied();
        let region = region_of(*zone, options);
        let roles = match region {
            Region::W => r#""journal""#,
            Region::A | Region::B => ACTIVE_ROLES,
        };
        text += &node_section(zone.node(), region, roles, *address, sql, options);
    }
    text
}

fn node_section(
    name: &str,
    region: Region,
    roles: &str,
    address: SocketAddr,
    sql: Option<SocketAddr>,
    options: &MeridianOptions,
) -> String {
    let engine = options.engine.as_ref();
    let engine = engine.map(|engine| format!("settings.storage.engine = \"{engine}\"\n"));
    let of_nodes = options
        .settings
        .iter()
        .filter(|setting| !setting.starts_with(CLUSTER_SETTING));
    let settings = of_nodes.map(|setting| format!("settings.{setting}\n"));
    let settings: String = engine.into_iter().chain(settings).collect();
    let (sql_role, sql_address) = match sql {
        Some(address) => (r#", "sql""#, format!("postgres = \"{address}\"\n")),
        None => ("", String::new()),
    };
    // All nodes read the clock of this machine.
    format!(
        "[[node]]\nname = \"{name}\"\nregion = \"{region}\"\naddress = \"{address}\"\nroles = [{roles}{sql_role}]\n{sql_address}\
         data_dir = \"{name}\"\nclock = {{ source = \"fixed\", bound_us = 50 }}\n{settings}"
    )
}

#[tonic::async_trait]
impl System for Servers {
    fn kind(&self) -> SystemKind {
        self.kind
    }

    fn pids(&self) -> Vec<u32> {
        self.nodes.pids()
    }

    fn grpc_address(&self) -> Option<SocketAddr> {
        self.routes.address(Region::A, Region::A).ok()
    }

    fn sql_addresses(&self, region: Option<Region>) -> Result<Vec<SocketAddr>> {
        let near = self.sql.iter();
        let near = near.filter(|(own, _)| region.is_none_or(|region| region == **own));
        Ok(near.map(|(_, address)| *address).collect())
    }

    async fn connect(&self, options: ClientOptions) -> Result<Vec<Arc<dyn Client>>> {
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
            is_one_region: false,
            threads: None,
        };
        let one_region = MeridianOptions {
            is_one_region: true,
            ..divided.clone()
        };
        for (regions, options) in [
            (Regions::default(), MeridianOptions::default()),
            (Regions::default(), one_region),
            (Regions::new(true, Vec::new()).unwrap(), divided),
        ] {
            let addresses = Addresses::new(&options).unwrap();
            let text = configuration(&regions, &options, &addresses);
            let file = File::parse(&text).unwrap();
            let problems = meridian::config::check::check(&file, &text);
            let errors: Vec<_> = problems.iter().filter(|problem| problem.is_error).collect();
            assert!(errors.is_empty(), "{errors:?}\n{text}");
            assert_eq!(file.cluster.ranges.len(), 1 + options.range_starts.len());
        }
    }
}
