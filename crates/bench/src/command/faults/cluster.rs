//! The cluster of one trial, and what an operator does with it.

use std::fs::{self, File};
use std::io::Write;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use meridian_health::ranges::{META, best_views};
use tokio::time::sleep;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{FormatTime, SystemTime};

use super::args::FaultsArgs;
use super::cases::{Change, Fault, Layout, Slowness, Trial};
use crate::error::{Error, Result};
use crate::output::note;
use crate::system::meridian_client::share;
use crate::system::{
    Client, Disk, Etcd, MeridianOptions, Nodes, Programs, Region, Regions, Servers, SqlSession, StartOptions,
    System, SystemKind,
};

/// The rows of all SQL clients.
const TABLE: &str = "CREATE TABLE item (id int PRIMARY KEY, n int);
    INSERT INTO item SELECT id, 0 FROM generate_series(0, 99) id";
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(250);

enum Running {
    Meridian(Box<Servers>),
    Etcd(Etcd),
}

/// Who has the first range.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Owner {
    pub(super) range: u64,
    node: String,
    epoch: u64,
}

/// Dropping it kills its processes.
pub(super) struct Cluster {
    /// Comes before the processes, which cannot end while their disk hangs.
    pub(super) disk: Option<Disk>,
    running: Running,
    programs: Programs,
    pub(super) trial: Trial,
    pub(super) log: Log,
}

impl Cluster {
    /// Returns when `n1` is the owner or the leader.
    pub(super) async fn start(trial: Trial, args: &FaultsArgs, dir: PathBuf) -> Result<Self> {
        fs::create_dir(&dir).map_err(Error::io("create the directory", &dir))?;
        let log = Log::create(&dir.join("trial.log"))?;
        let mut disk = None;
        let mut settings = Vec::new();
        match trial.case.fault {
            Fault::Gray(node, Slowness::HangingDisk) => {
                disk = Some(Disk::mount(&dir.join(node.node())).await?)
            }
            // A node leaves only after the next checkpoints of its successors.
            Fault::Change(Change::Decommission) => {
                settings.push("storage.checkpoint_interval_ms = 2000".to_owned())
            }
            _ => {}
        }
        let programs = args.files.programs.programs();
        let options = StartOptions {
            dir,
            regions: Regions::new(trial.layout == Layout::Regions, args.delay.clone())?,
            has_faults: true,
            max_clients: 1,
            programs: programs.clone(),
            meridian: MeridianOptions {
                settings,
                serves_sql: true,
                is_one_region: trial.layout == Layout::Nodes,
                ..MeridianOptions::default()
            },
        };
        let running = if trial.system == SystemKind::Etcd {
            Running::Etcd(Etcd::start(options).await?)
        } else {
            Running::Meridian(Box::new(Servers::start(trial.system, options).await?))
        };
        let cluster = Self {
            disk,
            running,
            programs,
            trial,
            log,
        };
        if cluster.is_meridian() {
            cluster.session(Region::A).await?.query_first(TABLE).await?;
            cluster.until_first_node_owns().await?;
        }
        Ok(cluster)
    }

    pub(super) fn is_meridian(&self) -> bool {
        matches!(self.running, Running::Meridian(_))
    }

    pub(super) fn nodes(&mut self) -> &mut Nodes {
        match &mut self.running {
            Running::Meridian(servers) => &mut servers.nodes,
            Running::Etcd(etcd) => &mut etcd.nodes,
        }
    }

    fn servers(&self) -> Result<&Servers> {
        match &self.running {
            Running::Meridian(servers) => Ok(servers),
            Running::Etcd(_) => Err(only_meridian()),
        }
    }

    pub(super) async fn join(&mut self, name: &str) -> Result<()> {
        match &mut self.running {
            Running::Meridian(servers) => servers.join(name).await,
            Running::Etcd(_) => Err(only_meridian()),
        }
    }

    pub(super) fn library(&self, node: Region) -> Result<meridian_client::Client> {
        let builder = meridian_client::Client::builder().endpoint(self.servers()?.endpoint(node)?);
        builder
            .connect_lazy()
            .map_err(Error::system("meridian", "cannot create a client"))
    }

    /// A key-value client that knows no other node.
    pub(super) fn client(&self, node: Region) -> Result<Arc<dyn Client>> {
        match &self.running {
            Running::Meridian(_) => Ok(share(&[self.library(node)?], 1).remove(0)),
            Running::Etcd(etcd) => etcd.client_at(node),
        }
    }

    pub(super) fn sql_address(&self, node: Region) -> Result<SocketAddr> {
        let address = self.servers()?.sql_addresses(Some(node))?.pop();
        address.ok_or_else(|| Error::Usage(format!("{} does not serve SQL", node.node())))
    }

    pub(super) async fn session(&self, node: Region) -> Result<SqlSession> {
        SqlSession::connect(self.sql_address(node)?).await
    }

    /// A command of `kv-cli` for a healthy node.
    pub(super) fn kv_cli(&self, line: &str) -> Result<Command> {
        let mut command = Command::new(self.programs.kv_cli()?);
        command.args(["--endpoint", &self.servers()?.endpoint(self.trial.observer())?]);
        command.args(line.split(' '));
        Ok(command)
    }

    /// `None` if no node that answers is the owner.
    pub(super) async fn owner(&self) -> Result<Option<Owner>> {
        let status = self.library(self.trial.observer())?.cluster_status().await;
        let status = status.map_err(Error::system("meridian", "no status"))?;
        let mut views = best_views(&status.nodes).into_iter();
        let owned = views.find(|view| view.range.stream != META && view.range.role == "owner");
        Ok(owned.map(|view| Owner {
            range: view.range.range,
            node: view.node.node.clone(),
            epoch: view.range.epoch,
        }))
    }

    pub(super) async fn until_first_node_owns(&self) -> Result<Owner> {
        loop {
            if let Some(owner) = self.owner().await?.filter(|owner| owner.node == Region::A.node()) {
                return Ok(owner);
            }
            // Only a range in use returns to its preferred owner.
            let used = self.library(self.trial.observer())?.put("used", "yes").await;
            used.map_err(Error::system("meridian", "a write failed"))?;
            sleep(POLL_INTERVAL).await;
        }
    }
}

fn only_meridian() -> Error {
    Error::Usage("only Meridian has this case".to_owned())
}

/// The faults and what the clients saw, with times as in the servers' logs.
#[derive(Clone)]
pub(super) struct Log(Arc<File>);

impl Log {
    fn create(path: &Path) -> Result<Self> {
        Ok(Self(Arc::new(
            File::create(path).map_err(Error::io("open the log", path))?,
        )))
    }

    pub(super) fn write(&self, text: &str) {
        let mut time = String::new();
        // Writing to a string does not fail.
        let _ = SystemTime.format_time(&mut Writer::new(&mut time));
        if let Err(error) = self.0.as_ref().write_all(format!("{time} {text}\n").as_bytes()) {
            note(&format!("cannot log {text:?}: {error}"));
        }
    }
}
