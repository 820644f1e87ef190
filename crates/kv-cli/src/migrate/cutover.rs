//! The cutover: proves that both databases have the same definitions, privileges and rows, and
//! copies what replication omits.
//!
//! Meanwhile the source's tables are locked against writes. So the checksums are those of one
//! state, and a writer that was not stopped shows up as a waiter.

use std::cell::Cell;
use std::time::Duration;

use futures::future::try_join;

use super::check::surroundings;
use super::definitions::{self, Reader};
use super::relations::{self, Kind, Relation};
use super::server::{Row, Server, literal};
use super::state::{Phase, State};
use super::{Migration, checksums, follow, suspension};
use crate::failure::Failure;
use crate::shell::remark;

const LOOK_EVERY: Duration = Duration::from_millis(250);
/// Even a quick cutover looks for writers this often.
const LEAST_LOOKS: u32 = 4;
const STILL_FOLLOWING: &str = "Meridian keeps following the source; then repeat --cutover";

pub(super) async fn cut_over(migration: &Migration<'_>, state: &mut State) -> Result<(), Failure> {
    let Migration { source, target, .. } = migration;
    let relations = moved(source, target, state).await?;
    // Before the locks, so that they are not taken in vain. They keep only tables from changing, so
    // the comparison is repeated at the end.
    compare_definitions(migration, state).await?;
    follow::catch_up(source, target, &state.name).await?;
    let guard = Server::source(source.address()).await?;
    lock(&guard, &relations).await?;
    let is_done = Cell::new(false);
    let work = async {
        follow::catch_up(source, target, &state.name).await?;
        let compared = checksums::compare(source, target, &relations).await;
        compared.map_err(|failure| failure.advise(STILL_FOLLOWING))?;
        compare_generated(migration, &relations).await?;
        // Only a new session has the settings that the database has got from the source.
        refresh_views(source, &Server::target(target.address()).await?).await?;
        advance_sequences(source, target, &relations).await?;
        for difference in compare_definitions(migration, state).await? {
            remark(&format!("accepted: {difference}"));
        }
        is_done.set(true);
        Ok::<(), Failure>(())
    };
    try_join(work, watch_for_writers(&guard, &is_done)).await?;
    suspension::restore(target, state, Phase::CutOver, migration.args.accept_definitions).await?;
    guard.run("ROLLBACK").await
}

/// The tables and sequences of the migration. Fails if the source has got further ones.
async fn moved(source: &Server, target: &Server, state: &State) -> Result<Vec<Relation>, Failure> {
    let created = relations::of_target(target).await?;
    let mut relations = Relation::of_source(source).await?;
    relations.retain(|relation| !state.left_out.contains(&relation.name));
    let Some(new) = relations
        .iter()
        .find(|relation| !created.contains_key(&relation.name))
    else {
        return Ok(relations);
    };
    let what = format!("Meridian lacks {}: schema changes are not replicated", new.shown);
    Err(Failure::failed(what)
        .advise("drop it in the source, or create it in Meridian; a table then needs a replica identity, and")
        .advise(format!(
            "in the source: ALTER PUBLICATION {} ADD TABLE {}",
            state.name, new.shown
        ))
        .advise(format!(
            "in Meridian: ALTER SUBSCRIPTION {} REFRESH PUBLICATION",
            state.name
        ))
        .advise(STILL_FOLLOWING))
}

async fn lock(guard: &Server, relations: &[Relation]) -> Result<(), Failure> {
    guard.run("BEGIN; SET LOCAL lock_timeout = '5s'").await?;
    let Some(tables) = relations::table_list(relations) else {
        return Ok(());
    };
    match guard
        .try_query(&format!("LOCK TABLE {tables} IN SHARE MODE"))
        .await
    {
        Ok(_) => Ok(()),
        // A timeout or a deadlock.
        Err(error) if matches!(error.code, "55P03" | "40P01") => {
            Err(still_written("a transaction holds a lock"))
        }
        Err(error) => Err(guard.failure(&error)),
    }
}

/// Fails as soon as the guard's locks block a writer. Its last look is after the work is done.
async fn watch_for_writers(guard: &Server, is_done: &Cell<bool>) -> Result<(), Failure> {
    // Autovacuum waits too, in another mode.
    let query = "SELECT pid, relation::regclass FROM pg_locks
        WHERE NOT granted AND mode IN ('RowExclusiveLock', 'AccessExclusiveLock')
            AND pg_backend_pid() = ANY (pg_blocking_pids(pid))";
    let mut looks = 0;
    loop {
        tokio::time::sleep(LOOK_EVERY).await;
        looks += 1;
        let is_last = is_done.get() && looks >= LEAST_LOOKS;
        if let Some(writer) = guard.query(query).await?.first() {
            return Err(still_written(&format!(
                "process {} wants to change {}",
                writer.text(0),
                writer.text(1)
            )));
        }
        if is_last {
            return Ok(());
        }
    }
}

