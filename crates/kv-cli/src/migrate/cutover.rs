//! The cutover: proves that both databases have the same rows, and copies what replication omits.
//!
//! Meanwhile the source's tables are locked against writes. So the checksums are those of one
//! state, and a writer that was not stopped shows up as a waiter.

use std::cell::Cell;
use std::time::Duration;

use futures::future::try_join;

use super::Migration;
use super::follow::{self, Meter};
use super::relations::{self, Kind, Relation};
use super::server::{Row, Server, literal};
use super::state::{Phase, State};
use crate::failure::{Code, Failure};
use crate::shell::remark;
use crate::text::grouped;

const LOOK_EVERY: Duration = Duration::from_millis(250);
/// Even a quick cutover looks for writers this often.
const LEAST_LOOKS: u32 = 4;
const STILL_FOLLOWING: &str = "Meridian keeps following the source; then repeat --cutover";

pub(super) async fn cut_over(migration: &Migration<'_>, state: &mut State) -> Result<(), Failure> {
    let Migration { source, target, .. } = migration;
    let relations = moved(source, target, state).await?;
    let guard = Server::source(&migration.addresses.source).await?;
    lock(&guard, &relations).await?;
    let is_done = Cell::new(false);
    let work = async {
        follow::catch_up(source, target, &state.name).await?;
        compare(source, target, &relations).await?;
        refresh_views(source, target).await?;
        advance_sequences(source, target, &relations).await?;
        is_done.set(true);
        Ok::<(), Failure>(())
    };
    try_join(work, watch_for_writers(&guard, &is_done)).await?;
    state.enter(Phase::CutOver, target).await?;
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
    Err(Failure::new(Code::Failed, what)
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
    Failure::new(Code::Failed, format!("the source is still written: {sign}"))
        .advise("stop its writers, which pg_stat_activity shows")
        .advise(STILL_FOLLOWING)
}

/// Counts the rows, and adds their hashes: a sum is commutative, and unlike XOR it notices pairs of
/// equal rows.
fn checksum_query(table: &Relation) -> String {
    format!(
        "SELECT count(*), sum(('x' || left(md5(convert_to(ROW({})::text, 'UTF8')), 15))::bit(60)::bigint)
        FROM ONLY {}",
        table.columns, table.name
    )
}

async fn compare(source: &Server, target: &Server, relations: &[Relation]) -> Result<(), Failure> {
    let tables: Vec<_> = relations
        .iter()
        .filter(|relation| relation.kind != Kind::Sequence)
        .collect();
    let (mut differences, mut rows) = (Vec::new(), 0);
    let mut meter = Meter::new("comparing checksums");
    for (done, table) in tables.iter().enumerate() {
        meter.show(done as u64, tables.len() as u64, table.shown.clone());
        let query = checksum_query(table);
        let sums = try_join(source.row(&query), target.row(&query)).await;
        let (theirs, ours) =
            sums.map_err(|failure| failure.advise(format!("this was in {}", table.shown)))?;
        rows += theirs.number::<u64>(0);
        if (theirs.text(0), theirs.text(1)) != (ours.text(0), ours.text(1)) {
            differences.push(format!(
                "the rows of {} differ: the source has {}, and Meridian {}",
                table.shown,
                theirs.text(0),
                ours.text(0)
            ));
        }
    }
    drop(meter);
    if differences.is_empty() {
        remark(&format!(
            "the checksums of {} tables with {} rows are equal",
            tables.len(),
            grouped(rows)
        ));
        return Ok(());
    }
    let failure = Failure::new(Code::Failed, "the checksums differ");
    Err(differences
        .into_iter()
        .fold(failure, Failure::advise)
        .advise("writes in Meridian and schema changes cause that; correct these tables, or use --abandon")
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
    // Their queries expect the usual search path and time zone.
    target.run("RESET ALL; SET statement_timeout = 0").await?;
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
    target.apply_settings().await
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
