//! The `meridian` binary.
#![forbid(unsafe_code)]

mod allocator;
mod cli;
mod manual;

use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, SystemTime};

use clap::Parser;
use cli::{
    CertArgs, CertCommand, Cli, Command, ConfigCommand, HealthArgs, InitArgs, ServeArgs, StatefulSetCommand,
};
use meridian::certificates::Certificates;
use meridian::config::{Loaded, check};
use meridian::error::Error;
use meridian::init::{self, InitOptions, SecurityChoice};
use meridian::new_identity::{self, CopyOptions};
use meridian::serve::{self, ServeOptions};
use meridian::statefulset::{self, PrepareOptions};
use meridian::{logging, probe, shutdown};
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// How long the runtime's threads may run on after the services have ended.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);

fn main() -> ExitCode {
    let done = match Cli::parse().command {
        Command::Serve(args) => serve(args),
        Command::Init(args) => init(args),
        Command::Health(args) => health(&args),
        Command::Cert(command) => certificate(command),
        Command::Config(ConfigCommand::Check(args)) => check(&args.config),
        Command::Statefulset(command) => in_kubernetes(command),
        Command::Completions { shell } => manual::completions(shell),
        Command::Man { dir } => manual::man(dir),
    };
    if let Err(error) = &done {
        logging::print(&format!("meridian: {error}"));
    }
    logging::flush();
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(_) => ExitCode::FAILURE,
    }
}

fn serve(args: ServeArgs) -> Result<(), Error> {
    logging::init(&args.log, args.log_format).map_err(Error::Usage)?;
    let fitted = allocator::fit();
    let mut runtime = meridian_sql_gateway::runtime();
    if let Some(threads) = args.threads {
        runtime.worker_threads(threads.get());
    }
    let runtime = runtime
        .enable_all()
        .build()
        .map_err(|error| Error::Usage(format!("cannot start the runtime: {error}")))?;
    if let Err(error) = fitted {
        // After a failed `exec`, SIGPIPE would end the process. A handler outlasts its stream.
        let _entered = runtime.enter();
        signal(SignalKind::pipe())
            .map(drop)
            .map_err(|error| Error::Usage(format!("cannot handle signals: {error}")))?;
        tracing::warn!(%error, "cannot fit the allocator to `ulimit`; set memory_bytes well below that limit");
    }
    let options = ServeOptions {
        node: chosen_node(args.node, &args.config)?,
        config: args.config,
        roles: args.role,
        listen: args.listen,
        data_dir: args.data_dir,
        metrics: args.metrics,
        join: args.join,
        seed: args.seed.unwrap_or_else(rand::random),
    };
    let shutdown = CancellationToken::new();
    shutdown::watch_signals(&shutdown, Duration::from_secs(args.stop_timeout))
        .map_err(|error| Error::Usage(format!("cannot handle signals: {error}")))?;
    let served = runtime.block_on(serve::serve(options, shutdown));
    // The services have ended. Do not let a thread that still hangs, for example in a failed
    // storage engine, keep the process alive.
    runtime.shutdown_timeout(RELEASE_TIMEOUT);
    served
}

fn init(args: InitArgs) -> Result<(), Error> {
    if args.new_identity {
        let options = CopyOptions {
            config: args.config,
            node: args.node,
        };
        return report(new_identity::assign(&options, init::random_id)?);
    }
    let options = InitOptions {
        config: args.config,
        node: args.node,
        replace_lost_disk: args.replace_lost_disk,
        template: args.template,
        if_needed: args.if_needed,
        security: match (args.secure, args.insecure) {
            (true, _) => SecurityChoice::Secure,
            (_, true) => SecurityChoice::Insecure,
            _ => SecurityChoice::Auto,
        },
        now: SystemTime::now(),
    };
    report(init::init(&options, init::random_id)?)
}

