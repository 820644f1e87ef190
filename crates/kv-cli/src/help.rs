//! The help of the shell.

use crate::command::NAMES;
use crate::failure::Failure;
use crate::statement;

/// The list of all commands.
pub const HELP: &str = "\
Data
  get KEY [for update]               read a key (for update: lock it, and check it at the commit)
  get KEY...                         read several keys
  put KEY VALUE | put KEY @FILE      set a key to a value, or to the content of a file
  add KEY N                          add to an integer; a missing key counts as 0
  min KEY N | max KEY N              keep the lesser or the greater of an integer and N
  del KEY...                         delete keys
  delrange PREFIX | START END        delete all keys of a range
  scan [PREFIX | START END] [limit N] [reverse] [keys]
                                     read a range (keys: without the values)
  count [PREFIX | START END]         count the keys of a range
  watch [PREFIX | START END]         print the changes of a range as they commit, until ^C
  import FILE                        load records from CSV or JSON
  export FILE                        save the records of one snapshot as CSV or JSON lines

Transactions
  begin [serializable] [read only]   open a transaction
  begin at TIMESTAMP                 open one that reads the past at this timestamp
  begin stale SECONDS                open one that reads data up to this old, without waiting
  commit | rollback                  end it
  savepoint NAME | rollback to NAME  set a savepoint; undo the writes since then
  outcome TOKEN                      find out whether a transaction has committed
  trace COMMAND                      show where the time of one transaction goes, step by step
  trace on | off                     show it for all transactions

Expiry and locks
  put KEY VALUE --ttl TIME           set a key that is deleted after seconds, or 5m, 2h, 30d
  put KEY VALUE --lease ID           set a key that is deleted when a lease ends
  ttl KEY                            show when a key expires
  lease grant TIME | list            create a lease that must be renewed within TIME; list them
  lease renew | keep-alive ID        renew a lease once, or until ^C
  lease keys | revoke ID             list the keys of a lease; end it and delete them
  lock KEY | elect KEY VALUE         wait for a lock or to be the leader; print the fencing token
  unlock KEY                         release it; leaving the shell does so too
  guard KEY [TOKEN]                  let the transaction commit only while the lock is held
  leader KEY                         show the token and value of the holder

Cluster
  doctor                             find problems and say what to do
  verify                             check journal, replicas, indexes and constraints
  status                             show nodes, services, ranges and alarms
  ranges                             show the key ranges, their owners and their load
  region [NAME]                      read and write in another region; without NAME, list them
  region drain | undrain NAME        move ranges and clients out of a region, or back
  move RANGE NODE                    move a range to another adjudicator
  pin RANGE | unpin RANGE            keep a range as it is, or let it follow its load
  node decommission NAME             remove a node for good
  adopt                              let the adjudicators of the configuration own ranges
  raise-version                      finish an upgrade: older programs cannot run afterwards
  split KEY | merge KEY              start a new range at KEY, or undo that
  split --table TABLE VALUE          the same at a primary key; also with merge
  bench [SECONDS]                    measure reads and commits between regions
  fault                              show links and stopped nodes (only with dev)
  fault cut | heal LINK              cut a link or heal it: A-B, A>B, or all of a region
  fault kill | restart NODE          stop and start a node, or all of a region

  help [COMMAND]                     list the commands, or show one with its options
  exit                               leave the shell

Outside a transaction each command is a transaction of its own. Write keys and values as bare words,
'literally' or \"with escapes\": \\n \\t \\\\ \\\" \\xNN. Separate commands on one line with ;
JSON needs no quotes. --format json, csv or raw after a command sets the format of its result.";

/// The help of one command: its lines of [`HELP`], and its options.
pub(crate) fn of(topic: &str) -> Result<String, Failure> {
    let name = topic.to_ascii_lowercase();
    if !NAMES.contains(&name.as_str()) {
        return Err(Failure::usage(format!("unknown command {topic}")).advise("help lists the commands"));
    }
    let mut is_about_it = false;
    let lines = HELP
        .lines()
        .filter_map(|line| line.strip_prefix("  "))
        .filter(|line| {
            // An indented line continues the one before it.
            if !line.starts_with(' ') {
                is_about_it = line
                    .split(" | ")
                    .any(|form| form.split(' ').next() == Some(&name));
            }
            is_about_it
        });
    let mut text = lines.collect::<Vec<_>>().join("\n");
    if let Some(command) = statement::definitions().find_subcommand(&name) {
        let mut command = command
            .clone()
            .disable_help_flag(true)
            .max_term_width(100)
            .help_template("Options:\n{options}");
        if command.get_arguments().any(|argument| !argument.is_positional()) {
            text = format!("{text}\n\n{}", command.render_help().to_string().trim_end());
        }
    }
    Ok(text)
}
