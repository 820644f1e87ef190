//! Starts, kills, pauses and restarts the processes of one cluster.

mod console;
mod firewalled;
mod growth;
mod members;
mod spreading;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use meridian_client::{Builder, Client};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;
use tokio::sync::{Mutex, OwnedMutexGuard};

pub use spreading::Replicas;

use crate::Tap;
use crate::layout::{Configured, Layout, Node, RegionLayout, one_region, readdressed, regions, section};
use crate::ports::free_address;

/// A cluster of real processes. Dropping it kills them and removes their files; if the test failed,
/// the files stay and their path is printed.
pub struct Cluster {
    directory: Option<TempDir>,
    config: PathBuf,
    processes: BTreeMap<String, Option<Child>>,
    nodes: Vec<Node>,
    routers: Vec<String>,
    /// Nodes that run another binary than the one under test.
    programs: BTreeMap<String, PathBuf>,
    /// Whether clients use TLS.
    is_secure: bool,
    /// Nodes that listen at another address than others call.
    listening: BTreeMap<String, String>,
    /// Nodes that have a configuration file of their own, and the router through which they join.
    joining: BTreeMap<String, (PathBuf, String)>,
    /// `None` for a second cluster in the same test.
    _permit: Option<OwnedMutexGuard<()>>,
}

/// Only one cluster runs at a time, however many tests run in parallel: two would compete for the
/// cores.
static ONE_CLUSTER: LazyLock<Arc<Mutex<()>>> = LazyLock::new(Arc::default);

const START_TIMEOUT: Duration = Duration::from_secs(60);

/// Waits until no other test runs a cluster, and keeps the others waiting.
pub async fn alone() -> OwnedMutexGuard<()> {
    ONE_CLUSTER.clone().lock_owned().await
}

impl Cluster {
    /// Creates a new cluster in one region and starts all of its processes.
    pub async fn start(layout: Layout) -> Self {
        Self::start_configured(one_region(layout), None, &[]).await
    }

    /// [`Self::start`] with the further node `sql-1`. Also returns its address for PostgreSQL
    /// clients.
    pub async fn start_with_sql(layout: Layout) -> (Self, String) {
        let mut configured = one_region(layout);
        let postgres = configured.add_sql_node();
        (Self::start_configured(configured, None, &[]).await, postgres)
    }

    /// [`Self::start`] with TLS and users. The clients of the returned cluster are administrators.
    pub async fn start_secure(layout: Layout) -> Self {
        Self::start_configured(one_region(layout), None, &["--secure"]).await
    }

    /// [`Self::start_regions`] with TLS and users.
    pub async fn start_secure_regions(layout: RegionLayout) -> Self {
        Self::start_configured(regions(layout), None, &["--secure"]).await
    }

    /// Creates a cluster with two active regions, `a` and `b`, and a witness `w`, and starts all of
    /// its processes.
    pub async fn start_regions(layout: RegionLayout) -> Self {
        Self::start_configured(regions(layout), None, &[]).await
    }

    /// [`Self::start_regions`] with another binary than the one under test.
    pub async fn start_regions_with(layout: RegionLayout, program: PathBuf) -> Self {
        Self::start_configured(regions(layout), Some(program), &[]).await
    }

    /// [`Self::start_secure`] with another binary than the one under test.
    pub async fn start_secure_with(layout: Layout, program: PathBuf) -> Self {
        Self::start_configured(one_region(layout), Some(program), &["--secure"]).await
    }

    /// [`Self::start`], with all connections to nodes passing the tap.
    pub async fn start_tapped(layout: Layout, is_secure: bool, tap: &Arc<Tap>) -> Self {
        let permit = alone().await;
        let mut cluster = Self::configured(new_directory(), one_region(layout), Some(permit));
        cluster.is_secure = is_secure;
        init(None, &cluster.config, if is_secure { &["--secure"] } else { &[] });
        for node in cluster.nodes.clone() {
            let behind = free_address("127.0.0.1");
            let socket = TcpListener::bind(&node.address).expect("the node's address is free");
            tap.listen(socket, behind.clone()).expect("the tap listens");
            cluster.listening.insert(node.name, behind);
        }
        cluster.start_all();
        cluster.wait_until_writable().await;
        cluster
    }

