//! Runs a statement: in its format, and until ^C.

use super::Shell;
use crate::command::Command;
use crate::failure::Failure;
use crate::interrupt::Interrupt;
use crate::statement::{Statement, Work};
use crate::transfer::{self, Origin};
use crate::{bench, changes, watch};

impl Shell {
    pub(super) async fn run_statement(
        &mut self,
        statement: Statement,
        interrupt: &mut Interrupt,
    ) -> Result<(), Failure> {
        let Statement { work, format } = statement;
        self.check_transfer(&work)?;
        let usual = self.printer.format();
        self.printer.set_format(format.unwrap_or(usual));
        let (client, printer) = (&self.client, &mut self.printer);
        let result = match work {
            // These notice ^C themselves, because they have more to do after it.
            Work::Import(args) => transfer::import(client, &args, format, Origin::Shell).await,
            Work::Bench(args) => bench::bench(client, &args, printer).await,
            Work::Changes(args) => changes::watch(client, &args, printer, interrupt).await,
            Work::Export(args) => interrupt.stops(transfer::export(client, &args, format)).await,
            Work::Watch(every) => interrupt.stops(watch::watch(client, every, printer)).await,
            Work::Print(text) => printer.text(&text).map_err(Failure::from),
            Work::Commands(commands) => self.run_all(commands, interrupt).await,
        };
        self.printer.set_format(usual);
        result
    }

    /// Runs commands until one fails or is interrupted.
    pub(crate) async fn run_all(
        &mut self,
        commands: Vec<Command>,
        interrupt: &mut Interrupt,
    ) -> Result<(), Failure> {
        for command in commands {
            match command {
                // It deletes its keys after ^C.
                Command::Bench(_) => self.run(command).await?,
                _ => interrupt.stops(self.run(command)).await?,
            }
        }
        Ok(())
    }

    fn check_transfer(&self, work: &Work) -> Result<(), Failure> {
        match work {
            Work::Import(_) | Work::Export(_) if self.in_transaction() => Err(Failure::failed(
                "import and export cannot be part of the open transaction",
            )
            .advise("end it first with commit or rollback")),
            Work::Import(args) if self.reads_standard_input && transfer::is_standard(&args.file) => {
                Err(Failure::usage("standard input has the commands of the shell")
                    .advise("name a file, or start kv-cli with -e 'import -'"))
            }
            _ => Ok(()),
        }
    }
}
