//! `migrate`: moves a database from PostgreSQL into the cluster by logical replication.
//!
//! ```text
//! check ─► schema ─► publication ─► subscription ─► follow ─► cutover ─► release
//! ```
//!
//! The subscription copies and follows within the cluster. This command only issues SQL, and is
//! stateless: each step looks into the two databases to see whether it is still needed. So a run
//! continues wherever an earlier one has ended.

pub mod args;
pub mod check;
mod checksums;
mod cutover;
pub mod definitions;
pub mod dump;
pub mod follow;
pub mod relations;
mod release;
mod server;
pub mod state;
mod suspension;
mod version;

use std::time::Duration;

use meridian_postgres::client::Environment;

use self::args::Addresses;
pub use self::args::Migrate;
use self::check::{Finding, surroundings};
use self::definitions::{Difference, Reader};
use self::relations::Relation;
use self::server::{Server, literal};
use self::state::{Phase, State};
use crate::args::Global;
use crate::failure::{Code, Failure};
use crate::login::Credentials;
use crate::output::Printer;
use crate::shell::remark;

const RECONNECT_AFTER: Duration = Duration::from_secs(2);
/// So many attempts may fail in a run, which takes at least ten minutes.
const MAX_OUTAGES: u32 = 300;
const OTHER_ADDRESS: &str = "if the SQL nodes need another address or other files, use --source-for-cluster";

/// Runs the command. Once it has reached both servers, it retries through their outages.
pub(crate) async fn migrate(
    args: &Migrate,
    global: &Global,
    credentials: &Credentials,
    printer: &mut Printer,
) -> Result<(), Failure> {
    let variables = std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.to_string_lossy().into_owned())));
    let environment = Environment {
        variables: variables.collect(),
        user: whoami::username().ok(),
        home: std::env::home_dir(),
    };
    let addresses = args.addresses(&environment, &global.endpoint, credentials)?;
    if args.abandon {
        return release::abandon(&addresses).await;
    }
    let mut connected = Ok(Migration::connect(args, &addresses).await?);
    let mut last_outage = String::new();
    let mut outages = 0;
    loop {
        let result = match connected {
            Ok(migration) => migration.run(printer).await,
            Err(failure) => Err(failure),
        };
        match result {
            Err(failure) if failure.code == Code::Unavailable => {
                outages += 1;
                if outages == MAX_OUTAGES {
                    return Err(failure.advise("run the command again to continue, or with --abandon"));
                }
                if failure.what != last_outage {
                    remark(&format!("{}; trying again", failure.what));
                    last_outage = failure.what;
                }
            }
            result => return result,
        }
        tokio::time::sleep(RECONNECT_AFTER).await;
        connected = Migration::connect(args, &addresses).await;
    }
}

/// One attempt, with its connections.
struct Migration<'a> {
    args: &'a Migrate,
    addresses: &'a Addresses,
    source: Server,
    target: Server,
}

impl<'a> Migration<'a> {
    async fn connect(args: &'a Migrate, addresses: &'a Addresses) -> Result<Self, Failure> {
        let source = Server::source(&addresses.source).await?;
        Ok(Self {
            args,
            addresses,
            target: version::target(&source, &addresses.target, args).await?,
            source,
        })
    }

    async fn run(&self, printer: &mut Printer) -> Result<(), Failure> {
        check::version(self.source.version())?;
        if !self.args.check {
            self.source.exclude_other_runs().await?;
            self.target.exclude_other_runs().await?;
        }
        let state = match State::load(&self.source, &self.target).await? {
            Some(_) if self.args.check => {
                remark("this migration has begun; run the command without --check to continue it");
                return Ok(());
            }
            Some(state) => state,
            None => match self.begin(printer).await? {
                Some(state) => state,
                None => return Ok(()),
            },
        };
        match state.phase {
            Phase::Following | Phase::Suspending => self.continue_following(state, printer).await,
            Phase::CutOver => self.end(&state).await,
            Phase::Abandoned => {
                Err(Failure::failed("this migration is being abandoned").advise("finish that with --abandon"))
            }
        }
    }

    /// Checks both databases and creates the schema, in one transaction. `None` with `--check`.
    async fn begin(&self, printer: &mut Printer) -> Result<Option<State>, Failure> {
        let Self {
            source, target, args, ..
        } = self;
        let reader = Reader::new(source, target, args.no_owner).await?;
        let theirs = reader.read(source).await?;
        let relations = Relation::of_source(source).await?;
        let mut findings = check::source(source).await?;
        findings.extend(check::older_target(source, target).await?);
        findings.extend(check::subscription(target, &self.connection()).await?);
        target.run("BEGIN").await?;
        if !self.create_schema(&mut findings).await? {
            let movable = relations.iter().filter(|relation| relation.can_move());
            findings.extend(movable.flat_map(check::relation));
            return check::report(&findings, false, printer).map(|()| None);
        }
        // A change that the dump has missed must not count as a difference from the start.
        if reader.read(source).await? != theirs {
            return Err(Failure::new(
                Code::Unavailable,
                "the source's schema has changed during its dump",
            ));
        }
        let created = relations::of_target(target).await?;
        let (moved, left_out): (Vec<&Relation>, Vec<&Relation>) = relations
            .iter()
            .partition(|relation| relation.can_move() && created.contains_key(&relation.name));
        findings.extend(moved.iter().copied().flat_map(check::relation));
        findings.extend(left_out.iter().copied().map(check::left_out));
        let ours = reader.read(target).await?;
        let mut differences = definitions::differences(&theirs, &ours);
        let accepted = differences.iter().map(Difference::fingerprint).collect();
        // A problem such as a missing role causes many of them.
        if !findings.iter().any(Finding::is_problem) {
            definitions::drop_spellings(&mut differences, source, target).await?;
            findings.extend(surroundings::differences(&differences, !args.data_only));
        }
        let left_out = left_out.iter().map(|relation| relation.name.clone()).collect();
        let mut state = State::create(source, target, left_out, args.no_owner, accepted).await?;
        suspension::suspend(source, target, &mut state).await?;
        findings.extend(check::behaviour(source, target, &moved).await?);
        check::report(&findings, args.skip_unsupported, printer)?;
        if args.check {
            target.run("ROLLBACK").await?;
            remark("the migration can begin; nothing was changed");
            return Ok(None);
        }
        target.run("COMMIT").await?;
        remark("the schema is ready");
        Ok(Some(state))
    }

