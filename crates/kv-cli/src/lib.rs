//! The Meridian shell and its one-shot commands.
//!
//! [`words`] splits the input into words, [`command`] parses them, [`shell`] runs the commands and
//! [`output`] prints the results. [`transfer`] is import and export. Only results go to standard
//! output; everything else goes to standard error.
#![forbid(unsafe_code)]

pub mod access;
mod address;
pub mod archive;
pub mod args;
mod bench;
mod changes;
pub mod command;
mod decommission;
mod dev;
pub mod doctor;
pub mod failure;
pub mod faults;
mod help;
mod interrupt;
mod journal_groups;
pub mod key_names;
mod lock;
pub mod login;
pub mod lost_commits;
mod manual;
mod migrate;
pub mod min_latency;
pub mod output;
mod postgres;
mod range_change;
pub mod ranges;
mod region_bench;
pub mod shell;
mod statement;
pub mod status;
pub mod text;
pub mod trace;
pub mod transfer;
pub mod value;
pub mod verify;
mod watch;
pub mod words;

use std::process::ExitCode;

use futures::future::LocalBoxFuture;
use meridian_client::{Builder, Client};

use crate::args::{Action, Cli, Global};
use crate::command::Command;
use crate::failure::{Code, Failure};
use crate::interrupt::Interrupt;
use crate::login::Credentials;
use crate::output::{Format, Printer};
use crate::shell::regions::Regions;
use crate::shell::{Shell, interactive, remark, script};

/// Runs what the command line says. Prints failures on standard error.
pub fn run(cli: Cli) -> LocalBoxFuture<'static, ExitCode> {
    Box::pin(run_command(cli))
}

async fn run_command(cli: Cli) -> ExitCode {
    let result = match act(cli).await {
        Err(Failure {
            code: Code::OutputClosed,
            ..
        }) => Ok(()),
        result => result,
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            remark(&failure.to_string());
            ExitCode::from(failure.code as u8)
        }
    }
}

async fn act(cli: Cli) -> Result<(), Failure> {
    let Cli { mut global, action } = cli;
    // These also work without a cluster, so they log in only when they have to.
    let action = match action {
        Some(Action::Fork(fork)) => return archive::fork(&fork, &global).await,
        Some(Action::Archive(action)) if global.execute.is_none() => {
            return or_interrupted(archive::run(action, &global)).await;
        }
        other => other,
    };
    let credentials = match &action {
        Some(Action::Completions { shell }) => return manual::completions(*shell),
        Some(Action::Man { dir }) => return manual::man(dir.as_deref()),
        // It connects to the cluster that it starts.
        Some(Action::Dev(_)) => Credentials::default(),
        _ => global.complete()?,
    };
    let action = action.unwrap_or(Action::Shell);
    if let Action::Trace(traced) = &action
        && traced.json
    {
        global.format = Some(Format::Json);
    }
    if global.execute.is_some() && !matches!(action, Action::Shell | Action::Dev(_)) {
        return Err(Failure::usage("-e works only with the commands shell and dev"));
    }
    if let Some(commands) = action.commands()? {
        let mut shell = Shell::new(
            connect(&global, &credentials).await?,
            remote(&global, &credentials),
            printer(&global),
        );
        shell.set_timeout(global.timeout);
        return shell.run_all(commands, &mut Interrupt::listen()?).await;
    }
    if let Some((claim, program)) = action.claim()? {
        let client = connect(&global, &credentials).await?;
        return lock::hold(&client, claim, program, &mut printer(&global)).await;
    }
    match action {
        Action::Dev(dev) => dev::dev(&dev, &global).await,
        Action::Postgres {
            listen,
            read_committed,
        } => {
            let builder = Client::builder().changes_tables().pin_holder("kv-cli postgres");
            let client = connect_with(builder, &global, &credentials).await?;
            or_interrupted(postgres::serve(client, listen, read_committed)).await
        }
        Action::Import(import) => {
            let client = connect(&global, &credentials).await?;
            transfer::import(
                &client,
                &import,
                global.format,
                transfer::Origin::CommandLine(&global),
            )
            .await
        }
        Action::Export(export) => {
            let builder = Client::builder().pin_holder("kv-cli export");
            let client = connect_with(builder, &global, &credentials).await?;
            or_interrupted(transfer::export(&client, &export, global.format)).await
        }
        Action::Migrate(args) => {
            let printer = &mut printer(&global);
            or_interrupted(migrate::migrate(&args, &global, &credentials, printer)).await
        }
        Action::Status { watch: Some(every) } => {
            let client = connect(&global, &credentials).await?;
            or_interrupted(watch::watch(&client, every, &mut printer(&global))).await
        }
        Action::Watch(args) => {
            let client = connect(&global, &credentials).await?;
            changes::watch(&client, &args, &mut printer(&global), &mut Interrupt::listen()?).await
        }
        Action::Verify(args) => {
            let client = connect(&global, &credentials).await?;
            verify::command(&client, &args, &mut printer(&global)).await
        }
        Action::LostCommits(action) => {
            let client = connect(&global, &credentials).await?;
            or_interrupted(lost_commits::run(&client, &action, &mut printer(&global))).await
        }
        Action::User(action) => {
            let client = connect(&global, &credentials).await?;
            or_interrupted(access::user(&client, &action, &mut printer(&global))).await
        }
        Action::Role(action) => {
            let client = connect(&global, &credentials).await?;
            or_interrupted(access::role(&client, &action, &mut printer(&global))).await
        }
        Action::Bench(args) if args.by_region => {
            let mut shell = Shell::new(
                connect(&global, &credentials).await?,
                remote(&global, &credentials),
                printer(&global),
            );
            shell.run(Command::Bench(args.time)).await
        }
        Action::Bench(args) => {
            let client = connect(&global, &credentials).await?;
            bench::bench(&client, &args, &mut printer(&global)).await
        }
        _ => {
            let shell = Shell::new(
                connect(&global, &credentials).await?,
                remote(&global, &credentials),
                printer(&global),
            );
            shell_on(shell, &global).await
        }
    }
}

