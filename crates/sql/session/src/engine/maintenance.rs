//! VACUUM, ANALYZE, CLUSTER and CHECKPOINT.
//!
//! Only ANALYZE has work to do. The others check their names, options and privileges: the store
//! collects its own garbage, keeps rows in the order of their keys, and makes each commit durable.

use std::collections::BTreeSet;
use std::sync::Arc;

use meridian_sql_binder::Found;
use meridian_sql_executor::Waiting;
use meridian_sql_ir::LockMode;
use meridian_sql_ir::catalog::{Object, Table};
use meridian_sql_ir::privileges::{Protected, refusal, require_maintain, require_owner};
use meridian_sql_parser::ast;
use meridian_sql_types::error::state;
use meridian_sql_types::session::Prepared;
use meridian_sql_types::{Context, Oid, SqlError, SqlResult};

use super::client::EngineSession;
use super::frame::Frame;
use super::lock_table::{busy_tables, lock_target, wait_until_free};
use super::utility::Issuer;
use crate::syntax::quoted;

const MAX_WORKERS: i64 = 1024;

impl Issuer<'_> {
    pub(super) async fn vacuum(
        &mut self,
        prepared: &Arc<Prepared>,
        vacuum: &ast::Vacuum,
    ) -> SqlResult<&'static str> {
        let tag = if vacuum.is_vacuum { "VACUUM" } else { "ANALYZE" };
        if vacuum.is_vacuum {
            let has_columns = vacuum.tables.iter().any(|(_, columns)| !columns.is_empty());
            check_combination(&enabled_options(tag, &vacuum.options)?, has_columns)?;
            self.session(tag)?.refuse_block(tag)?;
        }
        let frame = self.frame(prepared).await?;
        for warning in maintain(&frame, vacuum).await? {
            self.notice("WARNING", warning);
        }
        Ok(tag)
    }
}

impl EngineSession {
    pub(super) async fn cluster(
        &mut self,
        prepared: &Arc<Prepared>,
        cluster: &ast::Cluster,
    ) -> SqlResult<&'static str> {
        const TAG: &str = "CLUSTER";
        let ast::Cluster {
            options,
            table,
            index,
        } = cluster;
        enabled_options(TAG, options)?;
        let Some(name) = table else {
            return self.refuse_block(TAG).map(|()| TAG);
        };
        let frame = self.frame(prepared, Vec::new()).await?;
        let table = frame.binder("").table(name)?;
        frame
            .env
            .catalog
            .object(table.oid)
            .map_or(Ok(()), |object| require_maintain(&self.context, object))?;
        let mode = LockMode::AccessExclusive;
        match self.open.as_ref().filter(|open| open.locks_writes()) {
            Some(open) => {
                let shared = Vec::from_iter(lock_target(&open.before, table.oid));
                let waiting = Waiting::of(&self.context);
                frame
                    .run
                    .lock_tables(&shared, mode, false, waiting, &frame.env)
                    .await?;
            }
            None => wait_until_free(&frame, table.oid, mode).await?,
        }
        match index {
            Some(_) if self.modes.begin.read_only => return Err(SqlError::read_only(TAG)),
            Some(index) if table.is_partitioned() => {
                let statements = cluster_partitions(&frame, &table, &index.value)?;
                self.refuse_block(TAG)?;
                for statement in statements {
                    self.run_text(&statement).await?;
                }
            }
            Some(index) => {
                self.run_text(&format!("ALTER TABLE {name} CLUSTER ON {index}"))
                    .await?
            }
            None if table.indexes.iter().any(|index| index.is_clustered) => {}
            None => {
                let what = format!(
                    "there is no previously clustered index for table \"{}\"",
                    table.name
                );
                return Err(SqlError::new(state::UNDEFINED_OBJECT, what));
            }
        }
        Ok(TAG)
    }
}

/// The statements that mark the counterparts of an index in the user's partitions.
fn cluster_partitions(frame: &Frame, table: &Table, name: &str) -> SqlResult<Vec<String>> {
    let catalog = &frame.env.catalog;
    let Some(index) = table.shown_indexes().find(|index| index.name == name) else {
        let what = format!("index \"{name}\" for table \"{}\" does not exist", table.name);
        return Err(SqlError::new(state::UNDEFINED_OBJECT, what));
    };
    if index.is_building {
        return Err(SqlError::no_feature(format!(
            "cannot cluster on invalid index \"{name}\""
        )));
    }
    let statement = |leaf: &Table| {
        catalog
            .object(leaf.oid)
            .filter(|object| require_owner(&frame.env.context, object).is_ok())?;
        let own = leaf
            .indexes
            .get(catalog.inherited_index(leaf, table.oid, index.oid)?)?;
        let [schema, leaf, own] = [catalog.schema_name(leaf.schema), &leaf.name, &own.name].map(quoted);
        Some(format!("ALTER TABLE {schema}.{leaf} CLUSTER ON {own}"))
    };
    Ok(catalog.leaves(table).into_iter().filter_map(statement).collect())
}

