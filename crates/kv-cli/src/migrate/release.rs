//! Drops what a migration has created for replication. A forgotten slot would fill the source's
//! disk with WAL.

use std::time::Duration;

use super::args::Addresses;
use super::server::Server;
use super::state::{NAMES, Phase, State};
use super::suspension;
use crate::failure::Failure;
use crate::shell::remark;

/// How long a slot may stay in use after its subscriber has gone.
const ATTEMPTS: u32 = 40;
const ATTEMPT_EVERY: Duration = Duration::from_millis(250);

/// Frees the source even if Meridian cannot be reached.
pub(super) async fn abandon(addresses: &Addresses) -> Result<(), Failure> {
    let source = Server::source(&addresses.source).await;
    let target = Server::target(&addresses.target).await;
    for server in [&source, &target].into_iter().flatten() {
        server.exclude_other_runs().await?;
    }
    let mut state = match (&source, &target) {
        (Ok(source), Ok(target)) => State::load(source, target).await?,
        (Err(_), Ok(target)) => State::of_target(target).await?,
        (_, Err(_)) => None,
    };
    if let (Some(state), Ok(target)) = (&mut state, &target) {
        // A source that cannot be reached may be mistyped: then the migration must go on.
        if let Err(failure) = &source {
            return Err(failure.clone().advise(format!(
                "nothing was changed; if the source is gone for good, run in Meridian: {}; DROP SCHEMA {}",
                [unsubscription(&state.name).to_vec(), state.restorations()]
                    .concat()
                    .join("; "),
                state.name
            )));
        }
        // A running copy would block the restoration.
        if target.has_subscription(&state.name).await? {
            target
                .run(&format!("ALTER SUBSCRIPTION {} DISABLE", state.name))
                .await?;
        }
        suspension::restore(target, state, Phase::Abandoned, true).await?;
        unsubscribe(target, &state.name).await?;
    }
    let source = source?;
    let names = match &state {
        Some(state) => vec![state.name.clone()],
        None => publications(&source).await?,
    };
    for name in &names {
        if state.is_none() {
            wait_until_unused(&source, name).await?;
        }
        unpublish(&source, name).await?;
    }
    let target = target.map_err(|failure| {
        failure
            .advise("the source has no slot or publication of a migration now; repeat --abandon for Meridian")
    })?;
    match state {
        Some(state) => {
            suspension::validate(&target, &state.suspended).await?;
            state.remove(&target).await?;
            remark("the migration is abandoned; the tables in Meridian stay until you drop them");
        }
        None if names.is_empty() => remark("there is no migration to abandon"),
        None => remark("the source's slot and publication are dropped; this database had no migration"),
    }
    Ok(())
}

/// The publications of migrations. Each is created before its slot, and dropped after it.
pub(super) async fn publications(source: &Server) -> Result<Vec<String>, Failure> {
    let rows = source
        .query(&format!(
            "SELECT pubname FROM pg_publication WHERE pubname ~ {NAMES}"
        ))
        .await?;
    Ok(rows.iter().map(|row| row.text(0).to_owned()).collect())
}

/// These need no connection from the cluster to the source.
fn unsubscription(name: &str) -> [String; 3] {
    [
        format!("ALTER SUBSCRIPTION {name} DISABLE"),
        format!("ALTER SUBSCRIPTION {name} SET (slot_name = NONE)"),
        format!("DROP SUBSCRIPTION {name}"),
    ]
}

pub(super) async fn unsubscribe(target: &Server, name: &str) -> Result<(), Failure> {
    if target.has_subscription(name).await? {
        for statement in unsubscription(name) {
            target.run(&statement).await?;
        }
    }
    Ok(())
}

pub(super) async fn unpublish(source: &Server, name: &str) -> Result<(), Failure> {
    drop_slot(source, name).await?;
    source.run(&format!("DROP PUBLICATION IF EXISTS {name}")).await
}

/// Drops a slot that no subscription needs, if it exists.
pub(super) async fn drop_slot(source: &Server, name: &str) -> Result<(), Failure> {
    let slot = format!("FROM pg_replication_slots WHERE slot_name = '{name}'");
    for _ in 0..ATTEMPTS {
        match source
            .try_query(&format!("SELECT pg_drop_replication_slot(slot_name) {slot}"))
            .await
        {
            Ok(_) => return Ok(()),
            // In use, or just gone. The WAL sender may not notice that its client has left.
            Err(error) if matches!(error.code, "55006" | "42704") => {}
            Err(error) => return Err(source.failure(&error)),
        }
        // Without the right to do so, the WAL sender may still end by itself.
        let _ = source
            .try_query(&format!("SELECT pg_terminate_backend(active_pid) {slot}"))
            .await;
        tokio::time::sleep(ATTEMPT_EVERY).await;
    }
    Err(in_use(name).advise("end the active_pid of pg_replication_slots, and run the command again"))
}

/// Spares a migration into another database, as long as that is following.
async fn wait_until_unused(source: &Server, name: &str) -> Result<(), Failure> {
    let query = format!("SELECT 1 FROM pg_replication_slots WHERE slot_name = '{name}' AND active");
    for _ in 0..ATTEMPTS {
        if source.query(&query).await?.is_empty() {
            return Ok(());
        }
        tokio::time::sleep(ATTEMPT_EVERY).await;
    }
    Err(in_use(name)
        .advise("name the database that follows it with --to; if that is lost, wait for wal_sender_timeout"))
}

fn in_use(name: &str) -> Failure {
    Failure::failed(format!("the source's slot {name} is in use"))
}