fn still_written(sign: &str) -> Failure {
    Failure::failed(format!("the source is still written: {sign}"))
        .advise("stop its writers, which pg_stat_activity shows")
        .advise(STILL_FOLLOWING)
}

/// Returns the differences that have arisen since the start. Fails unless the user accepts them.
async fn compare_definitions(migration: &Migration<'_>, state: &mut State) -> Result<Vec<String>, Failure> {
    let Migration {
        source, target, args, ..
    } = migration;
    let reader = Reader::new(source, target, state.omits_owners || args.no_owner).await?;
    let (theirs, mut ours) = try_join(reader.read(source), reader.read(target)).await?;
    let servers = surroundings::server_settings(source).await?;
    suspension::anticipate(&mut state.suspended, &theirs, &mut ours);
    let mut differences = definitions::differences(&theirs, &ours);
    differences.retain(|found| !state.accepted.contains(&found.fingerprint()));
    differences.retain(|found| !found.repeats(&servers) && !found.stops_writers());
    target.run("BEGIN").await?;
    definitions::drop_spellings(&mut differences, source, target).await?;
    target.run("ROLLBACK").await?;
    let lines = differences.iter().map(ToString::to_string);
    if differences.is_empty() || args.accept_definitions {
        return Ok(lines.collect());
    }
    Err(lines
        .fold(
            Failure::failed("the definitions or privileges differ"),
            Failure::advise,
        )
        .advise("schema changes are not replicated: repeat them in Meridian, or add --accept-definitions")
        .advise(STILL_FOLLOWING))
}

/// Fails if generated values differ, unless the user accepts that.
async fn compare_generated(migration: &Migration<'_>, relations: &[Relation]) -> Result<(), Failure> {
    let differences = checksums::unequal_generated(&migration.source, &migration.target, relations).await?;
    if differences.is_empty() || migration.args.accept_definitions {
        for difference in differences {
            remark(&format!("accepted: {difference}"));
        }
        return Ok(());
    }
    let failure = Failure::failed("Meridian computes other values than the source stores");
    Err(differences
        .into_iter()
        .fold(failure, Failure::advise)
        .advise("a replaced function or another locale can cause that")
        .advise("update the columns that they depend on in the source, or add --accept-definitions")
        .advise(STILL_FOLLOWING))
}

/// Refreshes the materialized views that are populated in the source.
async fn refresh_views(source: &Server, target: &Server) -> Result<(), Failure> {
    let query = "SELECT schemaname, matviewname, ispopulated FROM pg_matviews";
    let is_filled = |view: &&Row| view.is_true(2);
    let filled: Vec<_> = source
        .query(query)
        .await?
        .iter()
        .filter(is_filled)
        .map(relations::name)
        .collect();
    let mut views: Vec<_> = target.query(query).await?.iter().map(relations::name).collect();
    views.retain(|view| filled.contains(view));
    target.apply_defaults().await?;
    // Emptied first, so that a view fails until those that it reads are up to date.
    for view in &views {
        target
            .run(&format!("REFRESH MATERIALIZED VIEW {view} WITH NO DATA"))
            .await?;
    }
    while !views.is_empty() {
        let mut failed = Vec::new();
        for view in &views {
            if let Err(error) = target
                .try_query(&format!("REFRESH MATERIALIZED VIEW {view}"))
                .await
            {
                failed.push((view.clone(), error));
            }
        }
        if let Some((view, error)) = failed.first()
            && failed.len() == views.len()
        {
            let advice = format!("this was in the materialized view {view}; correct or drop it in Meridian");
            return Err(target.failure(error).advise(advice).advise(STILL_FOLLOWING));
        }
        views = failed.into_iter().map(|(view, _)| view).collect();
    }
    Ok(())
}

async fn advance_sequences(source: &Server, target: &Server, relations: &[Relation]) -> Result<(), Failure> {
    let mut count = 0;
    for Relation { name, .. } in relations
        .iter()
        .filter(|relation| relation.kind == Kind::Sequence)
    {
        let row = source
            .row(&format!("SELECT last_value, is_called FROM {name}"))
            .await?;
        let (name, value) = (literal(name), literal(row.text(0)));
        target
            .run(&format!("SELECT setval({name}, {value}, {})", row.is_true(1)))
            .await?;
        count += 1;
    }
    remark(&format!(
        "{count} sequences continue where those of the source have stopped"
    ));
    Ok(())
}