    async fn start_configured(configured: Configured, program: Option<PathBuf>, init_args: &[&str]) -> Self {
        let permit = alone().await;
        let mut cluster = Self::configured(new_directory(), configured, Some(permit));
        init(program.as_deref(), &cluster.config, init_args);
        cluster.is_secure = init_args.contains(&"--secure");
        for name in cluster.nodes() {
            cluster.set_program(&name, program.clone());
        }
        cluster.start_all();
        cluster.wait_until_writable().await;
        cluster
    }

    /// A cluster from an existing directory that contains `cluster.toml` and the data. Its nodes
    /// must be named `ROLE-N`. They get free addresses. Nothing is started.
    pub async fn found(directory: TempDir) -> Self {
        let permit = alone().await;
        let configured = readdressed(directory.path(), &[]);
        Self::configured(directory, configured, Some(permit))
    }

    /// A copy of this cluster's directory, made with `cp -r`. All nodes get new addresses, except
    /// those named in `keep`. Nothing is started.
    pub fn copied(&self, keep: &[&str]) -> Self {
        let directory = new_directory();
        let mut copy = Command::new("cp");
        copy.arg("-r")
            .arg(self.directory().join("."))
            .arg(directory.path());
        assert!(copy.status().expect("cp runs").success());
        let configured = readdressed(directory.path(), keep);
        Self::configured(directory, configured, None)
    }

    fn configured(directory: TempDir, configured: Configured, permit: Option<OwnedMutexGuard<()>>) -> Self {
        let config = directory.path().join("cluster.toml");
        let Configured { text, nodes } = configured;
        fs::write(&config, text).expect("the configuration is written");
        let processes = nodes.iter().map(|node| (node.name.clone(), None)).collect();
        let routers = nodes.iter().filter(|node| node.role == "router");
        let routers = routers.map(|node| node.address.clone()).collect();
        Self {
            directory: Some(directory),
            config,
            processes,
            nodes,
            routers,
            programs: BTreeMap::new(),
            is_secure: false,
            listening: BTreeMap::new(),
            joining: BTreeMap::new(),
            _permit: permit,
        }
    }

    /// Makes the node run this binary from its next start on; `None`: the one under test.
    pub fn set_program(&mut self, name: &str, program: Option<PathBuf>) {
        match program {
            Some(program) => self.programs.insert(name.to_owned(), program),
            None => self.programs.remove(name),
        };
    }

    /// The log of the node.
    pub fn log(&self, name: &str) -> String {
        fs::read_to_string(self.directory().join(format!("{name}.log"))).unwrap_or_default()
    }

    /// The names of all nodes, in order.
    pub fn nodes(&self) -> Vec<String> {
        self.processes.keys().cloned().collect()
    }

    /// The names of the region's nodes with this role; an empty role means all roles.
    pub fn nodes_of(&self, region: &str, role: &str) -> Vec<String> {
        let found = self
            .nodes
            .iter()
            .filter(|node| node.region == region && (role.is_empty() || node.role == role));
        found.map(|node| node.name.clone()).collect()
    }

    /// Turns on TLS in the configuration of this running cluster, and creates the certificates.
    pub fn turn_on_tls(&mut self) {
        init(None, &self.config, &["--secure"]);
    }

    /// Makes all further clients use TLS, as administrators.
    pub fn use_tls(&mut self) {
        self.is_secure = true;
    }

    /// The directory with the certificates.
    pub fn certificates(&self) -> PathBuf {
        self.directory().join("certs")
    }

    /// A client's options: with TLS, those of the administrator.
    pub fn builder(&self) -> Builder {
        match self.is_secure {
            true => self.builder_as("admin"),
            false => Client::builder(),
        }
    }