pub(super) fn checkpoint(context: &Context) -> SqlResult<&'static str> {
    let Context { roles, user, .. } = context;
    if roles.is_superuser(user) || roles.has(user, meridian_sql_types::roles::CHECKPOINT) {
        return Ok("CHECKPOINT");
    }
    Err(refusal(context, "must be superuser to do CHECKPOINT".to_owned()))
}

/// Finds the tables of VACUUM or ANALYZE, and samples them if asked to. Returns the warnings.
async fn maintain(frame: &Frame, vacuum: &ast::Vacuum) -> SqlResult<Vec<SqlError>> {
    let ast::Vacuum {
        is_vacuum,
        options,
        tables,
    } = vacuum;
    let tag = if *is_vacuum { "VACUUM" } else { "ANALYZE" };
    let enabled = enabled_options(tag, options)?;
    let (catalog, mut targets, mut warnings) = (&frame.env.catalog, Vec::new(), Vec::new());
    for (name, columns) in tables {
        let named = target(frame, name, columns)?;
        let partitions = partition_targets(frame, &named);
        for (name, target) in [(name.name.as_str(), named)].into_iter().chain(partitions) {
            match target {
                Target::Table(oid, columns) => targets.push((oid, columns)),
                Target::System => {}
                Target::Skipped(reason) => {
                    let what = format!("{tag} skips \"{name}\": {reason}");
                    warnings.push(SqlError::new(state::WARNING, what));
                }
            }
        }
    }
    if tables.is_empty() {
        let allowed = catalog.objects().filter(|object| may_maintain(frame, object));
        targets.extend(allowed.map(|object| (object.oid(), Vec::new())));
    }
    let mode = if enabled.contains("full") {
        LockMode::AccessExclusive
    } else {
        LockMode::ShareUpdateExclusive
    };
    let oids: Vec<Oid> = targets
        .iter()
        .filter_map(|(oid, _)| Some(catalog.table(*oid)?.oid))
        .collect();
    let busy = busy_tables(frame, &oids, mode).await?;
    for (oid, columns) in targets {
        let table = catalog.table(oid);
        if let Some(table) =
            table.filter(|table| !catalog.is_of_other_session(table.schema, &frame.env.context))
        {
            if busy.contains(&oid) && enabled.contains("skip_locked") {
                if !tables.is_empty() {
                    let what = format!("{tag} skips \"{}\": another session has locked it", table.name);
                    warnings.push(SqlError::new(state::LOCK_NOT_AVAILABLE, what));
                }
                continue;
            }
            if busy.contains(&oid) {
                wait_until_free(frame, oid, mode).await?;
            }
            let statistics = &frame.statistics;
            if *is_vacuum && !enabled.contains("full") && !table.is_partitioned() {
                statistics.count_run(table, |totals| &mut totals.vacuums, frame);
            }
            if !*is_vacuum || enabled.contains("analyze") {
                Box::pin(statistics.analyze(table, &columns, frame)).await?;
                statistics.count_run(table, |totals| &mut totals.analyzes, frame);
            }
        }
    }
    Ok(warnings)
}

/// Checks the options of a command, and returns those that are on.
fn enabled_options<'a>(command: &str, options: &'a [ast::Parameter]) -> SqlResult<BTreeSet<&'a str>> {
    let mut enabled = BTreeSet::from(["process_toast"]);
    for option in options {
        let name = option.name.value.as_str();
        let is_on = match (command, name) {
            ("VACUUM", "index_cleanup")
                if option.text().is_ok_and(|text| text.eq_ignore_ascii_case("auto")) =>
            {
                true
            }
            (_, "verbose")
            | ("VACUUM" | "ANALYZE", "skip_locked")
            | ("VACUUM", "analyze" | "freeze" | "full" | "disable_page_skipping")
            | ("VACUUM", "index_cleanup" | "process_toast" | "truncate") => option.boolean()?,
            ("VACUUM", "parallel") => match option.integer()? {
                workers @ 0..=MAX_WORKERS => workers > 0,
                _ => {
                    return Err(SqlError::syntax(format!(
                        "PARALLEL must be between 0 and {MAX_WORKERS}"
                    )));
                }
            },
            _ => {
                return Err(SqlError::syntax(format!(
                    "unrecognized {command} option \"{name}\""
                )));
            }
        };
        if is_on {
            enabled.insert(name);
        } else {
            enabled.remove(name);
        }
    }
    Ok(enabled)
}

