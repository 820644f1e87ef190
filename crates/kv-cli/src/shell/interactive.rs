//! The shell at a terminal: runs what is typed, times it, and decides what ^C means.
//!
//! | key | effect |
//! |---|---|
//! | Tab | completes and lists commands, options, files, and up to 60 committed keys |
//! | ^C in a line | clears it |
//! | ^C during a command | stops it, and drops what was typed ahead; a write may have been applied |
//! | ^C on an empty line | leaves; warns first if that stops a `dev` cluster or rolls back a transaction |
//! | ^D | leaves |
//!
//! Lines that are pasted or typed ahead run in order. A failure skips the rest of its line, or of a
//! paste that the terminal sends as one block, and says so.

use std::io::IsTerminal;
use std::time::Duration;

use tokio::time::Instant;

use super::editor::{Editor, Typed};
use super::script::Next;
use crate::command::Command;
use crate::failure::{Code, Failure};
use crate::interrupt::Interrupt;
use crate::shell::{Shell, remark};
use crate::statement::parse;
use crate::words::split;

/// Reads and runs commands until the user exits.
pub async fn run(shell: &mut Shell) -> Result<(), Failure> {
    shell.reads_standard_input = true;
    // From here on, a ^C between the prompt and a command does not kill the process.
    Interrupt::listen()?;
    let mut editor = Editor::open()?;
    remark("type help for the commands, ^D to exit");
    let mut has_warned = false;
    loop {
        let was_warned = std::mem::take(&mut has_warned);
        match editor.read(&shell.prompt(), &shell.client)? {
            Typed::Input(input) => match run_input(shell, &input).await {
                Ok(Next::Continue) => {}
                Ok(Next::Exit) => break,
                Err(failure) => {
                    remark(&failure.to_string());
                    if failure.code == Code::Interrupted {
                        editor.discard_waiting_input()?;
                    }
                }
            },
            Typed::Cleared => {}
            Typed::Interrupt => match cost_of_leaving(shell) {
                Some(cost) if !was_warned => {
                    remark(&format!(
                        "leaving the shell {cost}; press ^C again or ^D to leave"
                    ));
                    has_warned = true;
                }
                _ => break,
            },
            Typed::End => break,
        }
    }
    editor.save_history();
    if shell.in_transaction() {
        remark("rolling back the open transaction");
        let _ = shell.run(Command::Rollback).await;
    }
    Ok(())
}

fn cost_of_leaving(shell: &Shell) -> Option<&'static str> {
    match (shell.in_transaction(), shell.regions.is_embedded()) {
        (true, true) => Some("rolls back the open transaction and stops the cluster"),
        (true, false) => Some("rolls back the open transaction"),
        (false, true) => Some("stops the cluster (its data stays)"),
        (false, false) => None,
    }
}

/// Runs the commands of one input until one fails.
async fn run_input(shell: &mut Shell, input: &str) -> Result<Next, Failure> {
    let mut interrupt = Interrupt::listen()?;
    let mut statements = split(input)?.into_iter();
    while let Some(words) = statements.next() {
        let with_rest = |failure: Failure| match statements.len() {
            0 => failure,
            1 => failure.advise("the command after it was not run"),
            left => failure.advise(format!("the {left} commands after it were not run")),
        };
        let statement = parse(&words).map_err(with_rest)?;
        if statement.is_exit() {
            return Ok(Next::Exit);
        }
        let began = Instant::now();
        shell
            .run_statement(statement, &mut interrupt)
            .await
            .map_err(with_rest)?;
        remark(&format!("({})", duration(began.elapsed())));
    }
    Ok(Next::Continue)
}

fn duration(elapsed: Duration) -> String {
    match elapsed.as_secs_f64() {
        seconds if seconds < 1.0 => format!("{:.1} ms", seconds * 1e3),
        seconds => format!("{seconds:.2} s"),
    }
}

/// Whether a user types the commands.
pub fn wanted() -> bool {
    std::io::stdin().is_terminal()
}