    /// The options of a client with the certificate of this user.
    pub fn builder_as(&self, user: &str) -> Builder {
        let certificates = self.certificates();
        let users = certificates.join("users");
        Client::builder().tls(certificates.join("ca.crt")).certificate(
            users.join(format!("{user}.crt")),
            users.join(format!("{user}.key")),
        )
    }

    /// Adds the routers of this region to a client's options as near endpoints, the others as far
    /// ones.
    pub fn with_routers(&self, builder: Builder, region: &str) -> Builder {
        let routers = self.nodes.iter().filter(|node| node.role == "router");
        routers.fold(builder, |builder, router| {
            if router.region == region {
                builder.endpoint(&router.address)
            } else {
                builder.far_endpoint(&router.address)
            }
        })
    }

    /// The address of a node.
    pub fn address(&self, name: &str) -> &str {
        let node = self.nodes.iter().find(|node| node.name == name);
        &node.expect("a node of this cluster").address
    }

    /// Runs `meridian` with these arguments and the cluster's configuration, and returns its
    /// output.
    ///
    /// # Panics
    /// If it fails.
    pub fn meridian(&self, args: &[&str]) -> String {
        let mut command = Command::new(crate::meridian());
        let output = command.args(args).arg("--config").arg(&self.config).output();
        let output = output.expect("meridian runs");
        let said = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(output.status.success(), "meridian {args:?}: {said}");
        said
    }

    /// A client in a region: the region's routers are its endpoints, all others its far endpoints.
    /// It connects at its first call.
    pub fn client_in(&self, region: &str) -> Client {
        let builder = self.with_routers(self.builder(), region);
        builder.connect_lazy().expect("there is a router")
    }

    /// The address at which a node publishes its metrics.
    pub fn metrics_address(&self, name: &str) -> &str {
        let node = self.nodes.iter().find(|node| node.name == name);
        let metrics = node.and_then(|node| node.metrics.as_deref());
        metrics.expect("a node that publishes metrics")
    }

    /// The addresses of the routers.
    pub fn endpoints(&self) -> &[String] {
        &self.routers
    }

    /// The directory of all data and logs.
    pub fn directory(&self) -> &Path {
        self.directory.as_ref().expect("the cluster is there").path()
    }

    /// A client whose endpoints are all routers.
    pub async fn client(&self) -> Client {
        let builder = self.routers.iter().fold(self.builder(), Builder::endpoint);
        builder.connect().await.expect("a router answers")
    }

    /// Starts all processes that are not running.
    pub fn start_all(&mut self) {
        for name in self.nodes() {
            self.start_node(&name);
        }
    }

    /// Starts a process if it is not running.
    pub fn start_node(&mut self, name: &str) {
        let config = self.config_of(name).to_owned();
        let slot = self.processes.get_mut(name).expect("a node of this cluster");
        if let Some(child) = slot
            && child.try_wait().expect("the process can be asked").is_none()
        {
            return;
        }
        let log = self
            .directory
            .as_ref()
            .expect("the cluster is there")
            .path()
            .join(format!("{name}.log"));
        let log = File::options()
            .create(true)
            .append(true)
            .open(log)
            .expect("a log file");
        let program = self.programs.get(name).cloned().unwrap_or_else(crate::meridian);
        let child = Command::new(program)
            .arg("serve")
            .arg("--config")
            .arg(config)
            .args(["--node", name])
            .args(
                self.joining
                    .get(name)
                    .map(|(_, router)| format!("--join={router}")),
            )
            .args(
                self.listening
                    .get(name)
                    .map(|address| format!("--listen={address}")),
            )
            .env("MERIDIAN_LOG", "info")
            .stdin(Stdio::null())
            .stdout(log.try_clone().expect("a log file"))
            .stderr(log)
            .spawn();
        *slot = Some(child.expect("the server starts"));
    }

    /// Kills a process with SIGKILL.
    pub fn kill(&mut self, name: &str) {
        if let Some(mut child) = self.processes.get_mut(name).and_then(Option::take) {
            child.kill().expect("the process can be killed");
            child.wait().expect("the process ends");
        }
    }

