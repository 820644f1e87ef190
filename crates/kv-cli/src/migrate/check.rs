//! The report: what blocks a migration, and what Meridian lacks.

mod routines;
mod rows;
pub mod surroundings;
mod text_search;

use meridian_sql_types::SqlError;

use super::dump::Statement;
use super::relations::{self, Kind, Relation};
use super::release;
use super::server::{Server, is_refusal, literal};
use crate::failure::Failure;
use crate::output::{Format, Printer};

const OLDEST_VERSION: u32 = 12;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Level {
    /// The migration cannot begin.
    Problem,
    /// It can begin with `--skip-unsupported`.
    Unsupported,
    Note,
}

#[derive(Debug, PartialEq, Eq)]
pub struct Finding {
    level: Level,
    what: String,
    pub advice: String,
}

impl Finding {
    fn new(level: Level, what: impl Into<String>, advice: impl Into<String>) -> Self {
        Self {
            level,
            what: what.into(),
            advice: advice.into(),
        }
    }

    pub(super) fn problem(what: impl Into<String>, advice: impl Into<String>) -> Self {
        Self::new(Level::Problem, what, advice)
    }

    fn unsupported(what: impl Into<String>, advice: impl Into<String>) -> Self {
        Self::new(Level::Unsupported, what, advice)
    }

    fn note(what: impl Into<String>, advice: impl Into<String>) -> Self {
        Self::new(Level::Note, what, advice)
    }

    fn missing_role(message: &str) -> Self {
        Self::problem(
            format!("in Meridian, {message}"),
            "create it (pg_dumpall --roles-only prints the statements), or use --no-owner",
        )
    }

    pub(super) fn is_problem(&self) -> bool {
        self.level == Level::Problem
    }

    fn fields(&self) -> [String; 3] {
        let level = match self.level {
            Level::Problem => "problem",
            Level::Unsupported => "unsupported",
            Level::Note => "note",
        };
        [level.to_owned(), self.what.clone(), self.advice.clone()]
    }
}

/// Fails if the source's catalogs are too old for the other checks.
pub(super) fn version(major: u32) -> Result<(), Failure> {
    if major < OLDEST_VERSION {
        let what = format!("the source is PostgreSQL {major}, but must be at least {OLDEST_VERSION}");
        return Err(Failure::failed(what).advise("upgrade it, or move it with pg_dump and psql"));
    }
    Ok(())
}

/// The notes about a target whose version is below the one that suits the source.
pub(super) async fn older_target(source: &Server, target: &Server) -> Result<Vec<Finding>, Failure> {
    let (theirs, ours, wanted) = (source.version(), target.version(), super::version::wanted(source));
    if ours >= wanted {
        return Ok(Vec::new());
    }
    let mut notes = vec![Finding::note(
        format!("the source is PostgreSQL {theirs}, but the database in Meridian has version {ours}"),
        format!(
            "version {wanted} is closer to it: name a new database with --to, and this command creates it so"
        ),
    )];
    let granted = "SELECT 1 FROM pg_class, aclexplode(CASE WHEN cardinality(relacl) > 0 THEN relacl END)
        WHERE privilege_type = 'MAINTAIN' AND grantee <> relowner LIMIT 1";
    if !source.query(granted).await?.is_empty() {
        notes.push(Finding::note(
            format!("the privilege MAINTAIN is not copied into a database of version {ours}"),
            "grant it again, or run ANALYZE, REINDEX and REFRESH as the owner",
        ));
    }
    Ok(notes)
}

pub(super) async fn source(source: &Server) -> Result<Vec<Finding>, Failure> {
    let mut findings = Vec::new();
    for row in source.query(include_str!("check/source.sql")).await? {
        let level = match row.text(0) {
            "problem" => Level::Problem,
            "unsupported" => Level::Unsupported,
            _ => Level::Note,
        };
        findings.push(Finding::new(level, row.text(1), row.text(2)));
    }
    for name in release::publications(source).await? {
        findings.push(Finding::problem(
            format!("another migration from this source has begun: {name}"),
            "continue it with its own --to, or end it with --abandon",
        ));
    }
    Ok(findings)
}

