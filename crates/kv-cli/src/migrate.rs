//! `migrate`: moves a database from PostgreSQL into the cluster by logical replication.
//!
//! ```text
//! check ─► schema ─► publication ─► subscription ─► follow ─► cutover ─► release
//! ```
//!
//! The subscription copies and follows within the cluster. This command only issues SQL, and is
//! stateless: each step looks into the two databases to see whether it is still needed. So a run
//! continues wherever an earlier one has ended.

mod args;
mod check;
mod cutover;
mod dump;
mod follow;
mod relations;
mod release;
mod server;
mod state;

use std::time::Duration;

use self::args::Addresses;
pub use self::args::Migrate;
use self::relations::Relation;
use self::server::{Server, literal};
use self::state::{Phase, State};
use crate::args::Global;
use crate::failure::{Code, Failure};
use crate::login::Credentials;
use crate::output::Printer;
use crate::shell::remark;

const RECONNECT_AFTER: Duration = Duration::from_secs(2);

/// Runs the command. Once it has reached both servers, it retries through their outages.
pub(crate) async fn migrate(
    args: &Migrate,
    global: &Global,
    credentials: &Credentials,
    printer: &mut Printer,
) -> Result<(), Failure> {
    let password = std::env::var("PGPASSWORD").ok();
    let addresses = args.addresses(password, &global.endpoint, credentials)?;
    if args.abandon {
        return release::abandon(&addresses).await;
    }
    let mut connected = Ok(Migration::connect(args, &addresses).await?);
    let mut last_outage = String::new();
    loop {
        let result = match connected {
            Ok(migration) => migration.run(printer).await,
            Err(failure) => Err(failure),
        };
        match result {
            Err(failure) if failure.code == Code::Unavailable => {
                if failure.what != last_outage {
                    remark(&format!("{}; trying again until ^C", failure.what));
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
        Ok(Self {
            args,
            addresses,
            source: Server::source(&addresses.source).await?,
            target: Server::target(&addresses.target).await?,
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
            Phase::Following => self.continue_following(state, printer).await,
            Phase::CutOver => self.end(&state).await,
            Phase::Abandoned => Err(Failure::new(Code::Failed, "this migration is being abandoned")
                .advise("finish that with --abandon")),
        }
    }

    /// Checks both databases and creates the schema, in one transaction. `None` with `--check`.
    async fn begin(&self, printer: &mut Printer) -> Result<Option<State>, Failure> {
        let relations = Relation::of_source(&self.source).await?;
        let mut findings = check::source(&self.source).await?;
        findings.extend(check::subscription(&self.target, &self.addresses.for_subscription).await?);
        self.target.run("BEGIN").await?;
        let of_target = check::target(&self.target, self.args.data_only).await?;
        let mut has_schema = of_target.is_empty();
        findings.extend(of_target);
        if has_schema && !self.args.data_only {
            match dump::schema(&self.addresses.source, self.source.version(), self.args.no_owner).await {
                Ok(statements) => findings.extend(check::create(&self.target, &statements).await?),
                Err(finding) => {
                    findings.push(finding);
                    has_schema = false;
                }
            }
        }
        let created = relations::of_target(&self.target).await?;
        let (moved, left_out): (Vec<&Relation>, Vec<&Relation>) = relations.iter().partition(|relation| {
            relation.can_move() && (!has_schema || created.contains_key(&relation.name))
        });
        findings.extend(moved.into_iter().flat_map(check::relation));
        findings.extend(left_out.iter().copied().map(check::left_out));
        check::report(&findings, self.args.skip_unsupported, printer)?;
        if self.args.check {
            self.target.run("ROLLBACK").await?;
            remark("the migration can begin; nothing was changed");
            return Ok(None);
        }
        let left_out = left_out.iter().map(|relation| relation.name.clone()).collect();
        let state = State::create(&self.source, &self.target, left_out).await?;
        self.target.run("COMMIT").await?;
        remark("the schema is ready");
        Ok(Some(state))
    }

    async fn continue_following(&self, mut state: State, printer: &mut Printer) -> Result<(), Failure> {
        let mut relations = Relation::of_source(&self.source).await?;
        relations.retain(|relation| !state.left_out.contains(&relation.name));
        if !self.target.has_subscription(&state.name).await? {
            self.publish(&state.name, &relations, printer).await?;
            self.subscribe(&state.name).await?;
        }
        follow::copy(&self.source, &self.target, &state.name, &relations).await?;
        follow::catch_up(&self.source, &self.target, &state.name).await?;
        if !self.args.cutover {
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
        findings.retain(check::Finding::is_problem);
        check::report(&findings, true, printer)?;
        let tables =
            relations::table_list(relations).map_or(String::new(), |list| format!(" FOR TABLE {list}"));
        self.source
            .run(&format!("CREATE PUBLICATION {name}{tables}"))
            .await
    }

    async fn subscribe(&self, name: &str) -> Result<(), Failure> {
        // An interrupted CREATE SUBSCRIPTION can leave its slot.
        release::drop_slot(&self.source, name).await?;
        remark("creating the replication slot, which waits for the source's open transactions");
        let connection = literal(&self.addresses.for_subscription);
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
        .advise("if the SQL nodes need another address or other files, use --source-for-cluster")
        .advise("run the command again to continue, or with --abandon to drop the source's publication"))
    }

    async fn end(&self, state: &State) -> Result<(), Failure> {
        release::unsubscribe(&self.target, &state.name).await?;
        release::unpublish(&self.source, &state.name).await?;
        state.remove(&self.target).await?;
        remark("the migration is complete: connect your applications to Meridian");
        Ok(())
    }
}
