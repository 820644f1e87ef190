//! A cluster with a process for each node, so that processor time and memory can be measured by
//! role.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use meridian::config::{File, Role};
use rustix::process::Signal;
use tempfile::TempDir;

use super::args::ScaleArgs;
use super::by_role::ByRole;
use super::layout::Layout;
use crate::error::{Error, Result};
use crate::output::note;
use crate::procfs;
use crate::system::{
    self, ClientOptions, Process, System, SystemKind, command, free_addresses, meridian_client, output_of,
    wait_until_ready,
};

const CONFIG: &str = "cluster.toml";

/// A running cluster. Dropping it kills its processes.
pub struct Cluster {
    processes: BTreeMap<String, Process>,
    program: PathBuf,
    config: PathBuf,
    /// A node with several roles counts for the first.
    nodes: Vec<(String, Role)>,
    router: String,
    dir: PathBuf,
    /// Removes the files of a new cluster, after its processes have ended.
    cleanup: Option<TempDir>,
}

impl Cluster {
    /// Creates a cluster in a new directory below `parent`, and starts it.
    ///
    /// # Errors
    /// It does not start.
    pub async fn start(parent: &Path, args: &ScaleArgs, layout: Layout) -> Result<Self> {
        let dir = tempfile::Builder::new().prefix("cluster-").tempdir_in(parent);
        let mut dir = dir.map_err(Error::io("create a directory", parent))?;
        dir.disable_cleanup(args.files.keep);
        note(&format!("starting {layout}"));
        let program = args.files.programs.programs().meridian()?;
        let addresses = free_addresses(layout.nodes().len())?;
        let config = dir.path().join(CONFIG);
        let written = fs::write(&config, layout.configuration(&addresses));
        written.map_err(Error::io("write the configuration", &config))?;
        output_of(command(&program, "init", &config)).await?;
        let mut cluster = Self::resume(program, dir.path()).await?;
        cluster.cleanup = Some(dir);
        Ok(cluster)
    }

    /// Starts the cluster that [`Self::start`] has created in `dir`. Its files stay.
    ///
    /// # Errors
    /// There is none, or it does not start.
    pub async fn resume(program: PathBuf, dir: &Path) -> Result<Self> {
        let dir = std::path::absolute(dir).map_err(Error::io("find the directory", dir))?;
        let config = dir.join(CONFIG);
        let text = fs::read_to_string(&config).map_err(|error| error.to_string());
        let file = text.and_then(|text| File::parse(&text)).map_err(|why| {
            let advice = "name the directory cluster-* that a run with --keep has left";
            Error::Usage(format!("{}: {why}: {advice}", config.display()))
        })?;
        let router = file.nodes.iter().find(|node| node.roles.contains(&Role::Router));
        let router = router.map(|node| node.address.clone()).unwrap_or_default();
        let nodes = file.nodes.into_iter();
        let nodes = nodes.filter_map(|node| Some((node.name, *node.roles.first()?)));
        let mut cluster = Self {
            processes: BTreeMap::new(),
            program,
            config,
            nodes: nodes.collect(),
            router,
            dir,
            cleanup: None,
        };
        cluster.start_stopped()?;
        cluster.wait_until_ready().await?;
        Ok(cluster)
    }

    /// Starts every node that is not running.
    pub fn start_stopped(&mut self) -> Result<()> {
        for (name, _) in &self.nodes {
            if !self.processes.contains_key(name) {
                let mut command = command(&self.program, "serve", &self.config);
                command.args(["--node", name, "--log", "warn"]);
                let process = Process::start(name, command, &self.dir, Signal::KILL)?;
                self.processes.insert(name.clone(), process);
            }
        }
        Ok(())
    }

    async fn wait_until_ready(&mut self) -> Result<()> {
        for (name, _) in &self.nodes {
            let check = || async {
                let mut command = command(&self.program, "health", &self.config);
                command.args(["--node", name]);
                output_of(command).await.map(drop)
            };
            let process = self.processes.get_mut(name).map(std::slice::from_mut);
            wait_until_ready(process.unwrap_or_default(), name, check).await?;
        }
        Ok(())
    }

    /// Kills all nodes with one of these roles (SIGKILL).
    pub fn kill(&mut self, roles: &[Role]) {
        for (name, _) in self.nodes.iter().filter(|(_, role)| roles.contains(role)) {
            self.processes.remove(name);
        }
    }

    /// Kills one node (SIGKILL).
    pub fn kill_node(&mut self, name: &str) {
        self.processes.remove(name);
    }

    /// The directories of all nodes with one of these roles.
    pub fn dirs(&self, roles: &[Role]) -> Vec<PathBuf> {
        let nodes = self.nodes.iter().filter(|(_, role)| roles.contains(role));
        nodes.map(|(name, _)| self.dir.join(name)).collect()
    }

    /// Removes the files of all nodes with this role. They must not be running.
    pub fn remove_files(&self, of: Role) -> Result<()> {
        for dir in self.dirs(&[of]) {
            fs::remove_dir_all(&dir).map_err(Error::io("remove the directory", &dir))?;
        }
        Ok(())
    }

    /// A client with this number of sessions.
    pub fn client(&self, sessions: usize) -> Result<::meridian_client::Client> {
        let builder = ::meridian_client::Client::builder()
            .endpoint(&self.router)
            .sessions(sessions);
        builder
            .connect_lazy()
            .map_err(Error::system("meridian", "cannot create a client"))
    }

    /// Processor time of the running processes until now, in microseconds.
    pub fn cpu_micros(&self) -> ByRole {
        ByRole::new(|role| procfs::cpu_micros(&self.pids_of(role)) as f64)
    }

    /// The current memory.
    pub fn resident_mb(&self) -> ByRole {
        ByRole::new(|role| procfs::resident_mb(&self.pids_of(role)))
    }

    /// The running processes of a role.
    pub fn pids_of(&self, of: Role) -> Vec<u32> {
        let nodes = self.nodes.iter().filter(|(_, role)| *role == of);
        let running = nodes.filter_map(|(name, _)| self.processes.get(name));
        running.map(Process::pid).collect()
    }
}

#[tonic::async_trait]
impl System for Cluster {
    fn kind(&self) -> SystemKind {
        SystemKind::Meridian
    }

    fn pids(&self) -> Vec<u32> {
        self.processes.values().map(Process::pid).collect()
    }

    async fn connect(&self, options: ClientOptions) -> Result<Vec<Arc<dyn system::Client>>> {
        let client = meridian_client::builder(options, 1)
            .endpoint(&self.router)
            .connect_lazy();
        let client = client.map_err(Error::system("meridian", "cannot create a client"));
        Ok(meridian_client::share(&[client?], options.count))
    }
}