/// Tries whether the target can connect to the source with this string, and store it.
pub(super) async fn subscription(target: &Server, connection: &str) -> Result<Option<Finding>, Failure> {
    let statement = format!(
        "CREATE SUBSCRIPTION meridian_migrate CONNECTION {} PUBLICATION meridian_migrate
        WITH (create_slot = false, enabled = false)",
        literal(connection)
    );
    target.run("BEGIN").await?;
    let refused = target.try_query(&statement).await.err();
    target.run("ROLLBACK").await?;
    // Another check reports a user who is no superuser.
    let Some(error) = refused.filter(|error| error.code != "42501") else {
        return Ok(None);
    };
    if error.code == "08006" {
        return Ok(Some(Finding::problem(
            format!("Meridian {}", error.message),
            super::OTHER_ADDRESS,
        )));
    }
    if !matches!(error.code, "0A000" | "55000" | "58030") {
        return Err(target.failure(&error));
    }
    let advice = error.hint.clone().unwrap_or_default();
    Ok(Some(Finding::problem(
        format!("in Meridian, {}", error.message),
        advice,
    )))
}

/// The problems of the target.
pub(super) async fn target(target: &Server, is_data_only: bool) -> Result<Vec<Finding>, Failure> {
    if target.row("SHOW is_superuser").await?.text(0) != "on" {
        let what = "only administrators of Meridian can create a subscription";
        return Ok(vec![Finding::problem(what, "name one with --user, or in --to")]);
    }
    for (name, is_table) in relations::of_target(target).await? {
        if !is_data_only {
            return Ok(vec![Finding::problem(
                format!("the database in Meridian is not empty: it has {name}, and no migration in progress"),
                "name a new database with --to, or fill empty tables with --data-only",
            )]);
        }
        if is_table
            && !target
                .query(&format!("SELECT 1 FROM {name} LIMIT 1"))
                .await?
                .is_empty()
        {
            let what = format!("the table {name} in Meridian is not empty");
            return Ok(vec![Finding::problem(what, "truncate it")]);
        }
    }
    Ok(Vec::new())
}

/// Runs the statements in the target's open transaction, and reports those that it refuses. So no
/// list of missing features can become outdated.
pub(super) async fn create(
    target: &Server,
    statements: &[Statement],
    omits_owners: bool,
) -> Result<Vec<Finding>, Failure> {
    let mut findings = Vec::new();
    let mut last_refused: Option<&String> = None;
    for Statement { object, text } in statements {
        let Err(error) = target.attempt(text).await? else {
            continue;
        };
        let Some(finding) = refusal(object, &error) else {
            return Err(target
                .failure(&error)
                .advise(format!("this was in {object}; nothing was changed"))
                .advise(
                    "a schema too large for one transaction can be loaded with psql, before --data-only",
                ));
        };
        // Without owners, the roles that have settings need not exist. Those get a note later.
        if omits_owners && text.starts_with("ALTER ROLE ") {
            continue;
        }
        // An object's further statements fail only because it is missing.
        if last_refused != Some(object) {
            findings.push(finding);
        }
        last_refused = Some(object).filter(|object| !object.starts_with("database "));
    }
    // The dump has changed some.
    target.apply_settings().await?;
    Ok(findings)
}

/// `None` if the error is not about the statement: an outage or a limit must not skip an object.
pub fn refusal(object: &str, error: &SqlError) -> Option<Finding> {
    if matches!(error.code, "42704" | "22023") && error.message.starts_with("role ") {
        return Some(Finding::missing_role(&error.message));
    }
    let level = if object.starts_with("comment ") {
        Level::Note
    } else {
        Level::Unsupported
    };
    let advice = error.hint.clone().unwrap_or_default();
    is_refusal(error).then(|| Finding::new(level, format!("{object}: {}", error.message), advice))
}