fn certificate(command: CertCommand) -> Result<(), Error> {
    let certificates = |place: &CertArgs| {
        let beside = || place.config.parent().unwrap_or(Path::new(".")).join("certs");
        let configured = || {
            Loaded::read(&place.config)
                .ok()?
                .file
                .cluster
                .tls
                .map(|tls| tls.dir)
        };
        Certificates {
            dir: place.dir.clone().or_else(configured).unwrap_or_else(beside),
            now: SystemTime::now(),
        }
    };
    report(match command {
        CertCommand::Ca { place, days } => certificates(&place).create_authority(days)?,
        CertCommand::Node {
            name,
            place,
            mut host,
            join,
            forget_hosts,
            days,
        } => {
            let loaded = Loaded::read(&place.config)?;
            let (node, chosen) = (loaded.file.node(&name)?, certificates(&place));
            if join {
                let missing = || {
                    Error::Usage(
                        "the configuration has no cluster id: copy that of the running cluster".to_owned(),
                    )
                };
                host.push(loaded.file.cluster.certificate_name().ok_or_else(missing)?);
            }
            // The first certificate of a new authority replaces the one in use.
            let has_last = chosen.dir.join(format!("{name}.crt")).exists();
            let in_use = certificates(&CertArgs { dir: None, ..place });
            let last = if has_last { &chosen } else { &in_use }.hosts_of(&name);
            if forget_hosts {
                // The others know a node that has joined by this name alone.
                let joined = loaded.file.cluster.certificate_name();
                host.extend(joined.filter(|joined| last.is_ok_and(|last| last.contains(joined))));
            } else {
                host.extend(last?);
            }
            chosen.create_node_for(node, &host, days)?
        }
        CertCommand::Client { user, place, days } => certificates(&place).create_user(&user, days)?,
    })
}

fn report(lines: init::Report) -> Result<(), Error> {
    for line in lines {
        logging::print(&line);
    }
    Ok(())
}

/// The named node, or else the only one.
fn chosen_node(named: Option<String>, config: &Path) -> Result<String, Error> {
    match named {
        Some(name) => Ok(name),
        None => Ok(Loaded::read(config)?.file.only_node()?.name.clone()),
    }
}

/// Runs a command that needs only one thread.
fn block_on(command: impl Future<Output = Result<(), Error>>) -> Result<(), Error> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| Error::Usage(format!("cannot start the runtime: {error}")))?;
    runtime.block_on(command)
}

fn health(args: &HealthArgs) -> Result<(), Error> {
    let node = chosen_node(args.node.clone(), &args.config)?;
    block_on(probe::ask(&args.config, &node, args.at.as_deref(), &args.service))
}

fn in_kubernetes(command: StatefulSetCommand) -> Result<(), Error> {
    logging::init("info", logging::LogFormat::default()).map_err(Error::Usage)?;
    // The first process of a container is not ended by a signal that it does not handle.
    let stop = CancellationToken::new();
    shutdown::watch_signals(&stop, RELEASE_TIMEOUT)
        .map_err(|error| Error::Usage(format!("cannot handle signals: {error}")))?;
    let work = async {
        match command {
            StatefulSetCommand::Shrink(release) => statefulset::shrink(&release.into()).await,
            StatefulSetCommand::Prepare {
                release,
                pod,
                template,
                dir,
                node_secret,
            } => {
                let options = PrepareOptions {
                    release: release.into(),
                    pod,
                    template,
                    dir,
                    node_secret,
                };
                statefulset::prepare(&options).await
            }
        }
    };
    let stopped = || Err(Error::Usage("stopped before it was done".to_owned()));
    block_on(async { stop.run_until_cancelled(work).await.unwrap_or_else(stopped) })
}

fn check(path: &Path) -> Result<(), Error> {
    let loaded = Loaded::read(path)?;
    let problems = check::check(&loaded.file, &loaded.text);
    for problem in &problems {
        logging::print(&format!("{}: {problem}", path.display()));
    }
    let errors = problems.iter().filter(|problem| problem.is_error).count();
    if errors > 0 {
        return Err(Error::Usage(format!(
            "{}: not usable: {errors} error(s)",
            path.display()
        )));
    }
    meridian::voters::check_directories(&loaded.file)?;
    let nodes = loaded.file.nodes.len();
    let created = match loaded.file.cluster.id {
        Some(id) => format!("cluster {id}"),
        None => "not created yet (run `meridian init`)".to_owned(),
    };
    logging::print(&format!("{}: valid: {nodes} nodes, {created}", path.display()));
    Ok(())
}
