//! `completions` and `man`, generated from the definition of the arguments.

use std::io::{self, Write};
use std::path::Path;

use clap::CommandFactory;

use crate::args::Cli;
use crate::failure::Failure;

pub(crate) fn completions(shell: clap_complete::Shell) -> Result<(), Failure> {
    // The generator panics if its output is closed, so it writes to memory.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "kv-cli", &mut script);
    // For bash it spells a name with a hyphen in two ways, and then no subcommand is completed.
    let script = match shell {
        clap_complete::Shell::Bash => String::from_utf8_lossy(&script)
            .replace("kv__subcmd__cli", "kv__cli")
            .into(),
        _ => script,
    };
    Ok(io::stdout().write_all(&script)?)
}

pub(crate) fn man(dir: Option<&Path>) -> Result<(), Failure> {
    let Some(dir) = dir else {
        return Ok(clap_mangen::Man::new(Cli::command()).render(&mut io::stdout())?);
    };
    let written = std::fs::create_dir_all(dir).and_then(|()| clap_mangen::generate_to(Cli::command(), dir));
    written.map_err(|error| Failure::failed(format!("cannot write to {}: {error}", dir.display())))
}
