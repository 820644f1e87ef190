//! `lock` and `elect` on the command line: hold a lock while a program runs, or until ^C.

use std::ffi::OsString;
use std::io::{self, IsTerminal};

use meridian_client::{Client, FencedLock, Key};
use rustix::process::{self, Pid, kill_process};
use tokio::process::Command;
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::command::Claim;
use crate::failure::{Code, Failure};
use crate::output::Printer;
use crate::text::escape;

/// Waits for the lock, unless the claim says otherwise.
pub(crate) async fn take(client: &Client, claim: Claim) -> Result<FencedLock, Failure> {
    if claim.waits {
        return Ok(client.campaign(claim.key, claim.value, claim.ttl).await?);
    }
    let taken = client.try_fenced_lock(claim.key.clone(), claim.ttl).await?;
    taken.ok_or_else(|| {
        Failure::new(
            Code::Conflict,
            format!("the lock {} is held", escape(claim.key.as_ref())),
        )
        .advise("try again later, or wait for it without --no-wait")
    })
}

pub(crate) fn lost(key: &Key) -> Failure {
    Failure::failed(format!("the lock {} is lost", escape(key.as_ref())))
        .advise("its lease was not renewed in time, or its key was changed: take it again")
}

/// Takes the lock, holds it, and releases it.
pub(crate) async fn hold(
    client: &Client,
    claim: Claim,
    program: &[OsString],
    printer: &mut Printer,
) -> Result<(), Failure> {
    let mut stop = Stop {
        interrupt: signal(SignalKind::interrupt())?,
        terminate: signal(SignalKind::terminate())?,
    };
    let lock = tokio::select! {
        biased;
        taken = take(client, claim) => taken?,
        _ = stop.next() => return Err(Failure::new(Code::Interrupted, "interrupted")),
    };
    let held = match program {
        [name, arguments @ ..] => run(&lock, name, arguments, &mut stop).await,
        [] => wait(&lock, printer, &mut stop).await,
    };
    let released = lock.release().await;
    held?;
    released.map_err(|error| Failure::from(error).advise("the lock ends when its time to live is over"))
}

/// The signals that end the holding.
struct Stop {
    interrupt: Signal,
    terminate: Signal,
}

impl Stop {
    async fn next(&mut self) -> process::Signal {
        tokio::select! {
            biased;
            _ = self.interrupt.recv() => process::Signal::INT,
            _ = self.terminate.recv() => process::Signal::TERM,
        }
    }
}

async fn wait(lock: &FencedLock, printer: &mut Printer, stop: &mut Stop) -> Result<(), Failure> {
    printer.word("token", &lock.token().to_string())?;
    tokio::select! {
        biased;
        () = lock.lost() => Err(lost(lock.key())),
        _ = stop.next() => Ok(()),
    }
}

/// Returns only when the program has ended, so that it never outlasts the lock.
async fn run(
    lock: &FencedLock,
    name: &OsString,
    arguments: &[OsString],
    stop: &mut Stop,
) -> Result<(), Failure> {
    let shown = name.to_string_lossy();
    let mut child = Command::new(name)
        .args(arguments)
        .env("MERIDIAN_FENCING_TOKEN", lock.token().to_string())
        .env("MERIDIAN_LEASE", lock.lease().to_string())
        .kill_on_drop(true)
        .spawn()
        .map_err(|error| Failure::failed(format!("cannot start {shown}: {error}")))?;
    let status = loop {
        let received = tokio::select! {
            biased;
            status = child.wait() => break status?,
            () = lock.lost() => None,
            received = stop.next() => Some(received),
        };
        let Some(received) = received else {
            child.kill().await?;
            return Err(lost(lock.key()).advise(format!("{shown} was killed")));
        };
        // A terminal sends ^C to the program too.
        let is_shared = received == process::Signal::INT && io::stdin().is_terminal();
        let pid = child.id().and_then(|id| Pid::from_raw(i32::try_from(id).ok()?));
        if let Some(pid) = pid.filter(|_| !is_shared) {
            // If it has just ended, the next round notices that.
            let _ = kill_process(pid, received);
        }
    };
    match status.success() {
        true => Ok(()),
        false => Err(Failure::failed(format!("{shown} has ended with {status}"))),
    }
}
