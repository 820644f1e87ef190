//! `completions` and `man`, generated from the definition of the arguments.

use std::io::{self, Write};
use std::path::PathBuf;

use clap::CommandFactory;
use meridian::Error;

use crate::cli::Cli;

pub fn completions(shell: clap_complete::Shell) -> Result<(), Error> {
    // The generator panics if its output is closed, so it writes to memory.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "meridian", &mut script);
    printed(io::stdout().write_all(&script))
}

pub fn man(dir: Option<PathBuf>) -> Result<(), Error> {
    let Some(path) = dir else {
        return printed(clap_mangen::Man::new(Cli::command()).render(&mut io::stdout()));
    };
    let written =
        std::fs::create_dir_all(&path).and_then(|()| clap_mangen::generate_to(Cli::command(), &path));
    written.map_err(|source| Error::Io {
        what: "write the man pages",
        path,
        source,
    })
}

/// A reader such as `head` may leave early.
fn printed(result: io::Result<()>) -> Result<(), Error> {
    match result {
        Err(source) if source.kind() != io::ErrorKind::BrokenPipe => Err(Error::Io {
            what: "print",
            path: "standard output".into(),
            source,
        }),
        _ => Ok(()),
    }
}
