//! Starts and stops server processes, and runs commands to their end.

use std::fs::File;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

use crate::error::{Error, Result};

/// A process that has not stopped after this time is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// How long servers may take until they are ready.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// A server process. Dropping it stops the process.
pub struct Process {
    name: String,
    command: Command,
    child: Child,
    log: PathBuf,
    stop_signal: Signal,
}

impl Process {
    /// Starts a server that writes its log to `NAME.log` in the directory and stops at the given
    /// signal. It runs in its own process group, so that ^C at the terminal reaches only this
    /// program, which then stops the server.
    ///
    /// # Errors
    /// It cannot be started.
    pub fn start(name: &str, mut command: Command, dir: &Path, stop_signal: Signal) -> Result<Self> {
        let path = dir.join(format!("{name}.log"));
        let log = File::options().create(true).append(true).open(&path);
        let log = log.map_err(Error::io("open the log", &path))?;
        let errors = log.try_clone().map_err(Error::io("open the log", &path))?;
        let program = PathBuf::from(command.get_program());
        let child = command
            .stdin(Stdio::null())
            .stdout(log)
            .stderr(errors)
            .process_group(0)
            .spawn()
            .map_err(Error::io("start the program", &program))?;
        Ok(Self {
            name: name.to_owned(),
            command,
            child,
            log: path,
            stop_signal,
        })
    }

    /// The name that it was started with.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The process id.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Sends it a signal.
    ///
    /// # Errors
    /// It has ended.
    pub fn signal(&mut self, signal: Signal) -> Result<()> {
        self.check()?;
        let sent = kill_process(Pid::from_child(&self.child), signal);
        sent.map_err(|error| Error::io("signal the process", &self.log)(error.into()))
    }

    /// Kills it if it runs, and starts it again.
    ///
    /// # Errors
    /// It cannot be started.
    pub fn restart(&mut self) -> Result<()> {
        let ended = self.child.kill().and_then(|()| self.child.wait());
        let started = ended.and_then(|_| self.command.spawn());
        self.child = started.map_err(Error::io("restart the process", &self.log))?;
        Ok(())
    }

    /// Returns an error with the end of the log if the process has ended.
    pub fn check(&mut self) -> Result<()> {
        match self.child.try_wait() {
            Ok(None) => Ok(()),
            Ok(Some(status)) => Err(Error::Failed(format!(
                "{} failed: {status}; its log ends with:\n{}",
                self.name,
                last_lines(&self.log)
            ))),
            Err(error) => Err(Error::io("query the process", &self.log)(error)),
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let deadline = Instant::now() + STOP_TIMEOUT;
        let mut to_signal = i32::try_from(self.child.id()).ok().and_then(Pid::from_raw);
        // Signal only while it runs: afterwards the id may belong to another process.
        while matches!(self.child.try_wait(), Ok(None)) && Instant::now() < deadline {
            if let Some(pid) = to_signal.take() {
                let _ = kill_process(pid, self.stop_signal);
            }
            std::thread::sleep(Duration::from_millis(5));
        }
        // These do nothing if it has ended.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Calls `check` until it succeeds.
///
/// # Errors
/// One of the processes has ended, or `check` does not succeed within a minute.
pub async fn wait_until_ready<F>(
    processes: &mut [Process],
    what: &str,
    mut check: impl FnMut() -> F,
) -> Result<()>
where
    F: Future<Output = Result<()>>,
{
    let deadline = Instant::now() + START_TIMEOUT;
    loop {
        for process in &mut *processes {
            process.check()?;
        }
        let Err(error) = check().await else {
            return Ok(());
        };
        if Instant::now() > deadline {
            return Err(Error::Failed(format!(
                "{what} failed: not ready after a minute: {error}"
            )));
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Runs a command to its end, and returns its output. Dropping the future kills it.
///
/// # Errors
/// It cannot be started, or it fails; the error contains the end of its output.
pub async fn output_of(command: Command) -> Result<String> {
    let program = PathBuf::from(command.get_program());
    let mut command = tokio::process::Command::from(command);
    command.stdin(Stdio::null()).kill_on_drop(true).process_group(0);
    let output = command.output().await;
    let output = output.map_err(Error::io("start the program", &program))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let all = [output.stdout, output.stderr].concat();
    Err(Error::Failed(format!(
        "{} failed: {}\n{}",
        program.display(),
        output.status,
        tail(&String::from_utf8_lossy(&all))
    )))
}

fn last_lines(path: &Path) -> String {
    let text = std::fs::read(path).unwrap_or_default();
    tail(&String::from_utf8_lossy(&text))
}

fn tail(text: &str) -> String {
    const LINES: usize = 10;
    let lines: Vec<&str> = text.lines().collect();
    let first = lines.len().saturating_sub(LINES);
    lines.get(first..).unwrap_or_default().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_server_that_ends_is_reported_with_its_log_and_a_running_one_is_stopped() {
        let dir = tempfile::tempdir().unwrap();
        let mut command = Command::new("sh");
        command.args(["-c", "echo the disk is full; exit 3"]);
        let ends = Process::start("ends", command, dir.path(), Signal::TERM).unwrap();
        let waited =
            wait_until_ready(&mut [ends], "it", || async { Err(Error::Usage("no".to_owned())) }).await;
        let error = waited.unwrap_err().to_string();
        assert!(
            error.contains("the disk is full") && error.contains('3'),
            "{error}"
        );

        let mut command = Command::new("sleep");
        command.arg("1000");
        let mut runs = Process::start("runs", command, dir.path(), Signal::TERM).unwrap();
        runs.check().unwrap();
        let proc = format!("/proc/{}", runs.pid());
        assert!(Path::new(&proc).exists());
        drop(runs);
        assert!(!Path::new(&proc).exists());
    }
}
