//! `status --watch`: prints the status repeatedly.

use std::io::{self, IsTerminal};
use std::time::Duration;

use meridian_client::Client;

use crate::failure::Failure;
use crate::key_names::KeyNames;
use crate::output::{Format, Printer};
use crate::shell::remark;
use crate::status::print_status;

/// Clears the terminal and goes to its upper left corner.
const CLEAR: &str = "\x1b[2J\x1b[H";

/// Prints the status at this interval until the output is closed. If the cluster does not answer,
/// prints the error and continues.
pub async fn watch(client: &Client, every: Duration, printer: &mut Printer) -> Result<(), Failure> {
    let clears = printer.format() == Format::Table && io::stdout().is_terminal();
    let mut ticks = tokio::time::interval(every);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut names = KeyNames::default();
    loop {
        ticks.tick().await;
        let status = client.cluster_status().await;
        // Each refusal is a line in the audit log.
        if let Some(status) = status.as_ref().ok().filter(|_| !names.is_refused()) {
            names = KeyNames::of(client, &status.nodes).await;
        }
        if clears {
            printer.text(CLEAR)?;
        }
        match status {
            Ok(status) => print_status(printer, status, &names)?,
            Err(error) => remark(&Failure::from(error).to_string()),
        }
    }
}
