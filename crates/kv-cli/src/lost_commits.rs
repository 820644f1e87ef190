//! `lost-commits`: exports the commits that the cluster has lost, and ends the alarm about them.
//!
//! ```text
//! a node's files ─read─> commits ─decode─> changes of keys and rows ─print─> JSON or a script
//! ```
//! The cluster only supplies its catalog, and tells which keys were written again since.

mod decode;
mod print;
mod read;

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};
use meridian_client::Client;

use self::decode::Decoder;
use crate::args::position;
use crate::failure::Failure;
use crate::output::Printer;
use crate::shell::remark;

/// The subcommands of `lost-commits`.
#[derive(Clone, Debug, Subcommand)]
pub enum LostCommitsAction {
    /// Print the commits that a node has kept, in their order: one line of JSON for each.
    ///
    /// Run it on the node's machine, as a user who may read its files. The node may be running.
    Export(Export),
    /// End the alarm about a node, whether it runs or not. This deletes nothing.
    Dismiss {
        /// The node that `doctor` names.
        node: String,
    },
}

/// `lost-commits export`.
#[derive(Clone, Debug, Args)]
pub struct Export {
    /// The data directory of a journal node, one of its files `*.commits`, or a storage node's file
    /// `*kept-*`.
    path: PathBuf,
    /// Print a script that writes the changes again. A transaction that would overwrite newer data
    /// is commented out.
    #[arg(long, value_enum)]
    script: Option<Script>,
    /// Let the script also write the transactions that may never have been committed.
    #[arg(long, requires = "script")]
    uncertain: bool,
    /// Read all commits in the log of a stopped journal node instead, for one that cannot compare
    /// its log with the cluster's because it was decommissioned.
    #[arg(long)]
    whole_log: bool,
    /// Only commits after this timestamp or time: '2026-12-19 14:03:07' (UTC unless an offset
    /// follows).
    #[arg(long, value_name = "TIMESTAMP", value_parser = position)]
    after: Option<u64>,
    /// Only commits up to this one. The chosen commits must fit into memory.
    #[arg(long, value_name = "TIMESTAMP", value_parser = position)]
    until: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Script {
    /// The rows of tables, for psql.
    Sql,
    /// The other keys, for kv-cli.
    Shell,
}

pub(crate) async fn run(
    client: &Client,
    action: &LostCommitsAction,
    printer: &mut Printer,
) -> Result<(), Failure> {
    match action {
        LostCommitsAction::Export(args) => export(client, args, printer).await,
        LostCommitsAction::Dismiss { node } => {
            client.dismiss_lost_commits(node).await?;
            remark(&format!(
                "the alarm about {node} is dismissed; its files `*.commits` stay"
            ));
            Ok(())
        }
    }
}

async fn export(client: &Client, args: &Export, printer: &mut Printer) -> Result<(), Failure> {
    let commits = read::commits(args)?;
    let mut decoder = Decoder::new(client, &commits).await?;
    let out = printer.out();
    let mut script = args
        .script
        .map(|kind| print::ScriptWriter::new(kind, args.uncertain));
    for commit in &commits {
        let changes = decoder.changes(commit).await?;
        match &mut script {
            Some(script) => script.write(out, commit, &changes)?,
            None => writeln!(out, "{}", print::json(commit, &changes))?,
        }
    }
    out.flush()?;
    let lost = commits.iter().filter(|commit| commit.is_lost).count();
    remark(&format!(
        "commits: {lost} lost, {} uncertain",
        commits.len() - lost
    ));
    if let Some(script) = script.filter(|script| script.commented_out > 0) {
        remark(&format!(
            "transactions that are commented out, each with the reason: {}",
            script.commented_out
        ));
    }
    Ok(())
}