fn check_combination(enabled: &BTreeSet<&str>, has_columns: bool) -> SqlResult<()> {
    let is_on = |name: &str| enabled.contains(name);
    let conflicts = [
        (is_on("full") && is_on("parallel"), "VACUUM FULL with PARALLEL"),
        (
            is_on("full") && is_on("disable_page_skipping"),
            "VACUUM FULL with DISABLE_PAGE_SKIPPING",
        ),
        (
            is_on("full") && !is_on("process_toast"),
            "VACUUM FULL without PROCESS_TOAST",
        ),
        (has_columns && !is_on("analyze"), "a column list without ANALYZE"),
    ];
    conflicts
        .iter()
        .find(|(applies, _)| *applies)
        .map_or(Ok(()), |(_, what)| Err(SqlError::unsupported(what)))
}

/// What a name in VACUUM or ANALYZE stands for.
enum Target {
    /// With the ids of the named columns.
    Table(Oid, Vec<u32>),
    System,
    /// With the reason.
    Skipped(&'static str),
}

const OTHER_OWNER: Target = Target::Skipped("it has another owner");

/// The partitions that a target includes, with their names.
fn partition_targets<'f>(frame: &'f Frame, target: &Target) -> Vec<(&'f str, Target)> {
    let catalog = &frame.env.catalog;
    let Target::Table(oid, columns) = target else {
        return Vec::new();
    };
    let Some(root) = catalog.table(*oid) else {
        return Vec::new();
    };
    let targets = catalog.descendants(root).into_iter().map(|table| {
        let target = match catalog.object(table.oid) {
            Some(object) if may_maintain(frame, object) => {
                Target::Table(table.oid, table.ids_like(root, columns))
            }
            _ => OTHER_OWNER,
        };
        (table.name.as_str(), target)
    });
    targets.collect()
}

/// Whether the user has MAINTAIN on an object, or owns its database.
fn may_maintain(frame: &Frame, object: &Object) -> bool {
    let (roles, user) = (&frame.env.context.roles, &frame.env.context.user);
    require_maintain(&frame.env.context, object).is_ok()
        || Protected::database(&frame.env.catalog.database).is_owned_by(roles, user)
}

/// Looks up a relation and its columns.
fn target(frame: &Frame, name: &ast::QualifiedName, columns: &[ast::Ident]) -> SqlResult<Target> {
    const NO_TABLE: Target = Target::Skipped("it is not a table");
    let found = match frame.binder("").existing_relation(name) {
        Err(error) if error.code == state::WRONG_OBJECT_TYPE => return Ok(NO_TABLE),
        found => found?,
    };
    let known: Vec<&str> = match &found {
        Found::System(relation) => relation.columns.iter().map(|(name, _)| *name).collect(),
        Found::Object(object) if !may_maintain(frame, object) => return Ok(OTHER_OWNER),
        Found::Object(object) => match &**object {
            Object::Table(table) => table.visible().map(|column| column.name.as_str()).collect(),
            _ => return Ok(NO_TABLE),
        },
    };
    let mut seen = BTreeSet::new();
    for column in columns.iter().map(|column| column.value.as_str()) {
        let error = |code, what| {
            SqlError::new(
                code,
                format!("column \"{column}\" of relation \"{}\" {what}", name.name),
            )
        };
        if !known.contains(&column) {
            return Err(error(state::UNDEFINED_COLUMN, "does not exist"));
        }
        if !seen.insert(column) {
            return Err(error(state::DUPLICATE_COLUMN, "appears more than once"));
        }
    }
    let Found::Object(object) = &found else {
        return Ok(Target::System);
    };
    let visible = object.as_table().into_iter().flat_map(|table| table.visible());
    let named = visible.filter(|column| seen.contains(column.name.as_str()));
    Ok(Target::Table(
        object.oid(),
        named.map(|column| column.id).collect(),
    ))
}
