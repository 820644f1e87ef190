//! The processes of a cluster, and the network between them.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;

use rustix::process::Signal;

use super::api::StartOptions;
use super::firewall::Firewall;
use super::process::Process;
use super::region::Region;
use super::routes::free_address;
use crate::error::{Error, Result};

/// Nodes that know each other by one address each. Dropping them stops their processes.
pub struct Nodes {
    processes: Vec<Process>,
    pub firewall: Firewall,
    /// Without delays and faults, proxies would only cost time.
    has_proxies: bool,
    dir: PathBuf,
}

impl Nodes {
    pub(super) fn new(options: &StartOptions) -> Result<Self> {
        Ok(Self {
            processes: Vec::new(),
            firewall: Firewall::new(options.regions.clone())?,
            has_proxies: options.has_faults || options.regions.have_delays(),
            dir: options.dir.clone(),
        })
    }

    /// Returns where a node must listen so that the others reach it at `address`.
    pub(super) async fn place(
        &mut self,
        name: &str,
        region: Region,
        address: SocketAddr,
    ) -> Result<SocketAddr> {
        if !self.has_proxies {
            return Ok(address);
        }
        let behind = free_address()?;
        self.firewall.listen(name, region, address, behind).await?;
        Ok(behind)
    }

    pub(super) fn start(&mut self, name: &str, command: Command, stop_signal: Signal) -> Result<()> {
        let process = Process::start(name, command, &self.dir, stop_signal)?;
        self.firewall.set_process(name, process.pid());
        self.processes.push(process);
        Ok(())
    }

    pub fn restart(&mut self, name: &str) -> Result<()> {
        let process = self.process(name)?;
        process.restart()?;
        let pid = process.pid();
        self.firewall.set_process(name, pid);
        Ok(())
    }

    pub fn process(&mut self, name: &str) -> Result<&mut Process> {
        let found = self.processes.iter_mut().find(|process| process.name() == name);
        found.ok_or_else(|| Error::Usage(format!("there is no node {name}")))
    }

    pub fn processes(&mut self) -> &mut [Process] {
        &mut self.processes
    }

    pub(super) fn pids(&self) -> Vec<u32> {
        self.processes.iter().map(Process::pid).collect()
    }
}
