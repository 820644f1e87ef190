//! Runs the commands for times to live, leases, locks and elections.

use std::io;
use std::time::Duration;

use meridian_client::{Error, Key, KeyRange, KvError, Lease, LeaseId, Timestamp};
use meridian_types::millis;
use serde_json::json;

use super::{Shell, remark};
use crate::args::LeaseAction;
use crate::command::{Claim, LeaseCommand};
use crate::failure::Failure;
use crate::lock;
use crate::output::{Format, Printer, put_bytes};
use crate::text::escape;

impl Shell {
    pub(super) async fn lease_command(&mut self, command: LeaseCommand) -> Result<(), Failure> {
        match command {
            LeaseCommand::Guard { key, token } => self.guard(key, token).await,
            _ if self.in_transaction() => Err(Failure::failed(
                "this command cannot be part of the open transaction",
            )
            .advise("end it first with commit or rollback")),
            LeaseCommand::Ttl(key) => self.ttl(key).await,
            LeaseCommand::Lease(action) => self.lease(action).await,
            LeaseCommand::Lock(claim) => self.lock(claim).await,
            LeaseCommand::Unlock(key) => {
                let held = self.locks.remove(&key).ok_or_else(|| not_held(&key))?;
                Ok(held.release().await?)
            }
            LeaseCommand::Leader { key, follows } => self.leader(key, follows).await,
        }
    }

    /// Releases the locks of this shell, which would otherwise last until their leases expire.
    pub(crate) async fn unlock_all(&mut self) {
        for (key, held) in std::mem::take(&mut self.locks) {
            if let Err(error) = held.release().await {
                remark(&format!(
                    "the lock {} stays until it expires: {error}",
                    escape(key.as_ref())
                ));
            }
        }
    }

    async fn guard(&mut self, key: Key, token: Option<Timestamp>) -> Result<(), Failure> {
        let Some(open) = &mut self.open else {
            return Err(Failure::failed("guard works only in a transaction").advise("open one with begin"));
        };
        let before = open.refusal.replace("its guard has failed");
        let own = self.locks.get(&key).map(|held| held.token());
        let token = token.or(own).ok_or_else(|| not_held(&key))?;
        match open.txn.check_version(key.clone(), token).await {
            Err(Error::Kv(KvError::PreconditionFailed { .. })) => return Err(lock::lost(&key)),
            checked => checked?,
        }
        open.refusal = before;
        Ok(())
    }

    async fn ttl(&mut self, key: Key) -> Result<(), Failure> {
        let found = self.client.expiring_keys(KeyRange::point(key.clone()), 1).await?;
        let Some(found) = found.first() else {
            let key = escape(key.as_ref());
            return Err(Failure::failed(format!("{key} has no value that expires")));
        };
        let lease = found.lease.map(|lease| lease.to_string()).unwrap_or_default();
        let row = vec![Cell::of(&key), Cell::Time(found.remaining), Cell::of(lease)];
        Ok(print(
            &mut self.printer,
            &["key", "remaining_ms", "lease"],
            &[row],
        )?)
    }

    async fn lease(&mut self, action: LeaseAction) -> Result<(), Failure> {
        let (client, printer) = (&self.client, &mut self.printer);
        match action {
            LeaseAction::Grant { ttl } => {
                printer.word("lease", &client.grant_lease(ttl).await?.to_string())?
            }
            LeaseAction::Renew { id } => {
                let lease = client.renew_lease(id).await?.ok_or_else(|| ended(id))?;
                print_leases(printer, &[lease])?;
            }
            LeaseAction::KeepAlive { id } => return Err(client.keep_alive(id).await.into()),
            LeaseAction::Revoke { id } => {
                if !client.revoke_lease(id).await? {
                    return Err(ended(id));
                }
                remark("ok, the lease has ended and its keys are deleted");
            }
            LeaseAction::Keys { id } => {
                let (_, keys) = client.inspect_lease(id).await?.ok_or_else(|| ended(id))?;
                let rows: Vec<_> = keys.iter().map(|key| vec![Cell::of(key)]).collect();
                print(printer, &["key"], &rows)?;
            }
            LeaseAction::List => print_leases(printer, &client.leases().await?)?,
        }
        Ok(())
    }

    async fn lock(&mut self, claim: Claim) -> Result<(), Failure> {
        if let Some(held) = self.locks.get(&claim.key) {
            let holder = self.client.leader(claim.key.clone()).await?;
            if holder.is_some_and(|holder| holder.timestamp == held.token()) {
                let key = escape(claim.key.as_ref());
                return Err(Failure::failed(format!(
                    "this shell holds the lock {key} already"
                )));
            }
        }
        let held = lock::take(&self.client, claim).await?;
        let token = held.token().to_string();
        self.locks.insert(held.key().clone(), held);
        Ok(self.printer.word("token", &token)?)
    }

    async fn leader(&mut self, key: Key, follows: bool) -> Result<(), Failure> {
        let mut leader = self.client.leader(key.clone()).await?;
        loop {
            let nobody = format!("{} has no holder", escape(key.as_ref()));
            match &leader {
                Some(leader) => {
                    let row = vec![Cell::of(leader.timestamp.to_string()), Cell::of(&leader.value)];
                    print(&mut self.printer, &["token", "value"], &[row])?;
                }
                None if follows => remark(&nobody),
                None => return Err(Failure::failed(nobody)),
            }
            if !follows {
                return Ok(());
            }
            let known = leader.map(|leader| leader.timestamp);
            leader = self.client.leader_change(key.clone(), known).await?;
        }
    }
}

fn ended(lease: LeaseId) -> Failure {
    Failure::failed(format!("lease {lease} has ended, or is not yours"))
        .advise("lease list shows those that you have")
}

fn not_held(key: &Key) -> Failure {
    Failure::failed(format!(
        "this shell has not taken the lock {}",
        escape(key.as_ref())
    ))
    .advise("take it with lock or elect")
}

/// A field of a result.
enum Cell {
    Bytes(Vec<u8>),
    /// Shown in milliseconds.
    Time(Duration),
}

impl Cell {
    fn of(bytes: impl AsRef<[u8]>) -> Self {
        Self::Bytes(bytes.as_ref().to_vec())
    }

    fn text(&self) -> String {
        match self {
            Self::Bytes(bytes) if bytes.is_empty() => String::new(),
            Self::Bytes(bytes) => escape(bytes),
            Self::Time(time) => time.as_millis().to_string(),
        }
    }
}

fn print_leases(printer: &mut Printer, leases: &[Lease]) -> io::Result<()> {
    let row = |lease: &Lease| {
        let (id, user) = (Cell::of(lease.id.to_string()), Cell::of(&lease.user));
        vec![id, Cell::Time(lease.ttl), Cell::Time(lease.remaining), user]
    };
    let rows: Vec<_> = leases.iter().map(row).collect();
    print(printer, &["lease", "ttl_ms", "remaining_ms", "user"], &rows)
}

fn print(printer: &mut Printer, header: &[&str], rows: &[Vec<Cell>]) -> io::Result<()> {
    if printer.format() != Format::Json {
        let rows: Vec<Vec<String>> = rows
            .iter()
            .map(|row| row.iter().map(Cell::text).collect())
            .collect();
        return printer.columns(None, header, &rows);
    }
    for row in rows {
        let mut object = json!({});
        for (name, cell) in header.iter().zip(row) {
            match cell {
                Cell::Bytes(bytes) => put_bytes(&mut object, name, bytes),
                Cell::Time(time) => object[*name] = millis(*time).into(),
            }
        }
        printer.json(object)?;
    }
    Ok(())
}
