//! Runs commands from `-e` or from piped input in order, until one fails.

use tokio::io::{AsyncBufReadExt, BufReader};

use crate::command::Command;
use crate::failure::Failure;
use crate::interrupt::Interrupt;
use crate::shell::Shell;
use crate::statement::parse;
use crate::words::{SplitError, Word, split};

/// Runs the commands in a text.
pub async fn run_text(shell: &mut Shell, text: &str) -> Result<(), Failure> {
    run_statements(shell, &split(text)?, &mut Interrupt::listen()?).await?;
    finish(shell).await
}

/// Runs standard input line by line, each line as soon as it has arrived.
pub async fn run_lines(shell: &mut Shell) -> Result<(), Failure> {
    shell.reads_standard_input = true;
    let mut input = BufReader::new(tokio::io::stdin());
    let mut interrupt = Interrupt::listen()?;
    let mut pending = String::new();
    let (mut number, mut first) = (0_u64, 0_u64);
    loop {
        number += 1;
        if pending.is_empty() {
            first = number;
        }
        let at_line = |failure: Failure| {
            let mut failure = failure;
            failure.what = format!("line {first}: {}", failure.what);
            failure
        };
        let read = async { Ok(input.read_line(&mut pending).await?) };
        let end = interrupt.stops(read).await.map_err(at_line)? == 0;
        if number == 1 && pending.starts_with('\u{feff}') {
            pending.remove(0);
        }
        match split(&pending) {
            Ok(statements) => {
                pending.clear();
                match run_statements(shell, &statements, &mut interrupt)
                    .await
                    .map_err(at_line)?
                {
                    Next::Exit => break,
                    Next::Continue => {}
                }
            }
            Err(SplitError::Incomplete) if !end => {}
            Err(error) => return Err(at_line(error.into())),
        }
        if end {
            break;
        }
    }
    finish(shell).await
}

/// What to do after a line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Next {
    /// Run the next line.
    Continue,
    /// The line had the command `exit`.
    Exit,
}

async fn run_statements(
    shell: &mut Shell,
    statements: &[Vec<Word>],
    interrupt: &mut Interrupt,
) -> Result<Next, Failure> {
    for words in statements {
        let statement = parse(words)?;
        if statement.is_exit() {
            return Ok(Next::Exit);
        }
        shell.run_statement(statement, interrupt).await?;
    }
    Ok(Next::Continue)
}

/// Fails if the script has left a transaction open, because its writes were not applied.
async fn finish(shell: &mut Shell) -> Result<(), Failure> {
    if !shell.in_transaction() {
        return Ok(());
    }
    let _ = shell.run(Command::Rollback).await;
    Err(Failure::failed("the input ended inside a transaction")
        .advise("the transaction was rolled back; end it with commit to keep its writes"))
}
