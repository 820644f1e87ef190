//! The Meridian shell and its one-shot commands.
//!
//! [`words`] splits the input into words, [`command`] parses them, [`shell`] runs the commands and
//! [`output`] prints the results. [`transfer`] is import and export. Only results go to standard
//! output; everything else goes to standard error.
#![forbid(unsafe_code)]

pub mod access;
#[doc(hidden)]
pub mod address;
pub mod archive;
pub mod args;
mod bench;
mod changes;
pub mod command;
mod decommission;
#[doc(hidden)]
pub mod dev;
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
#[doc(hidden)]
pub mod migrate;
pub mod min_latency;
pub mod output;
mod postgres;
#[doc(hidden)]
pub mod raise_version;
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
    match act(cli).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) if failure.code == Code::OutputClosed => ExitCode::SUCCESS,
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
    let builder = match &action {
        Action::Dev(args) => return dev::dev(args, &global).await,
        Action::Migrate(args) => {
            let printer = &mut printer(&global);
            return or_interrupted(migrate::migrate(args, &global, &credentials, printer)).await;
        }
        Action::Postgres { .. } => Client::builder().changes_tables().pin_holder("kv-cli postgres"),
        Action::Export(_) => Client::builder().pin_holder("kv-cli export"),
        _ => Client::builder(),
    };
    // Wrong arguments are reported even if no cluster answers.
    let commands = action.commands()?;
    let claim = action.claim()?;
    let client = connect(builder, &global, &credentials).await?;
    let mut printer = printer(&global);
    if let Some((claim, program)) = claim {
        return lock::hold(&client, claim, program, &mut printer).await;
    }
    match action {
        Action::Postgres {
            listen,
            read_committed,
        } => or_interrupted(postgres::serve(client, listen, read_committed)).await,
        Action::Import(args) => {
            let origin = transfer::Origin::CommandLine(&global);
            transfer::import(&client, &args, global.format, origin).await
        }
        Action::Export(args) => or_interrupted(transfer::export(&client, &args, global.format)).await,
        Action::Status { watch: Some(every) } => {
            or_interrupted(watch::watch(&client, every, &mut printer)).await
        }
        Action::Watch(args) => changes::watch(&client, &args, &mut printer, &mut Interrupt::listen()?).await,
        Action::Verify(args) => verify::command(&client, &args, &mut printer).await,
        Action::LostCommits(args) => or_interrupted(lost_commits::run(&client, &args, &mut printer)).await,
        Action::User(args) => or_interrupted(access::user(&client, &args, &mut printer)).await,
        Action::Role(args) => or_interrupted(access::role(&client, &args, &mut printer)).await,
        Action::Bench(args) if !args.by_region => bench::bench(&client, &args, &mut printer).await,
        action => {
            let regions = Regions::remote(&global, credentials);
            let mut shell = Shell::new(client, regions, printer, global.timeout);
            match (action, commands) {
                (Action::Bench(args), _) => shell.run(Command::Bench(args.time)).await,
                (_, Some(commands)) => shell.run_all(commands, &mut Interrupt::listen()?).await,
                (_, None) => shell_on(shell, &global).await,
            }
        }
    }
}

/// Runs the shell with the commands of `-e`, of piped input, or of the user at the terminal.
async fn shell_on(mut shell: Shell, global: &Global) -> Result<(), Failure> {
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

async fn connect(builder: Builder, global: &Global, credentials: &Credentials) -> Result<Client, Failure> {
    let builder = credentials.apply(builder.deadline(global.timeout));
    let builder = global.endpoint.iter().fold(builder, Builder::endpoint);
    let builder = global.far_endpoint.iter().fold(builder, Builder::far_endpoint);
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
