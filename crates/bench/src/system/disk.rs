//! A disk that can hang: a loop device whose image lies in a file system that is then frozen.
//! Writes still reach the page cache, but `fsync` does not return.

use std::io::Write;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::process::ChildStdout;

use crate::error::{Error, Result};
use crate::output::note;

/// A mounted disk. Dropping it ends the hang, and unmounts it.
pub struct Disk {
    script: Child,
    answers: Lines<BufReader<ChildStdout>>,
}

impl Disk {
    /// Mounts an empty disk at a directory that does not exist yet.
    pub async fn mount(dir: &Path) -> Result<Self> {
        let mut command = Command::new("sh");
        command.args(["-c", include_str!("disk.sh"), "disk"]).arg(dir);
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .process_group(0);
        let mut script = command.spawn().map_err(Error::io("mount a disk", dir))?;
        let output = script.stdout.take().ok_or_else(unsupported)?;
        let output = ChildStdout::from_std(output).map_err(Error::io("mount a disk", dir))?;
        let mut disk = Self {
            script,
            answers: BufReader::new(output).lines(),
        };
        disk.until("mounted").await?;
        Ok(disk)
    }

    /// Returns when the disk hangs.
    pub async fn hang(&mut self) -> Result<()> {
        let input = self.script.stdin.as_mut().ok_or_else(unsupported)?;
        writeln!(input).map_err(Error::system("disk", "cannot freeze"))?;
        self.until("frozen").await
    }

    async fn until(&mut self, state: &str) -> Result<()> {
        let answer = self.answers.next_line().await;
        let answer = answer.map_err(Error::system("disk", "no answer"))?;
        answer
            .filter(|answer| answer == state)
            .map(drop)
            .ok_or_else(unsupported)
    }
}

fn unsupported() -> Error {
    Error::Usage(
        "this machine cannot hang a disk: run as root, with loop devices, mkfs.ext4 and fsfreeze".to_owned(),
    )
}

impl Drop for Disk {
    fn drop(&mut self) {
        // Waiting closes the script's input.
        if let Err(error) = self.script.wait() {
            note(&format!("a disk may still be mounted: {error}"));
        }
    }
}
