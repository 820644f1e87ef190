//! Meridian or PostgreSQL as one server without replicas, optionally with limited memory.

use std::fs::{self, File};
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::process::Signal;

use super::api::StartOptions;
use super::kind::SystemKind;
use super::meridian::create_single;
use super::postgres::start_single;
use super::process::{Process, wait_until_ready};
use super::routes::free_address;
use super::sql_session::{SqlSession, USER};
use crate::error::{Error, Result};
use crate::procfs::with_descendants;

/// The list of a control group's processes. Writing an id there moves that process.
pub struct Cgroup(PathBuf);

impl Cgroup {
    /// Fails unless processes can be moved into the group with this directory.
    pub fn open(dir: &Path) -> Result<Self> {
        let processes = dir.join("cgroup.procs");
        let opened = File::options().write(true).open(&processes);
        opened.map(|_| Self(processes)).map_err(|error| {
            let dir = dir.display();
            Error::Usage(format!(
                "--cgroup {dir}: {error}: name a directory below /sys/fs/cgroup that you may write"
            ))
        })
    }

    /// Moves a process and its descendants into the group.
    pub fn add(&self, pid: u32) -> Result<()> {
        fs::write(&self.0, pid.to_string())
            .map_err(Error::io("move a server into the control group", &self.0))?;
        for descendant in with_descendants(&[pid]) {
            // A descendant may have ended meanwhile.
            let _ = fs::write(&self.0, descendant.to_string());
        }
        Ok(())
    }

    /// Runs the program in the group from its start, when Meridian sizes its caches.
    fn enclose(&self, command: &Command) -> Command {
        let mut shell = Command::new("sh");
        shell.args(["-c", r#"echo $$ >"$0" && exec "$@""#]).arg(&self.0);
        shell.arg(command.get_program()).args(command.get_args());
        shell
    }
}

/// A running server. Dropping it stops the server.
pub struct SingleServer {
    /// The server's first process.
    pub process: Process,
    /// Where it serves SQL.
    pub address: SocketAddr,
    dir: PathBuf,
}

impl SingleServer {
    /// Starts PostgreSQL if that is the kind, and otherwise Meridian.
    pub async fn start(kind: SystemKind, options: StartOptions, cgroup: Option<&Cgroup>) -> Result<Self> {
        let dir = options.dir.clone();
        fs::create_dir_all(&dir).map_err(Error::io("create the directory", &dir))?;
        let address = free_address()?;
        let mut process = if kind == SystemKind::Postgres {
            start_single(&options, address.port()).await?
        } else {
            let mut serve = create_single(&options, address).await?;
            if let Some(cgroup) = cgroup {
                serve = cgroup.enclose(&serve);
            }
            Process::start(kind.name(), serve, &dir, Signal::TERM)?
        };
        let check = || async move {
            let session = SqlSession::connect(address).await?;
            session
                .query_first("SELECT count(*) FROM pg_class")
                .await
                .map(drop)
        };
        wait_until_ready(std::slice::from_mut(&mut process), kind.name(), check).await?;
        // PostgreSQL's user may not enter the group by itself.
        if let Some(cgroup) = cgroup {
            cgroup.add(process.pid())?;
        }
        Ok(Self {
            process,
            address,
            dir,
        })
    }

    /// The connection string for PostgreSQL's programs.
    pub fn connection_string(&self) -> String {
        let (ip, port) = (self.address.ip(), self.address.port());
        format!("hostaddr={ip} port={port} user={USER} dbname=postgres")
    }

    /// The space that its files take, with logs and preallocated space.
    pub fn disk_bytes(&self) -> u64 {
        allocated_bytes(&self.dir)
    }
}

/// Leaves out the files that a server removes meanwhile. Hard links share the size of their file.
fn allocated_bytes(path: &Path) -> u64 {
    match fs::read_dir(path) {
        Ok(entries) => entries
            .flatten()
            .map(|entry| allocated_bytes(&entry.path()))
            .sum(),
        Err(_) => fs::metadata(path).map_or(0, |file| file.blocks() * 512 / file.nlink().max(1)),
    }
}
