//! The `kv-cli` binary.
#![forbid(unsafe_code)]

use std::io::IsTerminal;
use std::process::ExitCode;

use clap::{CommandFactory, FromArgMatches};
use kv_cli::args::{Action, Cli, Trace, Traced};
use tracing_subscriber::EnvFilter;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let cli = arguments();
    // In `dev`, statements are logged only if a setting such as `log_statement` asks for it.
    let filter = EnvFilter::try_from_env("MERIDIAN_LOG")
        .unwrap_or_else(|_| EnvFilter::new("error,meridian_sql::statements=info"));
    tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(std::io::stderr)
        .with_ansi(std::io::stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none())
        // If standard error is closed, reporting that on standard error would panic. In `dev` that
        // would end tasks of the cluster.
        .log_internal_errors(false)
        .init();
    let runtime = match meridian_sql_gateway::runtime().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            kv_cli::shell::remark(&format!("error: cannot start the async runtime: {error}"));
            return ExitCode::FAILURE;
        }
    };
    let code = runtime.block_on(kv_cli::run(cli));
    // Do not wait for a thread that still reads input.
    runtime.shutdown_background();
    code
}

fn arguments() -> Cli {
    let matches = with_negative_numbers(Cli::command()).get_matches();
    let mut cli = Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    // Scripts write `--` before values that they do not control. Those must not name files.
    if let Some(
        Action::Put(put)
        | Action::Trace(Trace {
            action: Traced::Put(put),
            ..
        }),
    ) = &mut cli.action
    {
        put.literal |= std::env::args_os().any(|argument| argument == "--");
    }
    cli
}

/// No option is a digit, so `-5` is always a key or a value.
fn with_negative_numbers(command: clap::Command) -> clap::Command {
    command
        .allow_negative_numbers(true)
        .mut_subcommands(with_negative_numbers)
}