    /// Kills all processes with SIGKILL, simultaneously.
    pub fn kill_all(&mut self) {
        self.kill_at_once(&self.nodes());
    }

    /// Kills some processes with SIGKILL, simultaneously.
    pub fn kill_at_once(&mut self, names: &[String]) {
        for name in names {
            if let Some(child) = self.processes.get_mut(name).and_then(Option::as_mut) {
                child.kill().expect("the process can be killed");
            }
        }
        for name in names {
            self.kill(name);
        }
    }

    /// Removes the directory of a stopped journal node and gives it a new, empty disk.
    pub fn replace_lost_disk(&self, name: &str) {
        fs::remove_dir_all(self.directory().join(name)).expect("the directory is removed");
        init(None, self.config_of(name), &["--replace-lost-disk", name]);
    }

    /// Stops the process with SIGSTOP: it keeps its connections but does nothing.
    pub fn pause(&self, name: &str) {
        self.signal(name, Signal::STOP);
        // One thread takes the signal. Until that one gets a processor, the others go on working.
        let deadline = Instant::now() + Duration::from_secs(30);
        while !is_stopped(self.process_id(name)) {
            assert!(Instant::now() < deadline, "{name} does not stop");
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    /// Sends SIGCONT.
    pub fn resume(&self, name: &str) {
        self.signal(name, Signal::CONT);
    }

    /// Sends SIGTERM and returns the exit code.
    pub async fn stop(&mut self, name: &str) -> Option<i32> {
        self.signal(name, Signal::TERM);
        self.exit_code(name).await
    }

    /// Waits until a process ends.
    pub async fn exit_code(&mut self, name: &str) -> Option<i32> {
        let mut child = self
            .processes
            .get_mut(name)
            .and_then(Option::take)
            .expect("the process runs");
        let deadline = Instant::now() + START_TIMEOUT;
        loop {
            if let Some(status) = child.try_wait().expect("the process can be asked") {
                return status.code();
            }
            assert!(Instant::now() < deadline, "{name} does not stop");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// The id of a running node's process.
    pub fn process_id(&self, name: &str) -> u32 {
        let child = self.processes.get(name).and_then(Option::as_ref);
        child.expect("the process runs").id()
    }

    fn signal(&self, name: &str, signal: Signal) {
        let pid = Pid::from_raw(self.process_id(name).cast_signed()).expect("the id of a process");
        kill_process(pid, signal).expect("the signal is sent");
    }

    /// Adds a node to the configuration. Running nodes keep using the configuration that they have
    /// read.
    pub fn add_node(&mut self, name: &str, region: &str, role: &'static str) {
        let node = Node {
            name: name.to_owned(),
            region: region.to_owned(),
            role,
            address: free_address("127.0.0.1"),
            metrics: None,
        };
        let text = fs::read_to_string(&self.config).expect("the configuration");
        let text = text + &section(&node);
        fs::write(&self.config, text).expect("the configuration is written");
        self.processes.insert(name.to_owned(), None);
        self.nodes.push(node);
    }

    /// Removes a node from the configuration. It keeps running until it is stopped.
    pub fn remove_node(&mut self, name: &str) {
        let text = fs::read_to_string(&self.config).expect("the configuration");
        let is_other = |part: &&str| !part.contains(&format!("name = \"{name}\""));
        let parts: Vec<_> = text.split("[[node]]").filter(is_other).collect();
        fs::write(&self.config, parts.join("[[node]]")).expect("the configuration is written");
        self.nodes.retain(|node| node.name != name);
    }

    /// Restarts a node and waits until it is ready.
    ///
    /// # Panics
    /// If it does not stop cleanly.
    pub async fn restart(&mut self, name: &str) {
        let code = self.stop(name).await;
        assert_eq!(code, Some(0), "{name} does not stop cleanly");
        self.start_node(name);
        self.wait_until_ready(name).await;
    }

    /// Runs `kv-cli` with these arguments at a region's router and returns its output.
    ///
    /// # Panics
    /// If it fails.
    pub fn kv_cli(&self, region: &str, args: &[&str]) -> String {
        let output = self.try_kv_cli(region, args);
        output.unwrap_or_else(|why| panic!("kv-cli {args:?}: {why}"))
    }

    /// Like [`Self::kv_cli`].
    ///
    /// # Errors
    /// What it printed on standard error, if it fails.
    pub fn try_kv_cli(&self, region: &str, args: &[&str]) -> Result<String, String> {
        let output = self.run_kv_cli(region, args);
        match output.status.success() {
            true => Ok(String::from_utf8(output.stdout).expect("text")),
            false => Err(String::from_utf8_lossy(&output.stderr).into_owned()),
        }
    }

    fn run_kv_cli(&self, region: &str, args: &[&str]) -> Output {
        let routers = self.nodes.iter().filter(|node| node.role == "router");
        let is_absent = |name: &String| self.joining.contains_key(name) && self.processes[name].is_none();
        let router = routers
            .rev()
            .find(|node| node.region == region && !is_absent(&node.name));
        let mut command = Command::new(crate::kv_cli());
        if self.is_secure {
            command
                .arg("--certs")
                .arg(self.certificates())
                .args(["--user", "admin"]);
        }
        command
            .args(["--endpoint", &router.expect("a router").address])
            .args(args);
        command.output().expect("kv-cli runs")
    }

    /// The path of the configuration.
    pub fn config(&self) -> &Path {
        &self.config
    }

    /// Waits until the node reports that it is ready, as an operator does before the next step.
    pub async fn wait_until_ready(&self, name: &str) {
        let deadline = Instant::now() + START_TIMEOUT;
        let mut health = Command::new(crate::meridian());
        health.arg("health").arg("--config").arg(self.config_of(name));
        health.args(["--node", name]).stderr(Stdio::null());
        while !health.status().expect("meridian health runs").success() {
            assert!(Instant::now() < deadline, "{name} does not become ready");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    /// Waits until a transaction commits.
    pub async fn wait_until_writable(&self) {
        let deadline = Instant::now() + START_TIMEOUT;
        loop {
            let attempt = async {
                let builder = self.routers.iter().fold(self.builder(), Builder::endpoint);
                builder.connect().await?.put("e2e/started", "yes").await
            };
            match tokio::time::timeout(Duration::from_secs(10), attempt).await {
                Ok(Ok(_)) => return,
                other => assert!(Instant::now() < deadline, "the cluster does not start: {other:?}"),
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }
}

fn new_directory() -> TempDir {
    let directory = tempfile::Builder::new().prefix("meridian-e2e-").tempdir();
    directory.expect("a directory")
}

fn init(program: Option<&Path>, config: &Path, args: &[&str]) {
    let mut command = Command::new(program.map_or_else(crate::meridian, Path::to_owned));
    let init = command
        .arg("init")
        .arg("--config")
        .arg(config)
        .args(args)
        .output();
    let init = init.expect("meridian init runs");
    let why = String::from_utf8_lossy(&init.stderr);
    assert!(init.status.success(), "init failed: {why}");
}

/// Whether all threads of a process are stopped. Also true on systems without `/proc`.
fn is_stopped(process: u32) -> bool {
    let threads = fs::read_dir(format!("/proc/{process}/task"))
        .into_iter()
        .flatten();
    threads
        .filter_map(|thread| fs::read_to_string(thread.ok()?.path().join("status")).ok())
        .all(|status| status.contains("State:\tT"))
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for mut child in self.processes.values_mut().filter_map(Option::take) {
            // This also kills paused processes. It is fine if a process has already ended.
            let _ = child.kill();
            let _ = child.wait();
        }
        if std::thread::panicking()
            && let Some(directory) = self.directory.take()
        {
            eprintln!(
                "the cluster's files and logs are kept in {}",
                directory.keep().display()
            );
        }
    }
}