/// What would fail or give other results although the schema exists, which it does in the target's
/// open transaction.
pub(super) async fn behaviour(
    source: &Server,
    target: &Server,
    moved: &[&Relation],
) -> Result<Vec<Finding>, Failure> {
    let mut tables = moved.to_vec();
    tables.retain(|table| table.is_table() && table.is_readable && !table.hides_rows);
    let mut findings = surroundings::settings(source, target).await?;
    findings.extend(surroundings::generated(source, target).await?);
    findings.extend(routines::check(source, target).await?);
    findings.extend(text_search::check(source, target, &tables).await?);
    findings.extend(rows::check(source, target, &tables).await?);
    Ok(findings)
}

/// The problems of a table or sequence that is to be copied.
pub fn relation(relation: &Relation) -> Vec<Finding> {
    let name = &relation.shown;
    let mut findings = Vec::new();
    if !relation.is_readable {
        let advice = "grant SELECT on it, and USAGE on its schema";
        findings.push(Finding::problem(format!("the user may not read {name}"), advice));
    }
    if !relation.is_table() {
        return findings;
    }
    if !relation.is_owned {
        let what = format!("only the owner of {name} may publish it");
        findings.push(Finding::problem(what, "grant the owner's role to the user"));
    }
    if relation.hides_rows {
        let what = format!("row-level security hides rows of {name}");
        findings.push(Finding::problem(what, "give the user BYPASSRLS"));
    }
    if !relation.has_replica_identity {
        findings.push(Finding::problem(
            format!(
                "{name} has no usable replica identity: once published, it would refuse UPDATE and DELETE"
            ),
            format!(
                "add a primary key that is neither deferrable nor generated, or run in the source: \
                 ALTER TABLE {name} REPLICA IDENTITY FULL"
            ),
        ));
    }
    findings
}

pub(super) fn left_out(relation: &Relation) -> Finding {
    let (why, advice) = match relation.kind {
        Kind::Unlogged => (
            "it is unlogged",
            "to copy it, run ALTER TABLE … SET LOGGED in the source",
        ),
        Kind::Foreign => ("it is a foreign table", ""),
        Kind::Table | Kind::Partitioned | Kind::Sequence => ("Meridian lacks it", ""),
    };
    let what = format!("the contents of {} are not copied, because {why}", relation.shown);
    Finding::new(Level::Unsupported, what, advice)
}

/// Prints the findings, the worst first. Fails unless the migration may go on.
pub(super) fn report(
    findings: &[Finding],
    skips_unsupported: bool,
    printer: &mut Printer,
) -> Result<(), Failure> {
    // A closed pipe must not end the command as if it had succeeded.
    print(findings, printer).map_err(|error| Failure::failed(format!("cannot print the report: {error}")))?;
    verdict(findings, skips_unsupported)
}

fn print(findings: &[Finding], printer: &mut Printer) -> std::io::Result<()> {
    const HEADER: [&str; 3] = ["level", "what", "advice"];
    let mut sorted: Vec<_> = findings.iter().collect();
    let mut seen = std::collections::BTreeSet::new();
    sorted.retain(|finding| seen.insert(&finding.what));
    sorted.sort_by_key(|finding| finding.level);
    let mut rows = sorted.into_iter().map(Finding::fields);
    match printer.format() {
        Format::Csv if findings.is_empty() => Ok(()),
        Format::Csv | Format::Json => printer.records(&HEADER, &rows.map(Vec::from).collect::<Vec<_>>()),
        Format::Table | Format::Raw => rows.try_for_each(|[level, what, advice]| {
            printer.text(format!("{level}: {what}\n  {advice}").trim_end())
        }),
    }
}

pub fn verdict(findings: &[Finding], skips_unsupported: bool) -> Result<(), Failure> {
    match findings.iter().map(|finding| finding.level).min() {
        Some(Level::Problem) => Err(Failure::failed("the problems above are in the way")
            .advise("nothing was changed; solve them, and run the command again")),
        Some(Level::Unsupported) if !skips_unsupported => {
            Err(Failure::failed("Meridian does not support all of this database")
                .advise("nothing was changed; to go on all the same, add --skip-unsupported")
                .advise("or load an adapted schema with psql, and add --data-only"))
        }
        _ => Ok(()),
    }
}