    /// Returns whether the target now has a schema. Otherwise a problem is among the findings.
    async fn create_schema(&self, findings: &mut Vec<Finding>) -> Result<bool, Failure> {
        let Self {
            source, target, args, ..
        } = self;
        let problems = check::target(target, args.data_only).await?;
        if !problems.is_empty() {
            findings.extend(problems);
            return Ok(false);
        }
        if args.data_only {
            return Ok(true);
        }
        if !args.no_owner {
            findings.extend(surroundings::roles(source, target).await?);
        }
        let dumped = match dump::schema(source.address(), source.version(), args.no_owner).await {
            Ok(dumped) => dumped.into_iter(),
            Err(problem) => {
                findings.push(problem);
                return Ok(false);
            }
        };
        let from = source.row("SELECT current_database()").await?;
        let to = target.row("SELECT current_database()").await?;
        let moves_maintain = version::moves_maintain(source, target);
        let statements: Vec<_> = dumped
            .filter_map(|statement| dump::adapted(statement, from.text(0), to.text(0), moves_maintain))
            .collect();
        findings.extend(check::create(target, &statements, args.no_owner).await?);
        Ok(true)
    }

    /// The connection string of the subscription.
    fn connection(&self) -> String {
        self.addresses.for_subscription(self.source.address())
    }

    async fn continue_following(&self, mut state: State, printer: &mut Printer) -> Result<(), Failure> {
        let mut relations = Relation::of_source(&self.source).await?;
        relations.retain(|relation| !state.left_out.contains(&relation.name));
        self.target.run("BEGIN").await?;
        suspension::suspend(&self.source, &self.target, &mut state).await?;
        self.target.run("COMMIT").await?;
        if !self.target.has_subscription(&state.name).await? {
            self.publish(&state.name, &relations, printer).await?;
            self.subscribe(&state.name).await?;
        }
        follow::copy(&self.source, &self.target, &state.name, &relations).await?;
        if !self.args.cutover {
            follow::catch_up(&self.source, &self.target, &state.name).await?;
            remark("Meridian has all rows, and keeps following the source without this command");
            remark("next, stop the source's writers and add --cutover; or give up with --abandon");
            return Ok(());
        }
        cutover::cut_over(self, &mut state).await?;
        self.end(&state).await
    }

    async fn publish(
        &self,
        name: &str,
        relations: &[Relation],
        printer: &mut Printer,
    ) -> Result<(), Failure> {
        if release::publications(&self.source)
            .await?
            .iter()
            .any(|found| found == name)
        {
            return Ok(());
        }
        // The source may have changed since the run that created the schema.
        let mut findings = check::source(&self.source).await?;
        findings.extend(relations.iter().flat_map(check::relation));
        findings.retain(Finding::is_problem);
        check::report(&findings, true, printer)?;
        let tables =
            relations::table_list(relations).map_or(String::new(), |list| format!(" FOR TABLE {list}"));
        // PostgreSQL 18 refuses updates of a table unless its whole replica identity is published.
        let sends_generated =
            self.source.version() >= 18 && relations.iter().any(|table| table.has_generated_identity);
        let options = if sends_generated {
            " WITH (publish_generated_columns = stored)"
        } else {
            ""
        };
        self.source
            .run(&format!("CREATE PUBLICATION {name}{tables}{options}"))
            .await
    }

    async fn subscribe(&self, name: &str) -> Result<(), Failure> {
        // An interrupted CREATE SUBSCRIPTION can leave its slot.
        release::drop_slot(&self.source, name).await?;
        remark("creating the replication slot, which waits for the source's open transactions");
        let connection = literal(&self.connection());
        let statement = format!("CREATE SUBSCRIPTION {name} CONNECTION {connection} PUBLICATION {name}");
        let Err(error) = self.target.try_query(&statement).await else {
            return Ok(());
        };
        let failure = self.target.failure(&error);
        // If this session still works, an error of class 08 is about the cluster's connection.
        self.target.run("SELECT 1").await?;
        if failure.code == Code::Unavailable && (!error.code.starts_with("08") || error.code == "08007") {
            return Err(failure);
        }
        Err(Failure {
            code: Code::Failed,
            ..failure
        }
        .advise(OTHER_ADDRESS)
        .advise("run the command again to continue, or with --abandon to drop the source's publication"))
    }

    async fn end(&self, state: &State) -> Result<(), Failure> {
        release::unsubscribe(&self.target, &state.name).await?;
        release::unpublish(&self.source, &state.name).await?;
        // Only a new session has the settings that the database has got from the source.
        suspension::validate(&Server::target(self.target.address()).await?, &state.suspended).await?;
        state.remove(&self.target).await?;
        remark("the migration is complete: connect your applications to Meridian");
        Ok(())
    }
}