/// Runs the shell with the commands of `-e`, of piped input, or of the user at the terminal.
async fn shell_on(mut shell: Shell, global: &Global) -> Result<(), Failure> {
    shell.set_timeout(global.timeout);
    let result = match &global.execute {
        Some(text) => script::run_text(&mut shell, text).await,
        None if interactive::wanted() => interactive::run(&mut shell).await,
        None => script::run_lines(&mut shell).await,
    };
    shell.unlock_all().await;
    result
}

async fn or_interrupted(work: impl Future<Output = Result<(), Failure>>) -> Result<(), Failure> {
    Interrupt::listen()?.stops(work).await
}

/// The regions of the cluster at the endpoints.
fn remote(global: &Global, credentials: &Credentials) -> Regions {
    let endpoints: Vec<String> = global
        .endpoint
        .iter()
        .chain(&global.far_endpoint)
        .cloned()
        .collect();
    Regions::remote(&endpoints, global.timeout, credentials.clone())
}

async fn connect(global: &Global, credentials: &Credentials) -> Result<Client, Failure> {
    connect_with(Client::builder(), global, credentials).await
}

async fn connect_with(
    builder: Builder,
    global: &Global,
    credentials: &Credentials,
) -> Result<Client, Failure> {
    let builder = global.endpoint.iter().fold(
        credentials.apply(builder.deadline(global.timeout)),
        |builder, address| builder.endpoint(address.trim()),
    );
    let builder = global
        .far_endpoint
        .iter()
        .fold(builder, |builder, address| builder.far_endpoint(address.trim()));
    builder.connect().await.map_err(|error| {
        let failure = Failure::from(error);
        match failure.code {
            Code::Unavailable => {
                let start = address::start_command(global.endpoint.first().map_or("", String::as_str));
                let failure = Failure::new(Code::Unavailable, failure.what)
                    .advise("is the cluster running, and is --endpoint or MERIDIAN_ENDPOINT its address?");
                // With TLS 1.3 a refused certificate often looks like a broken connection.
                failure.advise(match &credentials.certificate {
                    Some((certificate, _)) => format!(
                        "if so, it may have refused {}: use a certificate of its current authority that has \
                         not expired",
                        certificate.display()
                    ),
                    None => format!("to start one on this machine: {start}"),
                })
            }
            _ => failure,
        }
    })
}

fn printer(global: &Global) -> Printer {
    Printer::standard(global.format.unwrap_or(Format::Table))
}
